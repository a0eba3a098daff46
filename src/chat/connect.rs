//! Handles a CONNECT to the chat or to Rust handlers, up to attaching the socket to its seat (its outgoing queue).
//!
//! ```text
//! middleware   authenticate the client ─▶ `Open` or `Resume`, applied and played here ─▶ a seat
//!              ─▶ the replay is read and checked ─▶ the CONNECT reply is prepared, handlers are registered
//! handler      (socketioxide has written the reply) ─▶ the seat gets its socket: `ready`, replay, queued events, live
//! ```
//!
//! Invariants:
//! - `recovered` is decided before the reply is written, because it cannot be changed afterwards. If the replay is
//!   incomplete, the client gets a new session.
//! - A seat that never receives a socket is released: a new session is closed, and a resumed one is reported lost
//!   again.
//!
//! | file | purpose |
//! | --- | --- |
//! | `identity`, `authenticate` | reads the identity that the client claims, and verifies it |
//! | `user_limit` | limits the connections per user |
//! | `admission` | runs the application's admission checks |
//! | `denial` | counts a refusal |
//! | `attach_session` | opens a session, or resumes the client's earlier one |
//! | `ready_confirmation` | keeps a failed recovery failed until the client has its `ready` |
//! | `replay` | encodes the events that a returning client missed |
//! | `inherited_seats` | continues sessions whose connections survive an upgrade in place |

mod admission;
mod attach_session;
mod authenticate;
mod denial;
mod identity;
mod inherited_seats;
mod ready_confirmation;
mod replay;
mod user_limit;

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::FutureExt;
use moim_raft::{
    NodeId,
    command::{Position, Sid},
    level,
};
use parking_lot::Mutex;
use serde_json::{json, value::RawValue};
use socketioxide::socket::Socket;
use tokio::time::timeout;

use self::{
    attach_session::{AttachError, SessionAwaitingSocket},
    identity::IdentifiedClient,
};
use super::{
    Chat,
    app::{SocketHandlers, admission_check::AdmittedData, socket_handlers::ConnectPhase},
    request::{event_queue, write_witness::Writer},
    wire::{
        refusal::{self, ChatRefusal},
        server_events,
    },
};
use crate::{
    auth::AuthMode,
    limits::outcomes::ClientCause,
    session::{
        connect::{Admission, Connect, ConnectReply},
        connect_error::{ConnectRefusal, OTHER_OWNER, TransientFailure},
        inherited_seats::SeatRecord,
        random_ids::random_bytes,
        resume::AttachedSeat,
        seat::{Seat, SeatGone},
    },
    socketio::{EncodedEvent, PeerAdapter, SocketRef, SocketStateSaver, service, socket_disconnect},
    workarounds::connect_reply,
};

#[doc(hidden)]
pub use crate::aliases::chat_connect::*;

/// How long a refused client has to receive the reason before its transport is closed.
const REFUSAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Carries the middleware's result to the connect handler, in the socket's extensions, which must be `Clone`.
#[derive(Clone)]
struct AdmissionOutcomeCell(Arc<Mutex<Option<AdmissionOutcome>>>);

/// What happens to a client after its CONNECT reply.
enum AdmissionOutcome {
    Admitted(SessionAwaitingSocket),
    /// The client is told the reason, and its transport is closed. A stock client then reconnects automatically.
    RefusedAfterReply(ChatRefusal),
}

impl AdmissionOutcome {
    fn store_in(self, socket: &SocketRef) {
        socket.extensions.insert(AdmissionOutcomeCell(Arc::new(Mutex::new(Some(self)))));
    }

    fn take_from(socket: &SocketRef) -> Option<Self> {
        let AdmissionOutcomeCell(cell) = socket.extensions.remove()?;
        cell.lock().take()
    }
}

