//! Measures the queueing delay: how long a ready task waits before it runs.
//!
//! Admission control steers by this delay. A polling handshake loads three runtimes: the clients', the store's (which
//! accepts tunnels), and that of any node that proxies one of its requests. A proxying node reports its delay in a
//! header, so that a fast node cannot overload a slow one. A node that proxies nothing to this one never slows it down.
//!
//! A starved machine delays tasks even while the node is idle, and admitting fewer clients would not help. The delay is
//! therefore capped at the time that the node's own threads were busy.

use std::time::Duration;

use http::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    task::yield_now,
    time::{Instant, sleep},
};

/// The delay is averaged over this interval.
const MEASUREMENT_INTERVAL: Duration = Duration::from_millis(100);
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// How long a measurement stays valid. This bridges the gaps between an overloaded node's requests.
const MEASUREMENT_TTL: Duration = Duration::from_millis(500);
/// The delay of the proxying node, in milliseconds.
const DELAY_HEADER: HeaderName = HeaderName::from_static("moim-queueing-delay");

#[derive(Default)]
pub struct QueueingDelay {
    own: LatestMeasurement,
    proxying_node: LatestMeasurement,
}

impl QueueingDelay {
    /// Measures this node's mean delay. Returns that, or a proxying node's if it is longer.
    ///
    /// Each probe sleeps and then runs an empty task on the store's runtime, so it queues on both runtimes.
    pub(super) async fn measure(&self, store: &Handle) -> Duration {
        let busy_time = || total_busy_time(&Handle::current()) + total_busy_time(store);
        let busy_before = busy_time();
        let began = Instant::now();
        let mut probes = 0;
        while probes == 0 || began.elapsed() < MEASUREMENT_INTERVAL {
            sleep(PROBE_INTERVAL).await;
            // An error means that the store has closed.
            _ = store.spawn(yield_now()).await;
            probes += 1;
        }
        // The probes do no work, so any time beyond their sleeps was spent in queues.
        let waited = began.elapsed().saturating_sub(PROBE_INTERVAL * probes);
        let busy = busy_time().saturating_sub(busy_before);
        let delay = waited.min(busy) / probes;
        self.own.set(delay);
        delay.max(self.proxying_node.get().unwrap_or_default())
    }

    /// Adds this node's delay to a client's request, in case the request is proxied.
    pub fn write_report(&self, headers: &mut HeaderMap) {
        match self.own.get() {
            Some(delay) => headers.insert(DELAY_HEADER, (delay.as_millis() as u64).into()),
            None => headers.remove(DELAY_HEADER),
        };
    }

    /// Records the report in a request that another node has proxied.
    pub fn read_report(&self, headers: &HeaderMap) {
        if let Some(millis) = headers.get(DELAY_HEADER).and_then(|value| value.to_str().ok()?.parse().ok()) {
            self.proxying_node.set(Duration::from_millis(millis));
        }
    }
}

/// How long a runtime's threads have spent running tasks in total, including time when they were preempted.
fn total_busy_time(runtime: &Handle) -> Duration {
    let metrics = runtime.metrics();
    (0..metrics.num_workers()).map(|worker| metrics.worker_total_busy_duration(worker)).sum()
}

#[derive(Default)]
struct LatestMeasurement(Mutex<Option<(Duration, Instant)>>);

impl LatestMeasurement {
    fn set(&self, delay: Duration) {
        *self.0.lock() = Some((delay, Instant::now()));
    }

    fn get(&self) -> Option<Duration> {
        let latest = *self.0.lock();
        let (delay, measured_at) = latest?;
        (measured_at.elapsed() < MEASUREMENT_TTL).then_some(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG_DELAY: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn delay_of_a_proxying_node_counts_but_is_not_passed_on() {
        let [proxy, node] = [(); 2].map(|()| QueueingDelay::default());
        let mut headers = HeaderMap::new();
        proxy.own.set(LONG_DELAY);
        proxy.write_report(&mut headers);
        let reports = async {
            loop {
                node.read_report(&headers);
                yield_now().await;
            }
        };
        let store = Handle::current();
        tokio::select! {
            biased;
            _ = reports => {}
            delay = node.measure(&store) => assert_eq!(delay, LONG_DELAY),
        }
        assert_ne!(node.own.get(), Some(LONG_DELAY));
    }

    #[tokio::test]
    async fn stall_of_an_idle_node_does_not_count_as_delay() {
        // Nothing runs this runtime's tasks, so a probe waits until it is shut down.
        let stalled = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let store = stalled.handle().clone();
        let stall = async {
            sleep(MEASUREMENT_INTERVAL * 2).await;
            stalled.shutdown_background();
        };
        let node = QueueingDelay::default();
        let (delay, ()) = tokio::join!(node.measure(&store), stall);
        assert!(delay <= total_busy_time(&Handle::current()) + total_busy_time(&store), "{delay:?}");
    }

    #[test]
    fn client_cannot_forge_a_report() {
        let mut headers = HeaderMap::from_iter([(DELAY_HEADER, 1000.into())]);
        QueueingDelay::default().write_report(&mut headers);
        assert!(headers.is_empty());
    }
}
