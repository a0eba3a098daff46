//! Decides what to do with each kind of chat event, and does it. Most become a command for the log.

use std::time::Instant;

use moim_raft::{
    access::Action,
    command::{Command, DirectMessage, ReadMark, Room, User},
    level,
    state::Conversation,
};
use serde_json::{Value, json};

use super::{EventWorker, ack_body::AckEchoedFields, queries::QueryKind};
use crate::{
    chat::wire::{
        payload::{EventPayload, IncomingMessage},
        refusal::{ChatRefusal, SESSION_ONLY_UNSUPPORTED},
        server_events,
    },
    protocol::EventKind,
    session::random_ids::random_bytes,
    socketio::AckHandle,
};

/// The bytes charged for each receiver of a volatile (unstored) event, in addition to its body.
const RECEIVER_OVERHEAD_BYTES: usize = 512;

enum AcceptedEventAction {
    /// Propose the command. When it is played, write an ack that repeats these fields of the request.
    Propose(Command, AckEchoedFields),
    /// The event is done, and its ack has these fields.
    Acknowledge(Value),
    /// Read the ack from the state.
    Query(QueryKind),
}

impl EventWorker {
    /// Processes an event that has passed its kind's checks. If a middleware has changed a message, `original_hashes`
    /// are the [`Self::mid_hashes`] of the message that the client sent.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    pub(super) async fn dispatch_by_kind(
        &mut self,
        kind: EventKind,
        payload: &EventPayload<'_>,
        original_hashes: Option<Vec<u64>>,
        ack: AckHandle,
    ) {
        let name = payload.event_name();
        let action = match kind {
            EventKind::Join => self.plan_join(payload),
            EventKind::Leave => self.begin_leave(payload),
            EventKind::Message => self.plan_message(payload),
            EventKind::DirectMessage => self.plan_direct_message(payload),
            EventKind::Edit => self.plan_edit(payload),
            EventKind::Delete => self.plan_delete(payload),
            EventKind::React => self.plan_reaction(payload),
            EventKind::Block => self.plan_block(payload),
            EventKind::Read => self.mark_read(payload).await.map(AcceptedEventAction::Acknowledge),
            EventKind::Token => self.renew_token(payload).await.map(AcceptedEventAction::Acknowledge),
            EventKind::Typing => self.send_typing(payload).await.map(|()| AcceptedEventAction::Acknowledge(json!({}))),
            EventKind::Relayed => self.relay_event(payload).await.map(|()| AcceptedEventAction::Acknowledge(json!({}))),
            EventKind::Rooms => Ok(AcceptedEventAction::Query(QueryKind::Rooms)),
            EventKind::Users => Ok(AcceptedEventAction::Query(QueryKind::Users)),
            EventKind::Blocks => Ok(AcceptedEventAction::Query(QueryKind::Blocks)),
            EventKind::History => Ok(AcceptedEventAction::Query(QueryKind::History)),
            EventKind::DirectHistory => Ok(AcceptedEventAction::Query(QueryKind::DirectHistory)),
            EventKind::Receipts => Ok(AcceptedEventAction::Query(QueryKind::Receipts)),
            EventKind::Reactions => Ok(AcceptedEventAction::Query(QueryKind::Reactions)),
        };
        let involves_application =
            original_hashes.is_some() || self.chat.hooks.as_ref().is_some_and(|hooks| hooks.checks(name));
        match action {
            Ok(AcceptedEventAction::Propose(command, echoed)) if involves_application => {
                Box::pin(self.check_and_propose(command, original_hashes, echoed, name, ack)).await
            }
            Ok(AcceptedEventAction::Propose(command, echoed)) => {
                self.propose(command, echoed, name.to_owned(), ack).await
            }
            Ok(AcceptedEventAction::Acknowledge(fields)) => {
                self.send_ack(name, ack, Ok(server_events::ok_ack(&fields))).await
            }
            // Boxed, or every event would reserve memory for this large future.
            Ok(AcceptedEventAction::Query(kind)) => Box::pin(self.ack_query(kind, payload, ack)).await,
            Err(refused) => self.send_ack(name, ack, Err(refused)).await,
        }
    }

    /// The hashes that identify a retry of this payload, if it is a valid message.
    pub(super) fn mid_hashes(&self, payload: &EventPayload) -> Option<Vec<u64>> {
        let action = match payload.kind()? {
            EventKind::Message => self.plan_message(payload),
            EventKind::DirectMessage => self.plan_direct_message(payload),
            _ => return None,
        };
        let Ok(AcceptedEventAction::Propose(command, _)) = action else { return None };
        Some(self.read_state(|state| state.mid_hashes(&command)))
    }

    fn plan_join(&self, payload: &EventPayload) -> Result<AcceptedEventAction, ChatRefusal> {
        let by = self.seat.holder.clone();
        let room = payload.room()?;
        let echoed = AckEchoedFields::JoinedRoom(room.clone());
        let command = if self.is_session_only(payload)? {
            Command::Enter { by, room }
        } else if self.needs_rejoin_command(&room) {
            Command::Rejoin { by, room }
        } else {
            Command::Join { by, room }
        };
        Ok(AcceptedEventAction::Propose(command, echoed))
    }

    /// True if the token alone does not allow this join, which then relies on an operator's grant or a membership.
    /// `Rejoin` makes the state machine check those, because a `leave` or an operator may revoke either one first.
    fn needs_rejoin_command(&self, room: &Room) -> bool {
        let level = if self.rights.may_read(room.as_str()) { level::MEMBER_REJOIN } else { level::REJOIN };
        !self.token_allows(Action::Read, room) && self.chat.store.cluster_supports(level)
    }

    /// Plans a `leave`. Unless it is session-only, this also discards the user's pending read mark in the room.
    fn begin_leave(&self, payload: &EventPayload) -> Result<AcceptedEventAction, ChatRefusal> {
        let ns = &self.seat.ns;
        let user = &self.seat.user;
        let by = self.seat.holder.clone();
        let room = payload.room()?;
        let echoed = AckEchoedFields::Room(room.clone());
        if !self.is_session_only(payload)? {
            self.chat.marks.discard(ns, user, &room);
            return Ok(AcceptedEventAction::Propose(Command::Leave { by, room }, echoed));
        }

        // `Exit` also silences the room for this session, whereas `UndoEnter` only undoes a session-only join.
        let is_member = || self.read_state(|state| state.is_member(ns, user, &room));
        let command = if payload.mutes_room()? {
            Command::Exit { by, room }
        } else if self.chat.store.cluster_supports(level::ACCESS_RULE) {
            Command::UndoEnter { by, room }
        } else if Conversation::has_room_name_prefix(&room) || is_member() {
            // Older nodes only know `Exit`, which would silence the room, so the session stays in it.
            return Ok(AcceptedEventAction::Acknowledge(json!({ "room": room })));
        } else {
            Command::Exit { by, room }
        };
        Ok(AcceptedEventAction::Propose(command, echoed))
    }

    /// True if the request applies to this session alone. That is refused while the cluster has older nodes, which
    /// cannot remove one session from a room that its user stays in.
    fn is_session_only(&self, payload: &EventPayload) -> Result<bool, ChatRefusal> {
        let is_session_only = payload.is_session_only()?;
        if is_session_only && !self.chat.store.cluster_supports(level::SESSION_ONLY) {
            return Err(SESSION_ONLY_UNSUPPORTED);
        }
        Ok(is_session_only)
    }

    fn plan_message(&self, payload: &EventPayload) -> Result<AcceptedEventAction, ChatRefusal> {
        let (room, IncomingMessage { text, fields, mid }) = payload.room_message(self.chat.settings.message_rules)?;
        let by = self.seat.holder.clone();
        // Custom fields are dropped while the cluster has older nodes, which cannot store them.
        let command = if fields.is_empty() || !self.chat.store.cluster_supports(level::MESSAGE_FIELDS) {
            Command::Publish { by, room, text, mid }
        } else {
            Command::PublishObject { by, room, text, fields, mid }
        };
        Ok(AcceptedEventAction::Propose(command, AckEchoedFields::None))
    }

    fn plan_direct_message(&self, payload: &EventPayload) -> Result<AcceptedEventAction, ChatRefusal> {
        let to = self.parse_other_user(payload, "to")?;
        let IncomingMessage { text, fields, mid } = payload.direct_message(self.chat.settings.message_rules)?;
        // Names the room if the two users have none yet. `None` forbids the state machine to start a conversation.
        let name_if_new =
            self.rights.may_start_direct_chat(to.as_str()).then(|| Conversation::random_name(random_bytes()));
        let message = Box::new(DirectMessage { to, name: name_if_new, text, fields, mid });
        Ok(AcceptedEventAction::Propose(
            Command::Direct { by: self.seat.holder.clone(), message },
            AckEchoedFields::None,
        ))
    }

    fn plan_edit(&self, payload: &EventPayload) -> Result<AcceptedEventAction, ChatRefusal> {
        let (room, message) = payload.room_and_message_id()?;
        let IncomingMessage { text, fields, .. } = payload.edited_message(self.chat.settings.message_rules)?;
        Ok(AcceptedEventAction::Propose(
            Command::Edit { by: self.seat.holder.clone(), room, message, text, fields },
            AckEchoedFields::None,
        ))
    }

    fn plan_delete(&self, payload: &EventPayload) -> Result<AcceptedEventAction, ChatRefusal> {
        let (room, message) = payload.room_and_message_id()?;
        Ok(AcceptedEventAction::Propose(
            Command::Delete { by: self.seat.holder.clone(), room, message },
            AckEchoedFields::Message(message),
        ))
    }

    fn plan_reaction(&self, payload: &EventPayload) -> Result<AcceptedEventAction, ChatRefusal> {
        let (room, message) = payload.room_and_message_id()?;
        let emoji = payload.emoji()?;
        let remove = payload.strict_bool_field("remove")?;
        Ok(AcceptedEventAction::Propose(
            Command::React { by: self.seat.holder.clone(), room, message, emoji, remove },
            AckEchoedFields::Message(message),
        ))
    }

    fn plan_block(&self, payload: &EventPayload) -> Result<AcceptedEventAction, ChatRefusal> {
        let user = self.parse_other_user(payload, "user")?;
        let remove = payload.strict_bool_field("remove")?;
        let echoed = AckEchoedFields::User(user.clone());
        Ok(AcceptedEventAction::Propose(Command::Block { by: self.seat.holder.clone(), user, remove }, echoed))
    }

    /// Records a read mark. An id beyond the room's newest message is clamped, so that it covers no future message.
    async fn mark_read(&self, payload: &EventPayload<'_>) -> Result<Value, ChatRefusal> {
        let (room, id) = payload.room_and_message_id()?;
        let room = self.require_access(room, Action::Read).await?;
        let ns = self.seat.ns.clone();
        let user = self.seat.user.clone();
        let fields = json!({ "room": room });
        let (newest, floor) =
            self.read_state(|state| (state.newest_message(&ns, &room), self.seat.history_floor(state, &room)));
        if let Some(newest) = newest.filter(|newest| *newest > floor) {
            self.chat.marks.add(ReadMark { ns, user, room, message: id.min(newest) });
        }
        Ok(fields)
    }

    async fn send_typing(&self, payload: &EventPayload<'_>) -> Result<(), ChatRefusal> {
        let room = self.require_access(payload.room()?, Action::Write).await?;
        let is_admitted = self.chat.seats.admit_typing(&self.seat.ns, &room, &self.seat.user);
        if !is_admitted {
            return Ok(());
        }
        let body_bytes = 0;
        self.charge_fanout(&room, body_bytes);
        self.chat.send_typing(&self.seat.ns, &room, &self.seat.user, &self.seat.holder.sid)
    }

    /// Relays an event to its room as the client sent it, but with the authenticated user name.
    async fn relay_event(&self, payload: &EventPayload<'_>) -> Result<(), ChatRefusal> {
        let room = self.require_access(payload.room()?, Action::Write).await?;
        let body = server_events::relayed_event_body(&room, &self.seat.user, &payload.relayed_fields());
        self.chat.send_volatile(&self.seat.ns, &room, &self.seat.holder.sid, payload.event_name(), &body)?;
        self.charge_fanout(&room, body.get().len());
        Ok(())
    }

    /// Charges the sender's read budget for a volatile event, once for each other seat in the room on this node.
    fn charge_fanout(&self, room: &Room, body_bytes: usize) {
        let receivers = self.chat.seats.count_in_room(&self.seat.ns, room).saturating_sub(1);
        self.budget.charge_read(receivers as u64 * (body_bytes + RECEIVER_OVERHEAD_BYTES) as u64, Instant::now());
    }

    pub(super) fn parse_other_user(&self, payload: &EventPayload, name: &str) -> Result<User, ChatRefusal> {
        let user = payload.user_field(name)?.ok_or_else(|| payload.bad_request(format_args!("{name} is missing")))?;
        let user = self.chat.canonical_user_in(&self.seat.ns, user);
        if user == self.seat.user {
            return Err(payload.bad_request(format_args!("{name} is this client's own user")));
        }
        Ok(user)
    }
}
