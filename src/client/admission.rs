//! Admission control: a node starts handshakes only as fast as it can finish them.
//!
//! The runtime runs ready tasks in FIFO order. If all clients of a crashed node started their handshakes at once, acks,
//! health checks and peer traffic would wait behind them for seconds, and the resulting timeouts would disconnect even
//! more clients. To prevent that, a client's first request waits here for a permit, before any session or tunnel
//! exists. It is *shed* (rejected, so that it retries) if it gets none in time. No other request ever waits here.
//!
//! | first transport | cost | permit is held | number of permits |
//! | --- | --- | --- | --- |
//! | WebSocket | mostly this request | until each ready task has run once | fixed |
//! | long-polling | three or more further requests, often proxied | until the upgrade | adaptive: see [`limit`] |
//!
//! Invariants:
//! - No client or backend can hold a permit for longer than [`PERMIT_TTL`], and addresses share the permits fairly.
//! - Shedding is not counted as an [outcome](crate::limits::outcomes), so it cannot affect readiness or a deploy.

mod adaptive_quota;
mod limit;
mod queueing_delay;
#[cfg(test)]
mod tests;

use std::{net::IpAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use prometheus::IntCounter;
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::task::TaskTracker;

pub use self::adaptive_quota::{AdaptivePermit, AdaptiveQuota};
use crate::limits::{address_quota::AddressQuota, log_throttle::LogThrottle};

/// How long a client may wait for a permit. Waiting is cheaper than retrying, but the Python client gives up after 5 s,
/// and HAProxy's four attempts must fit into the JavaScript client's 20 s.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(4);
const PERMIT_TTL: Duration = Duration::from_secs(1);
/// A polling client that has connected keeps its permit while it may still upgrade: for this multiple of the time that
/// it took to connect. Only this timeout reveals that a client will keep polling.
const UPGRADE_TIME_FACTOR: u32 = 3;
/// The latest handshake has a weight of 1/8 in the moving average of handshake durations.
const AVERAGED_HANDSHAKES: u32 = 8;
/// Maximum number of WebSockets that open per round, in which the runtime polls each ready task once.
const WEBSOCKETS_PER_ROUND_MAX: usize = 8;
/// How long the node's status warns about shedding, and how often that warning is logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const SHEDDING_WARNING: &str = "clients are arriving faster than this node can admit them, so it has shed some \
    within the last minute, and they will retry. This is expected after a crash; if it continues, add CPU or nodes";

/// The reason given to a client that is shed.
pub(super) const OVERLOADED: &str = "overloaded";

/// Hands out one node's handshake permits.
pub struct AdmissionControl {
    websocket_permits: AddressQuota,
    pub(super) polling_permits: Arc<AdaptiveQuota>,
    /// One task per polling handshake in progress, which holds its permit.
    handshakes: TaskTracker,
    shed_count: IntCounter,
    last_shed: Mutex<Option<Instant>>,
    log_throttle: LogThrottle,
}

#[derive(Debug)]
pub(super) struct Overloaded;

/// Counts a polling handshake as in progress, until it expires or its last clone is dropped.
#[derive(Clone)]
pub(super) struct HandshakePermit {
    connected_tx: watch::Sender<bool>,
}

impl HandshakePermit {
    /// Records that the client's CONNECT has been accepted or refused.
    pub fn set_connected(&self) {
        self.connected_tx.send_replace(true);
    }
}

impl AdmissionControl {
    /// Must be called on the runtime that serves the clients.
    pub fn new(shed_count: IntCounter) -> Self {
        Self {
            websocket_permits: AddressQuota::new(WEBSOCKETS_PER_ROUND_MAX),
            polling_permits: AdaptiveQuota::new(),
            handshakes: TaskTracker::new(),
            shed_count,
            last_shed: Mutex::default(),
            log_throttle: LogThrottle::new(WARNING_INTERVAL),
        }
    }

    pub(super) async fn admit_websocket(&self, client: IpAddr) -> Result<(), Overloaded> {
        timeout(QUEUE_TIMEOUT, self.websocket_permits.hold_for_one_round(client)).await.map_err(|_| self.shed())
    }

    pub(super) async fn admit_polling(&self, client: IpAddr) -> Result<HandshakePermit, Overloaded> {
        let quota_permit =
            timeout(QUEUE_TIMEOUT, self.polling_permits.acquire(client)).await.map_err(|_| self.shed())?;
        let (connected_tx, connected_rx) = watch::channel(false);
        // This task, rather than the caller, holds the quota's permit, so that the permit can expire.
        self.handshakes.spawn(async move {
            _ = timeout(PERMIT_TTL, wait_for_handshake(connected_rx)).await;
            drop(quota_permit);
        });
        Ok(HandshakePermit { connected_tx })
    }

    /// Keeps adapting the number of polling permits to the load.
    pub async fn adapt_limit(self: Arc<Self>, store_runtime: Handle) {
        self.polling_permits.clone().adapt_limit(store_runtime).await;
    }

    /// Returns a warning for the node's status if a client was shed recently.
    pub fn warning(&self) -> Option<String> {
        let last_shed = (*self.last_shed.lock())?;
        (last_shed.elapsed() < WARNING_INTERVAL).then(|| SHEDDING_WARNING.to_owned())
    }

    fn shed(&self) -> Overloaded {
        self.shed_count.inc();
        *self.last_shed.lock() = Some(Instant::now());
        if self.log_throttle.is_due("shedding") {
            tracing::warn!("{SHEDDING_WARNING}");
        }
        Overloaded
    }
}

/// Waits until the [`HandshakePermit`] is dropped, which happens when its client upgrades or its transport ends, or
/// until the client has connected and is evidently not upgrading.
async fn wait_for_handshake(mut connected_rx: watch::Receiver<bool>) {
    let began = Instant::now();
    let has_connected = connected_rx.changed().await.is_ok();
    if has_connected {
        // No value satisfies the predicate, so this completes only when the permit is dropped.
        let dropped = connected_rx.wait_for(|_| false);
        _ = timeout(began.elapsed() * UPGRADE_TIME_FACTOR, dropped).await;
    }
}
