//! Admin HTTP interface of a node, for operators, scripts and balancers: queries about the cluster, and commands to it.
//!
//! ```text
//! request ─▶ access (token and role) ─▶ routes ─▶ handler (state, other nodes) ─▶ JSON
//! ```
//!
//! Requests and their responses:
#![doc = include_str!("README.md")]

mod access;
mod backup;
mod connection_limit;
mod dashboard;
mod deletion;
mod deploy_summary;
mod emit;
mod event_stream;
mod listener;
mod loopback_guard;
mod messages;
mod mutation;
mod node_actions;
mod nodes;
mod openapi;
mod path_rewrite;
mod peer_requests;
mod query_guard;
mod request_response;
mod room_queries;
mod routes;
mod session_queries;
mod snapshot;
mod state_dump;
mod status;
#[doc(hidden)]
pub mod status_types;
mod streaming_body;
mod timeline;
mod typed_handler;
mod user_actions;

#[doc(hidden)]
pub use self::{
    listener::serve,
    peer_requests::respond_to_peer,
    routes::{ROUTES, Route},
    timeline::record_timeline,
};
#[doc(hidden)]
pub use crate::auth::operators::{Operator, Operators, Role};

// `serve` builds the router by this name.
use self::routes::admin_router as routes;

#[doc(hidden)]
pub use crate::aliases::admin::*;
