//! Counts the bytes stored and read. Every row passes through here, so new tables and commands are counted
//! automatically.
//!
//! The counts depend on this node's caches and checkpoints, so `apply` must never base a decision on them.

use std::{
    ops::Sub,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

/// Approximate size of a stored row beyond its key and value.
const STORED_ROW_OVERHEAD_BYTES: i64 = 64;
/// Finding a row takes about as long as copying and encoding this many bytes.
const READ_ROW_OVERHEAD_BYTES: usize = 256;

/// Cost of some work on the state, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// Net growth of the state. Negative if more was deleted than written.
    pub stored: i64,
    pub read: u64,
}

impl Sub for Cost {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self { stored: self.stored - earlier.stored, read: self.read - earlier.read }
    }
}

#[derive(Debug, Default)]
pub(super) struct CostMeter {
    /// Net change in the size of keys and values.
    bytes: i64,
    added_rows: i64,
    /// Atomic only to make the meter `Sync`. All readers hold the state's lock.
    read: AtomicU64,
}

impl CostMeter {
    pub fn total(&self) -> Cost {
        Cost { stored: self.growth() + self.added_rows * STORED_ROW_OVERHEAD_BYTES, read: self.read.load(Relaxed) }
    }

    pub fn growth(&self) -> i64 {
        self.bytes
    }

    /// Counts a write, given the value's length before and after. `None` means that the row does not exist.
    pub fn count_write(&mut self, key: &[u8], before: Option<usize>, after: Option<usize>) {
        let size = |value: Option<usize>| value.map_or(0, |value| key.len() + value) as i64;
        self.bytes += size(after) - size(before);
        match (before, after) {
            (None, Some(_)) => self.added_rows += 1,
            (Some(_), None) => self.added_rows -= 1,
            _ => {}
        }
    }

    pub fn count_read(&self, key: &[u8], value: &[u8]) {
        self.add_read(READ_ROW_OVERHEAD_BYTES + key.len() + value.len());
    }

    /// Counts a deleted row that a scan has to step over.
    pub fn count_tombstone(&self, key: &[u8]) {
        self.add_read(key.len());
    }

    fn add_read(&self, bytes: usize) {
        self.read.store(self.read.load(Relaxed) + bytes as u64, Relaxed);
    }
}
