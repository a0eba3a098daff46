//! Estimates the network delay to each node, which decides whether requests to it are pipelined.
//!
//! The estimate is the shortest recent round trip of a probe. An average would grow when a node is busy, and
//! pipelining would then add to its load.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::raft::NodeId;

/// Older samples are discarded.
const ROUND_TRIP_WINDOW: Duration = Duration::from_secs(10);
/// A node this far away is *distant*. For nearer nodes, pipelining costs more CPU time than it saves in waiting.
const DISTANT_ROUND_TRIP_MIN: Duration = Duration::from_millis(1);

/// Samples with their times, oldest first.
type Samples = VecDeque<(Instant, Duration)>;

#[derive(Debug, Default)]
pub(crate) struct RoundTrips(Mutex<HashMap<NodeId, Samples>>);

impl RoundTrips {
    pub fn record(&self, node: NodeId, round_trip: Duration, now: Instant) {
        let mut nodes = self.0.lock();
        nodes.entry(node).or_default().push_back((now, round_trip));
        nodes.retain(|_, samples| {
            samples.retain(|(at, _)| now - *at < ROUND_TRIP_WINDOW);
            !samples.is_empty()
        });
    }

    /// Round trip to a node; `None` if it is not distant.
    pub fn to_distant(&self, node: NodeId) -> Option<Duration> {
        self.0.lock().get(&node).and_then(distant_round_trip)
    }

    /// Round trip to the most distant node; `None` if no node is distant.
    pub fn most_distant(&self) -> Option<Duration> {
        self.0.lock().values().filter_map(distant_round_trip).max()
    }
}

fn distant_round_trip(samples: &Samples) -> Option<Duration> {
    samples.iter().map(|(_, round_trip)| *round_trip).min().filter(|shortest| *shortest >= DISTANT_ROUND_TRIP_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_distant_only_while_all_of_its_recent_round_trips_are_long() {
        let round_trips = RoundTrips::default();
        let start = Instant::now();
        let long = Duration::from_millis(40);
        round_trips.record(1, Duration::from_micros(200), start);
        round_trips.record(1, long, start);
        assert_eq!((round_trips.to_distant(1), round_trips.most_distant()), (None, None), "one short sample is enough");
        round_trips.record(2, long * 2, start);
        assert_eq!(round_trips.most_distant(), Some(long * 2));
        round_trips.record(1, long, start + ROUND_TRIP_WINDOW);
        assert_eq!(
            (round_trips.to_distant(1), round_trips.most_distant()),
            (Some(long), Some(long)),
            "older samples expired"
        );
    }
}
