//! Admission control: a node begins handshakes only as fast as it can finish them.
//!
//! The runtime runs tasks in the order in which they became ready. If the clients of a crashed node all began at once, acks, health
//! checks and peers would wait for seconds behind them, and the resulting timeouts would disconnect still more clients. So a client's
//! first request waits here for a permit, before any session or tunnel exists, and is *shed* if it gets none in time. No other
//! request ever waits here.
//!
//! | first transport | its cost | a permit lasts | number of permits |
//! | --- | --- | --- | --- |
//! | WebSocket | mostly this request | for one round of the runtime | fixed |
//! | long-polling | three or more further requests, often through tunnels | until the upgrade | adaptive: see [`limit`] |
//!
//! Invariants:
//! - Neither a client nor a backend can hold a permit for longer than [`PERMIT_TTL`], and addresses share the permits fairly.
//! - Shedding is not an [outcome](crate::limits::outcomes), so it affects neither the node's readiness nor a deploy.

mod limit;
mod queueing_delay;
#[cfg(test)]
mod tests;

use std::{net::IpAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use prometheus::IntCounter;
use tokio::{
    runtime::Handle,
    sync::{Notify, watch},
    time::{Instant, timeout},
};
use tokio_util::task::TaskTracker;

use self::{
    limit::{Limit, Load},
    queueing_delay::QueueingDelay,
};
use crate::limits::{address_quota::AddressQuota, log_throttle::LogThrottle};

/// Longest wait for a permit. Waiting is cheaper than a retry, but Python's client gives up after 5 s, and HAProxy's four attempts must
/// fit into the 20 s of JavaScript's.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(4);
/// Longest time for which a handshake counts as in progress.
const PERMIT_TTL: Duration = Duration::from_secs(1);
/// Time that a connected client has left for its upgrade, as a multiple of the time that it took to connect. Nothing else shows that a
/// client will keep polling.
const UPGRADE_TIME_FACTOR: u32 = 3;
/// Each handshake has a weight of 1/8 in the moving average of their duration.
const AVERAGED_HANDSHAKES: u32 = 8;
/// Largest number of WebSockets that open while the runtime runs each of its waiting tasks once.
const WEBSOCKETS_PER_ROUND_MAX: usize = 8;
/// Time for which the status mentions shedding, and the interval between two log lines about it.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const SHEDDING_WARNING: &str = "clients are arriving faster than this node can admit them, so it has shed some \
    within the last minute, and they will retry. This is expected after a crash; if it continues, add CPU or nodes";

/// The admission control of one node.
pub struct AdmissionControl {
    /// Number of threads that serve clients.
    threads: usize,
    websocket_permits: AddressQuota,
    polling_permits: AddressQuota,
    /// One task for each polling handshake in progress. It holds the permit.
    handshakes: TaskTracker,
    /// Moving average of how long a polling handshake holds its permit.
    handshake_time: Arc<Mutex<Duration>>,
    /// Notified when so many handshakes are in progress that the limit has to adapt.
    crowded: Notify,
    pub(super) delay: QueueingDelay,
    shed_count: IntCounter,
    last_shed: Mutex<Option<Instant>>,
    log_throttle: LogThrottle,
}

/// The node cannot admit the client now.
#[derive(Debug)]
pub(super) struct Overloaded;

/// Counts a polling handshake as in progress, until it expires or its last clone is dropped.
#[derive(Clone)]
pub(super) struct HandshakePermit {
    is_connected: watch::Sender<bool>,
}

impl HandshakePermit {
    /// Records that the client's CONNECT has been decided.
    pub fn set_connected(&self) {
        self.is_connected.send_replace(true);
    }
}

impl AdmissionControl {
    /// Call it on the runtime that serves the clients.
    pub fn new(shed_count: IntCounter) -> Self {
        let threads = Handle::current().metrics().num_workers();
        Self {
            threads,
            websocket_permits: AddressQuota::new(WEBSOCKETS_PER_ROUND_MAX),
            polling_permits: AddressQuota::new(Limit::initial(threads).permits as usize),
            handshakes: TaskTracker::new(),
            handshake_time: Arc::default(),
            crowded: Notify::new(),
            delay: QueueingDelay::default(),
            shed_count,
            last_shed: Mutex::default(),
            log_throttle: LogThrottle::new(WARNING_INTERVAL),
        }
    }

    /// Waits until a client may open a session with a WebSocket.
    pub(super) async fn admit_websocket(&self, client: IpAddr) -> Result<(), Overloaded> {
        timeout(QUEUE_TIMEOUT, self.websocket_permits.hold_for_one_round(client)).await.map_err(|_| self.shed())
    }

    /// Waits until a client may open a session with long-polling.
    pub(super) async fn admit_polling(&self, client: IpAddr) -> Result<HandshakePermit, Overloaded> {
        let permit = timeout(QUEUE_TIMEOUT, self.polling_permits.acquire(client)).await.map_err(|_| self.shed())?;
        let (is_connected, progress) = watch::channel(false);
        let handshake_time = self.handshake_time.clone();
        let began = Instant::now();
        self.handshakes.spawn(async move {
            _ = timeout(PERMIT_TTL, wait_for_handshake(progress)).await;
            drop(permit);
            let mut average = handshake_time.lock();
            let held_for = began.elapsed().min(PERMIT_TTL);
            *average = (*average * (AVERAGED_HANDSHAKES - 1) + held_for) / AVERAGED_HANDSHAKES;
        });
        if self.is_crowded() {
            self.crowded.notify_one();
        }
        Ok(HandshakePermit { is_connected })
    }

    /// Adapts the number of permits to the load. `store` is the store's runtime. Never ends, but measures nothing on a quiet node.
    pub async fn adapt_limit(self: Arc<Self>, store: Handle) {
        let initial = Limit::initial(self.threads);
        let mut limit = initial;
        loop {
            if limit == initial && !self.is_crowded() {
                self.crowded.notified().await;
            }
            let delay = self.delay.measure(&store).await;
            let handshake_time = *self.handshake_time.lock();
            let load = Load { delay, handshakes: self.handshakes.len(), handshake_time, threads: self.threads };
            limit = limit.next(load);
            self.polling_permits.resize(limit.permits as usize);
            tracing::debug!(?delay, ?handshake_time, limit = limit.permits as usize, "adapted the limit on handshakes");
        }
    }

    /// The warning for the node's status.
    pub fn warning(&self) -> Option<String> {
        let last_shed = (*self.last_shed.lock())?;
        (last_shed.elapsed() < WARNING_INTERVAL).then(|| SHEDDING_WARNING.to_owned())
    }

    fn is_crowded(&self) -> bool {
        self.handshakes.len() as f64 > Limit::initial(self.threads).permits / 2.0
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

/// Waits until the [`HandshakePermit`] is dropped, or until its client has connected and seems not to upgrade.
async fn wait_for_handshake(mut is_connected: watch::Receiver<bool>) {
    let began = Instant::now();
    if is_connected.changed().await.is_ok() {
        let dropped = is_connected.wait_for(|_| false);
        _ = timeout(began.elapsed() * UPGRADE_TIME_FACTOR, dropped).await;
    }
}
