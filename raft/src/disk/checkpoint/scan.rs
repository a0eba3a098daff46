//! Scans sled in a way that lets it evict the scanned leaves.
//!
//! Each sled handle reports the leaves that it reads to the cache in groups of 32. A scan has its own handle and never
//! reports its last, incomplete group, so those leaves would stay in memory forever. To report them, this scan also
//! looks up some of its keys through a long-lived handle.

use std::{io, ops::Bound};

use super::{
    SledBytes,
    large_rows::LargeRowMeter,
    leaf_split::is_filler,
    sled_directory::{LEAF_PAIRS, SledDirectory, SledRows},
};
use crate::disk::kv::KeyRange;

/// Rows between lookups: few enough that only a nearly empty leaf can be missed.
const LOOKUP_INTERVAL_ROWS: usize = LEAF_PAIRS / 4;

pub type SledPair = (SledBytes, SledBytes);

pub struct SledScan<Lookup: Fn(&[u8])> {
    /// Dropped before `look_up`, which may hold the lock that keeps the directory open.
    rows: SledRows,
    look_up: Lookup,
    large_rows: LargeRowMeter,
    is_descending: bool,
    steps: usize,
    /// Key of the last row, or the start of the range. `None` once it has been looked up.
    key_to_look_up: Option<SledBytes>,
}

impl<Lookup: Fn(&[u8])> SledScan<Lookup> {
    pub fn new(directory: &SledDirectory, range: KeyRange<'_>, is_descending: bool, look_up: Lookup) -> Self {
        let (from, to) = range;
        let start = if is_descending { to } else { from };
        let key_to_look_up = match start {
            Bound::Included(start) | Bound::Excluded(start) => Some(start.into()),
            Bound::Unbounded => None,
        };
        let rows = directory.db.range::<&[u8], KeyRange<'_>>(range);
        Self { rows, look_up, large_rows: directory.large_rows.clone(), is_descending, steps: 0, key_to_look_up }
    }

    pub fn next_row(&mut self) -> io::Result<Option<SledPair>> {
        if self.steps.is_multiple_of(LOOKUP_INTERVAL_ROWS)
            && let Some(key) = self.key_to_look_up.take()
        {
            (self.look_up)(&key);
        }
        self.steps += 1;
        // Fillers are temporary keys that force a leaf to split.
        let is_wanted = |row: &io::Result<SledPair>| match row {
            Ok((key, _)) => !is_filler(key),
            Err(_) => true,
        };
        let row = if self.is_descending { self.rows.rfind(is_wanted) } else { self.rows.find(is_wanted) };
        let row = row.transpose()?;
        if let Some((key, value)) = &row {
            self.large_rows.record(key, value);
            self.key_to_look_up = Some(key.clone());
        }
        Ok(row)
    }
}

impl<Lookup: Fn(&[u8])> Drop for SledScan<Lookup> {
    fn drop(&mut self) {
        if self.steps > 0
            && !std::thread::panicking()
            && let Some(key) = &self.key_to_look_up
        {
            (self.look_up)(key);
        }
    }
}
