//! Admin HTTP interface of a node, for operators, scripts and balancers: queries about the cluster, and commands to it.
//!
//! ```text
//! request ─▶ access (token and role) ─▶ routes ─▶ requirement ─▶ handler (state, other nodes) ─▶ JSON
//! ```
//!
//! `src/docs/reference/admin.md` has the requests and their responses.

mod access_control;
mod backup;
mod chat_summary;
mod client_count_history;
mod cluster_membership;
mod compaction;
mod connection_limit;
mod dashboard_page_and_cors;
mod deploy_summary;
mod direct_messages;
mod dot_name_rewrite;
mod emit;
mod empty_values;
mod event_stream;
mod handler_schemas;
mod import;
#[doc(hidden)]
pub mod import_types;
mod listener;
mod loopback_guard;
mod message_edit;
mod messages;
mod mutation_helpers;
mod node_actions;
mod openapi;
mod openapi_parameters;
mod peer_requests;
mod push_queries;
mod query_key_check;
mod removal_barrier;
mod request_response;
mod requirement;
mod room_and_user_deletion;
mod room_data;
mod room_queries;
mod routes;
mod session_queries;
mod snapshot;
mod state_dump;
mod status;
#[doc(hidden)]
pub mod status_types;
mod streaming_body;
mod user_actions;
mod user_queries;
mod webhook;
mod worker_link;
mod worker_metrics;
mod worker_warnings;

#[doc(hidden)]
pub use self::{
    client_count_history::record_cluster_timeline,
    listener::serve,
    peer_requests::respond_to_peer,
    routes::{ROUTES, Route},
};
#[doc(hidden)]
pub use crate::auth::operators::{Operator, Operators, Role};

// `serve` builds the router by this name.
use self::routes::admin_router as routes;

#[doc(hidden)]
pub use crate::aliases::admin::*;
