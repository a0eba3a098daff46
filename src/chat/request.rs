//! Carries out a client's events. Each one becomes a command for the log, an answer from the state, or an event for
//! other clients.
//!
//! A command is answered when this node plays it. So its answer comes after all events that are before the command in
//! the log.

use std::{sync::Arc, time::Instant};

use moim_raft::{
    Ticket,
    command::{Command, Mark, Room},
    level,
    state::{Conversation, State},
};
use serde_json::{Value, json, value::RawValue};

use super::{
    Chat,
    answer::AnswerWriter,
    command::Subject,
    event,
    inbox::{ClientEvent, parts},
    kind::Kind,
    payload::EventPayload,
    refused::{BLOCKED, FORBIDDEN, NOT_MEMBER, OLDER_NODES, Refused, UNAVAILABLE},
    seat::Seat,
    team::Own,
    trace,
};
use crate::{auth::Rights, json, socketio::Ack};

/// Carries out the events of one socket.
pub struct Worker {
    pub chat: Chat,
    pub seat: Arc<Seat>,
    pub answers: Arc<AnswerWriter>,
    pub rights: Arc<Rights>,
    /// The team's handlers on this socket.
    pub own: Option<Arc<Own>>,
}

/// Outcome of an event: a command to propose, or the answer.
enum Act {
    /// The answer comes when the command is played.
    Propose(Command),
    Done(Value),
}

impl Worker {
    /// Carries out one event. A command may still be on its way when this returns.
    pub async fn carry_out(&mut self, event: ClientEvent) {
        let ClientEvent { json, is_binary, ack } = event;
        let (name, payload) = parts(&json);
        let (chat, ns) = (self.chat.clone(), self.seat.ns.clone());
        let meant = |room| chat.room_meant(&ns, room);
        let payload = EventPayload::new(&name, payload, &meant);
        let kind = match self.check(&payload, is_binary).await {
            Ok(kind) => kind,
            Err(refused) => return self.answer(&name, ack, Err(refused)).await,
        };
        let act = match kind {
            Kind::Rooms | Kind::Users | Kind::History | Kind::DirectHistory | Kind::Blocks => {
                return self.show(kind, &payload, ack).await;
            }
            Kind::Join => self.join(&payload).map(Act::Propose),
            Kind::Leave => self.leave(&payload).map(Act::Propose),
            Kind::Message => self.message(&payload).map(Act::Propose),
            Kind::Direct => self.direct(&payload).map(Act::Propose),
            Kind::Edit => self.edit(&payload).map(Act::Propose),
            Kind::Delete => self.delete(&payload).map(Act::Propose),
            Kind::React => self.react(&payload).map(Act::Propose),
            Kind::Block => self.block(&payload).map(Act::Propose),
            Kind::Read => self.mark(&payload).await.map(Act::Done),
            Kind::Token => self.renew(&payload).await.map(Act::Done),
            Kind::Typing => self.typing(&payload).await.map(|()| Act::Done(json!({}))),
            Kind::Relay => self.relay(&payload).await.map(|()| Act::Done(json!({}))),
        };
        match act {
            Ok(Act::Propose(command)) => self.propose(command, name, ack).await,
            Ok(Act::Done(answer)) => self.answer(&name, ack, Ok(event::ok(&answer))).await,
            Err(refused) => self.answer(&name, ack, Err(refused)).await,
        }
    }

    /// Returns the kind of a request that the server takes from this client.
    async fn check(&self, payload: &EventPayload<'_>, is_binary: bool) -> Result<Kind, Refused> {
        if !self.has_chat() && payload.event() != "moim:token" {
            return Err(Refused::no_handler(payload.event()));
        }
        match Kind::of(payload, &self.chat.settings)? {
            _ if payload.is_too_deep() => Err(payload.wrong(json::TOO_DEEP)),
            _ if is_binary => Err(payload.wrong("binary data is not taken, but any JSON is")),
            kind if kind.ability().is_some() && !self.chat.store.supports(level::ABILITIES) => Err(OLDER_NODES),
            kind if self.may_send(kind, payload).await => Ok(kind),
            _ => Err(FORBIDDEN),
        }
    }

