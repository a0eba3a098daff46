//! Sends a client's event to the application's backend. The backend either *checks* the event before it is stored, or
//! handles a *forwarded* event alone. Messages that a middleware has changed are also proposed here.
//!
//! Invariants:
//! - The socket's worker waits for the response, so the client's events stay in order and no other client is delayed.
//! - The backend checks the command rather than the payload, so it sees canonical names and exactly what would be
//!   stored.
//! - A retry of a stored message receives the first ack, whatever the backend would say now. A retry is recognised by
//!   its `mid` (idempotency key) and the *original hashes*, taken before a middleware or the backend changed it.

use std::net::IpAddr;

use http::{HeaderMap, StatusCode};
use moim_raft::{
    access::Action,
    command::{Command, bytes_to_url_safe_chars},
    level,
};
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::{
    BINARY_DATA_MESSAGE, EventWorker,
    ack_body::AckEchoedFields,
    backend_payloads::{HookRequest, apply_changes},
    client_event::ClientEvent,
    write_witness::MESSAGE_EVENT,
};
use crate::{
    backend::{
        endpoint::{JsonRequest, RequestFailure},
        event_hooks::{EventHooks, EventSender},
        response::{self, BackendRefusal, ParsedResponse},
        suspects::SenderKey,
    },
    chat::{
        Chat,
        wire::refusal::{BACKEND_UNAVAILABLE, ChatRefusal},
    },
    client::{Transport, pending_work_tracker::JobGuard},
    deploy::evidence::MessageCause,
    json,
    limits::outcomes::event_cause,
    observe::metrics::{BackendOutcome, BackendRequestKind},
    session::random_ids::random_bytes,
    socketio::AckHandle,
};

/// After this many consecutive timeouts, the events that were queued behind them fail immediately. Otherwise each would
/// wait for its own timeout, and a long queue would take hours.
const CONSECUTIVE_TIMEOUTS_MAX: u8 = 2;
/// The response to a check may contain a text of `limits.text` in which every character is escaped, plus some overhead.
const ESCAPED_CHAR_BYTES: usize = r"\u0000".len();
const CHECK_RESPONSE_OVERHEAD_BYTES: usize = 16 << 10;

/// A refusal by the chat or by the backend. Its code is a `String`, because the backend chooses its own codes.
type HookRefusal = ChatRefusal<String>;

impl From<ChatRefusal> for HookRefusal {
    fn from(ChatRefusal { code, message, retry }: ChatRefusal) -> Self {
        Self { code: code.to_owned(), message, retry }
    }
}

enum HookError {
    Refused(BackendRefusal),
    /// The backend sent no valid response.
    Failed(RequestFailure),
}

impl HookError {
    fn invalid_response(why: String) -> Self {
        Self::Failed(RequestFailure::Other(why))
    }

    fn flatten<T>(response: ParsedResponse<T>) -> Result<T, Self> {
        let decision = response.map_err(Self::invalid_response)?;
        decision.map_err(Self::Refused)
    }
}

impl From<HookError> for HookRefusal {
    fn from(error: HookError) -> Self {
        match error {
            HookError::Refused(BackendRefusal { code, message, retry }) => {
                Self { code, message: message.into(), retry }
            }
            HookError::Failed(_) => BACKEND_UNAVAILABLE.into(),
        }
    }
}

/// An event that is waiting for the backend. A graceful shutdown waits until this is dropped.
pub(super) struct HookJob {
    arrived_at: Instant,
    /// One counts the event as pending work of the node, the other as pending work of its connection.
    _guards: [JobGuard; 2],
}

impl HookJob {
    /// Returns `None` if the backend does not receive this event.
    pub fn begin(chat: &Chat, transport: &Transport, name: impl FnOnce() -> String) -> Option<Self> {
        let hooks = chat.hooks.as_ref()?;
        let name = name();
        (hooks.checks(&name) || hooks.forwards(&name)).then(|| Self {
            arrived_at: Instant::now(),
            _guards: [hooks.queued.begin(), transport.app_work().hooks.begin()],
        })
    }
}

/// One socket's state for backend requests. It counts timeouts for [`CONSECUTIVE_TIMEOUTS_MAX`].
pub(super) struct HookState {
    pub client_address: IpAddr,
    consecutive_timeouts: u8,
    last_request_ended_at: Option<Instant>,
    current_event_fails_fast: bool,
    /// True if the last request waited too long behind others. That is no evidence against this node or the backend.
    was_busy: bool,
}

