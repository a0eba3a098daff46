//! Takes a client connection from its first byte to a checked request.
//!
//! | file | purpose |
//! | --- | --- |
//! | `listener` | accepts, limits and tracks connections |
//! | `inherited_connections` | the connections that an upgrade in place passes to the listener |
//! | `connection_setup` | the start of a connection: PROXY header and TLS |
//! | `tls_queue` | paces TLS handshakes during a connection storm |
//! | `http_connection` | checks and serves the requests on one connection |
//! | `client_path` | maps the configured Socket.IO path to the internal one |
//! | `origins` | the origin check (CORS) of web pages that want to connect |
//! | `idle_connections` | tracks idle connections, and evicts them when the node fills up |
//! | `health_and_admission` | responses to health probes, and to clients that cannot be admitted now |
//! | `load_shedding` | makes handshakes wait for admission, and rejects those that are shed |
//! | `balancer_probes` | measures how often balancers probe, and detects those that ignore a drain |
//! | `redispatch` | has a balancer retry the clients of a faulty node elsewhere |

pub mod balancer_probes;
pub mod client_path;
mod connection_setup;
pub mod health_and_admission;
mod http_connection;
pub(crate) mod idle_connections;
pub(crate) mod inherited_connections;
pub mod listener;
pub(crate) mod load_shedding;
pub mod origins;
pub(crate) mod redispatch;
mod tls_queue;

#[doc(hidden)]
pub use crate::aliases::client_accept::*;
