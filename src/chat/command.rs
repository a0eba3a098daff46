//! Translates a client's requests into commands for the log, and the log's replies into answers.

use std::time::Instant;

use moim_raft::{
    Store,
    command::{Command, DirectMessage, Namespace, Position, Refusal, Reply, Room, User},
    level,
    state::{Conversation, State},
};
use serde_json::{json, value::RawValue};

use super::{
    event::{self, Counts},
    payload::{EventPayload, SentMessage},
    refused::{HISTORY_FULL, Refused, SESSION_MOVED, SESSION_ONLY},
    request::Worker,
    who::random,
};
use crate::limits::reached::Limit;

/// Largest number of members that the ack of a `join` names.
const MEMBERS_IN_ACK: usize = 100;
/// Size of the rows of a new direct conversation, roughly. It counts as history of the user who begins it.
const CONVERSATION_BYTES: usize = 1024;

impl Worker {
    pub(super) fn join(&self, payload: &EventPayload) -> Result<Command, Refused> {
        let (by, room) = (self.seat.holder.clone(), payload.room()?);
        Ok(match self.is_for_session(payload)? {
            true => Command::Enter { by, room },
            // The log decides, because an earlier `leave` of this client may end the grant that allows this join.
            false if !self.rights.may_read(room.as_str()) && self.chat.store.supports(level::REJOIN) => {
                Command::Rejoin { by, room }
            }
            false => Command::Join { by, room },
        })
    }

    pub(super) fn leave(&self, payload: &EventPayload) -> Result<Command, Refused> {
        let (by, room) = (self.seat.holder.clone(), payload.room()?);
        Ok(match self.is_for_session(payload)? {
            true => Command::Exit { by, room },
            false => Command::Leave { by, room },
        })
    }

    /// True if the request is for this session alone. Refused while the cluster has nodes of an older version, which
    /// cannot take one session out of a room in which its user stays.
    fn is_for_session(&self, payload: &EventPayload) -> Result<bool, Refused> {
        match payload.is_for_session()? {
            true if !self.chat.store.supports(level::SESSION_ONLY) => Err(SESSION_ONLY),
            only => Ok(only),
        }
    }

    pub(super) fn message(&self, payload: &EventPayload) -> Result<Command, Refused> {
        let (room, SentMessage { text, fields, mid }) = payload.message(self.chat.settings.text_bytes_max)?;
        let (by, bytes) = (self.seat.holder.clone(), text.len() + fields.len());
        self.take_share(bytes, |state| state.grows(&self.seat.ns, &room, bytes))?;
        // Other fields are dropped while the cluster has nodes of an older version, whose messages have none.
        Ok(match fields.is_empty() || !self.chat.store.supports(level::MESSAGE_FIELDS) {
            true => Command::Publish { by, room, text, mid },
            false => Command::PublishObject { by, room, text, fields, mid },
        })
    }

    pub(super) fn direct(&self, payload: &EventPayload) -> Result<Command, Refused> {
        let (ns, to) = (&self.seat.ns, self.other_user(payload, "to")?);
        let SentMessage { text, fields, mid } = payload.direct_message(self.chat.settings.text_bytes_max)?;
        let room = self.chat.store.read(|state| state.conversation_of(ns, &self.seat.user, &to));
        let bytes = text.len() + fields.len() + if room.is_none() { CONVERSATION_BYTES } else { 0 };
        self.take_share(bytes, |state| room.is_none_or(|room| state.grows(ns, &room, bytes)))?;
        let name = self.rights.may_begin_with(to.as_str()).then(|| Conversation::name(random()));
        let message = Box::new(DirectMessage { to, name, text, fields, mid });
        Ok(Command::Direct { by: self.seat.holder.clone(), message })
    }

    pub(super) fn edit(&self, payload: &EventPayload) -> Result<Command, Refused> {
        let (room, message) = payload.message_in_room()?;
        let SentMessage { text, fields, .. } = payload.new_text(self.chat.settings.text_bytes_max)?;
        let bytes = text.len() + fields.len();
        let before = |state: &State| Some(state.message(&self.seat.ns, &room, message)?.what.message()?.bytes());
        self.take_share(bytes, |state| before(state).is_some_and(|before| before < bytes))?;
        Ok(Command::Edit { by: self.seat.holder.clone(), room, message, text, fields })
    }

