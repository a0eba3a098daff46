//! Measures how long load balancers take to notice that this node is not ready, and detects those that never do.
//!
//! Any address that requests `GET /readyz` repeatedly counts as a balancer. Most balancers take a node out after the
//! third failed probe (HAProxy: `inter 2s fall 3`). They send clients until then, so the node must keep accepting them.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::redispatch::Redispatches;

/// How long a balancer takes to remove a node, in tenths of its probe interval: three failed probes and a margin.
const UNREADY_DETECTION_TENTHS: u32 = 31;
/// Longest probe interval that counts as a balancer's. Waiting for three longer intervals would delay every restart.
const BALANCER_PROBE_INTERVAL_MAX: Duration = Duration::from_millis(2300);
const BALANCER_ADDRESSES_MAX: usize = 256;
/// How many clients a balancer may send to a draining node before a warning is logged.
const REJECTIONS_BEFORE_WARNING: usize = 3;
const IGNORED_DRAIN_WARNING: &str = "the balancer keeps sending clients to this draining node, which rejects them. \
    Let it poll /readyz every 2 s and avoid unready nodes, even with sticky sessions, or let it retry on another node \
    with the X-Moim-Passes-On header";

/// Tracks when and how often each address requests `/readyz`. Cheap to clone.
#[derive(Clone, Default)]
pub struct BalancerProbes {
    probes: Arc<Mutex<HashMap<IpAddr, ProbeHistory>>>,
    /// How many clients this drain has rejected behind a balancer that neither probes nor retries.
    rejections: Arc<AtomicUsize>,
    pub(super) redispatches: Redispatches,
}

struct ProbeHistory {
    last: Instant,
    /// Longest recent interval between two probes. Zero if the address has probed only once, or too rarely.
    interval: Duration,
}

impl BalancerProbes {
    pub(crate) fn new(redispatches: Redispatches) -> Self {
        Self { redispatches, ..Self::default() }
    }

    pub(super) fn record_probe(&self, from: IpAddr) {
        self.record_probe_at(from, Instant::now());
    }

    /// How long all balancers would take to detect that this node is not ready. Zero if none is probing.
    pub fn time_to_detect_unready(&self) -> Duration {
        self.time_to_detect_unready_at(Instant::now())
    }

    pub fn was_probed(&self) -> bool {
        !self.probes.lock().is_empty()
    }

    pub(super) fn was_probed_by(&self, address: IpAddr) -> bool {
        self.probes.lock().contains_key(&address)
    }

    /// Records that a drain rejected a client whose balancer does not retry. Warns once if no balancer probes either.
    pub(super) fn record_rejection(&self) {
        let is_any_balancer_probing = !self.time_to_detect_unready().is_zero();
        if is_any_balancer_probing {
            return;
        }
        let rejections = self.rejections.fetch_add(1, Relaxed) + 1;
        if rejections == REJECTIONS_BEFORE_WARNING {
            tracing::warn!("{IGNORED_DRAIN_WARNING}");
        }
    }

    pub(crate) fn forget_rejections(&self) {
        self.rejections.store(0, Relaxed);
    }

    /// The warning for the node's status, if a balancer ignores its drain.
    pub(crate) fn warning(&self) -> Option<String> {
        (self.rejections.load(Relaxed) >= REJECTIONS_BEFORE_WARNING).then(|| IGNORED_DRAIN_WARNING.to_owned())
    }

    fn record_probe_at(&self, from: IpAddr, now: Instant) {
        let mut probes = self.probes.lock();
        if probes.len() >= BALANCER_ADDRESSES_MAX {
            probes.retain(|_, history| history.is_recent(now));
        }
        if probes.len() < BALANCER_ADDRESSES_MAX {
            let history = probes.entry(from).or_insert(ProbeHistory { last: now, interval: Duration::ZERO });
            let interval = now.saturating_duration_since(history.last);
            history.interval = if interval > BALANCER_PROBE_INTERVAL_MAX {
                Duration::ZERO
            } else {
                // The old maximum decays, so that one late probe is soon forgotten.
                interval.max(history.interval * 3 / 4)
            };
            history.last = now;
        }
    }

    fn time_to_detect_unready_at(&self, now: Instant) -> Duration {
        let probes = self.probes.lock();
        let intervals = probes.values().filter(|history| history.is_recent(now)).map(|history| history.interval);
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
        let balancers = BalancerProbes::default();
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let [slow, too_rare_for_a_balancer, fast] = [1, 2, 3].map(|host| IpAddr::from([10, 0, 0, host]));
        assert_eq!(balancers.time_to_detect_unready_at(start), Duration::ZERO, "no balancer has probed yet");
        for n in 0..10 {
            balancers.record_probe_at(slow, at(n * 2000));
            balancers.record_probe_at(too_rare_for_a_balancer, at(n * 30_000));
        }
        assert_eq!(balancers.time_to_detect_unready_at(at(18_500)).as_millis(), 6200, "3.1 intervals of 2 s");
        (0..100).for_each(|n| balancers.record_probe_at(fast, at(18_500 + n * 10)));
        assert_eq!(balancers.time_to_detect_unready_at(at(19_500)).as_millis(), 6200, "the slower one counts");
        assert_eq!(balancers.time_to_detect_unready_at(at(60_000)), Duration::ZERO, "all stopped probing");
    }

    #[test]
    fn one_late_probe_is_soon_forgotten() {
        let balancers = BalancerProbes::default();
        let start = Instant::now();
        let from = IpAddr::from([127, 0, 0, 1]);
        let mut now = start;
        for interval in [200, 200, 1500].into_iter().chain([200; 10]) {
            now += Duration::from_millis(interval);
            balancers.record_probe_at(from, now);
        }
        assert_eq!(balancers.time_to_detect_unready_at(now).as_millis(), 620, "3.1 intervals of 200 ms");
    }

    #[test]
    fn addresses_are_bounded() {
        let balancers = BalancerProbes::default();
        let start = Instant::now();
        for n in 0..1000_u32 {
            balancers.record_probe_at(IpAddr::from(n.to_be_bytes()), start);
        }
        balancers.record_probe_at(IpAddr::from([10, 0, 0, 1]), start + BALANCER_PROBE_INTERVAL_MAX * 2);
        assert_eq!(balancers.probes.lock().len(), 1, "a full table evicts the addresses that stopped probing");
    }
}
