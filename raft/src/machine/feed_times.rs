//! Remembers when the feed's items were applied, to report how long the oldest one has been waiting for the player.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::FEED_ENTRIES;

/// Besides a full feed, one item may be with the player, and one with apply, which waits for capacity.
const UNPLAYED_ITEMS_MAX: usize = FEED_ENTRIES + 2;

#[derive(Default)]
pub struct FeedTimes {
    /// The number of items so far.
    count: u64,
    /// The times of the latest items, oldest first.
    latest: VecDeque<Instant>,
}

impl FeedTimes {
    pub fn record_item(&mut self, applied_at: Instant) {
        if self.latest.len() == UNPLAYED_ITEMS_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back(applied_at);
        self.count += 1;
    }

    /// The age of the item that follows the first `played_items`, or zero if there is none.
    pub fn oldest_age(&self, played_items: u64, now: Instant) -> Duration {
        let unplayed = self.count.saturating_sub(played_items) as usize;
        let oldest = self.latest.get(self.latest.len().saturating_sub(unplayed));
        oldest.map_or(Duration::ZERO, |applied_at| now.saturating_duration_since(*applied_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_is_that_of_the_oldest_item_that_is_not_completely_played() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let mut times = FeedTimes::default();
        assert_eq!(times.oldest_age(0, at(5)), Duration::ZERO);

        (0..1000).for_each(|second| times.record_item(at(second)));
        let age_with = |unplayed: usize| times.oldest_age(1000 - unplayed as u64, at(1000)).as_secs() as usize;
        assert_eq!([0, 1, 7, UNPLAYED_ITEMS_MAX].map(age_with), [0, 1, 7, UNPLAYED_ITEMS_MAX]);
        assert_eq!(times.latest.len(), UNPLAYED_ITEMS_MAX);
    }
}
