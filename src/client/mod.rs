//! Client connections, below Socket.IO and without knowledge of the store.
//!
//! socketioxide speaks the protocol, but has no hook to choose the id that a client is told, to decide which clients
//! are closed and how, or to see which bytes have really left this machine. These things are done here, on the byte
//! stream beneath socketioxide.
//!
//! | folder | purpose |
//! | --- | --- |
//! | [`accept`] | a connection from its first byte to a checked request, with the limits on clients |
//! | [`session`] | Engine.IO sessions: the request layer, long-polling, upgrades, and requests for other nodes |
//! | [`packet`] | packets of Engine.IO and Socket.IO, read and rewritten |
//! | [`bytes`] | the bytes of one connection, as the kernel, hyper and tungstenite have them |
//! | [`work`] | work in progress that a planned stop, or the next packet, has to wait for |

pub mod accept;
pub mod bytes;
pub mod packet;
pub mod session;
pub mod work;

/// Paths of earlier versions. Programs that use them still compile.
#[doc(hidden)]
pub use self::{
    accept::{address, balancers, gate, listener, origins, pace},
    bytes::{connection, outgoing, stream},
    packet::{event_name, frame, rewrite},
    session::{engine, relay, tag, transport, transports},
};
pub use self::{
    accept::{
        address::Proxies,
        balancers::Balancers,
        gate::Gate,
        listener::{PortLimits, Sources, serve},
        origins::AllowedOrigins,
        places::Places,
    },
    bytes::{connection::Connection, stream::ClientStream},
    session::{
        relay::Relay,
        transport::Transport,
        transports::{TransportCounts, Transports},
    },
};
