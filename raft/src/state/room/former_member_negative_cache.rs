//! Negative cache for the table of former members: remembers which users have no row in it.
//!
//! A join checks whether the user has been in the room before. There is almost never such a row, and each lookup
//! searched the whole checkpoint. Invariant: a user is cached as never having left only while the table has no row for
//! it, so code that writes one must call [`NeverLeftCache::record_leave`]. A cached `false` may be stale, which only
//! costs a lookup.

use std::collections::HashMap;

use crate::disk::kv::KeyBytes;

/// Maximum number of cached users. The cache is cleared at this size; joining users soon refill it.
const NEVER_LEFT_CACHE_USERS_MAX: usize = 16_384;

/// Maps the key prefix of a user's rows to true if the user has never left a room.
#[derive(Debug, Default)]
pub struct NeverLeftCache(HashMap<KeyBytes, bool>);

impl NeverLeftCache {
    /// True if there is certainly no row with this prefix. On a cache miss, `has_no_rows` decides.
    pub fn has_never_left(&mut self, prefix: KeyBytes, has_no_rows: impl Fn(&KeyBytes) -> bool) -> bool {
        if let Some(never_left) = self.0.get(&prefix) {
            debug_assert!(!never_left || has_no_rows(&prefix), "a former member is cached as having left no room");
            return *never_left;
        }
        let never_left = has_no_rows(&prefix);
        if self.0.len() >= NEVER_LEFT_CACHE_USERS_MAX {
            self.0.clear();
        }
        self.0.insert(prefix, never_left);
        never_left
    }

    pub fn record_leave(&mut self, prefix: &KeyBytes) {
        if let Some(never_left) = self.0.get_mut(prefix) {
            *never_left = false;
        }
    }
}
