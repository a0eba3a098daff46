//! A node's admin HTTP API, which operators, scripts and load balancers use to query and control the cluster.
//!
//! ```text
//! request ─▶ access (token and role) ─▶ routes ─▶ requirement ─▶ handler (state, other nodes) ─▶ JSON
//! ```
//!
//! `src/docs/reference/admin.md` documents the requests and responses.
//!
//! The modules are layered, from top to bottom:
//!
//! | module | purpose |
//! | --- | --- |
//! | `port` | the listener, the router and the guards |
//! | `routes` | the table of routes |
//! | `api_description` | the type of a row of that table, and the OpenAPI document |
//! | `nodes`, `monitoring`, `storage`, `events`, `users`, `rooms` | the handlers, by subject |
//! | `export_format` | the lines of an export |
//! | `peers` | requests between nodes |
//! | `common` | extractors, responses and errors |

mod api_description;
mod common;
mod events;
#[doc(hidden)]
pub mod export_format;
mod monitoring;
mod nodes;
mod peers;
mod port;
mod rooms;
mod routes;
mod storage;
mod users;

#[cfg(feature = "cli")]
pub(crate) use self::common::{
    forgotten_nodes::ForgottenNode,
    size_limits::{PROFILES_PER_REQUEST_MAX, checked_profile},
};
#[cfg(feature = "cli")]
pub(crate) use self::monitoring::operation_list::OperationList;
#[doc(hidden)]
pub use self::{
    api_description::route::Route,
    monitoring::{client_count_history::record_cluster_timeline, status_types},
    peers::peer_requests::respond_to_peer,
    port::listener::serve,
    rooms::{import_types, record_import_types},
    routes::ROUTES,
};
#[doc(hidden)]
pub use crate::auth::operators::{Operator, Operators, Role};

#[doc(hidden)]
pub use crate::aliases::admin::*;
