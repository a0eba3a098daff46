//! Processes a client's events. Each one becomes a command for the log, a read of the state, or an event for other
//! clients.
//!
//! A command is acknowledged when this node *plays* it (writes its effects to the sockets), so its ack follows all
//! events that precede it in the log.
//!
//! | file | purpose |
//! | --- | --- |
//! | `client_event` | the forms of an event in the queue and for the chat |
//! | `event_queue` | queues a socket's events for the task that processes them |
//! | `app_event` | dispatches an event to the application's handler, if there is one |
//! | this file | checks an event against its [`EventKind`] and the user's budget |
//! | `access_checks` | checks an event against the access rule |
//! | `dispatch` | performs the action for each kind of event |
//! | `backend_hooks`, `backend_payloads` | asks the application's backend to check or handle an event |
//! | `queries`, `read_marks`, `token_renewal`, `store_profile` | actions that are more than a single command |
//! | `ack_body`, `ack_writer` | builds and writes acks and `moim:error` events |
//! | `write_witness` | records whether a user's messages are stored, for deploy checks |

mod access_checks;
mod ack_body;
mod ack_writer;
pub mod app_event;
mod backend_hooks;
mod backend_payloads;
pub(crate) mod client_event;
mod dispatch;
pub(crate) mod event_queue;
mod queries;
pub mod read_marks;
pub(super) mod store_profile;
mod token_renewal;
pub(super) mod write_witness;

use std::{sync::Arc, time::Instant};

use moim_raft::{Ticket, command::Command, state::State};
use serde_json::value::RawValue;

use self::{
    ack_body::AckEchoedFields,
    ack_writer::AckWriter,
    backend_hooks::HookState,
    client_event::{ClientEvent, event_name_and_payload},
};
use super::{
    Chat,
    app::SocketHandlers,
    budget::UserBudget,
    delivery::message_trace,
    wire::{
        payload::EventPayload,
        refusal::{BUDGET_EXHAUSTED, ChatRefusal, DISK_FULL_REFUSAL, STORE_UNAVAILABLE, UNSUPPORTED_BY_CLUSTER},
    },
};
use crate::{
    auth::Rights, json, limits::limit_hits::ClientLimit, protocol::EventKind, session::seat::Seat, socketio::AckHandle,
};

const BINARY_DATA_MESSAGE: &str = "binary data is not taken, but any JSON is";

/// Processes the events of one socket.
pub(super) struct EventWorker {
    pub chat: Chat,
    pub seat: Arc<Seat>,
    acks: Arc<AckWriter>,
    budget: Arc<UserBudget>,
    pub rights: Arc<Rights>,
    /// The application's handlers on this socket.
    pub app: Option<Arc<SocketHandlers>>,
    hook_state: HookState,
    /// When processing of the current event began.
    event_began: Instant,
}

impl EventWorker {
    /// Processes one event. Its command may still be in flight when this returns. If a middleware changed the event,
    /// `original` is the JSON that the client sent, by which a retry of a message is recognised.
    pub async fn process_event(&mut self, event: ClientEvent, original: Option<&str>) {
        self.budget.throttle().await;
        self.event_began = Instant::now();
        let ClientEvent { json, is_binary, ack } = event;
        let (name, payload) = event_name_and_payload(&json);
        let chat = self.chat.clone();
        let ns = self.seat.ns.clone();
        if let Some(hooks) = chat.hooks.as_ref().filter(|hooks| hooks.forwards(&name)) {
            // Boxed, because otherwise every task would reserve memory for this future.
            return Box::pin(self.forward_to_backend(hooks, &name, ClientEvent { json, is_binary, ack })).await;
        }

        let canonical_room = |room| chat.canonical_room(&ns, room);
        let payload = EventPayload::new(&name, payload, &chat.settings.relay, &canonical_room);
        let original_retry_hashes = original.and_then(|json| {
            let (_, original_payload) = event_name_and_payload(json);
            let relayed_events = &[];
            self.mid_hashes(&EventPayload::new(&name, original_payload, relayed_events, &canonical_room))
        });
        match self.check_event(&payload, is_binary).await {
            Ok(kind) => self.dispatch_by_kind(kind, &payload, original_retry_hashes, ack).await,
            Err(refused) => self.send_ack(&name, ack, Err(refused)).await,
        }
    }

