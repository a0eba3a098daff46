//! The Socket.IO layer between the chat and a client's connection: socketioxide, an adapter that connects it to the
//! other nodes, and the per-socket writer.
//!
//! The modules are layered, from the top:
//!
//! | module | purpose |
//! |---|---|
//! | [`service`] | builds socketioxide with every limit set explicitly |
//! | [`socket_sink`] | writes to one socket, within a byte limit and never after a lost packet |
//! | [`adapter`] | makes a handler's `io` and `socket.to(…)` reach all nodes; its hub holds all adapters |
//! | [`socket_disconnect`] | corrects disconnect reasons; orders the disconnect and connect handlers of one id |
//! | `socket_state` | saves a socket's rooms and data, and restores them with its session |
//! | `server_side_handlers` | the application's handlers for events from other nodes |
//! | `queue_limit` | applies a socket's byte limit to broadcasts |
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
