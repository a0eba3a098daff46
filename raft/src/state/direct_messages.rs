//! Direct conversations: rooms that the log creates for two users, and blocks between users. Added in level 6.
//!
//! Invariants:
//! - A room is a conversation if it has a [`Conversation`] row. The prefix of its name only saves the search for that row.
//! - Nobody but its two users is ever a member or receives in it. They need no right for it.
//! - Each message makes both users members. So a user who leaves only hides the conversation until the next one.
//! - A user's conversations are listed separately from its other rooms, and do not count towards `rooms_per_user`.
//! - Neither of two users can write to the other while one of them has blocked the other.

use serde::{Deserialize, Serialize};

use super::{NameSet, State, decode_state_value_or_panic};
use crate::{
    command::{
        DirectMessage, Effect, MessageContent, Namespace, Refusal, Reply, Room, SessionEpoch, User,
        bytes_to_url_safe_chars,
    },
    keys::{self, Table},
};

/// Prefix of the names of all conversations.
const CONVERSATION_ROOM_PREFIX: &str = "moim:";
/// Largest number of conversations that one user is a member of. The user leaves the oldest one if there are more.
const CONVERSATIONS_PER_USER_MAX: usize = 1000;
/// Largest number of users that one user has blocked.
const BLOCKED_USERS_MAX: u64 = 1000;

/// The users of a direct conversation: two, or fewer after an operator has deleted one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conversation {
    pub users: Vec<User>,
    /// Users that were guests when the conversation began. They are not made members again after their session has
    /// ended.
    pub guests: Vec<User>,
}

impl Conversation {
    /// Makes the name of a new conversation. It is random, because anybody could join a room with a known name beforehand.
    pub fn random_name(random: [u8; 16]) -> Room {
        Room::new(format!("{CONVERSATION_ROOM_PREFIX}{}", bytes_to_url_safe_chars(&random)))
            .expect("it is short, and has no control characters")
    }

    /// True if the name has the prefix of conversations. This rules out most other rooms without reading the state.
    pub fn has_room_name_prefix(room: &Room) -> bool {
        room.as_str().starts_with(CONVERSATION_ROOM_PREFIX)
    }

    pub fn has_user(&self, user: &User) -> bool {
        self.users.contains(user)
    }

    /// The user with whom `user` talks.
    pub fn other_user(&self, user: &User) -> Option<&User> {
        self.users.iter().find(|other| *other != user)
    }
}

impl State {
    pub(super) fn send_direct_message(
        &mut self,
        by: &SessionEpoch,
        message: &DirectMessage,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let DirectMessage { to, name, text, fields, mid } = message;
        let session = self.session_at_epoch(by)?;
        let (ns, user, content) = (&session.ns, &session.user, MessageContent { text, fields, mid: mid.as_deref() });
        // The `mid` is scoped to the recipient, not to the room, which may differ at a retry. No room has this name.
        let scope = format!("\u{1}{to}");
        let known = self.conversation_of(ns, user, to);
        if let Some(first) = self.find_message_by_mid(ns, &scope, user, &content)? {
            return Ok(Reply::Direct { room: known, position: first.position, at: first.at });
        }
        if self.is_either_user_blocked(ns, user, to) {
            return Err(Refusal::Blocked);
        }
        let room = match (known, name) {
            (Some(room), _) => room,
            (None, Some(name)) if user != to => self.begin_conversation(ns, name, [user, to])?,
            (None, _) => return Err(Refusal::Forbidden),
        };
        self.add_message(ns, &room, &scope, user, content, effects)?;
        Ok(Reply::Direct { room: Some(room), position: self.position, at: self.time() })
    }

    fn begin_conversation(&mut self, ns: &Namespace, room: &Room, [one, other]: [&User; 2]) -> Result<Room, Refusal> {
        if !Conversation::has_room_name_prefix(room) || self.room(ns, room).is_some() {
            // 96 random bits do not repeat, so the proposer has sent the same name twice.
            return Err(Refusal::Moved);
        }
        let mut users = vec![one.clone(), other.clone()];
        users.sort_unstable();
        let is_guest = |user: &&User| self.sessions_of(ns, user).iter().any(|session| session.guest);
        let guests = users.iter().filter(is_guest).cloned().collect();
        self.put_row(keys::per_room_key(Table::Conversations, ns, room), &Conversation { users, guests });
        self.put_row(keys::user_pair_key(ns, one, other), room);
        self.put_row(keys::user_pair_key(ns, other, one), room);
        Ok(room.clone())
    }

