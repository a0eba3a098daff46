//! Direct conversations: rooms that the state machine creates for two users. Added in level 6.
//!
//! Invariants:
//! - A room is a conversation if it has a [`Conversation`] row. The name prefix only saves lookups of that row.
//! - Only its two users can ever join it or receive its messages. They need no access right for it.
//! - Each message makes both users members, so leaving only hides the conversation until the next message.
//! - The name of an ended conversation is never reused (since level 8).

use serde::{Deserialize, Serialize};

use super::conversation_visibility::DELETED_USER;
use crate::{
    access::{Action, Right},
    command::{
        DirectMessage, Effect, MessageContent, Namespace, Refusal, Reply, Room, SessionEpoch, User, UserChange,
        bytes_to_url_safe_chars,
    },
    keys::{self, Table},
    level,
    state::{State, decode_state_value_or_panic},
};

const CONVERSATION_ROOM_PREFIX: &str = "moim:";

/// The users of a direct conversation: two, or fewer after an operator has deleted one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conversation {
    pub users: Vec<User>,
    /// Users that were guests when the conversation began. They are not made members again once their session ends.
    pub guests: Vec<User>,
}

impl Conversation {
    /// Names a new conversation. The name is random, because anybody could join a predictable room beforehand.
    pub fn random_name(mut random: [u8; 16]) -> Room {
        // Make the first character a capital, as `is_generated_name` requires. The alphabet begins with `A` to `Z`.
        random[0] %= 26;
        Room::new(format!("{CONVERSATION_ROOM_PREFIX}{}", bytes_to_url_safe_chars(&random)))
            .expect("it is short, and has no control characters")
    }

    /// True if the name has the conversation prefix. This rules out most other rooms without reading the state.
    pub fn has_room_name_prefix(room: &Room) -> bool {
        room.as_str().starts_with(CONVERSATION_ROOM_PREFIX)
    }

    /// True if [`Conversation::random_name`] could have produced this name. The capital letter distinguishes it from a
    /// chosen name of the same length, such as `moim:customer-support`.
    pub(in crate::state) fn is_generated_name(room: &Room) -> bool {
        let is_random = |part: &str| {
            part.len() == 16 && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        room.as_str()
            .strip_prefix(CONVERSATION_ROOM_PREFIX)
            .is_some_and(|part| is_random(part) && part.contains(char::is_uppercase))
    }

    pub fn has_user(&self, user: &User) -> bool {
        self.users.contains(user)
    }

    pub fn other_user(&self, user: &User) -> Option<&User> {
        self.users.iter().find(|other| *other != user)
    }
}

impl State {
    pub(in crate::state) fn send_direct_message(
        &mut self,
        by: &SessionEpoch,
        message: &DirectMessage,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_at_epoch(by)?;
        let as_server = false;
        self.post_direct_message(&session.ns, &session.user, as_server, message, effects)
    }

    /// Adds a message to the conversation between `user` and the recipient, beginning one if necessary. With
    /// `as_server`, its author is the server. A retry is recognized by its `mid` within a deduplication *scope*.
    pub(in crate::state) fn post_direct_message(
        &mut self,
        ns: &Namespace,
        user: &User,
        as_server: bool,
        message: &DirectMessage,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let DirectMessage { to, name, text, fields, mid } = message;
        let content = MessageContent { text, fields, mid: mid.as_deref() };
        let sender = if as_server { User::SERVER } else { user.clone() };
        let scope = if as_server { pair_scope(user, to) } else { recipient_scope(to) };
        let existing = self.conversation_of(ns, user, to);
        let room_scope = existing.as_ref().map(Room::as_str);
        if let Some(first) = self.find_message_by_mid(ns, &scope, room_scope, &sender, &content)? {
            return Ok(Reply::Direct { room: existing, position: first.position, at: first.at });
        }
        // The proposer names a new conversation only if the sender has the right to begin it.
        let right_to_begin = if name.is_some() && user != to { Right::Write } else { Right::None };
        let has_begun = existing.is_some();
        self.contact_facts(ns, [user, to], has_begun, right_to_begin).check(Action::Contact)?;
        let room = match existing {
            Some(room) => room,
            None => self.begin_conversation(ns, name.as_ref().ok_or(Refusal::Forbidden)?, [user, to])?,
        };
        self.add_message(ns, &room, &scope, &sender, content, effects)?;
        Ok(Reply::Direct { room: Some(room), position: self.position, at: self.time() })
    }

    fn begin_conversation(&mut self, ns: &Namespace, room: &Room, [one, other]: [&User; 2]) -> Result<Room, Refusal> {
        if !Conversation::has_room_name_prefix(room) || self.room(ns, room).is_some() {
            // A random name never repeats, so this is a duplicate command.
            return Err(Refusal::Moved);
        }
        let mut users = vec![one.clone(), other.clone()];
        users.sort_unstable();
        let is_guest = |user: &&User| self.sessions_of(ns, user).iter().any(|session| session.guest);
        let guests = users.iter().filter(is_guest).cloned().collect();
        self.put_conversation(ns, room, &Conversation { users, guests });
        Ok(room.clone())
    }

    /// Stores a new conversation, and a lookup row for each user. That row is keyed by the other user, or by the room
    /// if the other user was deleted.
    pub(in crate::state) fn put_conversation(&mut self, ns: &Namespace, room: &Room, conversation: &Conversation) {
        self.put_row(keys::per_room_key(Table::Conversations, ns, room), conversation);
        for user in &conversation.users {
            let key = match conversation.other_user(user) {
                Some(other) => keys::user_pair_key(ns, user, other),
                None => keys::unpaired_user_key(ns, user, room),
            };
            self.put_row(key, room);
        }
    }

