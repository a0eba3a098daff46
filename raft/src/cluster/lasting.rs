//! Durations that a leader decides by: how long a node has been silent, and how long a condition has held. Callers pass
//! the current time, so tests need not wait.

use std::{collections::HashMap, hash::Hash, time::Duration};

use tokio::time::Instant;

/// Conditions that held at the last check, each with the time since which it has held at every check.
pub struct Lasting<T>(HashMap<T, Instant>);

impl<T: Eq + Hash> Lasting<T> {
    /// Records the conditions that hold at this check, and forgets all others.
    pub fn note(&mut self, found: impl IntoIterator<Item = T>, now: Instant) {
        let mut before = std::mem::take(&mut self.0);
        let since = |thing: T| (before.remove(&thing).unwrap_or(now), thing);
        self.0 = found.into_iter().map(since).map(|(since, thing)| (thing, since)).collect();
    }

    /// Records one more condition that holds at this check.
    pub fn add(&mut self, thing: T, now: Instant) {
        self.0.entry(thing).or_insert(now);
    }

    pub fn forget(&mut self, thing: &T) {
        self.0.remove(thing);
    }

    /// True if the condition has held at every check for at least `time`.
    pub fn has_lasted(&self, thing: &T, time: Duration, now: Instant) -> bool {
        self.0.get(thing).is_some_and(|since| now.saturating_duration_since(*since) >= time)
    }

    /// Conditions that have held for at least `time`.
    pub fn for_at_least(&self, time: Duration, now: Instant) -> Vec<T>
    where
        T: Clone,
    {
        self.0.keys().filter(|thing| self.has_lasted(thing, time, now)).cloned().collect()
    }
}

impl<T> Default for Lasting<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

/// Time since the last contact with a node. It counts from this leader's election at the earliest, because only a
/// leader tracks the other nodes.
pub fn silence(heard: Option<Instant>, leads_since: Instant, now: Instant) -> Duration {
    now.saturating_duration_since(heard.map_or(leads_since, |at| at.max(leads_since)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_time_of_a_finding_begins_again_after_a_look_without_it() {
        let (mut lasting, begin) = (Lasting::default(), Instant::now());
        lasting.note(["a", "b"], begin);
        lasting.note(["b"], begin + SECOND);
        lasting.note(["a", "b"], begin + 2 * SECOND);
        assert!(lasting.has_lasted(&"b", 2 * SECOND, begin + 2 * SECOND));
        assert!(!lasting.has_lasted(&"a", SECOND, begin + 2 * SECOND));
        assert_eq!(lasting.for_at_least(3 * SECOND, begin + 3 * SECOND), ["b"]);
        lasting.add("b", begin + 3 * SECOND);
        assert_eq!(lasting.for_at_least(3 * SECOND, begin + 3 * SECOND), ["b"], "a second finding changes nothing");
        lasting.forget(&"b");
        assert_eq!(lasting.for_at_least(Duration::ZERO, begin + 3 * SECOND), ["a"]);
    }

    #[test]
    fn a_new_leader_counts_from_its_own_beginning() {
        let begin = Instant::now();
        let leads_since = begin + 10 * SECOND;
        for (heard, silent) in
            [(None, 5), (Some(begin), 5), (Some(begin + 12 * SECOND), 3), (Some(begin + 20 * SECOND), 0)]
        {
            assert_eq!(silence(heard, leads_since, begin + 15 * SECOND), silent * SECOND, "{heard:?}");
        }
    }
}
