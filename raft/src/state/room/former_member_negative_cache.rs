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
    /// True if the user certainly has no row with this prefix, according to the cache or else to `has_no_rows`.
    pub fn has_never_left(&mut self, rows: KeyBytes, has_no_rows: impl Fn(&KeyBytes) -> bool) -> bool {
        if let Some(none) = self.0.get(&rows) {
            debug_assert!(!none || has_no_rows(&rows), "a former member is cached as having left no room");
            return *none;
        }
        let none = has_no_rows(&rows);
        if self.0.len() >= NEVER_LEFT_CACHE_USERS_MAX {
            self.0.clear();
        }
        self.0.insert(rows, none);
        none
    }

    pub fn record_leave(&mut self, rows: &KeyBytes) {
        if let Some(none) = self.0.get_mut(rows) {
            *none = false;
        }
    }
}
