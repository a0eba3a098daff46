//! Client connections: the layer below Socket.IO, which knows nothing about the store.
//!
//! moim serves each connection through its own stream, beneath socketioxide. That lets it decide which clients are
//! closed and how, see which bytes have left this machine, and apply the [workarounds](crate::workarounds).
//!
//! The modules form layers, from top to bottom:
//!
//! | module | purpose |
//! | --- | --- |
//! | [`accept`] | takes a connection from its first byte to a checked request |
//! | [`engineio`] | the request layer in front of socketioxide: long-polling, handshakes and upgrades |
//! | [`proxy`] | forwards requests for other nodes' sessions |
//! | `refusal_holds`, `refusal_backoff` | slows down clients that are refused again and again |
//! | [`transport`] | one record for each Engine.IO session, and the connections that carry it |
//! | `admission` | admission control: how many handshakes may be in progress |
//! | `credentials` | recognises a returning client that names no session |
//! | `gzip` | compresses poll responses |
//! | `library_quirks` | how to disconnect or reject each client library so that it reconnects |
//! | `request`, [`polling_id`] | classifies Engine.IO requests; polling session ids, which name their node |
//! | `address_limit`, [`rate_limit`] | per-address connection limit; per-client rate limits |
//! | [`address`], `protocol_mismatch_warnings` | the client's real address; warnings about incompatible clients |
//! | [`pending_work_tracker`] | work in progress that a planned stop, or the next packet, has to wait for |

pub mod accept;
pub mod address;
pub(crate) mod address_limit;
pub(crate) mod admission;
pub(crate) mod credentials;
pub mod engineio;
pub(crate) mod gzip;
mod library_quirks;
pub mod pending_work_tracker;
pub mod polling_id;
pub(crate) mod protocol_mismatch_warnings;
pub mod proxy;
pub mod rate_limit;
pub(crate) mod refusal_backoff;
pub(crate) mod refusal_holds;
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
