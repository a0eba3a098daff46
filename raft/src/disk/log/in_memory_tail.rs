//! The in-memory part of the Raft log: the vote, each entry's location on disk, and a cache of the newest entries.
//!
//! This module does no I/O. An `index` is a Raft index, an `at` is a subscript of `locations`, and an `offset` counts
//! bytes in a file. Sizes are kept as *cumulative bytes*: a running total since the first entry that this process saw,
//! so that the size of any range of entries is one subtraction. Invariants:
//!
//! * Every entry has a 16-byte [`LogEntryLocation`]. The cached entries are always the last ones.
//! * Lookups use indexes and never compare log ids, so entries of an older term may replace newer ones. A truncation
//!   removes both locations and cached entries.
//! * An entry is evicted only after it is written and its location is known.

use std::{collections::VecDeque, num::TryFromIntError, time::Instant};

use crate::{
    disk::wal::{WalRecordExtent, record::WalPosition},
    raft::{LogEntry, LogId, Vote},
};

const LOG_ENTRY_OVERHEAD_BYTES: u64 = size_of::<LogEntry>() as u64;
/// The cache serves the state machine and followers that keep up. This is a few seconds' worth at any rate of writes,
/// because a higher rate makes entries larger.
const CACHED_ENTRIES_MAX: usize = 4096;

/// Not a valid segment number, because those start at 1.
const QUEUED: u32 = 0;

/// Where an entry is in the files, or else which queued append will write it.
#[derive(Clone, Copy, Debug)]
struct LogEntryLocation {
    /// The number of the log's file, or [`QUEUED`] while the next field holds an append's id.
    segment: u32,
    offset_or_append_id: u32,
    /// Includes this entry.
    cumulative_bytes: u64,
}

impl LogEntryLocation {
    fn queued(append_id: u32, cumulative_bytes: u64) -> Self {
        Self { segment: QUEUED, offset_or_append_id: append_id, cumulative_bytes }
    }

    fn written(position: WalPosition, cumulative_bytes: u64) -> Result<Self, TryFromIntError> {
        Ok(Self {
            segment: position.segment.try_into()?,
            offset_or_append_id: position.offset.try_into()?,
            cumulative_bytes,
        })
    }

    fn is_queued(&self) -> bool {
        self.segment == QUEUED
    }

    fn is_queued_by(&self, append_id: u32) -> bool {
        self.is_queued() && self.offset_or_append_id == append_id
    }
}

const _: () = assert!(size_of::<LogEntryLocation>() == 16);

/// The receipt from [`LogTail::append`], which [`LogTail::mark_written`] takes once the entries are on disk.
#[derive(Clone, Copy, Debug)]
pub struct QueuedAppend {
    first_index: u64,
    count: usize,
    append_id: u32,
    cumulative_bytes_before: u64,
}

/// How to serve a read: first the `stored` extents from disk, then the `cached` entries.
#[derive(Debug, Default)]
pub struct LogReadPlan {
    pub first_index: u64,
    pub stored: Vec<WalRecordExtent>,
    pub cached: Vec<LogEntry>,
}

/// When the vote reached the disk.
#[derive(Clone, Copy)]
pub enum VoteSync {
    BeforeProcessStart,
    Pending,
    At(Instant),
}

pub struct LogTail {
    pub vote: Option<Vote>,
    pub vote_sync: VoteSync,
    pub purged: Option<LogId>,
    pub committed: Option<LogId>,
    pub protects_committed: bool,
    last: Option<LogId>,
    /// Index of `locations[0]`.
    first_index: u64,
    cumulative_bytes_before_first: u64,
    locations: VecDeque<LogEntryLocation>,
    cached: VecDeque<LogEntry>,
    cache_bytes_max: u64,
    last_append_id: u32,
}

impl LogTail {
    /// An empty log that caches up to `cache_bytes` of entries, plus any that are still queued.
    pub fn new(cache_bytes: usize) -> Self {
        Self {
            vote: None,
            vote_sync: VoteSync::BeforeProcessStart,
            purged: None,
            committed: None,
            protects_committed: false,
            last: None,
            first_index: 0,
            cumulative_bytes_before_first: 0,
            locations: VecDeque::new(),
            cached: VecDeque::new(),
            cache_bytes_max: cache_bytes as u64,
            last_append_id: 0,
        }
    }

    pub fn last_log_id(&self) -> Option<LogId> {
        self.last
    }

    /// Index of the next entry. `None` if there has never been an entry, in which case any index will do.
    pub fn next_index(&self) -> Option<u64> {
        Some(self.last?.index + 1)
    }

