//! The numbers that an operator needs first during an incident: log latency and disk usage.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use moim_raft::disk::space;
use parking_lot::Mutex;

/// The reported maximum covers the current and the previous window.
const RECENT_MAX_WINDOW: Duration = Duration::from_secs(15);

/// The longest duration observed in the last 15 to 30 seconds.
pub struct RecentMaxDuration(Mutex<RecentMaxWindows>);

struct RecentMaxWindows {
    since: Instant,
    current: Duration,
    previous: Duration,
}

impl Default for RecentMaxDuration {
    fn default() -> Self {
        Self(Mutex::new(RecentMaxWindows { since: Instant::now(), current: Duration::ZERO, previous: Duration::ZERO }))
    }
}

impl RecentMaxDuration {
    pub fn observe(&self, took: Duration) {
        let mut windows = self.0.lock();
        windows.rotate(Instant::now());
        windows.current = windows.current.max(took);
    }

    pub fn get(&self) -> Duration {
        let mut windows = self.0.lock();
        windows.rotate(Instant::now());
        windows.current.max(windows.previous)
    }
}

impl RecentMaxWindows {
    fn rotate(&mut self, at: Instant) {
        let passed = at.saturating_duration_since(self.since);
        if passed < RECENT_MAX_WINDOW {
            return;
        }
        self.previous = if passed < RECENT_MAX_WINDOW * 2 { self.current } else { Duration::ZERO };
        self.current = Duration::ZERO;
        self.since = at;
    }
}

/// Usage of the file system that holds `directory`, or `None` if the system does not report it.
pub fn disk_used_percent(directory: &Path) -> Option<u8> {
    space::used_percent(directory).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_maximum_expires_after_two_windows() {
        let start = Instant::now();
        let slow = Duration::from_secs(2);
        let mut windows = RecentMaxWindows { since: start, current: slow, previous: Duration::ZERO };
        let mut longest = |at| {
            windows.rotate(start + at);
            windows.current.max(windows.previous)
        };
        assert_eq!(longest(RECENT_MAX_WINDOW / 2), slow);
        assert_eq!(longest(RECENT_MAX_WINDOW), slow);
        assert_eq!(longest(RECENT_MAX_WINDOW * 2), Duration::ZERO);
    }

    #[test]
    fn recent_maximum_expires_at_once_after_a_long_idle_time() {
        let start = Instant::now();
        let slow = Duration::from_secs(2);
        let mut idle = RecentMaxWindows { since: start, current: slow, previous: Duration::ZERO };
        idle.rotate(start + RECENT_MAX_WINDOW * 3);
        assert_eq!(idle.previous, Duration::ZERO);
    }

    #[test]
    fn disk_usage_is_a_percentage() {
        assert!(disk_used_percent(Path::new(".")).is_some_and(|percent| (1..=100).contains(&percent)));
        assert_eq!(disk_used_percent(Path::new("/nowhere")), None);
    }
}
