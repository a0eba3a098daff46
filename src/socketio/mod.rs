//! Socket.IO between the chat and a client's connection: socketioxide, its adapter over the peer links, and the way to one
//! socket.
//!
//! | file | purpose |
//! |---|---|
//! | `service` | socketioxide with every limit named, and the exact bytes of its CONNECT reply |
//! | `outlet` | writes to one socket: encodes once, limits the bytes, and writes nothing after a lost packet |
//! | `adapter` | a handler's `io` and `socket.to(…)` reach all nodes |
//! | `broadcast` | the way of a handler's event to all nodes, or to none |
//! | `saved` | rooms and data of a socket, which come back with its session |
//! | `lifetimes` | the reason of a socket's end; one order of disconnect and connect for one id |
//! | `hub` | the adapters of all namespaces, and the peer links beneath them |
//! | `wire`, `acks` | messages between the adapters of two nodes; acks that come from other nodes |
//! | `namespaces` | the namespaces that a node serves, and the rule for names |
//! | `reserved` | names of events that have a meaning for Socket.IO or for the chat |
//! | `server_side` | the team's handlers of events from other nodes |
//! | `names`, `select` | public sids and the sockets behind them; sockets and nodes that a broadcast goes to |
//! | `bound` | bytes that may wait for a socket, for broadcasts |

pub mod acks;
pub mod adapter;
mod bound;
mod broadcast;
mod hub;
pub mod lifetimes;
mod names;
pub(crate) mod namespaces;
pub mod outlet;
pub mod reserved;
mod saved;
mod select;
mod server_side;
pub mod service;

pub use self::{
    adapter::{AckSender, PeerAdapter, SocketIo, SocketRef},
    bound::Bound,
    hub::Hub,
    names::public_sid,
    namespaces::name_rule,
    outlet::{Ack, Encoded, LastBurst, Lost, Outlet},
    saved::{SavedSocket, SocketData},
    select::Reach,
    server_side::ServerSide,
};
