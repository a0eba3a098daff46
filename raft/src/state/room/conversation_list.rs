//! Each user's list of conversations. It is separate from the user's other rooms, and exempt from `rooms_per_user`.

use crate::{
    command::{Effect, Namespace, Room, User},
    keys::{self, Table},
    level,
    state::State,
};

/// Maximum number of conversations that one user is a member of. Each further one evicts another.
pub(super) const CONVERSATIONS_PER_USER_MAX: usize = 1000;

impl State {
    /// Adds a conversation to the user's list. Returns false if it was already there.
    pub(super) fn add_user_conversation(
        &mut self,
        ns: &Namespace,
        user: &User,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let mut rooms = self.conversations_of(ns, user);
        if rooms.contains(room) {
            return false;
        }
        if rooms.len() >= CONVERSATIONS_PER_USER_MAX {
            let evicted = rooms.remove(self.conversation_to_evict(ns, user, &rooms));
            self.remove_member(ns, user, &evicted, effects);
            self.advance_past_user_event();
        }
        rooms.push(room.clone());
        self.put_row(keys::per_user_key(Table::UserConversations, ns, user), &rooms);
        effects.push(Effect::Granted { ns: ns.clone(), user: user.clone(), room: room.clone() });
        true
    }

    /// Index of the longest-idle conversation, preferring those without unread messages. `rooms` is in join order.
    /// Below level 8, the first one is evicted.
    fn conversation_to_evict(&mut self, ns: &Namespace, user: &User, rooms: &[Room]) -> usize {
        if !self.cluster_supports(level::IDLE_EVICTION) {
            return 0;
        }
        // Take the cache out, so that it can be filled while the closures read `self`.
        let mut cache = std::mem::take(&mut self.activity_cache);
        let last_activity =
            |room| self.newest_message(ns, room).max(self.joined_at(ns, user, room)).unwrap_or_default();
        let has_unread = |room| self.unread_messages(ns, user, room).next().is_some();
        let mut by_activity: Vec<(usize, &Room)> = rooms.iter().enumerate().collect();
        by_activity.sort_by_cached_key(|(_, room)| {
            *cache.entry(ns, room, user).last.get_or_insert_with(|| last_activity(*room))
        });
        let fully_read = by_activity.iter().find(|(_, room)| {
            let is_unread = *cache.entry(ns, room, user).has_unread.get_or_insert_with(|| has_unread(*room));
            !is_unread
        });
        self.activity_cache = cache;
        fully_read.or(by_activity.first()).map_or(0, |(index, _)| *index)
    }

    pub(super) fn remove_user_conversation(&mut self, ns: &Namespace, user: &User, room: &Room) {
        let key = keys::per_user_key(Table::UserConversations, ns, user);
        let mut rooms = self.conversations_of(ns, user);
        self.activity_cache.invalidate(ns, room);
        rooms.retain(|listed| listed != room);
        if rooms.is_empty() {
            self.kv.delete(&key);
        } else {
            self.put_row(key, &rooms);
        }
    }

    /// The conversations that a user is a member of, in join order.
    pub(in crate::state) fn conversations_of(&self, ns: &Namespace, user: &User) -> Vec<Room> {
        self.get_row(&keys::per_user_key(Table::UserConversations, ns, user)).unwrap_or_default()
    }
}
