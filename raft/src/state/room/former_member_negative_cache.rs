//! Negative cache for the table of former members: which users have no row in it.
//!
//! A join checks whether its user was in that room before. There is nearly never such a row, and each search for one
//! went through the whole checkpoint. Invariants: a user is cached as having left no room only while the table has no
//! row of that user. Code that writes one must call [`NeverLeftCache::record_leave`]. The opposite may be stale, which
//! only costs a search.

use std::collections::HashMap;

use crate::disk::kv::KeyBytes;

/// Largest number of cached users. The cache is cleared at this size; joining users soon refill it.
const NEVER_LEFT_CACHE_USERS_MAX: usize = 16_384;

/// True for users who have left no room. The key is the prefix of the user's rows.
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
