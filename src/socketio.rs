//! The Socket.IO layer between the chat and a client's connection: socketioxide, its adapter over the peer links, and
//! the writer of one socket.
//!
//! The modules are layers. From the top:
//!
//! | module | purpose |
//! |---|---|
//! | [`service`] | builds socketioxide with every limit set explicitly |
//! | [`socket_sink`] | writes to one socket: encodes once, limits the bytes, and writes nothing after a lost packet |
//! | [`adapter`] | makes a handler's `io` and `socket.to(…)` reach all nodes; the hub holds the adapters of all namespaces |
//! | [`socket_disconnect`] | a socket's disconnect reason; orders the disconnect and connect handlers of one id |
//! | `socket_state` | rooms and data of a socket, which are restored with its session |
//! | `server_side_handlers` | the application's handlers of events from other nodes |
//! | `queue_limit` | applies the byte limit of a socket's queue to broadcasts |
//! | `namespaces` | the namespaces that a node serves, and the rule for names |

pub mod adapter;
pub(crate) mod namespaces;
mod queue_limit;
mod server_side_handlers;
pub mod service;
pub mod socket_disconnect;
pub mod socket_sink;
mod socket_state;

pub use self::{
    adapter::{AckSender, Hub, PeerAdapter, SocketIo, SocketRef, TargetNodes, public_sid},
    namespaces::invalid_name_message,
    queue_limit::SendQueueLimit,
    server_side_handlers::ServerSideEmitHandlers,
    socket_sink::{AckHandle, EncodedEvent, SocketSink, SocketSinkError},
    socket_state::{SocketData, SocketStateSaver},
};

#[doc(hidden)]
pub use crate::aliases::socketio::*;
