//! The action for each kind of event. Most make a command for the log.

use std::time::Instant;

use moim_raft::{
    command::{Command, DirectMessage, Mark, User},
    level,
    state::{Conversation, State},
};
use serde_json::{Value, json};

use super::{Worker, ack_body::Subject};
use crate::{
    chat::wire::{
        payload::{EventPayload, SentMessage},
        random::random,
        refusal::{HISTORY_FULL, Refused, SESSION_ONLY},
        server_events,
    },
    limits::reached::Limit,
    protocol::EventKind,
    socketio::Ack,
};

/// Approximate size of the rows of a new direct conversation. It counts against the history quota of the user who
/// begins it.
const CONVERSATION_BYTES: usize = 1024;

/// Next step for an event that is accepted.
enum Action {
    /// The ack is written when the command is played.
    Propose(Command, Subject),
    /// The event has been processed, and its ack has these fields.
    Acknowledge(Value),
}

impl Worker {
    /// Processes an event that has passed the checks of its kind.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    pub(super) async fn dispatch(&mut self, kind: EventKind, payload: &EventPayload<'_>, ack: Ack) {
        let name = payload.event();
        let action = match kind {
            EventKind::Join => self.join(payload),
            EventKind::Leave => self.leave(payload),
            EventKind::Message => self.message(payload),
            EventKind::DirectMessage => self.direct(payload),
            EventKind::Edit => self.edit(payload),
            EventKind::Delete => self.delete(payload),
            EventKind::React => self.react(payload),
            EventKind::Block => self.block(payload),
            EventKind::Read => self.mark(payload).await.map(Action::Acknowledge),
            EventKind::Token => self.renew(payload).await.map(Action::Acknowledge),
            EventKind::Typing => self.typing(payload).await.map(|()| Action::Acknowledge(json!({}))),
            EventKind::Relayed => self.relay(payload).await.map(|()| Action::Acknowledge(json!({}))),
            EventKind::Rooms => return self.show(name, ack, Box::pin(self.rooms(payload))).await,
            EventKind::Users => return self.show(name, ack, Box::pin(async { self.users(payload) })).await,
            EventKind::Blocks => return self.show(name, ack, Box::pin(async { Ok(self.blocks()) })).await,
            EventKind::History => return self.show(name, ack, Box::pin(self.history(payload))).await,
            EventKind::DirectHistory => return self.show(name, ack, Box::pin(self.direct_history(payload))).await,
        };
        match action {
            Ok(Action::Propose(command, subject)) => self.propose(command, subject, name.to_owned(), ack).await,
            Ok(Action::Acknowledge(fields)) => self.answer(name, ack, Ok(server_events::ok(&fields))).await,
            Err(refused) => self.answer(name, ack, Err(refused)).await,
        }
    }

    fn join(&self, payload: &EventPayload) -> Result<Action, Refused> {
        let (by, room) = (self.seat.holder.clone(), payload.room()?);
        let subject = Subject::Room(room.clone());
        let command = match self.is_for_session(payload)? {
            true => Command::Enter { by, room },
            // The log decides, because an earlier `leave` of this client may end the grant that allows this join.
            false if !self.rights.may_read(room.as_str()) && self.chat.store.supports(level::REJOIN) => {
                Command::Rejoin { by, room }
            }
            false => Command::Join { by, room },
        };
        Ok(Action::Propose(command, subject))
    }

    fn leave(&self, payload: &EventPayload) -> Result<Action, Refused> {
        let (by, room) = (self.seat.holder.clone(), payload.room()?);
        let subject = Subject::Room(room.clone());
        let command = match self.is_for_session(payload)? {
            true => Command::Exit { by, room },
            false => Command::Leave { by, room },
        };
        Ok(Action::Propose(command, subject))
    }

    /// True if the request is for this session alone. Refused while the cluster has nodes of an older version, which
    /// cannot take one session out of a room in which its user stays.
    fn is_for_session(&self, payload: &EventPayload) -> Result<bool, Refused> {
        match payload.is_for_session()? {
            true if !self.chat.store.supports(level::SESSION_ONLY) => Err(SESSION_ONLY),
            only => Ok(only),
        }
    }

    fn message(&self, payload: &EventPayload) -> Result<Action, Refused> {
        let (room, SentMessage { text, fields, mid }) = payload.message(self.chat.settings.text_bytes_max)?;
        let (by, bytes) = (self.seat.holder.clone(), text.len() + fields.len());
        self.take_share(bytes, |state| state.grows(&self.seat.ns, &room, bytes))?;
        // Other fields are dropped while the cluster has nodes of an older version, whose messages have none.
        let command = match fields.is_empty() || !self.chat.store.supports(level::MESSAGE_FIELDS) {
            true => Command::Publish { by, room, text, mid },
            false => Command::PublishObject { by, room, text, fields, mid },
        };
        Ok(Action::Propose(command, Subject::None))
    }

    fn direct(&self, payload: &EventPayload) -> Result<Action, Refused> {
        let (ns, to) = (&self.seat.ns, self.other_user(payload, "to")?);
        let SentMessage { text, fields, mid } = payload.direct_message(self.chat.settings.text_bytes_max)?;
        let room = self.chat.store.read(|state| state.conversation_of(ns, &self.seat.user, &to));
        let bytes = text.len() + fields.len() + if room.is_none() { CONVERSATION_BYTES } else { 0 };
        self.take_share(bytes, |state| room.is_none_or(|room| state.grows(ns, &room, bytes)))?;
        let name = self.rights.may_begin_with(to.as_str()).then(|| Conversation::name(random()));
        let message = Box::new(DirectMessage { to, name, text, fields, mid });
        Ok(Action::Propose(Command::Direct { by: self.seat.holder.clone(), message }, Subject::None))
    }

    fn edit(&self, payload: &EventPayload) -> Result<Action, Refused> {
        let (room, message) = payload.message_in_room()?;
        let SentMessage { text, fields, .. } = payload.new_text(self.chat.settings.text_bytes_max)?;
        let bytes = text.len() + fields.len();
        let before = |state: &State| Some(state.message(&self.seat.ns, &room, message)?.what.message()?.bytes());
        self.take_share(bytes, |state| before(state).is_some_and(|before| before < bytes))?;
        Ok(Action::Propose(Command::Edit { by: self.seat.holder.clone(), room, message, text, fields }, Subject::None))
    }

    fn delete(&self, payload: &EventPayload) -> Result<Action, Refused> {
        let (room, message) = payload.message_in_room()?;
        Ok(Action::Propose(Command::Delete { by: self.seat.holder.clone(), room, message }, Subject::Message(message)))
    }

    fn react(&self, payload: &EventPayload) -> Result<Action, Refused> {
        let (room, message) = payload.message_in_room()?;
        let (emoji, remove) = (payload.emoji()?, payload.switch("remove")?);
        if !remove {
            self.take_share(emoji.len() + self.seat.user.as_str().len(), |_| true)?;
        }
        Ok(Action::Propose(
            Command::React { by: self.seat.holder.clone(), room, message, emoji, remove },
            Subject::Message(message),
        ))
    }

    fn block(&self, payload: &EventPayload) -> Result<Action, Refused> {
        let (user, remove) = (self.other_user(payload, "user")?, payload.switch("remove")?);
        let subject = Subject::User(user.clone());
        Ok(Action::Propose(Command::Block { by: self.seat.holder.clone(), user, remove }, subject))
    }

    /// Records a read mark. An id beyond the room's newest message is clamped to that message, so it covers no later
    /// one.
    async fn mark(&self, payload: &EventPayload<'_>) -> Result<Value, Refused> {
        let (room, id) = payload.message_in_room()?;
        let (room, ns, user) = (self.receiving(room).await?, self.seat.ns.clone(), self.seat.user.clone());
        let answer = json!({ "room": room });
        if let Some(newest) = self.chat.store.read(|state| state.newest_message(&ns, &room)) {
            self.chat.marks.add(Mark { ns, user, room, message: id.min(newest) });
        }
        Ok(answer)
    }

    async fn typing(&self, payload: &EventPayload<'_>) -> Result<(), Refused> {
        let room = self.writing(payload.room()?).await?;
        self.chat.typing(&self.seat.ns, &room, &self.seat.user, &self.seat.holder.sid)
    }

    /// Relays an event to its room as the client sent it, but with the user's name as the server knows it.
    async fn relay(&self, payload: &EventPayload<'_>) -> Result<(), Refused> {
        let room = self.writing(payload.room()?).await?;
        let body = server_events::relayed(&room, &self.seat.user, &payload.others());
        self.chat.send_volatile(&self.seat.ns, &room, &self.seat.holder.sid, payload.event(), &body)
    }

    /// Reads the member `name` as a user who is not this client's own.
    pub(super) fn other_user(&self, payload: &EventPayload, name: &str) -> Result<User, Refused> {
        let user = payload.user(name)?.ok_or_else(|| payload.wrong(format_args!("{name} is missing")))?;
        let other = Some(self.chat.user_meant(user)).filter(|user| *user != self.seat.user);
        other.ok_or_else(|| payload.wrong(format_args!("{name} is this client's own user")))
    }

    /// Charges bytes to the user's history quota. `grows` returns whether the state grows by them.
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
