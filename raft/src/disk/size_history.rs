//! Records the state's size every hour, in a file with one line per sample, and derives its daily growth.
//!
//! The *typical* growth is the median of the last five days. Whole days even out the nights, the median of five is
//! never a weekend's, and it ignores an import or a mass deletion, even one that spans two days.

use std::{num::NonZeroU64, path::Path};

use super::{read_if_exists, write_atomically};
use crate::{command::Stamp, error::Result};

pub(super) const SIZE_HISTORY_FILE: &str = "size-history";

const HOUR_MS: Stamp = 3_600_000;
const DAY_MS: Stamp = 24 * HOUR_MS;
const WINDOW_DAYS: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub at: Stamp,
    pub bytes: u64,
}

/// Oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SizeHistory(Vec<Sample>);

impl SizeHistory {
    /// Reads the file in the `data` directory. What is unreadable counts as missing. Blocks.
    pub fn read(data: &Path) -> Self {
        let contents = read_if_exists(&data.join(SIZE_HISTORY_FILE)).ok().flatten().unwrap_or_default();
        let parse = |line: &str| {
            let (at, bytes) = line.split_once(' ')?;
            Some(Sample { at: at.parse().ok()?, bytes: bytes.parse().ok()? })
        };
        Self(String::from_utf8_lossy(&contents).lines().filter_map(parse).collect())
    }

    /// Blocks.
    pub fn write(&self, data: &Path) -> Result<()> {
        let lines: Vec<String> = self.0.iter().map(|Sample { at, bytes }| format!("{at} {bytes}\n")).collect();
        write_atomically(&data.join(SIZE_HISTORY_FILE), lines.concat().as_bytes())
    }

    /// Adds the sample, unless the last one is less than an hour old. Returns true if it was added.
    pub fn add_if_due(&mut self, now: Sample) -> bool {
        // The clock may have been set back.
        self.0.retain(|sample| sample.at <= now.at);
        if self.0.last().is_some_and(|last| now.at - last.at < HOUR_MS) {
            return false;
        }
        // One sample before the window stays, to interpolate from.
        let before_window = self.0.iter().take_while(|sample| now.at - sample.at >= WINDOW_DAYS * DAY_MS).count();
        self.0.drain(..before_window.saturating_sub(1));
        self.0.push(now);
        true
    }

    /// The growth in the last 24 hours, or since the first sample if that is younger.
    pub fn growth_in_last_day(&self, now: Sample) -> i64 {
        let before = self.bytes_days_ago(1, now).unwrap_or(self.0.first().unwrap_or(&now).bytes);
        now.bytes.cast_signed().saturating_sub(before.cast_signed())
    }

    /// The growth that most days of the window have reached. `None` unless that many days have seen any.
    pub fn typical_daily_growth(&self, now: Sample) -> Option<NonZeroU64> {
        let growth_on = |day| Some(self.bytes_days_ago(day, now)?.saturating_sub(self.bytes_days_ago(day + 1, now)?));
        let mut days: Vec<u64> = (0..WINDOW_DAYS).filter_map(growth_on).collect();
        days.sort_unstable();
        days.into_iter().nth_back(WINDOW_DAYS as usize / 2).and_then(NonZeroU64::new)
    }

    /// Interpolates between the samples, so that a node's downtime leaves no step. `None` before the first sample.
    fn bytes_days_ago(&self, days: u64, now: Sample) -> Option<u64> {
        if days == 0 {
            return Some(now.bytes);
        }
        let at = now.at.checked_sub(days * DAY_MS)?;
        let before = self.0.iter().rfind(|sample| sample.at <= at)?;
        let after = self.0.iter().find(|sample| sample.at > at).unwrap_or(&now);
        let fraction = (at - before.at) as f64 / (after.at - before.at) as f64;
        Some((before.bytes as f64 + fraction * (after.bytes as f64 - before.bytes as f64)).round() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The history of a node whose state grew by these amounts, each in the first hour of its day, and the last sample.
    fn history_of(daily_growth: &[i64]) -> (SizeHistory, Sample) {
        let mut now = Sample { at: 1000 * DAY_MS, bytes: 1_000_000 };
        let mut history = SizeHistory(vec![now]);
        for growth in daily_growth {
            now.bytes = now.bytes.saturating_add_signed(*growth);
            for _ in 0..24 {
                now.at += HOUR_MS;
                assert!(history.add_if_due(now) && !history.add_if_due(now));
            }
        }
        (history, now)
    }

    fn typical(daily_growth: &[i64]) -> Option<u64> {
        let (history, now) = history_of(daily_growth);
        history.typical_daily_growth(now).map(NonZeroU64::get)
    }

    #[test]
    fn typical_growth_needs_three_days_that_grew() {
        assert_eq!(typical(&[100, 100]), None);
        assert_eq!(typical(&[100, 120, 110]), Some(100));
        assert_eq!(typical(&[0, 90_000, 90_000, 0, 0]), None, "an import");
        assert_eq!(typical(&[100, 100, 100, 100, 100, 0, 0, 0]), None, "a plateau");
    }

    #[test]
    fn typical_growth_ignores_imports_deletions_and_weekends() {
        assert_eq!(typical(&[90_000, 90_000, 100]), Some(100));
        assert_eq!(typical(&[100, 100, -500_000, 100, 100]), Some(100));
        assert_eq!(typical(&[100, 100, 100, 100, 100, 5, 5]), Some(100));
        assert_eq!(typical(&[100, 100, 100, 100, 900, 900, 900]), Some(900), "a lasting change");
    }

    #[test]
    fn growth_during_downtime_is_spread_over_it() {
        let history = SizeHistory(vec![Sample { at: DAY_MS, bytes: 0 }]);
        let now = Sample { at: 5 * DAY_MS, bytes: 400 };
        assert_eq!((history.growth_in_last_day(now), history.typical_daily_growth(now)), (100, NonZeroU64::new(100)));
    }

    #[test]
    fn the_growth_of_a_new_node_is_not_extrapolated() {
        let history = SizeHistory(vec![Sample { at: DAY_MS, bytes: 50 }]);
        assert_eq!(history.growth_in_last_day(Sample { at: DAY_MS + HOUR_MS, bytes: 80 }), 30);
    }

    #[test]
    fn the_file_keeps_the_window_and_a_clock_that_goes_back_drops_later_samples() {
        let data = tempfile::tempdir().unwrap();
        let (mut history, now) = history_of(&[100; 9]);
        assert_eq!(history.0.len(), 5 * 24 + 1);
        history.write(data.path()).unwrap();
        assert_eq!(SizeHistory::read(data.path()), history);
        history.add_if_due(Sample { at: now.at - DAY_MS, ..now });
        assert_eq!(history.0.len(), 4 * 24 + 1);
    }
}
