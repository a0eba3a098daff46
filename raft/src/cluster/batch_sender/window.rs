//! Tracks the batches that this node has sent but not yet applied, and decides when the next one may follow.
//!
//! Each batch costs every node a message and a sync, however few commands it contains, so batches overlap only to hide
//! network latency. Nodes that are close together keep a single batch in flight, which grows with the load.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::time::Instant;

use crate::command::{Batch, Command};

/// Shortest time between two batches that overlap.
const BATCH_SPACING: Duration = Duration::from_millis(1);
/// Most batches in flight. On long round trips they are spaced further apart to stay within this limit.
const BATCHES_IN_FLIGHT_MAX: u32 = 64;
/// No further batch is sent while this many bytes are in flight, or it might time out behind them on a slow link.
const BATCH_BYTES_IN_FLIGHT_MAX: usize = 256 << 10;

struct SentBatch {
    batch: Arc<Batch>,
    bytes: usize,
    at: Instant,
}

#[derive(Default)]
pub struct BatchWindow(VecDeque<SentBatch>);

impl BatchWindow {
    pub fn push(&mut self, batch: Arc<Batch>, now: Instant) {
        self.0.push_back(SentBatch { bytes: batch.commands.iter().map(Command::size).sum(), batch, at: now });
    }

    pub fn remove_applied(&mut self, sequence: u64) {
        while self.0.pop_front_if(|sent| sent.batch.sequence <= sequence).is_some() {}
    }

    /// The batches in flight, oldest first.
    pub fn batches(&self) -> impl DoubleEndedIterator<Item = &Arc<Batch>> {
        self.0.iter().map(|sent| &sent.batch)
    }

    /// Time until the next batch may be sent, or `None` if one must be applied first.
    pub fn delay_of_next(&self, round_trip: Duration, now: Instant) -> Option<Duration> {
        let Some(newest) = self.0.back() else { return Some(Duration::ZERO) };
        // A follower's batch takes two round trips. While the oldest is in transit, one more may follow per `spacing`.
        let in_transit = round_trip * 2;
        let spacing = BATCH_SPACING.max(in_transit / (BATCHES_IN_FLIGHT_MAX - 1));
        let bytes: usize = self.0.iter().map(|sent| sent.bytes).sum();
        let has_capacity = spacing * self.0.len() as u32 <= in_transit && bytes < BATCH_BYTES_IN_FLIGHT_MAX;
        has_capacity.then(|| (newest.at + spacing).saturating_duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{SessionEpoch, Sid};

    fn filled_window(round_trip: Duration, batch_bytes: usize) -> BatchWindow {
        let mut window = BatchWindow::default();
        let mut now = Instant::now();
        let by = SessionEpoch { sid: Sid::from_random([1; _]), generation: 1 };
        while let Some(delay) = window.delay_of_next(round_trip, now) {
            assert!(window.0.is_empty() || delay >= BATCH_SPACING);
            now += delay;
            let sequence = window.0.len() as u64 + 1;
            let commands = vec![Command::Note { by: by.clone(), note: vec![0; batch_bytes] }];
            window.push(Arc::new(Batch { node: 1, incarnation: 1, sequence, stamp: 0, commands }), now);
        }
        window
    }

    #[test]
    fn the_window_grows_with_the_round_trip_up_to_its_limits() {
        let size = |round_trip, bytes| filled_window(round_trip, bytes).0.len();
        let millis = Duration::from_millis;
        let few_bytes = 10;
        assert_eq!(size(Duration::ZERO, few_bytes), 1);
        assert_eq!(size(Duration::from_micros(200), few_bytes), 1, "two round trips are shorter than the spacing");
        assert_eq!(size(millis(2), few_bytes), 5, "the first batch, and one for each of the 4 ms in transit");
        assert_eq!(size(millis(40), few_bytes), 64, "the limit on batches");
        assert_eq!(size(millis(900), few_bytes), 64, "the limit on batches");
        assert_eq!(size(millis(40), 100_000), 3, "the third batch passes the limit on bytes");
        assert_eq!(size(millis(40), 1_000_000), 1);
    }

    #[test]
    fn applied_batches_make_room_for_the_next() {
        let round_trip = Duration::from_millis(2);
        let mut window = filled_window(round_trip, 10);
        window.remove_applied(2);
        assert_eq!(window.batches().map(|batch| batch.sequence).collect::<Vec<_>>(), [3, 4, 5]);
        assert!(window.delay_of_next(round_trip, Instant::now()).is_some());
    }
}
