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
const LAST_PAGE_BOUND: ImportKey = ImportKey { at: Stamp::MAX, digest: u64::MAX };

/// The keys of one room, with a write-back cache of one page.
pub(in crate::state) struct ImportKeys<'a> {
    ns: &'a Namespace,
    room: &'a Room,
    cached: Option<CachedPage>,
}

struct CachedPage {
    /// The lowest key that is known to belong to this page. Pages do not store a lower bound.
    lowest: ImportKey,
    upper_bound: ImportKey,
    keys: Vec<ImportKey>,
    is_dirty: bool,
}

impl CachedPage {
    fn covers(&self, key: ImportKey) -> bool {
        (self.lowest..=self.upper_bound).contains(&key)
    }
}

impl<'a> ImportKeys<'a> {
    pub fn new(ns: &'a Namespace, room: &'a Room) -> Self {
        Self { ns, room, cached: None }
    }

    pub fn contains(&mut self, state: &mut State, key: ImportKey) -> bool {
        self.load_page_of(state, key).keys.binary_search(&key).is_ok()
    }

    pub fn contains_time(&mut self, state: &mut State, at: Stamp) -> bool {
        let lowest_with_time = ImportKey { at, digest: 0 };
        let page = self.load_page_of(state, lowest_with_time);
        let (Ok(index) | Err(index)) = page.keys.binary_search(&lowest_with_time);
        page.keys.get(index).is_some_and(|key| key.at == at)
    }

    pub fn insert(&mut self, state: &mut State, key: ImportKey) {
        let page = self.load_page_of(state, key);
        let Err(index) = page.keys.binary_search(&key) else { return };
        page.keys.insert(index, key);
        page.is_dirty = true;
        if page.keys.len() == 2 * KEYS_PER_PAGE {
            // The lower half becomes a new page, bounded by its last key. The upper half stays in the cache.
            let lower_half: Vec<ImportKey> = page.keys.drain(..KEYS_PER_PAGE).collect();
            page.lowest = page.keys[0];
            state.put_import_key_page(self.ns, self.room, lower_half[KEYS_PER_PAGE - 1], &lower_half);
        }
    }

    /// Stores the cached page. Must be called after the last insert.
    pub fn flush(&mut self, state: &mut State) {
        if let Some(page) = &mut self.cached
            && page.is_dirty
        {
            page.is_dirty = false;
            state.put_import_key_page(self.ns, self.room, page.upper_bound, &page.keys);
        }
    }

    fn load_page_of(&mut self, state: &mut State, key: ImportKey) -> &mut CachedPage {
        if self.cached.as_ref().is_some_and(|page| !page.covers(key)) {
            self.flush(state);
            self.cached = None;
        }
        self.cached.get_or_insert_with(|| {
            let (upper_bound, keys) = state.import_key_page(self.ns, self.room, key);
            let lowest = keys.first().map_or(key, |first| key.min(*first));
            CachedPage { lowest, upper_bound, keys, is_dirty: false }
        })
    }
}

impl State {
    fn put_import_key_page(&mut self, ns: &Namespace, room: &Room, upper_bound: ImportKey, page: &[ImportKey]) {
        self.put_row(keys::import_page_key(ns, room, upper_bound.at, upper_bound.digest), &(upper_bound, page));
    }

    pub(super) fn has_import_key(&self, ns: &Namespace, room: &Room, key: ImportKey) -> bool {
        let (_, page) = self.import_key_page(ns, room, key);
        page.contains(&key)
    }

    /// The upper bound and the keys of the page that a key belongs to.
    fn import_key_page(&self, ns: &Namespace, room: &Room, key: ImportKey) -> (ImportKey, Vec<ImportKey>) {
        let pages = keys::per_room_key(Table::ImportKeys, ns, room);
        let from = keys::import_page_key(ns, room, key.at, key.digest);
        let row = self.kv.scan_from(&pages, Bound::Included(&from)).next();
        row.map_or((LAST_PAGE_BOUND, Vec::new()), |(_, row)| decode_state_value_or_panic(&row))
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
