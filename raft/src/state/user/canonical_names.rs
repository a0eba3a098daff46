//! Resolves the names that people type, so that names that look the same are the same. Devices encode one letter in
//! different ways, and keyboards add spaces, so names are normalized to Unicode NFC and trimmed.
//!
//! Rooms and users from earlier versions may have unnormalized names. The exact name still reaches them.

use crate::{
    command::{Namespace, Room, User},
    keys::{self, Table},
    state::State,
};

impl State {
    /// The room that a name refers to: the normalized name, unless a room with exactly this name exists.
    pub fn canonical_room(&self, ns: &Namespace, room: Room) -> Room {
        match room.normalized() {
            Some(normalized) if self.room(ns, &room).is_none() => normalized,
            _ => room,
        }
    }

    /// The user that a name refers to in a namespace: the normalized name, unless the exact one is known or banned.
    pub fn canonical_user_in(&self, ns: &Namespace, user: User) -> User {
        let is_known = || self.kv.has(&keys::ban_row_key(&user)) || self.is_user_known_in_namespace(ns, &user);
        match user.normalized() {
            Some(normalized) if !is_known() => normalized,
            _ => user,
        }
    }

    /// Like [`State::canonical_user_in`], for an operator's request about all namespaces.
    pub fn canonical_user(&self, user: User) -> User {
        match user.normalized() {
            Some(normalized) if !self.is_known_user(&user) => normalized,
            _ => user,
        }
    }

    /// True if the user has a session, a room or a ban.
    pub fn is_known_user(&self, user: &User) -> bool {
        self.kv.has(&keys::ban_row_key(user))
            || self.namespaces_of_user(user).iter().any(|ns| self.is_user_known_in_namespace(ns, user))
    }

    /// True if the user has a session or a room in this namespace.
    pub(in crate::state) fn is_user_known_in_namespace(&self, ns: &Namespace, user: &User) -> bool {
        let tables = [Table::UserSessions, Table::JoinedRooms, Table::UserConversations];
        tables.into_iter().any(|table| self.kv.has(&keys::per_user_key(table, ns, user)))
    }
}
