//! Throttles log lines that others can cause, such as one about a refused client, so that nobody can flood the log.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// Maximum number of distinct lines per interval.
const LINES_MAX: usize = 64;

/// Allows each distinct log line once per interval.
#[derive(Debug)]
pub struct Seldom {
    /// Minimum interval between two lines about the same subject.
    period: Duration,
    told: Mutex<BTreeMap<String, Instant>>,
}

impl Seldom {
    pub const fn new(period: Duration) -> Self {
        Self { period, told: Mutex::new(BTreeMap::new()) }
    }

    /// True if a line about `what` is due. The caller then writes it.
    pub fn is_due(&self, what: &str) -> bool {
        let mut told = self.told.lock();
        told.retain(|_, at| at.elapsed() < self.period);
        let is_due = told.len() < LINES_MAX && !told.contains_key(what);
        if is_due {
            told.insert(what.to_owned(), Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_written_once_in_a_period_and_not_more_than_so_many() {
        let seldom = Seldom::new(Duration::from_secs(3600));
        assert_eq!(["a", "a", "b"].map(|what| seldom.is_due(what)), [true, false, true]);
        let more = (0..1000).filter(|n| seldom.is_due(&n.to_string())).count();
        assert_eq!(more, LINES_MAX - 2);
        let always = Seldom::new(Duration::ZERO);
        assert!(always.is_due("a") && always.is_due("a"));
    }
}