    /// Flushes the user's read marks, then ends the session. Otherwise a backend would see `offline` first, and send
    /// push notifications for messages that the user has read.
    async fn end_session(&self) {
        self.chat.marks.flush_user(&self.chat.store, &self.seat.ns, &self.seat.user).await;
        self.chat.sessions.end_session(self.seat.holder.clone());
    }

    async fn check_event(&self, payload: &EventPayload<'_>, is_binary: bool) -> Result<EventKind, ChatRefusal> {
        let name = payload.event_name();
        let settings = &self.chat.settings;
        let kind = payload.kind();
        if !self.is_chat_enabled() && kind != Some(EventKind::Token) {
            return Err(ChatRefusal::no_handler(name));
        }
        let kind = kind.ok_or_else(|| ChatRefusal::unknown_event(name))?;
        if let Some(ability) = kind.spec().ability
            && !settings.can.contains(&ability)
        {
            return Err(ChatRefusal::ability_disabled(ability));
        }
        if payload.is_too_deep() {
            return Err(payload.bad_request(json::JSON_TOO_DEEP_MESSAGE));
        }
        if is_binary {
            return Err(payload.bad_request(BINARY_DATA_MESSAGE));
        }
        if !self.chat.store.cluster_supports(kind.spec().level) {
            return Err(UNSUPPORTED_BY_CLUSTER);
        }
        self.check_right(kind, payload).await?;
        Ok(kind)
    }

    /// False if the application has disabled the chat in this namespace.
    fn is_chat_enabled(&self) -> bool {
        self.app.as_ref().is_none_or(|app| !app.of.without_chat)
    }

    fn has_client_left(&self) -> bool {
        self.seat.has_ended() || self.seat.is_transport_closed()
    }

    fn read_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.budget.read_state(&self.chat.store, read)
    }

    /// Proposes a command to the log, if the user's budget allows it. Its ack is written when the command is played.
    async fn propose(&self, command: Command, echoed: AckEchoedFields, event: String, ack: AckHandle) {
        let ack_slot = self.seat.begin_command().await;
        let growth = || self.read_state(|state| state.expected_growth(&command));
        let Ok(reservation) = self.budget.reserve(command.size(), self.count_recipients(&command), growth).await else {
            self.count_budget_refusal();
            return self.acks.write_ack(ack_slot, &event, ack, Err(BUDGET_EXHAUSTED));
        };

        let acks = self.acks.clone();
        let ns = self.seat.ns.clone();
        let chat = self.chat.clone();
        let budget = self.budget.clone();
        let sid = self.seat.holder.sid.clone();
        let user = self.seat.user.clone();
        let arrived_at = self.event_began;
        let ticket = Ticket::new(move |outcome| {
            drop(reservation);
            let result = match outcome {
                Ok(applied) => {
                    chat.metrics.record_if_new_message(applied, arrived_at);
                    message_trace::trace_message_acked(applied, sid.as_str(), arrived_at);
                    echoed.ack_body(&chat.store, &budget, &ns, &user, &applied.reply)
                }
                Err(moim_raft::Error::DiskFull(_)) => Err(DISK_FULL_REFUSAL),
                Err(_) => Err(STORE_UNAVAILABLE),
            };
            if result.is_ok() {
                acks.record_accepted(&event);
            }
            acks.write_ack(ack_slot, &event, ack, result);
        });
        self.chat.store.propose(command, ticket);
    }

    /// The number of local seats that a message or an edit goes to. Other commands cause only short events.
    fn count_recipients(&self, command: &Command) -> usize {
        match command {
            Command::Publish { room, .. } | Command::PublishObject { room, .. } | Command::Edit { room, .. } => {
                self.chat.seats.count_in_room(&self.seat.ns, room)
            }
            Command::Rewritten { message, .. } => self.count_recipients(message),
            _ => 0,
        }
    }

    fn count_budget_refusal(&self) {
        if let Some(refusal_count) = self.chat.metrics.limit_hits.record(ClientLimit::HistoryPerUser) {
            let user = self.seat.user.as_str();
            tracing::warn!(
                user,
                refused = refusal_count,
                "a user is storing more than limits.history-per-user allows; requests are refused"
            );
        }
    }

    /// Acks an event in order with earlier ones. A refusal is reported even if the client requested no ack.
    pub(super) async fn send_ack(&self, event: &str, ack: AckHandle, result: Result<Box<RawValue>, ChatRefusal>) {
        if result.is_err() || ack.is_requested() {
            let slot = self.seat.begin_command().await;
            self.acks.write_ack(slot, event, ack, result);
        }
    }
}
