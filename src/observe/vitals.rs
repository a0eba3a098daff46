//! Numbers that an operator needs first during an incident: the latency of the log, and the disk usage.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use moim_raft::space;
use parking_lot::Mutex;

/// Length of one window. The maximum of the current and the previous window is reported.
const PERIOD: Duration = Duration::from_secs(15);

/// Maximum of the durations that were observed in the last 15 to 30 seconds.
pub struct Slowest(Mutex<Periods>);

struct Periods {
    since: Instant,
    now: Duration,
    before: Duration,
}

impl Default for Slowest {
    fn default() -> Self {
        Self(Mutex::new(Periods { since: Instant::now(), now: Duration::ZERO, before: Duration::ZERO }))
    }
}

impl Slowest {
    pub fn observe(&self, took: Duration) {
        let mut periods = self.0.lock();
        periods.turn(Instant::now());
        periods.now = periods.now.max(took);
    }

    pub fn lately(&self) -> Duration {
        let mut periods = self.0.lock();
        periods.turn(Instant::now());
        periods.now.max(periods.before)
    }
}

impl Periods {
    fn turn(&mut self, at: Instant) {
        let passed = at.saturating_duration_since(self.since);
        if passed < PERIOD {
            return;
        }
        self.before = if passed < PERIOD * 2 { self.now } else { Duration::ZERO };
        self.now = Duration::ZERO;
        self.since = at;
    }
}

/// Percentage of the file system of `folder` that is in use. `None` if the system does not report it.
pub fn disk_used(folder: &Path) -> Option<u8> {
    space::used_percent(folder).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_is_forgotten_after_two_periods() {
        let start = Instant::now();
        let slow = Duration::from_secs(2);
        let mut periods = Periods { since: start, now: slow, before: Duration::ZERO };
        let mut longest = |at| {
            periods.turn(start + at);
            periods.now.max(periods.before)
        };
        assert_eq!(longest(PERIOD / 2), slow);
        assert_eq!(longest(PERIOD), slow);
        assert_eq!(longest(PERIOD * 2), Duration::ZERO);
        let mut idle = Periods { since: start, now: slow, before: Duration::ZERO };
        idle.turn(start + PERIOD * 3);
        assert_eq!(idle.before, Duration::ZERO);
    }

    #[test]
    fn a_disk_is_between_empty_and_full() {
        assert!(disk_used(Path::new(".")).is_some_and(|percent| (1..=100).contains(&percent)));
        assert_eq!(disk_used(Path::new("/nowhere")), None);
    }
}
