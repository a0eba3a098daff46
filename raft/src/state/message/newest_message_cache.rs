//! Caches the newest messages of each room, without their texts, for room lists.
//!
//! All members of a room count their unread messages in the same rows, and scanning those was most of a list's cost.
//!
//! Invariants:
//! - A room is invalidated after each command that adds a row to its history or deletes one.
//! - `apply` never reads this cache, which may be out of date in the middle of a command.

use std::{cell::RefCell, collections::HashMap};

use super::read_marks::UNREAD_MAX;
use crate::{
    command::{EntryHead, Namespace, Position, Room, User},
    disk::kv::KeyBytes,
    keys::{self, Table},
    state::State,
};

pub(in crate::state) const CACHED_TABLES: &[u8] = &[Table::History as u8];
/// More than [`UNREAD_MAX`], because a user's own messages do not count as unread.
const MESSAGES_PER_ROOM_MAX: usize = 256;
/// The cache is cleared once this many messages and rooms were added, which take up to 32 MB.
const ADDED_ITEMS_MAX: usize = 262_144;

#[derive(Debug, Default)]
pub struct NewestMessageCache(RefCell<CachedRooms>);

#[derive(Debug, Default)]
struct CachedRooms {
    /// The cached rooms, indexed by the key prefix of their history.
    rooms: HashMap<KeyBytes, CachedRoom>,
    added_items: usize,
}

#[derive(Debug, Default)]
struct CachedRoom {
    /// Newest first, and only as many as a reader has needed.
    messages: Vec<EntryHead>,
    /// True if the room has no older message.
    is_complete: bool,
}

impl NewestMessageCache {
    pub fn invalidate(&mut self, changed: &[KeyBytes]) {
        let rooms = &mut self.0.get_mut().rooms;
        if rooms.is_empty() {
            return;
        }
        for key in changed.iter().filter(|key| CACHED_TABLES.contains(&key[0])) {
            rooms.remove(keys::prefix_of_room_entry_key(key));
        }
    }
}

impl State {
    /// Like [`State::newest_message_head`].
    pub(crate) fn cached_newest_message(&self, ns: &Namespace, room: &Room) -> Option<EntryHead> {
        let mut newest = None;
        self.visit_newest_messages(ns, room, |head| {
            newest = Some(head.clone());
            false
        });
        newest
    }

    /// Like [`State::unread_count`].
    pub(crate) fn cached_unread_count(&self, ns: &Namespace, user: &User, room: &Room) -> usize {
        let floor = self.unread_floor(ns, user, room);
        // Imported messages do not count, and only a scan can skip any number of them.
        if self.live_ranges(ns, room, floor, self.position) != [(floor, self.position)] {
            return self.unread_count(ns, user, room);
        }
        let mut unread = 0;
        self.visit_newest_messages(ns, room, |head| {
            if head.position > floor && head.user != *user {
                unread += 1;
            }
            head.position > floor && unread < UNREAD_MAX
        });
        unread
    }

    /// Calls `visit` with each message, newest first, as long as it returns true.
    fn visit_newest_messages(&self, ns: &Namespace, room: &Room, mut visit: impl FnMut(&EntryHead) -> bool) {
        let cache = &mut *self.newest_cache.0.borrow_mut();
        if cache.added_items >= ADDED_ITEMS_MAX {
            *cache = CachedRooms::default();
        }
        let cached = cache.rooms.entry(keys::room_entries_key_prefix(Table::History, ns, room)).or_insert_with(|| {
            cache.added_items += 1;
            CachedRoom::default()
        });
        if !cached.messages.iter().all(&mut visit) || cached.is_complete {
            return;
        }

        let oldest_cached = cached.messages.last().map_or(Position(u64::MAX), |head| head.position);
        for head in self.entry_heads_before(ns, room, oldest_cached).filter(EntryHead::is_message) {
            let wants_more = visit(&head);
            if cached.messages.len() < MESSAGES_PER_ROOM_MAX {
                cached.messages.push(head);
                cache.added_items += 1;
            }
            if !wants_more {
                return;
            }
        }
        cached.is_complete = cached.messages.len() < MESSAGES_PER_ROOM_MAX;
    }
}
