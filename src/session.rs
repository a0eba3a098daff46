//! The session layer: what all sockets share, whoever owns their namespace.
//!
//! A namespace has one *owner*: the chat, the application's Rust handlers, or its workers. Rust handlers run inside the chat's
//! event queue, so there are two implementations of an owner. This layer does six jobs for both:
//!
//! | job | module | the owner supplies |
//! | --- | --- | --- |
//! | connect and resume | `connect`, `resume` | [`Admission`](connect::Admission); its part of a replay ([`Recovery`](resume::Recovery)) |
//! | the ordered queue of a socket | `seat` | the packets |
//! | the index of socket rooms | `socket_rooms` | joins and leaves, when they take effect |
//! | offsets | `offsets`, `seat::skipped_broadcasts` | |
//! | a drain | `graceful_close` | the wait for a client's events ([`Owner`](owner::Owner)) |
//! | an upgrade in place | `upgrade`, `inherited_seats` | the record of a seat ([`Owner`](owner::Owner)) |
//!
//! The other modules support these jobs:
//!
//! | module | purpose |
//! | --- | --- |
//! | `clients` | the one list of clients and their seats |
//! | `namespace_registration`, `connect_rate` | gives namespaces to their owners; the rate limit of CONNECTs |
//! | `connect_error`, `refusals`, `credentials` | the refusals of CONNECTs; their delay during a deploy; recognises a client without a session |
//! | `lost_sessions`, `transport_loss_cause` | reports the loss or the end of a session to the log; finds out when and why it was lost |
//! | `effect_consumer`, `backpressure` | the player's interface to workers; its bounded wait for full seats |
//! | `resume_barrier`, `random_ids`, `pid_hashes` | lets inherited sessions share their commits; sids and secrets |
//!
//! ## Intended differences between the owners
//!
//! A worker's program is written for Socket.IO's own server, and must behave as it does there. The named item has the reason.
//!
//! | | chat and Rust handlers | workers | in `src/workers/` |
//! | --- | --- | --- | --- |
//! | a session in the log | always | only with `connectionStateRecovery` | `session.rs` |
//! | hash of the `pid` | plain | with a prefix | |
//! | resume of a session that is not lost | at once | after one more commit | `wait_for_pending_close` |
//! | packets before the CONNECT reply | up to `limits.queue-bytes` | up to 32 MiB | `SEAT_POLICY` |
//! | the replay is written | as fast as the client reads | at once | `attach_socket` |
//! | `moim:offset` for an excluded socket | after each broadcast | after 256, and at a leave | `SEAT_POLICY` |
//! | `socket.data` is too large | the session never recovers | it recovers once the data fits | `restore_data` |
//!
//! `tests/clients/session.test.mjs` runs the same steps against all three owners.

pub mod backpressure;
pub mod clients;
pub mod connect;
pub mod connect_error;
pub mod connect_rate;
pub mod credentials;
pub mod effect_consumer;
pub mod graceful_close;
pub mod inherited_seats;
pub mod lost_sessions;
pub mod namespace_registration;
pub mod offsets;
pub mod owner;
pub mod pid_hashes;
pub mod random_ids;
pub mod refusals;
pub mod resume;
pub mod resume_barrier;
pub mod seat;
pub mod socket_rooms;
pub mod transport_loss_cause;
pub mod upgrade;

use std::sync::{Arc, atomic::AtomicU64};

use moim_raft::{Store, state::replay::ReplayLimit};
use parking_lot::Mutex;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    clients::Clients,
    connect_rate::{ConnectLimiter, UnservedNamespaceLimiter},
    lost_sessions::PendingSessionLosses,
    offsets::EventEncoder,
    refusals::RefusalDelay,
};
use crate::{
    client::{Transports, rate_limit::ClientRateLimits},
    config::Config,
    deploy::evidence::Evidence,
    observe::metrics::Metrics,
    socketio::Hub,
};

/// The session layer of one node.
pub(crate) struct Sessions {
    pub store: Store,
    pub hub: Hub,
    pub metrics: Arc<Metrics>,
    pub limits: SessionLimits,
    /// All connections, also those that are in no namespace.
    pub transports: Transports,
    pub clients: Clients,
    /// Lost sessions that are not in the log yet.
    pub losses: PendingSessionLosses,
    pub encoder: EventEncoder,
    /// Number of sockets that deploys have closed, and that the deploy record cannot count.
    pub moved_without_session: AtomicU64,
    pub evidence: Mutex<Evidence>,
    pub refusal_delay: RefusalDelay,
    /// Rate limiter for CONNECTs.
    pub connect_limiter: Arc<ConnectLimiter>,
    /// Rate limiter for CONNECTs to namespaces that this node does not serve.
    pub unserved: Arc<UnservedNamespaceLimiter>,
    /// Tasks that handle sockets and their requests.
    pub tasks: TaskTracker,
    /// Cancelled when the node's shutdown is requested, before its drain.
    pub told_to_stop: CancellationToken,
    /// Cancelled after the drain.
    pub stopping: CancellationToken,
}

/// The part of the configuration that the session layer needs.
pub(crate) struct SessionLimits {
    pub queue_bytes_max: usize,
    pub replay: ReplayLimit,
    /// Number of CONNECTs a second.
    pub handshakes: usize,
}

impl Sessions {
    pub fn new(config: &Config, store: Store, hub: Hub, metrics: Arc<Metrics>) -> Self {
        let rates = ClientRateLimits::new(config.limits.events, config.limits.bytes, metrics.limit_hits.clone());
        let transports = Transports::new(rates).with_malformed_packet_counter(metrics.malformed_packets.clone());
        Self {
            store,
            hub,
            metrics,
            limits: SessionLimits {
                queue_bytes_max: config.limits.queue_bytes,
                replay: ReplayLimit { entries: config.replay.limit, bytes: config.replay.bytes },
                handshakes: config.limits.handshakes,
            },
            transports,
            clients: Clients::default(),
            losses: PendingSessionLosses::default(),
            encoder: EventEncoder::default(),
            moved_without_session: AtomicU64::new(0),
            evidence: Mutex::default(),
            refusal_delay: RefusalDelay::default(),
            connect_limiter: Arc::default(),
            unserved: Arc::default(),
            tasks: TaskTracker::new(),
            told_to_stop: CancellationToken::new(),
            stopping: CancellationToken::new(),
        }
    }
}