    /// Makes both users members before a message is added, if the room is a conversation.
    pub(super) fn add_conversation_members(
        &mut self,
        ns: &Namespace,
        room: &Room,
        sender: &User,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let Some(conversation) = self.conversation(ns, room) else { return Ok(()) };
        if self.is_conversation_blocked(ns, room) {
            return if conversation.has_user(sender) { Err(Refusal::Blocked) } else { Ok(()) };
        }
        for user in &conversation.users {
            let has_gone = conversation.guests.contains(user) && !self.has_sessions(ns, user);
            if !has_gone && !self.is_member(ns, user, room) {
                self.add_member(ns, user, room, effects)?;
            }
        }
        Ok(())
    }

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
            self.remove_member(ns, user, &rooms.remove(0), effects);
        }
        rooms.push(room.clone());
        self.put_row(keys::per_user_key(Table::UserConversations, ns, user), &rooms);
        effects.push(Effect::Granted { ns: ns.clone(), user: user.clone(), room: room.clone() });
        true
    }

    pub(super) fn remove_user_conversation(&mut self, ns: &Namespace, user: &User, room: &Room) {
        let (key, mut rooms) =
            (keys::per_user_key(Table::UserConversations, ns, user), self.conversations_of(ns, user));
        rooms.retain(|listed| listed != room);
        match rooms.is_empty() {
            true => _ = self.kv.delete(&key),
            false => self.put_row(key, &rooms),
        }
    }

    /// Deletes the rows of a conversation whose room is gone.
    pub(super) fn delete_conversation(&mut self, ns: &Namespace, room: &Room) {
        let Some(conversation) = self.conversation(ns, room) else { return };
        self.kv.delete(&keys::per_room_key(Table::Conversations, ns, room));
        if let [one, other] = &conversation.users[..] {
            self.delete_conversation_lookup(ns, one, other);
        }
    }

    /// Removes a deleted user from up to `remaining` conversations. Their rooms stay private to the other user.
    pub(super) fn remove_from_conversations(&mut self, ns: &Namespace, user: &User, remaining: &mut usize) {
        let pairs = self.kv.scan(&keys::per_user_key(Table::UserPairs, ns, user)).take(*remaining);
        let rooms: Vec<Room> = pairs.map(|(_, room)| decode_state_value_or_panic(&room)).collect();
        *remaining -= rooms.len();
        for room in rooms {
            let Some(mut conversation) = self.conversation(ns, &room) else { continue };
            conversation.other_user(user).inspect(|other| self.delete_conversation_lookup(ns, user, other));
            conversation.users.retain(|each| each != user);
            conversation.guests.retain(|each| each != user);
            self.put_row(keys::per_room_key(Table::Conversations, ns, &room), &conversation);
        }
    }

    fn delete_conversation_lookup(&mut self, ns: &Namespace, one: &User, other: &User) {
        self.kv.delete(&keys::user_pair_key(ns, one, other));
        self.kv.delete(&keys::user_pair_key(ns, other, one));
    }

    /// Blocks or unblocks a user. The blocking user leaves their conversation, so that the other one no longer sees its
    /// presence.
    pub(super) fn set_user_blocked(
        &mut self,
        by: &SessionEpoch,
        other: &User,
        remove: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_at_epoch(by)?;
        let (ns, user) = (&session.ns, &session.user);
        let mut blocked = self.blocked_users(ns, user);
        match (blocked.contains(other.as_str()), remove) {
            (_, true) => blocked.remove(other.as_str()),
            (false, false) if blocked.len() >= BLOCKED_USERS_MAX => return Err(Refusal::TooManyBlocks),
            (false, false) => blocked.insert(other.as_str()),
            (true, false) => {}
        }
        self.put_set_or_delete_empty(keys::per_user_key(Table::Blocks, ns, user), &blocked);
        if let Some(room) = self.conversation_of(ns, user, other).filter(|_| !remove) {
            self.remove_member(ns, user, &room, effects);
        }
        Ok(Reply::Done)
    }

    /// The users that a user has blocked.
    pub fn blocked_users(&self, ns: &Namespace, user: &User) -> NameSet {
        self.get_row(&keys::per_user_key(Table::Blocks, ns, user)).unwrap_or_default()
    }

    fn is_either_user_blocked(&self, ns: &Namespace, one: &User, other: &User) -> bool {
        self.blocked_users(ns, one).contains(other.as_str()) || self.blocked_users(ns, other).contains(one.as_str())
    }

    /// True if the room is a conversation in which one user has blocked the other.
    pub fn is_conversation_blocked(&self, ns: &Namespace, room: &Room) -> bool {
        let conversation = self.conversation(ns, room);
        conversation
            .is_some_and(|it| matches!(&it.users[..], [one, other] if self.is_either_user_blocked(ns, one, other)))
    }

    /// The users of a room that is a direct conversation; `None` for any other room.
    pub fn conversation(&self, ns: &Namespace, room: &Room) -> Option<Conversation> {
        Conversation::has_room_name_prefix(room)
            .then(|| self.get_row(&keys::per_room_key(Table::Conversations, ns, room)))
            .flatten()
    }

    /// The room in which two users talk.
    pub fn conversation_of(&self, ns: &Namespace, one: &User, other: &User) -> Option<Room> {
        self.get_row(&keys::user_pair_key(ns, one, other))
    }

    /// The conversations that a user is a member of, in the order of joining.
    pub(super) fn conversations_of(&self, ns: &Namespace, user: &User) -> Vec<Room> {
        self.get_row(&keys::per_user_key(Table::UserConversations, ns, user)).unwrap_or_default()
    }
}