    pub(super) fn delete(&self, payload: &EventPayload) -> Result<Command, Refused> {
        let (room, message) = payload.message_in_room()?;
        Ok(Command::Delete { by: self.seat.holder.clone(), room, message })
    }

    pub(super) fn react(&self, payload: &EventPayload) -> Result<Command, Refused> {
        let (room, message) = payload.message_in_room()?;
        let (emoji, remove) = (payload.emoji()?, payload.switch("remove")?);
        if !remove {
            self.take_share(emoji.len() + self.seat.user.as_str().len(), |_| true)?;
        }
        Ok(Command::React { by: self.seat.holder.clone(), room, message, emoji, remove })
    }

    pub(super) fn block(&self, payload: &EventPayload) -> Result<Command, Refused> {
        let (user, remove) = (self.other_user(payload, "user")?, payload.switch("remove")?);
        Ok(Command::Block { by: self.seat.holder.clone(), user, remove })
    }

    /// Reads the member `name` as a user who is not this client's own.
    pub(super) fn other_user(&self, payload: &EventPayload, name: &str) -> Result<User, Refused> {
        let user = payload.user(name)?.ok_or_else(|| payload.wrong(format_args!("{name} is missing")))?;
        let other = Some(self.chat.user_meant(user)).filter(|user| *user != self.seat.user);
        other.ok_or_else(|| payload.wrong(format_args!("{name} is this client's own user")))
    }

    /// Counts bytes against the user's share of history. `grows` says whether the state grows by them.
    fn take_share(&self, bytes: usize, grows: impl FnOnce(&State) -> bool) -> Result<(), Refused> {
        if self.chat.growth.take(&self.seat.user, bytes, Instant::now(), || self.chat.store.read(grows)) {
            return Ok(());
        }
        if let Some(refused) = self.chat.metrics.reached.count(Limit::HistoryPerUser) {
            let user = self.seat.user.as_str();
            tracing::warn!(
                user,
                refused,
                "a user fills more history than limits.history-per-user allows; messages are refused"
            );
        }
        Err(HISTORY_FULL)
    }
}

/// The part of a command that its answer repeats.
pub enum Subject {
    Room(Room),
    Message(Position),
    User(User),
    None,
}

impl Subject {
    pub fn of(command: &Command) -> Self {
        match command {
            Command::Join { room, .. }
            | Command::Rejoin { room, .. }
            | Command::Leave { room, .. }
            | Command::Enter { room, .. }
            | Command::Exit { room, .. } => Self::Room(room.clone()),
            Command::Delete { message, .. } | Command::React { message, .. } => Self::Message(*message),
            Command::Block { user, .. } => Self::User(user.clone()),
            _ => Self::None,
        }
    }

    /// Translates the reply to the command into the answer for the client.
    pub fn answer(&self, store: &Store, ns: &Namespace, reply: &Reply) -> Result<Box<RawValue>, Refused> {
        Ok(match (reply, self) {
            // Only a `leave` names a room and is refused for this reason. The client is where it wants to be: it may have sent
            // the event again, because it got no answer to the first one.
            (Reply::Done | Reply::Refused(Refusal::NotMember), Self::Room(room)) => event::ok(&json!({ "room": room })),
            (Reply::Done, Self::Message(id)) => event::ok(&json!({ "id": id.to_string() })),
            (Reply::Done, Self::User(user)) => event::ok(&json!({ "user": user })),
            (Reply::Joined { count }, Self::Room(room)) => {
                // The members are read from the current state, which may be newer than this join. Later changes to the room
                // are played after this answer. So the client may be told that a user joined whom it knows already, or that
                // a user left whom it does not know.
                let users = store.read(|state| state.members(ns, room, None, MEMBERS_IN_ACK));
                event::ok(&json!({ "room": room, "count": count, "users": users }))
            }
            (Reply::Published { position: id, at } | Reply::Edited { message: id, at }, _) => {
                event::ok(&json!({ "id": id.to_string(), "at": at }))
            }
            (Reply::Direct { room, position, at }, _) => {
                event::ok(&json!({ "id": position.to_string(), "at": at, "room": room }))
            }
            (Reply::Reacted(counts), Self::Message(id)) => {
                event::ok(&event::ReactionCounts { id: id.to_string(), reactions: Counts(counts) })
            }
            (Reply::Refused(refusal), _) => return Err((*refusal).into()),
            _ => return Err(SESSION_MOVED),
        })
    }
}
