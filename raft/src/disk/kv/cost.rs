//! Counts the bytes that are stored and read. All rows pass here, so a new table or command is counted by itself.
//!
//! The counts belong to one node. They depend on its caches and checkpoints, so `apply` must never decide by them.

use std::{
    ops::Sub,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

/// Bytes that a stored row takes besides its key and value, roughly.
const STORED_ROW_OVERHEAD_BYTES: i64 = 64;
/// Bytes that take about as long to copy and encode as one row takes to find.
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

/// Running total of the cost.
#[derive(Debug, Default)]
pub(super) struct CostMeter {
    /// Net change of the bytes of keys and values, and of the number of rows.
    bytes: i64,
    rows: i64,
    /// Atomic only so that the meter is `Sync`: all readers hold the lock of the state.
    read: AtomicU64,
}

impl CostMeter {
    pub fn total(&self) -> Cost {
        Cost { stored: self.growth() + self.rows * STORED_ROW_OVERHEAD_BYTES, read: self.read.load(Relaxed) }
    }

    pub fn growth(&self) -> i64 {
        self.bytes
    }

    /// Counts a change of a row by the lengths of its value. `None` stands for no row.
    pub fn count_write(&mut self, key: &[u8], before: Option<usize>, after: Option<usize>) {
        let size = |value: Option<usize>| value.map_or(0, |value| key.len() + value) as i64;
        self.bytes += size(after) - size(before);
        match (before, after) {
            (None, Some(_)) => self.rows += 1,
            (Some(_), None) => self.rows -= 1,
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