impl Admission for Chat {
    async fn admit(&self, connect: &Connect, auth: Option<Box<RawValue>>) -> Result<(), ConnectRefusal> {
        let client = self.authenticate_and_check(connect, auth).await;
        if self.sessions.stopping.is_cancelled() {
            return Err(ConnectRefusal::Cut);
        }
        let client = client.map_err(|refusal| self.count_and_explain_refusal(connect, refusal))?;
        match self.attach_client(connect, &client).await {
            Ok(()) => Ok(()),
            Err(AttachError::TooManySessions) => {
                // The CONNECT succeeds, because a stock client does not retry after a CONNECT_ERROR.
                self.count_user_limit_refusal(&client.ns, &client.user);
                self.sessions.hold_refusal(connect).await;
                connect.set_reply(&Sid::from_random(random_bytes()), None);
                AdmissionOutcome::RefusedAfterReply(refusal::TOO_MANY_SESSIONS).store_in(&connect.socket);
                Ok(())
            }
            Err(AttachError::Banned(reason)) => {
                self.metrics.outcomes.count_refused_client(ClientCause::Banned);
                Err(self.count_and_explain_refusal(connect, ConnectRefusal::Banned(reason)))
            }
            Err(AttachError::Cut(failure)) => Err(connect.refuse_for_now(failure)),
        }
    }

    async fn admit_inherited(
        &self,
        connect: &Connect,
        record: SeatRecord,
        played: Position,
    ) -> Result<(), TransientFailure> {
        let SeatRecord::Chat(seat) = record else { return Err(OTHER_OWNER) };
        self.continue_inherited_seat(connect, *seat, played).await
    }

    async fn attach_socket(self, socket: Arc<Socket<PeerAdapter>>) {
        self.give_seat_its_socket(socket).await;
    }
}

