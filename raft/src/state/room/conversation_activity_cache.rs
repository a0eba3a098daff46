//! Caches each conversation's last activity, for choosing which one to evict from a user's full list.
//!
//! Each new conversation of such a user compares a thousand others, and reading them all would stall apply. Invariant:
//! code that changes a room's messages, moves a read mark or ends a membership must call [`ActivityCache::invalidate`].

use std::collections::HashMap;

use super::{direct_messages::Conversation, room_membership::RoomName};
use crate::command::{Namespace, Position, Room, User};

/// Maximum number of cached conversations, about 16 MB. The cache is cleared at this size.
const ACTIVITY_CACHE_ROOMS_MAX: usize = 65_536;

/// The activity in a conversation, for one of its members. Each field is `None` until it is first read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Activity {
    /// Position of the newest message, or of the member's join if that is later.
    pub last: Option<Position>,
    pub has_unread: Option<bool>,
}

#[derive(Debug, Default)]
pub struct ActivityCache(HashMap<RoomName, Vec<(User, Activity)>>);

impl ActivityCache {
    pub fn entry(&mut self, ns: &Namespace, room: &Room, user: &User) -> &mut Activity {
        if self.0.len() > ACTIVITY_CACHE_ROOMS_MAX {
            self.0.clear();
        }
        let members = self.0.entry((ns.clone(), room.clone())).or_insert_with(|| Vec::with_capacity(1));
        let index = members.iter().position(|(member, _)| member == user).unwrap_or_else(|| {
            members.push((user.clone(), Activity::default()));
            members.len() - 1
        });
        let (_, activity) = &mut members[index];
        activity
    }

    pub fn invalidate(&mut self, ns: &Namespace, room: &Room) {
        if Conversation::has_room_name_prefix(room) {
            self.0.remove(&(ns.clone(), room.clone()));
        }
    }
}