    /// Makes both users members before a message is added, if the room is a conversation.
    pub(in crate::state) fn add_conversation_members(
        &mut self,
        ns: &Namespace,
        room: &Room,
        sender: &User,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let Some(conversation) = self.conversation(ns, room) else { return Ok(()) };
        if self.is_conversation_blocked(ns, room) {
            // The server may still write there, but its message makes nobody a member again.
            return self.room_facts(ns, room, sender).check(Action::Contact);
        }
        let is_departed_guest = |user: &User| conversation.guests.contains(user) && !self.has_sessions(ns, user);
        let absent: Vec<&User> = conversation
            .users
            .iter()
            .filter(|user| !is_departed_guest(user) && !self.is_member(ns, user, room))
            .collect();
        // A sender's first message may make it visible to the other user (see `conversation_visibility`), even if both
        // are members already.
        let has_sender_written = || self.conversation_user(ns, room, sender).is_some_and(|row| row.has_written);
        if absent.is_empty() && has_sender_written() {
            return Ok(());
        }
        self.with_visibility_notices(ns, room, effects, |state, effects| {
            state.store_conversation_users(ns, room, Some(sender));
            for user in absent {
                state.begin_membership(ns, user, room, effects)?;
                state.advance_past_user_event();
            }
            Ok(())
        })
    }

    /// Refuses an operator's change that would turn an ended conversation's name into a room that anybody can join.
    pub(in crate::state) fn refuse_ended_conversation(&self, ns: &Namespace, room: &Room) -> Result<(), Refusal> {
        let has_ended = Conversation::is_generated_name(room) && self.room(ns, room).is_none();
        if has_ended && self.cluster_supports(level::ACCESS_RULE) { Err(Refusal::NotFound) } else { Ok(()) }
    }

    /// Refuses a current or ended conversation.
    pub(super) fn refuse_conversation(&self, ns: &Namespace, room: &Room) -> Result<(), Refusal> {
        self.refuse_ended_conversation(ns, room)?;
        if self.conversation(ns, room).is_some() { Err(Refusal::Conversation) } else { Ok(()) }
    }

    pub(super) fn delete_conversation(&mut self, ns: &Namespace, room: &Room) {
        let Some(conversation) = self.conversation(ns, room) else { return };
        self.kv.delete(&keys::per_room_key(Table::Conversations, ns, room));
        for user in conversation.users.iter().chain([&DELETED_USER]) {
            self.kv.delete(&keys::conversation_user_key(ns, room, user));
            self.kv.delete(&keys::unpaired_user_key(ns, user, room));
        }
        if let [one, other] = &conversation.users[..] {
            self.delete_conversation_lookup(ns, one, other);
        }
        self.event_facts.conversations.push((room.clone(), conversation.users));
    }

    /// Removes a deleted user from up to `budget` conversations. Their rooms stay private to the other user.
    pub(in crate::state) fn remove_from_conversations(
        &mut self,
        ns: &Namespace,
        user: &User,
        budget: &mut usize,
        effects: &mut Vec<Effect>,
    ) {
        let pairs = self.kv.scan(&keys::per_user_key(Table::UserPairs, ns, user)).take(*budget);
        let rooms: Vec<Room> = pairs.map(|(_, room)| decode_state_value_or_panic(&room)).collect();
        *budget -= rooms.len();
        for room in rooms {
            let Some(mut conversation) = self.conversation(ns, &room) else { continue };
            if let Some(other) = conversation.other_user(user) {
                self.delete_conversation_lookup(ns, user, other);
            }
            self.event_facts.conversations.push((room.clone(), conversation.users.clone()));
            conversation.users.retain(|name| name != user);
            conversation.guests.retain(|name| name != user);
            self.put_row(keys::per_room_key(Table::Conversations, ns, &room), &conversation);
            self.anonymize_conversation_user(ns, &room, user);
            self.kv.delete(&keys::unpaired_user_key(ns, user, &room));

            // The remaining user gets a new lookup row, so that deleting that user too still finds the conversation.
            let Some(other) = conversation.other_user(user) else { continue };
            if self.cluster_supports(level::ACCESS_RULE) {
                self.put_row(keys::unpaired_user_key(ns, other, &room), &room);
            }
            if self.is_member(ns, other, &room) {
                self.advance_past_user_event();
                self.publish_user_event(ns, other, UserChange::OtherUserDeleted(room), effects);
            }
        }
    }

    fn delete_conversation_lookup(&mut self, ns: &Namespace, one: &User, other: &User) {
        self.kv.delete(&keys::user_pair_key(ns, one, other));
        self.kv.delete(&keys::user_pair_key(ns, other, one));
    }

    /// `None` if the room is not a direct conversation.
    pub fn conversation(&self, ns: &Namespace, room: &Room) -> Option<Conversation> {
        if !Conversation::has_room_name_prefix(room) {
            return None;
        }
        self.get_row(&keys::per_room_key(Table::Conversations, ns, room))
    }

    pub fn conversation_of(&self, ns: &Namespace, one: &User, other: &User) -> Option<Room> {
        self.get_row(&keys::user_pair_key(ns, one, other))
    }
}

/// A deduplication scope that is the same for either order of the two users.
fn pair_scope(one: &User, other: &User) -> String {
    [one.min(other), one.max(other)].map(recipient_scope).concat()
}

/// The deduplication scope of a direct message. It names the recipient, because the room may differ on a retry. The
/// control character keeps it distinct from any room's name.
pub(in crate::state) fn recipient_scope(to: &User) -> String {
    format!("\u{1}{to}")
}
