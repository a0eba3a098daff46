//! Load balancers in front of this node: measures how long they need to detect that the node is not ready.
//!
//! Any address that requests `GET /readyz` repeatedly counts as a balancer. Most balancers take a node out after the
//! third failed probe (HAProxy: `inter 2s fall 3`). They send clients until then, so the node must keep accepting them.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// Time after which a balancer takes a node out, in tenths of its probe interval: three failed probes, and a little
/// more for the balancer to act.
const UNREADY_DETECTION_TENTHS: u32 = 31;
/// Longest probe interval that counts as a balancer's. Waiting for three longer intervals would delay every restart.
const BALANCER_PROBE_INTERVAL_MAX: Duration = Duration::from_millis(2300);
/// Largest number of addresses that are remembered.
const BALANCER_ADDRESSES_MAX: usize = 256;

/// Time and interval of the requests for `/readyz`, by address. Cheap to clone.
#[derive(Clone, Default)]
pub struct BalancerProbes(Arc<Mutex<HashMap<IpAddr, ProbeHistory>>>);

struct ProbeHistory {
    last: Instant,
    /// Longest recent interval between two probes.
    interval: Duration,
}

impl BalancerProbes {
    /// Records a readiness probe from the address `from`.
    pub(super) fn record_probe(&self, from: IpAddr) {
        self.record_probe_at(from, Instant::now());
    }

    /// Time that all balancers need, from now on, to detect that this node is not ready.
    pub fn time_to_detect_unready(&self) -> Duration {
        self.time_to_detect_unready_at(Instant::now())
    }

    /// True if anybody has probed this process.
    pub fn was_probed(&self) -> bool {
        !self.0.lock().is_empty()
    }

    fn record_probe_at(&self, from: IpAddr, now: Instant) {
        let mut all = self.0.lock();
        if all.len() >= BALANCER_ADDRESSES_MAX {
            all.retain(|_, history| history.is_recent(now));
        }
        if all.len() < BALANCER_ADDRESSES_MAX {
            let history = all.entry(from).or_insert(ProbeHistory { last: now, interval: Duration::ZERO });
            let interval = now.saturating_duration_since(history.last);
            // A single long interval is forgotten after a few probes.
            history.interval = if interval > BALANCER_PROBE_INTERVAL_MAX {
                Duration::ZERO
            } else {
                interval.max(history.interval * 3 / 4)
            };
            history.last = now;
        }
    }

    fn time_to_detect_unready_at(&self, now: Instant) -> Duration {
        let all = self.0.lock();
        let intervals = all.values().filter(|history| history.is_recent(now)).map(|history| history.interval);
        intervals.max().unwrap_or_default() * UNREADY_DETECTION_TENTHS / 10
    }
}

impl ProbeHistory {
    fn is_recent(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last) <= BALANCER_PROBE_INTERVAL_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detection_takes_three_probes_of_the_slowest_balancer() {
        let (balancers, start) = (BalancerProbes::default(), Instant::now());
        let at = |ms: u64| start + Duration::from_millis(ms);
        let [a, b, c] = [1, 2, 3].map(|last| IpAddr::from([10, 0, 0, last]));
        assert_eq!(balancers.time_to_detect_unready_at(start), Duration::ZERO, "there is none");
        for n in 0..10 {
            balancers.record_probe_at(a, at(n * 2000));
            // This address is a monitor or a person, not a balancer.
            balancers.record_probe_at(b, at(n * 30_000));
        }
        assert_eq!(balancers.time_to_detect_unready_at(at(18_500)).as_millis(), 6200);
        (0..100).for_each(|n| balancers.record_probe_at(c, at(18_500 + n * 10)));
        assert_eq!(balancers.time_to_detect_unready_at(at(19_500)).as_millis(), 6200, "the slower one counts");
        assert_eq!(balancers.time_to_detect_unready_at(at(60_000)), Duration::ZERO, "they have gone");
    }

    #[test]
    fn one_late_probe_is_soon_forgotten() {
        let (balancers, start) = (BalancerProbes::default(), Instant::now());
        let from = IpAddr::from([127, 0, 0, 1]);
        let mut now = start;
        for interval in [200, 200, 1500].into_iter().chain([200; 10]) {
            now += Duration::from_millis(interval);
            balancers.record_probe_at(from, now);
        }
        assert_eq!(balancers.time_to_detect_unready_at(now).as_millis(), 620);
    }

    #[test]
    fn addresses_are_bounded() {
        let (balancers, start) = (BalancerProbes::default(), Instant::now());
        for n in 0..1000_u32 {
            balancers.record_probe_at(IpAddr::from(n.to_be_bytes()), start);
        }
        balancers.record_probe_at(IpAddr::from([10, 0, 0, 1]), start + BALANCER_PROBE_INTERVAL_MAX * 2);
        assert_eq!(balancers.0.lock().len(), 1);
    }
}
