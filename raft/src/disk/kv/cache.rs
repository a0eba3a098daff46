//! Caches rows read from the checkpoint.
//!
//! Commands read the same few rows repeatedly, above all their session, and a sled lookup costs ten times as much as
//! one in memory. An entry always equals the checkpoint's value, because changing a key invalidates it before the next
//! checkpoint. Missing keys are not cached: they are rarely read twice, and this way a new key has no entry to
//! invalidate.

use std::collections::HashMap;

use super::KeyBytes;
use crate::disk::checkpoint::SledBytes;

/// A full cache is simply cleared. That is rare, and hot rows soon return.
const CACHED_ROWS_MAX: usize = 65_536;
/// This bounds the cache at 16 MiB plus the keys.
const CACHED_VALUE_BYTES_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct CheckpointRowCache {
    rows: HashMap<KeyBytes, SledBytes>,
    pub is_read_only: bool,
}

impl CheckpointRowCache {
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

    /// Invalidates a changed key's entry, and returns its value.
    pub fn take(&mut self, key: &[u8]) -> Option<SledBytes> {
        self.rows.remove(key)
    }
}