    /// True if the event is allowed: by the session's rights, or because its user needs no right for the room. An event that
    /// names no valid room passes: it needs no right, or is refused later because of its room.
    async fn may_send(&self, kind: Kind, payload: &EventPayload<'_>) -> bool {
        let Ok(room) = payload.room() else { return true };
        let has_right = match kind {
            Kind::Relay => self.rights.may_write(room.as_str()),
            _ => self.rights.may_send(payload.event(), room.as_str()),
        };
        let is_granted = || self.chat.seats.is_granted(&self.seat.holder, &room);
        if has_right || is_granted() {
            return true;
        }
        // An earlier command of this client may be the `join` that restores its grant.
        drop(self.seat.quiet().await);
        // A session that only enters a room gets no grant, unless the room is a conversation.
        let only_enters = payload.is_for_session() == Ok(true) && !Conversation::may_be(&room);
        let may_rejoin =
            |state: &State| state.session(&self.seat.holder.sid).is_some_and(|it| state.may_rejoin(&it, &room));
        is_granted() || (kind == Kind::Leave || kind == Kind::Join && !only_enters) && self.chat.store.read(may_rejoin)
    }

    /// False if the team's program has switched the chat off in this namespace.
    fn has_chat(&self) -> bool {
        self.own.as_ref().is_none_or(|own| !own.of.without_chat)
    }

    /// Proposes a command to the log. Its answer follows when the command is played.
    async fn propose(&self, command: Command, event: String, ack: Ack) {
        let turn = self.seat.begin_command().await;
        let (answers, ns, chat) = (self.answers.clone(), self.seat.ns.clone(), self.chat.clone());
        let (subject, sid, came) = (Subject::of(&command), self.seat.holder.sid.clone(), Instant::now());
        let ticket = Ticket::new(move |outcome| {
            let answer = match outcome {
                Ok(applied) => {
                    chat.metrics.applied(applied);
                    trace::acknowledged(applied, sid.as_str(), came);
                    subject.answer(&chat.store, &ns, &applied.reply)
                }
                Err(_) => Err(UNAVAILABLE),
            };
            answers.answer(turn, &event, ack, answer);
        });
        self.chat.store.propose(command, ticket);
    }

    pub(super) async fn answer(&self, event: &str, ack: Ack, answer: Result<Box<RawValue>, Refused>) {
        if answer.is_err() || ack.is_wanted() {
            let turn = self.seat.begin_command().await;
            self.answers.answer(turn, event, ack, answer);
        }
    }

    /// Takes a read mark. An id beyond the room's newest message stands for that message, and not for those that follow.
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
        let body = event::relayed(&room, &self.seat.user, &payload.others());
        self.chat.send_volatile(&self.seat.ns, &room, &self.seat.holder.sid, payload.event(), &body)
    }

    /// Returns the room if this client receives in it, and no block stops it from writing there.
    async fn writing(&self, room: Room) -> Result<Room, Refused> {
        let room = self.receiving(room).await?;
        let is_stopped =
            Conversation::may_be(&room) && self.chat.store.read(|state| state.is_stopped(&self.seat.ns, &room));
        if is_stopped { Err(BLOCKED) } else { Ok(room) }
    }

    /// Returns the room if this client receives in it. If it does not, the client's earlier commands are awaited first,
    /// because one of them may be the `join`.
    async fn receiving(&self, room: Room) -> Result<Room, Refused> {
        if !self.receives_in(&room) {
            drop(self.seat.quiet().await);
        }
        if self.receives_in(&room) { Ok(room) } else { Err(NOT_MEMBER) }
    }

    pub fn receives_in(&self, room: &Room) -> bool {
        self.chat.seats.receives_in(&self.seat.holder, room)
    }
}
