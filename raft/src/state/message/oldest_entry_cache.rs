//! Caches the oldest entries of each room list (history, member events or deletions), to speed up trimming.
//!
//! In a full room, each new entry evicts the oldest, and searching for it took as long as all other work on the entry.
//! Invariant: the cached entries above a list's floor are the first ones of the list. Trimming only moves the floor and
//! appending only changes the end, so a list must be invalidated only when it is rewritten.

use std::collections::{HashMap, VecDeque};

use crate::{
    command::{Position, RoomEntry, RoomEntryBody, Stamp, User},
    disk::kv::KeyBytes,
};

/// Number of entries that are read at once: about as many as a scan loads anyway.
pub const OLDEST_ENTRY_PREFETCH_COUNT: usize = 16;
/// Maximum number of cached lists, about 22 MB. The cache is cleared at this size; full lists soon refill it.
const OLDEST_ENTRY_CACHE_LISTS_MAX: usize = 16_384;
/// Bytes counted for an entry in addition to its text.
pub const HISTORY_ENTRY_OVERHEAD_BYTES: u64 = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryTrimInfo {
    pub position: Position,
    pub at: Stamp,
    pub bytes: u64,
    /// User who left the room with this entry.
    pub leaver: Option<User>,
    /// User who wrote this entry, if it is a message.
    pub author: Option<User>,
    /// True for a message that has rows in the message change tables.
    pub is_changed: bool,
}

impl EntryTrimInfo {
    pub fn of(entry: &RoomEntry) -> Self {
        let RoomEntry { position, at, user, what } = entry;
        Self {
            position: *position,
            at: *at,
            bytes: history_entry_bytes(what),
            leaver: matches!(what, RoomEntryBody::Left).then(|| user.clone()),
            author: what.message().is_some().then(|| user.clone()),
            is_changed: what.is_changed(),
        }
    }
}

/// Size of an entry, as counted for `history_bytes`.
pub fn history_entry_bytes(what: &RoomEntryBody) -> u64 {
    HISTORY_ENTRY_OVERHEAD_BYTES + what.message().map_or(0, |content| content.bytes() as u64)
}

/// The first entries of each list, by the list's key prefix.
#[derive(Debug, Default)]
pub struct OldestEntryCache(HashMap<KeyBytes, VecDeque<EntryTrimInfo>>);

impl OldestEntryCache {
    /// Removes and returns the oldest entry above the floor, with the time of the next one. Returns `None` unless the
    /// list has both. Entries that are not cached come from `read`.
    pub fn pop_oldest(
        &mut self,
        list_prefix: KeyBytes,
        floor: Position,
        read: impl Fn() -> VecDeque<EntryTrimInfo>,
    ) -> Option<(EntryTrimInfo, Stamp)> {
        if self.0.len() >= OLDEST_ENTRY_CACHE_LISTS_MAX && !self.0.contains_key(&list_prefix) {
            self.0.clear();
        }
        let cached = self.0.entry(list_prefix).or_default();
        while cached.front().is_some_and(|old| old.position <= floor) {
            cached.pop_front();
        }
        debug_assert!(
            cached.iter().zip(read()).all(|(cached, row)| *cached == row),
            "the cached entries of a list differ from its rows"
        );
        if cached.len() < 2 {
            *cached = read();
        }
        let next_at = cached.get(1)?.at;
        Some((cached.pop_front()?, next_at))
    }

    /// Invalidates a list that was changed anywhere but at its ends.
    pub fn invalidate(&mut self, list_prefix: &KeyBytes) {
        self.0.remove(list_prefix);
    }
}
