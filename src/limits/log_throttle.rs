//! Throttles log lines that outsiders can trigger, e.g. about a refused client, so that nobody can flood the log.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// Maximum number of distinct lines per interval.
const DISTINCT_LOG_LINES_MAX: usize = 64;

/// Allows each distinct log line once per interval.
#[derive(Debug)]
pub struct LogThrottle {
    /// Minimum interval between two lines about the same subject.
    interval: Duration,
    logged_at: Mutex<BTreeMap<String, Instant>>,
}

impl LogThrottle {
    pub const fn new(interval: Duration) -> Self {
        Self { interval, logged_at: Mutex::new(BTreeMap::new()) }
    }

    /// True if the caller should log a line about `what` now.
    pub fn is_due(&self, what: &str) -> bool {
        let mut logged_at = self.logged_at.lock();
        logged_at.retain(|_, at| at.elapsed() < self.interval);
        let is_due = logged_at.len() < DISTINCT_LOG_LINES_MAX && !logged_at.contains_key(what);
        if is_due {
            logged_at.insert(what.to_owned(), Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_logged_once_per_interval_up_to_the_limit() {
        let throttle = LogThrottle::new(Duration::from_secs(3600));
        assert_eq!(["a", "a", "b"].map(|what| throttle.is_due(what)), [true, false, true]);
        let more = (0..1000).filter(|n| throttle.is_due(&n.to_string())).count();
        assert_eq!(more, DISTINCT_LOG_LINES_MAX - 2);
        let always = LogThrottle::new(Duration::ZERO);
        assert!(always.is_due("a") && always.is_due("a"));
    }
}