impl HookState {
    pub fn new(client_address: IpAddr) -> Self {
        Self {
            client_address,
            consecutive_timeouts: 0,
            last_request_ended_at: None,
            current_event_fails_fast: false,
            was_busy: false,
        }
    }

    pub fn begin_event(&mut self, job: Option<&HookJob>) {
        let waited_behind_last_request =
            job.zip(self.last_request_ended_at).is_some_and(|(job, ended_at)| job.arrived_at < ended_at);
        self.current_event_fails_fast =
            self.consecutive_timeouts >= CONSECUTIVE_TIMEOUTS_MAX && waited_behind_last_request;
    }

    fn end_request(&mut self, failure: Option<&RequestFailure>) {
        self.was_busy = matches!(failure, Some(RequestFailure::Busy(_)));
        let is_timeout = self.was_busy || matches!(failure, Some(RequestFailure::Timeout(_)));
        self.consecutive_timeouts = if is_timeout { self.consecutive_timeouts.saturating_add(1) } else { 0 };
        self.last_request_ended_at = Some(Instant::now());
    }
}

impl EventWorker {
    /// Proposes a command that a middleware has changed, or that the backend must check first. `original_hashes` is
    /// `None` if no middleware has changed the message, because `command` is then still the original.
    pub(super) async fn check_and_propose(
        &mut self,
        command: Command,
        original_hashes: Option<Vec<u64>>,
        echoed: AckEchoedFields,
        name: &str,
        ack: AckHandle,
    ) {
        let original_hashes = original_hashes.unwrap_or_else(|| self.read_state(|state| state.mid_hashes(&command)));
        if let Some(first_ack) = self.ack_of_first_attempt(&command, &original_hashes) {
            return self.send_hook_ack(name, ack, Ok(first_ack)).await;
        }
        match self.check_with_backend_if_hooked(name, &command).await {
            Ok(checked) => {
                let command = self.attach_original_hashes(checked, original_hashes);
                self.propose(command, echoed, name.to_owned(), ack).await;
                // A graceful shutdown waits only for the commands of connected clients. If this client is gone, wait
                // for the commit here, because the shutdown also waits for the `HookJob` that our caller holds.
                if self.has_client_left() {
                    drop(self.seat.wait_until_commands_acked().await);
                }
            }
            Err(refused) => {
                // This may be a retry whose first attempt is still in flight. Wait for that attempt and look it up
                // again, so that a stored message is not reported as refused.
                drop(self.seat.wait_until_commands_acked().await);
                let result = self.ack_of_first_attempt(&command, &original_hashes).ok_or(refused);
                self.send_hook_ack(name, ack, result).await;
            }
        }
    }

    fn ack_of_first_attempt(&self, command: &Command, hashes: &[u64]) -> Option<Box<RawValue>> {
        let reply = self.read_state(|state| state.reply_to_retry(command, hashes))?;
        AckEchoedFields::None.ack_body(&self.chat.store, &self.budget, &self.seat.ns, &self.seat.user, &reply).ok()
    }

    /// Attaches the hashes to a message that was changed, so that a retry of the original is still recognised.
    fn attach_original_hashes(&self, command: Command, original: Vec<u64>) -> Command {
        let has_mid = !original.is_empty();
        let is_changed = has_mid && self.read_state(|state| state.mid_hashes(&command)) != original;
        if is_changed && self.chat.store.cluster_supports(level::REWRITTEN_MESSAGES) {
            Command::Rewritten { message: Box::new(command), original }
        } else {
            command
        }
    }

    /// Returns the command with the backend's changes, or unchanged if the backend does not check this event.
    async fn check_with_backend_if_hooked(&mut self, name: &str, command: &Command) -> Result<Command, HookRefusal> {
        let chat = self.chat.clone();
        let Some(hooks) = chat.hooks.as_ref().filter(|hooks| hooks.checks(name)) else { return Ok(command.clone()) };
        // The state machine checks access too. Checking early spares the backend events from clients outside the room.
        match command {
            Command::Publish { room, .. } | Command::PublishObject { room, .. } => {
                _ = self.require_access(room.clone(), Action::Send).await?
            }
            Command::Edit { room, .. } | Command::React { room, .. } => {
                _ = self.require_access(room.clone(), Action::Write).await?
            }
            _ => {}
        }

        let body = self.read_state(|state| {
            HookRequest::new(self, state, name).map(|request| request.check_json(state, command))
        })?;
        let rules = chat.settings.message_rules;
        let parse = |status, body: &[u8]| {
            let changes = HookError::flatten(response::parse_verdict(status, body))?;
            apply_changes(command.clone(), changes, rules).map_err(HookError::invalid_response)
        };
        let escaped_text_bytes_max = rules.bytes_max * ESCAPED_CHAR_BYTES;
        let response_bytes_max = escaped_text_bytes_max + CHECK_RESPONSE_OVERHEAD_BYTES;
        let checked = self.call_backend(hooks, BackendRequestKind::Check, body, response_bytes_max, parse).await;

        if name == MESSAGE_EVENT
            && !self.hook_state.was_busy
            && let Err(refused) = &checked
        {
            self.record_refused_message(refused);
        }
        checked
    }

