//! Durations that a leader decides by: how long a node has been silent, and how long a condition has held. Callers pass
//! the current time, so tests need not wait.

use std::{collections::HashMap, hash::Hash, time::Duration};

use tokio::time::Instant;

/// Conditions that held at the last check, each with the time since which it has held at every check.
pub struct ConditionTimer<T>(HashMap<T, Instant>);

impl<T: Eq + Hash> ConditionTimer<T> {
    /// Records the conditions that hold at this check, and forgets all others.
    pub fn observe(&mut self, found: impl IntoIterator<Item = T>, now: Instant) {
        let mut before = std::mem::take(&mut self.0);
        let since = |condition: T| (before.remove(&condition).unwrap_or(now), condition);
        self.0 = found.into_iter().map(since).map(|(since, condition)| (condition, since)).collect();
    }

    /// Records one more condition that holds at this check.
    pub fn add(&mut self, condition: T, now: Instant) {
        self.0.entry(condition).or_insert(now);
    }

    pub fn forget(&mut self, condition: &T) {
        self.0.remove(condition);
    }

    /// True if the condition has held at every check for at least `time`.
    pub fn has_lasted(&self, condition: &T, time: Duration, now: Instant) -> bool {
        self.0.get(condition).is_some_and(|since| now.saturating_duration_since(*since) >= time)
    }

    /// Conditions that have held for at least `time`.
    pub fn older_than(&self, time: Duration, now: Instant) -> Vec<T>
    where
        T: Clone,
    {
        self.0.keys().filter(|condition| self.has_lasted(condition, time, now)).cloned().collect()
    }
}

impl<T> Default for ConditionTimer<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

/// Time since the last contact with a node. It counts from this leader's election at the earliest, because only a
/// leader tracks the other nodes.
pub fn silence_duration(last_response: Option<Instant>, leads_since: Instant, now: Instant) -> Duration {
    now.saturating_duration_since(last_response.map_or(leads_since, |at| at.max(leads_since)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_timer_restarts_after_a_check_without_its_condition() {
        let (mut timer, begin) = (ConditionTimer::default(), Instant::now());
        timer.observe(["a", "b"], begin);
        timer.observe(["b"], begin + SECOND);
        timer.observe(["a", "b"], begin + 2 * SECOND);
        assert!(timer.has_lasted(&"b", 2 * SECOND, begin + 2 * SECOND));
        assert!(!timer.has_lasted(&"a", SECOND, begin + 2 * SECOND));
        assert_eq!(timer.older_than(3 * SECOND, begin + 3 * SECOND), ["b"]);
        timer.add("b", begin + 3 * SECOND);
        assert_eq!(timer.older_than(3 * SECOND, begin + 3 * SECOND), ["b"], "a second finding changes nothing");
        timer.forget(&"b");
        assert_eq!(timer.older_than(Duration::ZERO, begin + 3 * SECOND), ["a"]);
    }

    #[test]
    fn a_new_leader_counts_silence_from_its_election() {
        let begin = Instant::now();
        let leads_since = begin + 10 * SECOND;
        for (last_response, silent) in
            [(None, 5), (Some(begin), 5), (Some(begin + 12 * SECOND), 3), (Some(begin + 20 * SECOND), 0)]
        {
            assert_eq!(
                silence_duration(last_response, leads_since, begin + 15 * SECOND),
                silent * SECOND,
                "{last_response:?}"
            );
        }
    }
}
