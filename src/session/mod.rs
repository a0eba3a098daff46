//! The session layer: what all sockets share, whoever owns their namespace.

pub mod backpressure;
pub mod connect_error;
pub mod connect_rate;
pub mod effect_consumer;
pub mod graceful_close;
pub mod lost_sessions;
pub mod offsets;
pub mod random_ids;
pub mod resume_barrier;
pub mod seat;
pub mod socket_rooms;
pub mod transport_loss_cause;

use std::sync::Arc;

use moim_raft::{Store, state::replay::ReplayLimit};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    connect_rate::{ConnectLimiter, UnservedNamespaceLimiter},
    lost_sessions::PendingSessionLosses,
    offsets::EventEncoder,
};
use crate::{
    client::{Transports, rate_limit::ClientRateLimits},
    config::Config,
    observe::metrics::Metrics,
    socketio::Hub,
};

/// The session layer of one node.
pub(crate) struct Sessions {
    pub store: Store,
    pub hub: Hub,
    pub metrics: Arc<Metrics>,
    pub limits: SessionLimits,
    pub transports: Transports,
    /// Lost sessions that are not in the log yet.
    pub losses: PendingSessionLosses,
    pub encoder: EventEncoder,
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
        Self {
            store,
            hub,
            metrics,
            limits: SessionLimits {
                queue_bytes_max: config.limits.queue_bytes,
                replay: ReplayLimit { entries: config.replay.limit, bytes: config.replay.bytes },
                handshakes: config.limits.handshakes,
            },
            transports: Transports::new(rates),
            losses: PendingSessionLosses::default(),
            encoder: EventEncoder::default(),
            connect_limiter: Arc::default(),
            unserved: Arc::default(),
            tasks: TaskTracker::new(),
            told_to_stop: CancellationToken::new(),
            stopping: CancellationToken::new(),
        }
    }
}
