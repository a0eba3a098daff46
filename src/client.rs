//! Client connections, below Socket.IO and without knowledge of the store.
//!
//! moim serves each connection through its own stream, beneath socketioxide. So it decides which clients are closed and
//! how, sees which bytes have left this machine, and can apply the [workarounds](crate::workarounds).
//!
//! The modules are layers. From the top:
//!
//! | module | purpose |
//! | --- | --- |
//! | [`accept`] | a connection from its first byte to a checked request |
//! | [`engineio`] | the request layer before socketioxide: long-polling, handshakes and upgrades |
//! | [`proxy`] | forwards the requests for sessions of other nodes |
//! | [`transport`] | one record for each Engine.IO session, and the connections that carry it |
//! | `admission` | admission control: how many handshakes may be in progress |
//! | `gzip` | compression of the responses to polls |
//! | `library_quirks` | the way in which each client library has to be disconnected or rejected, so that it reconnects |
//! | `request`, [`polling_id`] | the operation of an Engine.IO request; the id of a polling session, which names its node |
//! | `address_limit`, [`rate_limit`] | limit on the connections of one address; rate limits of one client |
//! | [`address`], `protocol_mismatch_warnings` | the client's true address; log lines about clients that can never connect |
//! | [`pending_work_tracker`] | work in progress that a planned stop, or the next packet, has to wait for |

pub mod accept;
pub mod address;
pub(crate) mod address_limit;
pub(crate) mod admission;
pub mod engineio;
pub(crate) mod gzip;
mod library_quirks;
pub mod pending_work_tracker;
pub mod polling_id;
pub(crate) mod protocol_mismatch_warnings;
pub mod proxy;
pub mod rate_limit;
pub(crate) mod request;
pub mod transport;

pub use self::{
    accept::{
        balancer_probes::BalancerProbes,
        client_path::ClientPath,
        health_and_admission::AdmissionGate,
        listener::{ClientPortLimits, ConnectionSources, serve_client_port},
        origins::AllowedOrigins,
    },
    address::TrustedProxies,
    address_limit::AddressConnectionLimit,
    proxy::Proxy,
    transport::{
        Transport,
        connection::Connection,
        stream::ClientStream,
        table::{TransportCounts, Transports},
    },
};

#[doc(hidden)]
pub use crate::aliases::client::*;
