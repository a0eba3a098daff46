//! A cache of rows that were read from the checkpoint.
//!
//! Every command reads the same few rows repeatedly, above all its session, and a search in sled costs ten times as
//! much as one in memory. Invariants: an entry is the checkpoint's value for that key, and a change of the key
//! invalidates the entry before the next checkpoint is written. Missing keys are not cached: they are rarely read twice
//! (was this user ever in that room?), and so a new key has no entry to invalidate.

use std::collections::HashMap;

use super::KeyBytes;
use crate::disk::checkpoint::SledBytes;

/// Largest number of entries. All are removed when there are more. That is rare, and rows that are still needed are
/// soon cached again.
const CACHED_ROWS_MAX: usize = 65_536;
/// Longest cached value. It also bounds the cache in bytes: 16 MiB and the keys.
const CACHED_VALUE_BYTES_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct CheckpointRowCache {
    rows: HashMap<KeyBytes, SledBytes>,
    /// True while reads must not add entries.
    pub is_read_only: bool,
}

impl CheckpointRowCache {
    /// The checkpoint's value for the key, which `read` returns if it is not cached.
    pub fn get(&mut self, key: &[u8], read: impl FnOnce() -> Option<SledBytes>) -> Option<SledBytes> {
        if let Some(cached) = self.rows.get(key) {
            return Some(cached.clone());
        }
        let value = read()?;
        if value.len() <= CACHED_VALUE_BYTES_MAX && !self.is_read_only {
            if self.rows.len() >= CACHED_ROWS_MAX {
                self.rows.clear();
            }
            self.rows.insert(key.into(), value.clone());
        }
        Some(value)
    }

    /// Invalidates the entry of a key that changes, and returns its value.
    pub fn take(&mut self, key: &[u8]) -> Option<SledBytes> {
        self.rows.remove(key)
    }
}
