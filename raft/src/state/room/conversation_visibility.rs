//! Records which users of a conversation have written in it, and when each became visible to or hidden from the other.
//! A *stranger's* presence, profile and read mark are hidden. Added in level 8.
//!
//! Invariants:
//! - Having written is permanent: it outlives the message.
//! - A conversation from before level 8 gets its rows before its history next changes. Until then, they are derived
//!   from the history.

use serde::{Deserialize, Serialize};

use crate::{
    command::{Effect, Namespace, Position, Room, User},
    keys, level,
    state::State,
};

/// Number of messages that are searched for an author, in a conversation without rows.
const AUTHOR_SCAN_ENTRIES: usize = 1000;

/// A conversation keeps a deleted user's row under this name, which no real user can have.
pub(in crate::state) const DELETED_USER: User = User::SERVER;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationUser {
    pub has_written: bool,
    /// Position where the user last became visible or hidden.
    pub visibility_changed: Position,
}

impl State {
    /// True if the room is a conversation where this user has not written, and whose users share no other room.
    pub(super) fn is_stranger(&self, ns: &Namespace, room: &Room, user: &User) -> bool {
        let Some(conversation) = self.conversation(ns, room) else { return false };
        let shares_room = |other| self.joined_rooms(ns, user).intersects(&self.joined_rooms(ns, other));
        let is_acquainted = self.conversation_user_or_derived(ns, room, user).has_written
            || conversation.other_user(user).is_some_and(shares_room);
        !is_acquainted
    }

    pub(in crate::state) fn conversation_user(
        &self,
        ns: &Namespace,
        room: &Room,
        user: &User,
    ) -> Option<ConversationUser> {
        self.get_row(&keys::conversation_user_key(ns, room, user))
    }

    fn conversation_user_or_derived(&self, ns: &Namespace, room: &Room, user: &User) -> ConversationUser {
        self.conversation_user(ns, room, user).unwrap_or_else(|| {
            let mut newest = self.entry_heads_newest_first(ns, room).take(AUTHOR_SCAN_ENTRIES);
            ConversationUser { has_written: newest.any(|head| head.user == *user), visibility_changed: Position(0) }
        })
    }

    /// Call this before messages are removed, because a conversation without rows derives them from its history.
    pub(in crate::state) fn remember_who_has_written(&mut self, ns: &Namespace, room: &Room) {
        self.store_conversation_users(ns, room, None);
    }

    /// Stores a conversation's rows, with `sender` as having written. Call this before it adds a message.
    pub(in crate::state) fn store_conversation_users(&mut self, ns: &Namespace, room: &Room, sender: Option<&User>) {
        if !self.cluster_supports(level::ACCESS_RULE) {
            return;
        }
        for user in self.conversation(ns, room).iter().flat_map(|conversation| &conversation.users) {
            let mut row = self.conversation_user_or_derived(ns, room, user);
            if Some(user) == sender {
                row.has_written = true;
            }
            self.put_row(keys::conversation_user_key(ns, room, user), &row);
        }
    }

    /// Removes a deleted user's name from its row. A replay still needs the row, to know when the user became hidden.
    pub(super) fn anonymize_conversation_user(&mut self, ns: &Namespace, room: &Room, user: &User) {
        if let Some(row) = self.conversation_user(ns, room, user) {
            self.kv.delete(&keys::conversation_user_key(ns, room, user));
            self.put_row(keys::conversation_user_key(ns, room, &DELETED_USER), &row);
        }
    }

    /// Runs `change`. If the room is an existing conversation, notifies it of each user whose visibility has changed.
    pub(in crate::state) fn with_visibility_notices<T>(
        &mut self,
        ns: &Namespace,
        room: &Room,
        effects: &mut Vec<Effect>,
        change: impl FnOnce(&mut Self, &mut Vec<Effect>) -> T,
    ) -> T {
        let users = match self.conversation(ns, room) {
            Some(conversation) if self.cluster_supports(level::PRESENCE_REPLAY) && self.room(ns, room).is_some() => {
                conversation.users
            }
            _ => Vec::new(),
        };
        let before: Vec<(bool, User)> =
            users.into_iter().map(|user| (self.is_visible_in(ns, room, &user), user)).collect();
        let result = change(self, effects);
        for (was_visible, user) in before {
            if self.is_visible_in(ns, room, &user) != was_visible
                && let Some(record) = self.room(ns, room)
            {
                let row = self.conversation_user_or_derived(ns, room, &user);
                let row = ConversationUser { visibility_changed: self.position, ..row };
                self.put_row(keys::conversation_user_key(ns, room, &user), &row);
                effects.push(Effect::VisibilityChanged {
                    ns: ns.clone(),
                    room: room.clone(),
                    user,
                    members: record.members,
                });
            }
        }
        result
    }
}
