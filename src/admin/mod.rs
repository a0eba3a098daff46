//! Admin HTTP interface of a node, for operators, scripts and balancers: queries about the cluster, and commands to it.
//!
//! ```text
//! request ─▶ access (token and role) ─▶ routes ─▶ handler (state, other nodes) ─▶ JSON
//! ```
//!
//! Requests and their responses:
#![doc = include_str!("README.md")]

mod access;
mod act;
mod answer;
mod backup;
mod callers;
mod change;
mod delete;
mod deploy;
pub mod description;
mod emit;
mod events;
mod inspect;
mod local;
mod messages;
mod nodes;
mod openapi;
mod page;
mod path;
mod peer;
mod query;
mod routes;
mod serve;
mod snapshot;
mod status;
mod timeline;
mod typed;
mod users;
mod who;
mod whole;
mod written;

pub use self::{
    peer::answer_peer,
    routes::{ROUTES, Route},
    serve::serve,
    timeline::watch_clients,
};
pub use crate::auth::operators::{Operator, Operators, Role};

// `serve` builds the router by this name.
use self::routes::router as routes;