    /// Appends entries, which must follow the last one.
    pub fn append(&mut self, entries: Vec<LogEntry>, record_sizes: impl Iterator<Item = usize>) -> QueuedAppend {
        if self.locations.is_empty()
            && let Some(entry) = entries.first()
        {
            self.first_index = entry.log_id.index;
        }
        self.last_append_id = self.last_append_id.wrapping_add(1);
        let queued = QueuedAppend {
            first_index: self.end_index(),
            count: entries.len(),
            append_id: self.last_append_id,
            cumulative_bytes_before: self.cumulative_bytes_at_end(),
        };
        let mut cumulative_bytes = queued.cumulative_bytes_before;
        for size in record_sizes {
            cumulative_bytes += size as u64;
            self.locations.push_back(LogEntryLocation::queued(queued.append_id, cumulative_bytes));
        }
        self.last = entries.last().map(|entry| entry.log_id).or(self.last);
        self.cached.extend(entries);
        queued
    }

    /// Records that an append was written at `position`, and then shrinks the cache to its limit. While the append was
    /// queued, its entries may have been purged, truncated, or replaced by a later append. Those are skipped.
    pub fn mark_written(&mut self, queued: QueuedAppend, position: WalPosition) {
        let first_unpurged = queued.first_index.max(self.first_index);
        for index in first_unpurged..queued.first_index + queued.count as u64 {
            let at = (index - self.first_index) as usize;
            let Some(&location) = self.locations.get(at) else { break };
            if !location.is_queued_by(queued.append_id) {
                continue;
            }
            let bytes_into_append = self.cumulative_bytes_before(at) - queued.cumulative_bytes_before;
            let entry_position = WalPosition { offset: position.offset + bytes_into_append, ..position };
            // If the position does not fit in 32 bits, the entry stays queued, and therefore cached.
            if let Ok(written) = LogEntryLocation::written(entry_position, location.cumulative_bytes) {
                self.locations[at] = written;
            }
        }
        self.evict_cached_entries();
    }

    fn evict_cached_entries(&mut self) {
        while let Some(at) = self.first_cached_at() {
            let is_queued = self.locations[at].is_queued();
            let cached_bytes = self.cumulative_bytes_at_end() - self.cumulative_bytes_before(at)
                + LOG_ENTRY_OVERHEAD_BYTES * self.cached.len() as u64;
            let is_within_limits = cached_bytes <= self.cache_bytes_max && self.cached.len() <= CACHED_ENTRIES_MAX;
            if is_queued || is_within_limits {
                break;
            }
            self.cached.pop_front();
        }
    }

    pub fn add_recovered(
        &mut self,
        index: u64,
        position: WalPosition,
        record_bytes: usize,
    ) -> Result<(), TryFromIntError> {
        let location = LogEntryLocation::written(position, self.cumulative_bytes_at_end() + record_bytes as u64)?;
        if self.locations.is_empty() {
            self.first_index = index;
        }
        self.locations.push_back(location);
        Ok(())
    }

    pub fn last_extent(&self) -> Option<WalRecordExtent> {
        self.locations.len().checked_sub(1).map(|at| self.record_extent_at(at))
    }

    /// Without entries, the purged id is the last.
    pub fn set_last_log_id(&mut self, last: Option<LogId>) {
        self.last = last.or(self.purged);
    }

    /// Removes the entries from `next` on. `last` is the id of the entry before them.
    pub fn truncate(&mut self, next: u64, last: Option<LogId>) {
        let kept = self.count_before(next);
        let removed = self.locations.len() - kept;
        self.locations.truncate(kept);
        self.cached.truncate(self.cached.len().saturating_sub(removed));
        self.last = last;
    }

    /// Removes the entries up to `upto`. Returns the cached ones, so that the caller can free them outside the lock.
    pub fn purge(&mut self, upto: LogId) -> VecDeque<LogEntry> {
        let removed = self.count_before(upto.index + 1);
        let uncached = self.locations.len() - self.cached.len();
        let removed_from_cache = removed.saturating_sub(uncached);
        let kept = self.cached.split_off(removed_from_cache);
        let freed = std::mem::replace(&mut self.cached, kept);

        self.cumulative_bytes_before_first = self.cumulative_bytes_before(removed);
        self.locations.drain(..removed);
        self.locations.shrink_to(self.locations.len() * 2);
        self.first_index = self.first_index.max(upto.index + 1);

        self.purged = Some(upto);
        let is_purged_to_end = self.locations.is_empty() && self.last.is_none_or(|last| last.index <= upto.index);
        if is_purged_to_end {
            self.last = Some(upto);
        }
        freed
    }

