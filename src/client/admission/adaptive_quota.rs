//! A pool of permits for handshakes, whose size follows the node's queueing delay as [`Limit`] decides.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::Notify, time::Instant};

use super::{
    AVERAGED_HANDSHAKES, PERMIT_TTL,
    limit::{Limit, Load},
    queueing_delay::QueueingDelay,
};
use crate::limits::address_quota::{AddressQuota, QuotaPermit};

pub struct AdaptiveQuota {
    /// Number of threads that serve clients.
    threads: usize,
    pub(super) permits: AddressQuota,
    in_use: AtomicUsize,
    /// Moving average of how long a handshake holds its permit.
    pub(super) handshake_time: Mutex<Duration>,
    /// Wakes `adapt_limit` when more than half of the initial permits are in use.
    crowded: Notify,
    pub(in crate::client) delay: QueueingDelay,
}

pub struct AdaptivePermit {
    quota: Arc<AdaptiveQuota>,
    acquired_at: Instant,
    _permit: QuotaPermit,
}

impl AdaptiveQuota {
    /// Must be called on the runtime that serves the clients.
    pub fn new() -> Arc<Self> {
        let threads = Handle::current().metrics().num_workers();
        Arc::new(Self {
            threads,
            permits: AddressQuota::new(Limit::initial(threads).permits as usize),
            in_use: AtomicUsize::new(0),
            handshake_time: Mutex::default(),
            crowded: Notify::new(),
            delay: QueueingDelay::default(),
        })
    }

    pub async fn acquire(self: &Arc<Self>, client: IpAddr) -> AdaptivePermit {
        let permit = self.permits.acquire(client).await;
        self.in_use.fetch_add(1, Relaxed);
        if self.is_crowded() {
            self.crowded.notify_one();
        }
        AdaptivePermit { quota: self.clone(), acquired_at: Instant::now(), _permit: permit }
    }

    /// How long the oldest waiter has been waiting. Zero if there is none.
    pub fn queue_age(&self) -> Duration {
        self.permits.queue_age()
    }

    /// Keeps adapting the number of permits to the load. Sleeps while that number is at its initial value and the node
    /// is not crowded.
    pub async fn adapt_limit(self: Arc<Self>, store_runtime: Handle) {
        let initial = Limit::initial(self.threads);
        let mut limit = initial;
        loop {
            if limit == initial && !self.is_crowded() {
                self.crowded.notified().await;
            }
            let delay = self.delay.measure(&store_runtime).await;
            let handshake_time = *self.handshake_time.lock();
            let load = Load { delay, handshakes: self.in_use.load(Relaxed), handshake_time, threads: self.threads };
            limit = limit.next(load);
            self.permits.resize(limit.permits as usize);
            tracing::debug!(?delay, ?handshake_time, limit = limit.permits as usize, "adapted the limit on handshakes");
        }
    }

    fn is_crowded(&self) -> bool {
        self.in_use.load(Relaxed) as f64 > Limit::initial(self.threads).permits / 2.0
    }
}

impl Drop for AdaptivePermit {
    fn drop(&mut self) {
        self.quota.in_use.fetch_sub(1, Relaxed);
        let held_for = self.acquired_at.elapsed().min(PERMIT_TTL);
        let mut average = self.quota.handshake_time.lock();
        *average = (*average * (AVERAGED_HANDSHAKES - 1) + held_for) / AVERAGED_HANDSHAKES;
    }
}
