//! Measures the large rows read from one sled instance.
//!
//! sled caches 512 leaves whatever their size, which can be gigabytes if the rows are large. Only
//! [reopening](super::reopen) sled frees them.

use std::{collections::HashSet, sync::Arc};

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

/// With values this large, 512 leaves exceed the cache's capacity.
const LARGE_VALUE_BYTES: usize = 2 << 10;

/// Total size of the distinct large rows read. Clones share the total.
#[derive(Clone, Default)]
pub struct LargeRowMeter(Arc<Mutex<LargeRows>>);

#[derive(Default)]
struct LargeRows {
    key_hashes: HashSet<u64>,
    bytes: u64,
}

impl LargeRowMeter {
    pub fn record(&self, key: &[u8], value: &[u8]) {
        if value.len() >= LARGE_VALUE_BYTES {
            let mut rows = self.0.lock();
            if rows.key_hashes.insert(xxh3_64(key)) {
                rows.bytes += value.len() as u64;
            }
        }
    }

    pub fn bytes(&self) -> u64 {
        self.0.lock().bytes
    }

    pub fn reset(&self) {
        *self.0.lock() = LargeRows::default();
    }
}
