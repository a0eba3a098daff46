//! Cache of the oldest entries of rooms' lists.
//!
//! A new entry in a room whose history is full evicts the oldest one. Searching for that one took as long as all other
//! work for an entry. Invariants: the cached entries above a list's floor are the first ones of the list. Entries are
//! only removed at the beginning, which moves the floor, and only added at the end. So a list has to be invalidated
//! only when it is rewritten.

use std::collections::{HashMap, VecDeque};

use crate::{
    command::{Position, RoomEntry, Stamp, User, What},
    disk::kv::KeyBytes,
};

/// Number of entries that are read at once: about as many as a scan loads anyway.
pub const READ: usize = 16;
/// Largest number of cached lists, about 16 MB. The cache is cleared at this size; full lists soon refill it.
const ROOMS_MAX: usize = 16_384;
/// Bytes counted for an entry in addition to its text.
const ENTRY_BYTES: u64 = 64;

/// The part of an entry that is needed to remove it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Old {
    pub position: Position,
    pub at: Stamp,
    pub bytes: u64,
    /// User who left the room with this entry.
    pub left: Option<User>,
    /// True for a message that has rows in the tables of message changes.
    pub is_changed: bool,
}

impl Old {
    pub fn of(entry: &RoomEntry) -> Self {
        let RoomEntry { position, at, user, what } = entry;
        let left = matches!(what, What::Left).then(|| user.clone());
        Self { position: *position, at: *at, bytes: entry_bytes(what), left, is_changed: what.is_changed() }
    }
}

/// Size of an entry, as counted for `history_bytes`.
pub fn entry_bytes(what: &What) -> u64 {
    ENTRY_BYTES + what.message().map_or(0, |said| said.bytes() as u64)
}

/// First entries of each list, by the prefix of its keys.
#[derive(Debug, Default)]
pub struct Oldest(HashMap<KeyBytes, VecDeque<Old>>);

impl Oldest {
    /// Removes and returns the oldest entry above the floor, with the time of the next one. Entries that are not
    /// cached come from `read`.
    pub fn take(&mut self, rows: KeyBytes, floor: Position, read: impl Fn() -> VecDeque<Old>) -> Option<(Old, Stamp)> {
        if self.0.len() >= ROOMS_MAX && !self.0.contains_key(&rows) {
            self.0.clear();
        }
        let known = self.0.entry(rows).or_default();
        while known.front().is_some_and(|old| old.position <= floor) {
            known.pop_front();
        }
        debug_assert!(
            known.iter().zip(read()).all(|(known, row)| *known == row),
            "the cached entries of a list differ from its rows"
        );
        if known.len() < 2 {
            *known = read();
        }
        let next = known.get(1)?.at;
        Some((known.pop_front()?, next))
    }

    /// Invalidates a list whose rows were changed other than at its ends.
    pub fn forget(&mut self, rows: &KeyBytes) {
        self.0.remove(rows);
    }
}
