//! Cache of whether users have left any room, as far as the state still knows.
//!
//! A join checks whether its user was in that room before. There is nearly always no such row, and each search for one
//! went through the whole checkpoint. Invariants: a user is cached as having left none only while the table `left` has no
//! row of that user. Code that writes one must call [`NeverLeft::has_left`]. The opposite may be outdated, which only costs a
//! search.

use std::collections::HashMap;

use crate::disk::kv::KeyBytes;

/// Largest number of cached users. The cache is emptied at this size; users who join are soon back.
const USERS_MAX: usize = 16_384;

/// True for users who have left no room. Each user is given as the prefix of its rows' keys.
#[derive(Debug, Default)]
pub struct NeverLeft(HashMap<KeyBytes, bool>);

impl NeverLeft {
    /// True if it is known that no row has this prefix, from the cache or else with `look`.
    pub fn is_known(&mut self, rows: KeyBytes, look: impl Fn(&KeyBytes) -> bool) -> bool {
        if let Some(none) = self.0.get(&rows) {
            debug_assert!(!none || look(&rows), "a user with a row in `left` is cached as having none");
            return *none;
        }
        let none = look(&rows);
        if self.0.len() >= USERS_MAX {
            self.0.clear();
        }
        self.0.insert(rows, none);
        none
    }

    pub fn has_left(&mut self, rows: &KeyBytes) {
        if let Some(none) = self.0.get_mut(rows) {
            *none = false;
        }
    }
}