impl Chat {
    /// The abilities that clients can use, or `None` while some nodes predate abilities.
    pub(super) fn ability_names(&self) -> Option<Vec<&'static str>> {
        let is_supported = |level| self.store.cluster_supports(level);
        is_supported(level::ABILITIES).then(|| self.settings.usable_abilities(is_supported))
    }

    async fn attach_client(&self, connect: &Connect, client: &IdentifiedClient) -> Result<(), AttachError> {
        let session = self.resume_or_open_session(client, &connect.transport).await?;
        Ok(self.prepare_socket_for_seat(connect, client, session)?)
    }

    fn prepare_socket_for_seat(
        &self,
        connect: &Connect,
        client: &IdentifiedClient,
        session: SessionAwaitingSocket,
    ) -> Result<(), TransientFailure> {
        let Connect { socket, transport, .. } = connect;
        let seat = &session.attached.seat;
        let epoch_and_user = (seat.holder.clone(), seat.user.clone());
        let keeps_events = self.hub.has_offset_argument(socket.ns());
        let saved =
            SocketStateSaver::restore(socket, self.store.clone(), epoch_and_user, transport.clone(), keeps_events);
        if let Some(AdmittedData(data)) = socket.extensions.remove() {
            saved.set_data(data.0);
        }

        let is_registered = self.hub.name(socket, &seat.holder.sid, transport);
        if !is_registered {
            self.release_seat(seat);
            return Err(TransientFailure("its namespace was deleted"));
        }

        self.sessions.prepare_connect_reply(connect, &session.attached, &session.reply);
        seat.set_token_expiry_and_key(client.expires, client.signing_key);
        seat.set_user_info(client.info.as_deref());
        if client.guest {
            let budget_lease = self.growth.bind_guest(&seat.user, transport.client_address().ip());
            socket.extensions.insert(budget_lease);
        }

        let writer = self.record_admission(client, &session);
        event_queue::register_socket_handlers(self, socket, transport, seat.clone(), client.rights.clone(), writer);
        AdmissionOutcome::Admitted(session).store_in(socket);
        Ok(())
    }

    /// Records an admitted client as evidence that this node's deploy works. Returns how well the client is known,
    /// which decides whether its refused writes count as evidence against the deploy.
    fn record_admission(&self, client: &IdentifiedClient, session: &SessionAwaitingSocket) -> Writer {
        let AttachedSeat { seat, transport_loss, .. } = &session.attached;
        let is_inherited = session.reply == ConnectReply::Suppressed;
        if is_inherited {
            let is_stale = self.sessions.evidence.lock().inherited_rights_are_stale;
            return if is_stale { Writer::Stale } else { Writer::Returning };
        }

        // `seat.rooms` omits the rooms that the client's rights do not allow, so the state is consulted too.
        let is_member = || self.store.read(|state| !state.rooms_of_user(&seat.ns, &seat.user).is_empty());
        let is_recovered = transport_loss.is_some();
        let is_returning = is_recovered || !seat.rooms.is_empty() || is_member();
        // A new guest is no evidence, because admitting guests does not show that the node accepts any token.
        if client.guest && !is_returning {
            return Writer::NewGuest;
        }
        self.sessions.evidence.lock().connects.record_served(&seat.user);
        if is_returning {
            return Writer::Returning;
        }
        match self.auth.mode {
            AuthMode::Open => Writer::Unverified,
            AuthMode::Tokens(_) | AuthMode::Hook(_) => Writer::Authenticated,
        }
    }

    /// Counts a refusal, and adds its reason to the CONNECT_ERROR that socketioxide will write. Returns it unchanged.
    fn count_and_explain_refusal(&self, connect: &Connect, refusal: ConnectRefusal) -> ConnectRefusal {
        let message = refusal.to_string();
        let data = match &refusal {
            ConnectRefusal::NotAdmitted(_, data) => {
                self.metrics.count_refused_connection("not_admitted");
                data.clone()
            }
            ConnectRefusal::Unauthorized(reason) | ConnectRefusal::Banned(reason) => {
                self.metrics.count_refused_connection(&message);
                Some(json!({ "reason": reason }))
            }
            ConnectRefusal::InvalidNamespace | ConnectRefusal::Cut => None,
        };
        let Some(data) = data else { return refusal };
        let ns = connect.socket.ns();
        match connect_reply::connect_error_substitution(ns, &message, &data) {
            Some(substitution) => connect.transport.substitute_outbound_packet(substitution),
            None => tracing::warn!(ns, "a client was refused without the error's data, which exceeds 64 KiB"),
        }
        refusal
    }

    /// Runs after the CONNECT reply. Claims the seat, runs the application's connect handlers, and sends `ready` and
    /// the replay. An early return drops `connect_phase`, which tells the socket's events to stop waiting for handlers.
    async fn give_seat_its_socket(&self, connected: Arc<Socket<PeerAdapter>>) {
        let handlers = SocketHandlers::of(&connected);
        let keeps_events = handlers.as_ref().is_some_and(|handlers| handlers.of.keeps_events);
        let is_chat_disabled = handlers.as_ref().is_some_and(|handlers| handlers.of.without_chat);
        let socket = SocketRef::from(connected.clone());
        let connect_phase = handlers.and_then(SocketHandlers::begin_connect_phase);

        let SessionAwaitingSocket { attached, reply, former } = match AdmissionOutcome::take_from(&socket) {
            Some(AdmissionOutcome::Admitted(session)) => session,
            Some(AdmissionOutcome::RefusedAfterReply(refusal)) => return self.refuse_and_close(socket, &refusal).await,
            None => return,
        };
        let AttachedSeat { seat, transport_loss, replay, last_node, .. } = attached;
        if seat.is_transport_closed() {
            return self.release_seat(&seat);
        }
        // Claim the seat before running the connect handlers, because they may be slow and an unclaimed seat times out.
        // The client already has its reply, and must receive its `ready`.
        if seat.claim() == Err(SeatGone) {
            return self.end_unseated_socket(&seat, socket);
        }
        self.end_former_session(&seat, former).await;

        // The connect handlers run after a replay, so that missed events precede any that the handlers emit, as in
        // Socket.IO's own server. With `keep_events`, their own broadcasts also pass through the seat.
        let (phase_before_replay, phase_after_replay) =
            if keeps_events || !replay.is_empty() { (None, connect_phase) } else { (connect_phase, None) };
        if let Some(phase) = phase_before_replay
            && run_connect_handlers(phase, &connected, last_node).await.is_err()
        {
            return self.evict_and_release(&seat);
        }

        let Some(sink) = self.sessions.open_sink(socket.clone()) else { return self.evict_and_release(&seat) };
        self.warn_of_user_pattern_rooms(&seat);
        let is_recovered = transport_loss.is_some();
        let first_events = match &reply {
            ConnectReply::Sent { pid } if !is_chat_disabled => self.ready_events(&seat, pid, is_recovered),
            ConnectReply::Sent { .. } | ConnectReply::Suppressed => Vec::new(),
        };
        let replayed = replay.len();
        let attach_result = seat.attach_socket_with(sink, &first_events, replay).await;
        if attach_result == Err(SeatGone) {
            return self.end_unseated_socket(&seat, socket);
        }
        if let Some(loss) = transport_loss {
            self.metrics.record_session_resumed(loss.cause, loss.since.elapsed(), replayed);
        }

        if let Some(phase) = phase_after_replay
            && run_connect_handlers(phase, &connected, last_node).await.is_err()
        {
            self.evict_and_release(&seat);
        }
    }

    fn warn_of_user_pattern_rooms(&self, seat: &Seat) {
        let Some(rights) = self.seats.rights(&seat.holder) else { return };
        for room in &seat.rooms {
            self.warn_of_user_pattern_member(seat, &rights, room);
        }
    }

    /// `ready`, and after a failed recovery the offset that confirms it: see `ready_confirmation`.
    fn ready_events(&self, seat: &Seat, pid: &str, recovered: bool) -> Vec<EncodedEvent> {
        let ready = server_events::ready(&server_events::ReadyPayload {
            user: seat.user.as_str(),
            sid: seat.holder.sid.as_str(),
            rooms: self.non_direct_room_names(&seat.ns, &seat.rooms),
            recovered,
            node: &self.settings.node_name,
            can: self.ability_names(),
        });
        if recovered || !ready_confirmation::needs_confirmation(pid) {
            return vec![ready];
        }
        vec![ready, EncodedEvent::offset_only(&self.sessions.encoder.offset(seat.seam))]
    }

    /// Releases a claimed seat, forcing its client to reconnect.
    fn evict_and_release(&self, seat: &Seat) {
        seat.evict();
        self.release_seat(seat);
    }

    async fn refuse_and_close(&self, socket: SocketRef, refused: &ChatRefusal) {
        let Some(transport) = service::transport_of_socket(&socket) else { return };
        if let Some(sink) = self.sessions.open_sink(socket) {
            // An error means that the transport is closed, so there is nobody to notify.
            _ = sink.send_event(&server_events::error(None, refused));
            _ = timeout(REFUSAL_FLUSH_TIMEOUT, transport.wait_until_drained(0)).await;
        }
        transport.close_gracefully().await;
    }

    /// Cleans up a socket whose seat is gone. If an operator disconnected the user, the client receives a DISCONNECT
    /// packet so that it does not reconnect.
    fn end_unseated_socket(&self, seat: &Seat, socket: SocketRef) {
        if seat.is_disconnected() {
            // An error means that the socket is already closed.
            _ = socket_disconnect::disconnect_permanently(socket);
        } else if service::transport_of_socket(&socket).is_none_or(|transport| transport.is_closed()) {
            self.release_seat(seat);
        }
        // If the transport is open, the client has only left the namespace, and its disconnect handler closes the
        // session. Releasing the seat here could report the session as lost first, and would cut off the client's other
        // namespaces too.
    }
}

/// Fails if a connect handler panics.
async fn run_connect_handlers(
    phase: ConnectPhase,
    socket: &Arc<Socket<PeerAdapter>>,
    last_node: Option<NodeId>,
) -> std::thread::Result<()> {
    // Boxed, because otherwise every task would reserve memory for this future.
    AssertUnwindSafe(Box::pin(phase.run(socket, last_node))).catch_unwind().await
}