    /// Records the refusal as evidence for the deploy check.
    fn record_refused_message(&self, refused: &HookRefusal) {
        let cause = if refused.message == BACKEND_UNAVAILABLE.message {
            MessageCause::BackendFailure
        } else {
            MessageCause::Refused(event_cause(&refused.code))
        };
        self.acks.witness.record_backend_refusal(&self.seat.user, cause);
    }

    pub(super) async fn forward_to_backend(&mut self, hooks: &EventHooks, name: &str, event: ClientEvent) {
        match self.fetch_ack_from_backend(hooks, name, &event).await {
            // The ack may be large, so it is subject to backpressure like a query's.
            Ok(body) if event.ack.is_requested() => {
                let _permit = self.seat.prepare_large_ack().await;
                _ = self.seat.write_large_ack(event.ack, &body);
            }
            result => self.send_hook_ack(name, event.ack, result).await,
        }
    }

    async fn fetch_ack_from_backend(
        &mut self,
        hooks: &EventHooks,
        name: &str,
        event: &ClientEvent,
    ) -> Result<Box<RawValue>, HookRefusal> {
        if event.is_binary {
            return Err(ChatRefusal::invalid_request(BINARY_DATA_MESSAGE).into());
        }
        if json::is_nested_too_deep(&event.json) {
            return Err(ChatRefusal::invalid_request(json::JSON_TOO_DEEP_MESSAGE).into());
        }
        let body = self.read_state(|state| HookRequest::new(self, state, name))?.forward_json(&event.json);
        let response_bytes_max = self.chat.settings.queue_bytes_max / 2;
        let parse = |status, body: &[u8]| HookError::flatten(response::parse_ack(status, body));
        self.call_backend(hooks, BackendRequestKind::Forward, body, response_bytes_max, parse).await
    }

    async fn call_backend<T>(
        &mut self,
        hooks: &EventHooks,
        kind: BackendRequestKind,
        body: String,
        response_bytes_max: usize,
        parse: impl FnOnce(StatusCode, &[u8]) -> Result<T, HookError>,
    ) -> Result<T, HookRefusal> {
        if self.hook_state.current_event_fails_fast {
            return Err(BACKEND_UNAVAILABLE.into());
        }

        let began = Instant::now();
        let id = format!("req_{}", bytes_to_url_safe_chars(&random_bytes::<20>()));
        let is_check = matches!(kind, BackendRequestKind::Check);
        let request = JsonRequest { headers: HeaderMap::new(), body, response_bytes_max, is_idempotent: is_check };
        let sender = EventSender {
            is_check,
            address: self.hook_state.client_address,
            key: SenderKey::of(&self.seat.user),
            user_slots: &self.budget.backend_requests,
        };
        let response = hooks.post(&id, sender, request, || self.chat.cluster_time()).await;
        self.hook_state.end_request(response.as_ref().err());
        if let Err(busy @ RequestFailure::Busy(_)) = response {
            tracing::debug!("backend.url: {busy}");
            return Err(BACKEND_UNAVAILABLE.into());
        }
        let result = response.map_err(HookError::Failed).and_then(|(status, body)| parse(status, &body));

        let (outcome, failure) = match &result {
            Ok(_) => (BackendOutcome::Ok, None),
            Err(HookError::Refused(_)) => (BackendOutcome::Refused, None),
            Err(HookError::Failed(failure)) => (BackendOutcome::Failed, Some(failure)),
        };
        hooks.record_outcome(failure);
        self.chat.metrics.backend.record_request(kind, outcome, began.elapsed());
        result.map_err(HookRefusal::from)
    }

    async fn send_hook_ack(&self, name: &str, ack: AckHandle, result: Result<Box<RawValue>, HookRefusal>) {
        let body = result.unwrap_or_else(|refused| self.acks.report_refusal(name, &ack, &refused));
        self.send_ack(name, ack, Ok(body)).await;
    }
}
