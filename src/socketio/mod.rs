//! The Socket.IO layer between the chat and a client's connection: socketioxide, its adapter over the peer links, and
//! the writer of one socket.
//!
//! The modules are layers. From the top:
//!
//! | module | purpose |
//! |---|---|
//! | [`service`] | builds socketioxide with every limit set explicitly |
//! | [`outlet`] | writes to one socket: encodes once, limits the bytes, and writes nothing after a lost packet |
//! | [`adapter`] | makes a handler's `io` and `socket.to(…)` reach all nodes; the hub holds the adapters of all namespaces |
//! | [`lifetimes`] | a socket's disconnect reason; orders the disconnect and connect handlers of one id |
//! | `socket_state` | rooms and data of a socket, which are restored with its session |
//! | `server_side` | the application's handlers of events from other nodes |
//! | `queue_limit` | applies the byte limit of a socket's queue to broadcasts |
//! | `namespaces` | the namespaces that a node serves, and the rule for names |

pub mod adapter;
pub mod lifetimes;
pub(crate) mod namespaces;
pub mod outlet;
mod queue_limit;
mod server_side;
pub mod service;
mod socket_state;

pub use self::{
    adapter::{AckSender, Hub, PeerAdapter, SocketIo, SocketRef, TargetNodes, public_sid},
    namespaces::invalid_name_message,
    outlet::{AckHandle, EncodedEvent, OutletError, SocketOutlet},
    queue_limit::SendQueueLimit,
    server_side::ServerSideEmitHandlers,
    socket_state::{SocketData, SocketStateSaver},
};

#[doc(hidden)]
pub use crate::aliases::socketio::*;
