//! The session layer: what all sockets have in common, whichever code owns their namespace.
//!
//! Each namespace has one *owner*: the chat, the application's Rust handlers, or its workers. Rust handlers run inside
//! the chat's event queue, so those two share an implementation. This layer does six jobs for the owners:
//!
//! | job | module | the owner supplies |
//! | --- | --- | --- |
//! | connect and resume | `connect`, `resume` | [`Admission`](connect::Admission) and [`Recovery`](resume::Recovery) |
//! | order a socket's output (its *seat*) | `seat` | the packets |
//! | index socket rooms | `socket_rooms` | joins and leaves, as they take effect |
//! | track recovery offsets | `offsets`, `seat::skipped_broadcasts` | |
//! | drain | `graceful_close` | a way to wait for a client's events ([`Owner`](owner::Owner)) |
//! | upgrade in place | `upgrade`, `inherited_seats` | a record of each seat ([`Owner`](owner::Owner)) |
//!
//! The other modules support these jobs:
//!
//! | module | purpose |
//! | --- | --- |
//! | `clients` | lists this node's clients and their seats |
//! | `namespace_registration`, `connect_rate` | assigns namespaces to owners; rate-limits CONNECTs |
//! | `connect_error`, `refusals` | refuses CONNECTs; delays refusals during a deploy |
//! | `lost_sessions`, `transport_loss_cause` | reports lost or closed sessions; determines when and why one was lost |
//! | `effect_consumer`, `backpressure` | connects the player to workers; bounds its wait for full seats |
//! | `resume_barrier`, `random_ids`, `pid_hashes` | batches the commits of inherited sessions; sids and secrets |
//!
//! ## Intended differences between the owners
//!
//! A worker is written for Socket.IO's own server, and must behave as it would there. The item in the last column
//! explains each difference.
//!
//! | | chat and Rust handlers | workers | in `src/workers/` |
//! | --- | --- | --- | --- |
//! | a session in the log | always | only with `connectionStateRecovery` | `session.rs` |
//! | hash of the `pid` (the session's secret) | plain | with a prefix | |
//! | resuming a session that is not lost | immediately | after one more commit | `wait_for_pending_close` |
//! | queued packets | up to `limits.queue-bytes` | 32 MiB more, while the client reads | `SEAT_POLICY` |
//! | the replay is written | as fast as the client reads | at once | `attach_socket` |
//! | `moim:offset` for an excluded socket | after each broadcast | after 256, and at a leave | `SEAT_POLICY` |
//! | `socket.data` is too large | the session never recovers | it recovers once the data fits | `restore_data` |
//!
//! `tests/clients/session/session.test.mjs` runs the same steps against all three owners.

pub mod backpressure;
pub mod clients;
pub mod connect;
pub mod connect_error;
pub mod connect_rate;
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
    client::{Transports, rate_limit::ClientRateLimits, refusal_holds::RefusalHolds},
    config::Config,
    deploy::evidence::Evidence,
    limits::capacity::ConnectionCapacity,
    observe::metrics::Metrics,
    socketio::Hub,
};

pub(crate) struct Sessions {
    pub store: Store,
    pub hub: Hub,
    pub metrics: Arc<Metrics>,
    pub limits: SessionLimits,
    /// All connections, including those in no namespace.
    pub transports: Transports,
    pub clients: Clients,
    pub losses: PendingSessionLosses,
    pub encoder: EventEncoder,
    /// The number of sockets closed by deploys that the deploy record cannot count, because they had no session.
    pub moved_without_session: AtomicU64,
    pub evidence: Mutex<Evidence>,
    pub refusal_delay: RefusalDelay,
    pub refusal_holds: Arc<RefusalHolds>,
    pub connect_limiter: Arc<ConnectLimiter>,
    pub unserved: Arc<UnservedNamespaceLimiter>,
    /// Tasks that handle sockets and their requests.
    pub tasks: TaskTracker,
    /// Cancelled when a shutdown is requested, before the drain.
    pub told_to_stop: CancellationToken,
    /// Cancelled after the drain.
    pub stopping: CancellationToken,
}

pub(crate) struct SessionLimits {
    pub queue_bytes_max: usize,
    pub replay: ReplayLimit,
    /// CONNECTs per second.
    pub handshakes: usize,
}

impl Sessions {
    pub fn new(config: &Config, store: Store, hub: Hub, metrics: Arc<Metrics>, capacity: ConnectionCapacity) -> Self {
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
            refusal_holds: Arc::new(RefusalHolds::new(capacity)),
            connect_limiter: Arc::default(),
            unserved: Arc::default(),
            tasks: TaskTracker::new(),
            told_to_stop: CancellationToken::new(),
            stopping: CancellationToken::new(),
        }
    }

    /// The signal that a draining node paces itself by. A held refusal is no work in progress.
    pub fn connects_in_progress(&self) -> usize {
        self.transports.connects_in_progress().saturating_sub(self.refusal_holds.held_connects())
    }
}
