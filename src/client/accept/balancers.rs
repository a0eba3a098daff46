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
const NOTICE_TENTHS: u32 = 31;
/// Longest probe interval that counts as a balancer's. Waiting for three longer intervals would delay every restart.
const PAUSE_MAX: Duration = Duration::from_millis(2300);
/// Largest number of addresses that are remembered.
const ADDRESSES_MAX: usize = 256;

/// Time and interval of the requests for `/readyz`, by address. Cheap to clone.
#[derive(Clone, Default)]
pub struct Balancers(Arc<Mutex<HashMap<IpAddr, Probes>>>);

struct Probes {
    last: Instant,
    /// Longest recent interval between two probes.
    pause: Duration,
}

impl Balancers {
    /// Records a readiness probe from the address `from`.
    pub(super) fn asks(&self, from: IpAddr) {
        self.asks_at(from, Instant::now());
    }

    /// Time that all balancers need, from now on, to detect that this node is not ready.
    pub fn notice(&self) -> Duration {
        self.notice_at(Instant::now())
    }

    fn asks_at(&self, from: IpAddr, now: Instant) {
        let mut all = self.0.lock();
        if all.len() >= ADDRESSES_MAX {
            all.retain(|_, asked| asked.is_current(now));
        }
        if all.len() < ADDRESSES_MAX {
            let asked = all.entry(from).or_insert(Probes { last: now, pause: Duration::ZERO });
            let pause = now.saturating_duration_since(asked.last);
            // A single long interval is forgotten after a few probes.
            asked.pause = if pause > PAUSE_MAX { Duration::ZERO } else { pause.max(asked.pause * 3 / 4) };
            asked.last = now;
        }
    }

    fn notice_at(&self, now: Instant) -> Duration {
        let all = self.0.lock();
        let pauses = all.values().filter(|asked| asked.is_current(now)).map(|asked| asked.pause);
        pauses.max().unwrap_or_default() * NOTICE_TENTHS / 10
    }
}

impl Probes {
    fn is_current(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last) <= PAUSE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_balancer_needs_three_answers() {
        let (balancers, start) = (Balancers::default(), Instant::now());
        let at = |ms: u64| start + Duration::from_millis(ms);
        let [a, b, c] = [1, 2, 3].map(|last| IpAddr::from([10, 0, 0, last]));
        assert_eq!(balancers.notice_at(start), Duration::ZERO, "there is none");
        for n in 0..10 {
            balancers.asks_at(a, at(n * 2000));
            // This address is a monitor or a person, not a balancer.
            balancers.asks_at(b, at(n * 30_000));
        }
        assert_eq!(balancers.notice_at(at(18_500)).as_millis(), 6200);
        (0..100).for_each(|n| balancers.asks_at(c, at(18_500 + n * 10)));
        assert_eq!(balancers.notice_at(at(19_500)).as_millis(), 6200, "the slower one counts");
        assert_eq!(balancers.notice_at(at(60_000)), Duration::ZERO, "they have gone");
    }

    #[test]
    fn one_late_question_is_soon_forgotten() {
        let (balancers, start) = (Balancers::default(), Instant::now());
        let from = IpAddr::from([127, 0, 0, 1]);
        let mut now = start;
        for pause in [200, 200, 1500].into_iter().chain([200; 10]) {
            now += Duration::from_millis(pause);
            balancers.asks_at(from, now);
        }
        assert_eq!(balancers.notice_at(now).as_millis(), 620);
    }

    #[test]
    fn addresses_are_bounded() {
        let (balancers, start) = (Balancers::default(), Instant::now());
        for n in 0..1000_u32 {
            balancers.asks_at(IpAddr::from(n.to_be_bytes()), start);
        }
        balancers.asks_at(IpAddr::from([10, 0, 0, 1]), start + PAUSE_MAX * 2);
        assert_eq!(balancers.0.lock().len(), 1);
    }
}
