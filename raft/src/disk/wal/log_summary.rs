//! Summarizes the WAL records so far: the range of entries in the log, the last vote, and which *segments* (files) are
//! still needed. Recovery applies the records that it reads, and the flusher those that it writes, so both agree.

use std::collections::VecDeque;

use super::record::WalRecord;
use crate::error::{Error, Result};

/// The range `first..next` of indexes in the log. Everything below `first` was purged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogIndexRange {
    pub first: u64,
    pub next: u64,
}

impl LogIndexRange {
    pub fn is_empty(&self) -> bool {
        self.first == self.next
    }

    /// Applies a record. Refused if it would leave a gap. Only a log that never had an entry may start at any index.
    fn apply(&mut self, record: &WalRecord<'_>) -> Result<()> {
        match record {
            WalRecord::Entry { index, .. } => {
                let never_had_entry = *self == Self::default();
                if never_had_entry {
                    *self = Self { first: *index, next: *index };
                }
                if *index != self.next {
                    return Err(Error::refused(format!("entry {index} follows entries {}..{}", self.first, self.next)));
                }
                self.next += 1;
            }
            WalRecord::Truncate { next } => {
                self.next = self.next.min(*next);
                self.first = self.first.min(self.next);
            }
            WalRecord::Purge { first, .. } => {
                self.first = self.first.max(*first);
                self.next = self.next.max(self.first);
            }
            WalRecord::Vote(_) | WalRecord::Committed(_) => {}
        }
        Ok(())
    }
}

/// The latest vote, purge and commit point, which supersede all earlier ones. Each segment starts with a copy, so that
/// earlier segments can be removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LatestVotePurgeCommit {
    vote: Option<WalRecord<'static>>,
    purge: Option<WalRecord<'static>>,
    committed: Option<WalRecord<'static>>,
}

impl LatestVotePurgeCommit {
    pub fn records(&self) -> impl Iterator<Item = &WalRecord<'static>> {
        [&self.vote, &self.purge, &self.committed].into_iter().flatten()
    }

    fn apply(&mut self, record: &WalRecord<'_>) {
        match record {
            WalRecord::Vote(_) => self.vote = Some(record.to_owned()),
            WalRecord::Purge { .. } => self.purge = Some(record.to_owned()),
            WalRecord::Committed(_) => self.committed = Some(record.to_owned()),
            WalRecord::Entry { .. } | WalRecord::Truncate { .. } => {}
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct WalSegment {
    pub number: u64,
    pub bytes: u64,
    /// One past the segment's highest entry that was not truncated, or 0 if there is none.
    end_index: u64,
}

#[derive(Debug, Default)]
pub struct WalState {
    pub span: LogIndexRange,
    pub latest: LatestVotePurgeCommit,
    /// All segments, oldest first. The last one is being written.
    pub segments: VecDeque<WalSegment>,
    /// All entries from this index on have passed through `apply`. If this is above `span.first`, some are missing.
    first_seen: u64,
}

impl WalState {
    /// State at the start of a segment whose predecessors were not read.
    pub fn from_index_range(span: LogIndexRange) -> Self {
        Self { span, first_seen: span.next, ..Self::default() }
    }

    pub fn begin_segment(&mut self, number: u64) {
        self.segments.push_back(WalSegment { number, bytes: 0, end_index: 0 });
    }

    pub fn apply(&mut self, record: &WalRecord<'_>) -> Result<()> {
        let was_empty = self.span.is_empty();
        self.span.apply(record)?;
        self.latest.apply(record);
        match record {
            WalRecord::Entry { index, .. } => {
                self.first_seen = if was_empty { *index } else { self.first_seen.min(*index) };
                if let Some(segment) = self.segments.back_mut() {
                    segment.end_index = index + 1;
                }
            }
            WalRecord::Truncate { next } => {
                self.first_seen = self.first_seen.min(*next);
                self.segments.iter_mut().for_each(|segment| segment.end_index = segment.end_index.min(*next));
            }
            WalRecord::Purge { .. } | WalRecord::Vote(_) | WalRecord::Committed(_) => {}
        }
        Ok(())
    }

    pub fn has_seen_all_entries(&self) -> bool {
        self.span.is_empty() || self.first_seen <= self.span.first
    }

    /// Removes and returns the oldest segment, if nothing in it is still needed.
    pub fn pop_obsolete_segment(&mut self) -> Option<WalSegment> {
        let is_obsolete = self.segments.len() > 1 && self.segments[0].end_index <= self.span.first;
        if is_obsolete { self.segments.pop_front() } else { None }
    }

    pub fn total_file_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_entry_record(index: u64) -> WalRecord<'static> {
        WalRecord::Entry { index, body: b"".into() }
    }

    fn purge_below(first: u64) -> WalRecord<'static> {
        WalRecord::Purge { first, body: b"".into() }
    }

    #[test]
    fn gap_in_indexes_is_refused() {
        let mut state = WalState::default();
        state.apply(&sample_entry_record(3)).expect("a new log may start at any index");
        assert!(state.apply(&sample_entry_record(5)).is_err(), "4 is missing");
        assert!(state.apply(&sample_entry_record(3)).is_err(), "3 exists already");
        state.apply(&purge_below(9)).unwrap();
        assert!(state.apply(&sample_entry_record(10)).is_err(), "after the purge, 9 is next");
        state.apply(&sample_entry_record(9)).unwrap();
        assert_eq!(state.span, LogIndexRange { first: 9, next: 10 });
    }

    #[test]
    fn segment_is_obsolete_once_its_live_entries_are_purged() {
        let mut state = WalState::default();
        state.begin_segment(1);
        (0..20).for_each(|index| state.apply(&sample_entry_record(index)).unwrap());
        state.begin_segment(2);
        state.apply(&WalRecord::Truncate { next: 14 }).unwrap();
        state.apply(&sample_entry_record(14)).unwrap();
        state.apply(&purge_below(13)).unwrap();
        assert!(state.pop_obsolete_segment().is_none(), "13 lies in segment 1");
        state.apply(&purge_below(14)).unwrap();
        assert_eq!(state.pop_obsolete_segment().unwrap().number, 1);
        state.apply(&purge_below(99)).unwrap();
        assert!(state.pop_obsolete_segment().is_none(), "the last segment stays");
    }

    #[test]
    fn state_is_incomplete_while_unread_segments_hold_entries() {
        let mut state = WalState::from_index_range(LogIndexRange { first: 5, next: 10 });
        state.apply(&sample_entry_record(10)).unwrap();
        assert!(!state.has_seen_all_entries(), "5 to 9 are unread");
        state.apply(&WalRecord::Truncate { next: 7 }).unwrap();
        state.apply(&sample_entry_record(7)).unwrap();
        assert!(!state.has_seen_all_entries(), "5 and 6 are unread");
        state.apply(&purge_below(7)).unwrap();
        assert!(state.has_seen_all_entries());
    }
}