    /// Plans a read of the existing entries in `start..end`: up to `limit` bytes, but at least one entry.
    pub fn plan_read(&self, start: u64, end: u64, limit: u64) -> LogReadPlan {
        let first_index = start.max(self.first_index);
        let end_index = end.min(self.end_index());
        if first_index >= end_index {
            return LogReadPlan { first_index, ..LogReadPlan::default() };
        }
        let first_at = self.count_before(first_index);
        let end_at = self.count_before(end_index).min(self.end_at_within_limit(first_at, limit));

        let cache_start_at = self.first_cached_at().unwrap_or(self.locations.len());
        let on_disk = first_at..end_at.min(cache_start_at);
        let in_cache = first_at.max(cache_start_at)..end_at;
        LogReadPlan {
            first_index,
            stored: on_disk.map(|at| self.record_extent_at(at)).collect(),
            cached: in_cache.map(|at| self.cached[at - cache_start_at].clone()).collect(),
        }
    }

    fn end_at_within_limit(&self, first_at: usize, limit: u64) -> usize {
        let start_bytes = self.cumulative_bytes_before(first_at);
        let fits = |location: &LogEntryLocation| location.cumulative_bytes.saturating_sub(start_bytes) <= limit;
        let end_after_one_entry = first_at + 1;
        self.locations.partition_point(fits).max(end_after_one_entry)
    }

    pub fn starts_after(&self, index: u64) -> bool {
        self.first_index > index
    }

    pub fn bytes_after(&self, index: u64) -> u64 {
        self.cumulative_bytes_at_end() - self.cumulative_bytes_before(self.count_before(index + 1))
    }

    pub fn entry_bytes(&self) -> u64 {
        self.cumulative_bytes_at_end() - self.cumulative_bytes_before_first
    }

    /// The lowest index such that the entries from there to `last` fit in `bytes`, or `last + 1` if none fit.
    pub fn first_index_within_bytes(&self, last: u64, bytes: u64) -> u64 {
        let end_at = self.count_before(last + 1);
        let end_bytes = self.cumulative_bytes_before(end_at);
        // Binary search for the first entry that fits.
        let fits = |at: usize| end_bytes - self.cumulative_bytes_before(at) <= bytes;
        let mut low = 0;
        let mut high = end_at;
        while low < high {
            let middle = (low + high) / 2;
            if fits(middle) { high = middle } else { low = middle + 1 }
        }
        self.first_index + low as u64
    }

    /// True if the entry at `index` was written and synced, or purged.
    pub fn is_entry_durable(&self, index: u64) -> bool {
        let Some(at) = index.checked_sub(self.first_index) else { return true }; // Before the log, so purged.
        match usize::try_from(at).ok().and_then(|at| self.locations.get(at)) {
            Some(location) => !location.is_queued(),
            None => self.purged.is_some_and(|purged| index <= purged.index),
        }
    }

    pub fn cached_and_total_entries(&self) -> (usize, usize) {
        (self.cached.len(), self.locations.len())
    }

    fn end_index(&self) -> u64 {
        self.first_index + self.locations.len() as u64
    }

    /// The number of entries below `index`. If that entry exists, this is also its `at`.
    fn count_before(&self, index: u64) -> usize {
        (index.saturating_sub(self.first_index) as usize).min(self.locations.len())
    }

    fn cumulative_bytes_at_end(&self) -> u64 {
        self.locations.back().map_or(self.cumulative_bytes_before_first, |location| location.cumulative_bytes)
    }

    fn cumulative_bytes_before(&self, at: usize) -> u64 {
        at.checked_sub(1)
            .and_then(|before| self.locations.get(before))
            .map_or(self.cumulative_bytes_before_first, |location| location.cumulative_bytes)
    }

    fn first_cached_at(&self) -> Option<usize> {
        (!self.cached.is_empty()).then(|| self.locations.len() - self.cached.len())
    }

