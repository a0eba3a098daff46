//! Measures how long a condition has held. Callers pass the time, so tests need not wait.

use std::{collections::HashMap, hash::Hash, time::Duration};

use tokio::time::Instant;

/// Maps each condition that held at the last check to the time it began to hold without interruption.
pub struct ConditionTimer<T>(HashMap<T, Instant>);

impl<T: Eq + Hash> ConditionTimer<T> {
    /// Records the conditions that hold at this check, and forgets all others.
    pub fn set_holding(&mut self, conditions: impl IntoIterator<Item = T>, now: Instant) {
        let mut previous = std::mem::take(&mut self.0);
        for condition in conditions {
            let since = previous.remove(&condition).unwrap_or(now);
            self.0.insert(condition, since);
        }
    }

    /// Records one more condition that holds at this check.
    pub fn add_holding(&mut self, condition: T, now: Instant) {
        self.0.entry(condition).or_insert(now);
    }

    pub fn forget(&mut self, condition: &T) {
        self.0.remove(condition);
    }

    /// True if the condition has held at every check for at least `time`.
    pub fn has_held_for(&self, condition: &T, time: Duration, now: Instant) -> bool {
        self.0.get(condition).is_some_and(|since| now.saturating_duration_since(*since) >= time)
    }

    /// How long the condition has held without interruption; zero if it did not hold at the last check.
    pub fn held_for(&self, condition: &T, now: Instant) -> Duration {
        self.0.get(condition).map_or(Duration::ZERO, |since| now.saturating_duration_since(*since))
    }

    pub fn held_at_least(&self, time: Duration, now: Instant) -> Vec<T>
    where
        T: Clone,
    {
        self.0.keys().filter(|condition| self.has_held_for(condition, time, now)).cloned().collect()
    }
}

impl<T> Default for ConditionTimer<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_timer_restarts_after_a_check_without_its_condition() {
        let mut timer = ConditionTimer::default();
        let begin = Instant::now();
        timer.set_holding(["a", "b"], begin);
        timer.set_holding(["b"], begin + SECOND);
        timer.set_holding(["a", "b"], begin + 2 * SECOND);
        assert!(timer.has_held_for(&"b", 2 * SECOND, begin + 2 * SECOND));
        assert!(!timer.has_held_for(&"a", SECOND, begin + 2 * SECOND));
        assert_eq!(timer.held_at_least(3 * SECOND, begin + 3 * SECOND), ["b"]);
        timer.add_holding("b", begin + 3 * SECOND);
        assert_eq!(timer.held_at_least(3 * SECOND, begin + 3 * SECOND), ["b"], "adding it again keeps its timer");
        timer.forget(&"b");
        assert_eq!(timer.held_at_least(Duration::ZERO, begin + 3 * SECOND), ["a"]);
    }
}
