//! The idempotency keys of a room's imported messages. They last as long as the room, so that repeating an import
//! cannot bring back a message that has since been edited, deleted or trimmed.
//!
//! One row per key would double the rows of a history, so the keys are packed into sorted pages, like B-tree leaves.
//! Each page is stored under its upper bound. Keys begin with the time, so a sorted import touches few pages.

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::{
    command::{Namespace, Room, Stamp},
    disk::kv::KeyBytes,
    keys::{self, Table},
    state::{State, decode_state_value_or_panic},
};

/// The key of one message. The field order determines both its encoding and its sort order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::state) struct ImportKey {
    pub at: Stamp,
    pub digest: u64,
}

/// A page with twice this many keys is split in half.
const KEYS_PER_PAGE: usize = 32;
const LAST_BOUND: ImportKey = ImportKey { at: Stamp::MAX, digest: u64::MAX };

/// The keys of one room, with a write-back cache of one page.
pub(in crate::state) struct ImportKeys<'a> {
    ns: &'a Namespace,
    room: &'a Room,
    /// The cached page is known to cover the keys from `lowest` to `bound`. `None` until a page is loaded.
    lowest: Option<ImportKey>,
    bound: ImportKey,
    page: Vec<ImportKey>,
    is_dirty: bool,
}

impl<'a> ImportKeys<'a> {
    pub fn new(ns: &'a Namespace, room: &'a Room) -> Self {
        Self { ns, room, lowest: None, bound: LAST_BOUND, page: Vec::new(), is_dirty: false }
    }

    pub fn contains(&mut self, state: &mut State, key: ImportKey) -> bool {
        self.seek(state, key).is_ok()
    }

    pub fn contains_time(&mut self, state: &mut State, at: Stamp) -> bool {
        let (Ok(index) | Err(index)) = self.seek(state, ImportKey { at, digest: 0 });
        self.page.get(index).is_some_and(|key| key.at == at)
    }

    pub fn insert(&mut self, state: &mut State, key: ImportKey) {
        let Err(index) = self.seek(state, key) else { return };
        self.page.insert(index, key);
        self.is_dirty = true;
        if self.page.len() == 2 * KEYS_PER_PAGE {
            let lower: Vec<ImportKey> = self.page.drain(..KEYS_PER_PAGE).collect();
            self.put_page(state, lower[KEYS_PER_PAGE - 1], &lower);
            self.lowest = self.page.first().copied();
        }
    }

    /// Stores the cached page. Must be called after the last insert.
    pub fn flush(&mut self, state: &mut State) {
        if self.is_dirty {
            self.is_dirty = false;
            self.put_page(state, self.bound, &self.page);
        }
    }

    /// Loads the page that a key belongs to. Returns the key's index in it, or as `Err` where it would be inserted.
    fn seek(&mut self, state: &mut State, key: ImportKey) -> Result<usize, usize> {
        let is_in_cached_page = self.lowest.is_some_and(|lowest| lowest <= key && key <= self.bound);
        if !is_in_cached_page {
            self.flush(state);
            (self.bound, self.page) = state.import_key_page(self.ns, self.room, key);
            self.lowest = Some(self.page.first().map_or(key, |first| key.min(*first)));
        }
        self.page.binary_search(&key)
    }

    fn put_page(&self, state: &mut State, bound: ImportKey, page: &[ImportKey]) {
        state.put_row(keys::import_page_key(self.ns, self.room, bound.at, bound.digest), &(bound, page));
    }
}

impl State {
    pub(super) fn has_import_key(&self, ns: &Namespace, room: &Room, key: ImportKey) -> bool {
        let (_, page) = self.import_key_page(ns, room, key);
        page.contains(&key)
    }

    /// The upper bound and the keys of the page that a key belongs to.
    fn import_key_page(&self, ns: &Namespace, room: &Room, key: ImportKey) -> (ImportKey, Vec<ImportKey>) {
        let pages = keys::per_room_key(Table::ImportKeys, ns, room);
        let from = keys::import_page_key(ns, room, key.at, key.digest);
        let row = self.kv.scan_from(&pages, Bound::Included(&from)).next();
        row.map_or((LAST_BOUND, Vec::new()), |(_, row)| decode_state_value_or_panic(&row))
    }

    /// Deletes up to `limit` of a room's pages, and returns how many.
    pub(super) fn delete_import_keys(&mut self, ns: &Namespace, room: &Room, limit: usize) -> usize {
        let pages = keys::per_room_key(Table::ImportKeys, ns, room);
        let rows: Vec<KeyBytes> = self.kv.scan(&pages).take(limit).map(|(key, _)| KeyBytes::from_slice(&key)).collect();
        for row in &rows {
            self.kv.delete(row);
        }
        rows.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn a_key_is_stored_as_the_pair_in_its_golden_file() {
        assert_eq!(codec::body(&ImportKey { at: 300, digest: 7 }).unwrap(), codec::body(&(300_u64, 7_u64)).unwrap());
    }
}
