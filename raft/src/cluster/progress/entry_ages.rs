//! Estimates how long the oldest entry has been waiting at a stage such as apply, from periodic samples of two indexes.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// Most samples kept. Beyond that, new entries are merged into the newest sample.
const SAMPLES_MAX: usize = 1024;

/// The waiting indexes, each with the time it was first seen.
#[derive(Default)]
pub struct EntryAges(VecDeque<(u64, Instant)>);

impl EntryAges {
    /// Records that the entries in `(done, arrived]` are waiting. Returns the oldest one's age, or zero without any.
    pub fn sample(&mut self, done: u64, arrived: u64, now: Instant) -> Duration {
        let is_full = self.0.len() == SAMPLES_MAX;
        match self.0.back_mut() {
            Some((newest, _)) if *newest >= arrived => {}
            Some((newest, _)) if is_full => *newest = arrived,
            _ => self.0.push_back((arrived, now)),
        }
        while self.0.pop_front_if(|(index, _)| *index <= done).is_some() {}
        self.0.front().map_or(Duration::ZERO, |(_, since)| now - *since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_is_that_of_the_oldest_entry_that_is_not_done() {
        let mut ages = EntryAges::default();
        let mut now = Instant::now();
        let mut age_a_second_later = |done, arrived| {
            now += Duration::from_secs(1);
            ages.sample(done, arrived, now).as_secs()
        };
        assert_eq!(age_a_second_later(5, 5), 0, "nothing waits");
        assert_eq!(age_a_second_later(5, 7), 0, "6 and 7 have just arrived");
        assert_eq!(age_a_second_later(6, 9), 1, "7 still waits, and 8 and 9 arrive");
        assert_eq!(age_a_second_later(6, 9), 2);
        assert_eq!(age_a_second_later(7, 12), 2, "8 is now the oldest");
        assert_eq!(age_a_second_later(12, 13), 0, "only the new 13 waits");
        assert_eq!(age_a_second_later(13, 13), 0);
    }
}