    /// The entry must have been written.
    fn record_extent_at(&self, at: usize) -> WalRecordExtent {
        let LogEntryLocation { segment, offset_or_append_id: offset, cumulative_bytes } = self.locations[at];
        WalRecordExtent {
            place: WalPosition { segment: segment.into(), offset: offset.into() },
            bytes: cumulative_bytes - self.cumulative_bytes_before(at),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{WireEntry, WireLogId, WirePayload};

    const NO_CACHE: usize = 0;
    const BYTES_PER_ENTRY: usize = 10;

    fn blank_entries(term: u64, indexes: std::ops::Range<u64>) -> Vec<LogEntry> {
        let id = |index| WireLogId { term, node: 1, index };
        indexes.map(|index| WireEntry { id: id(index), payload: WirePayload::Blank }.try_into().unwrap()).collect()
    }

    fn append_blank_entries(tail: &mut LogTail, term: u64, indexes: std::ops::Range<u64>) -> QueuedAppend {
        let count = indexes.clone().count();
        tail.append(blank_entries(term, indexes), std::iter::repeat_n(BYTES_PER_ENTRY, count))
    }

    fn log_id(term: u64, index: u64) -> LogId {
        WireLogId { term, node: 1, index }.into()
    }

    fn wal_position(segment: u64, offset: u64) -> WalPosition {
        WalPosition { segment, offset }
    }

    /// The segment and offset of each entry that the plan reads from disk.
    fn planned_wal_positions(plan: &LogReadPlan) -> Vec<(u64, u64)> {
        plan.stored.iter().map(|extent| (extent.place.segment, extent.place.offset)).collect()
    }

    #[test]
    fn written_entries_are_evicted_and_queued_entries_stay() {
        let mut tail = LogTail::new(NO_CACHE);
        let first = append_blank_entries(&mut tail, 1, 5..8);
        append_blank_entries(&mut tail, 1, 8..9);
        assert!(tail.is_entry_durable(4), "an index before the log counts as purged");
        assert!(!tail.is_entry_durable(5));
        tail.mark_written(first, wal_position(3, 100));
        assert_eq!([7, 8, 9].map(|index| tail.is_entry_durable(index)), [true, false, false]);
        assert_eq!(tail.cached_and_total_entries(), (1, 4));

        let read_from = |start, byte_limit| tail.plan_read(start, 99, byte_limit);
        let plan = read_from(0, u64::MAX);
        assert_eq!((plan.first_index, planned_wal_positions(&plan)), (5, vec![(3, 100), (3, 110), (3, 120)]));
        assert_eq!(plan.cached, blank_entries(1, 8..9));
        assert_eq!(planned_wal_positions(&read_from(6, 15)), [(3, 110)], "only one entry fits in 15 bytes");
        assert_eq!(planned_wal_positions(&read_from(6, 1)), [(3, 110)], "at least one entry is read");
        assert_eq!(read_from(9, 1).stored, []);
    }

    #[test]
    fn small_entries_are_evicted_by_their_number() {
        let mut tail = LogTail::new(usize::MAX);
        let total = CACHED_ENTRIES_MAX + 2;
        let queued = append_blank_entries(&mut tail, 1, 0..total as u64);
        assert_eq!(tail.cached_and_total_entries(), (total, total));
        tail.mark_written(queued, wal_position(1, 100));
        assert_eq!(tail.cached_and_total_entries(), (CACHED_ENTRIES_MAX, total));
        assert_eq!(planned_wal_positions(&tail.plan_read(0, 3, u64::MAX)), [(1, 100), (1, 110)]);
    }

    #[test]
    fn late_write_completion_skips_truncated_entries() {
        let read_all = |tail: &LogTail| tail.plan_read(0, 9, u64::MAX);
        let mut tail = LogTail::new(NO_CACHE);
        // Entries from index 2 on are replaced while the first append is still queued.
        let old = append_blank_entries(&mut tail, 3, 0..6);
        tail.truncate(2, Some(log_id(3, 1)));
        let new = append_blank_entries(&mut tail, 2, 2..4);

        tail.mark_written(old, wal_position(1, 100));
        assert_eq!(planned_wal_positions(&read_all(&tail)), [(1, 100), (1, 110)]);
        assert_eq!(read_all(&tail).cached, blank_entries(2, 2..4));
        tail.mark_written(new, wal_position(2, 500));
        assert_eq!(planned_wal_positions(&read_all(&tail)), [(1, 100), (1, 110), (2, 500), (2, 510)]);

        tail.purge(log_id(3, 1));
        assert_eq!(planned_wal_positions(&read_all(&tail)), [(2, 500), (2, 510)]);
        assert_eq!(tail.last_log_id().unwrap().index, 3);
    }

    #[test]
    fn log_bytes_are_counted_back_from_the_last_entry() {
        let mut tail = LogTail::new(usize::MAX);
        append_blank_entries(&mut tail, 1, 0..10);
        assert_eq!(tail.bytes_after(9), 0);
        assert_eq!(tail.bytes_after(6), 30, "three entries of 10 bytes");
        assert_eq!(tail.bytes_after(99), 0);
        assert_eq!(tail.first_index_within_bytes(9, 35), 7, "entries 7 to 9 fit");
        assert_eq!(tail.first_index_within_bytes(9, 30), 7, "entries 7 to 9 fit exactly");
        assert_eq!(tail.first_index_within_bytes(7, 30), 5);
        assert_eq!(tail.first_index_within_bytes(9, 0), 10, "no entry fits");
        assert_eq!(tail.first_index_within_bytes(9, 1000), 0, "all entries fit");

        tail.purge(log_id(1, 3));
        assert_eq!(tail.first_index_within_bytes(9, 1000), 4);
        assert_eq!(tail.first_index_within_bytes(9, 35), 7);
        assert_eq!(tail.bytes_after(0), 60, "six entries are left");

        tail.purge(log_id(1, 20));
        assert_eq!(tail.first_index_within_bytes(9, 1000), 21, "the log is purged beyond its end");
        assert_eq!(tail.bytes_after(20), 0);
        assert_eq!(tail.next_index(), Some(21));
    }
}
