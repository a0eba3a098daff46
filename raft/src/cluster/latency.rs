//! The measured latency of a quorum, and the timeouts derived from it.

use std::time::Duration;

use super::{
    limits::{FAILOVER_CANDIDATE_DELAY, LINK_STALL_AGE},
    majority,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Latency {
    pub round_trip: Duration,
    pub sync: Duration,
}

impl Latency {
    /// Latency of the fastest majority of `voters`, given the latencies of the responding ones. A slow minority does
    /// not count, because nothing waits for it.
    pub fn of_quorum(voters: usize, responding: &[Self]) -> Self {
        let of_quorum = |part: fn(&Self) -> Duration| {
            let mut times: Vec<Duration> = responding.iter().map(part).collect();
            times.sort_unstable();
            times.truncate(majority(voters));
            times.last().copied().unwrap_or_default()
        };
        Self { round_trip: of_quorum(|latency| latency.round_trip), sync: of_quorum(|latency| latency.sync) }
    }

    /// Includes a round trip, because a leader sends a heartbeat only after the response to the previous one.
    pub fn election_timeout(self, base: Duration) -> Duration {
        base + self.round_trip
    }

    /// How long after a leader's last message a voter refuses to support another candidate.
    pub fn lease(self, base: Duration) -> Duration {
        self.election_timeout(base) * 2
    }

    /// How long a candidate has to win and announce it: two round trips, and a sync that may wait behind another one.
    pub fn election_round(self) -> Duration {
        FAILOVER_CANDIDATE_DELAY + (self.round_trip + self.sync) * 2
    }

    /// An entry older than this is delayed by more than round trips and syncs can explain.
    pub fn link_stall_age(self) -> Duration {
        LINK_STALL_AGE + (self.round_trip + self.sync) * 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_node_counts_only_if_the_quorum_needs_it() {
        let latency = |ms| Latency { round_trip: Duration::from_millis(ms), sync: Duration::from_millis(ms) };
        assert_eq!(Latency::of_quorum(3, &[1000, 1, 2].map(latency)), latency(2));
        assert_eq!(Latency::of_quorum(3, &[1000, 1].map(latency)), latency(1000));
        assert_eq!(Latency::of_quorum(5, &[7, 1].map(latency)), latency(7), "without a majority, the slowest counts");
        assert_eq!(Latency::of_quorum(0, &[]), latency(0));
    }
}
