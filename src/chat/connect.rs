//! Handles a CONNECT to the chat or to Rust handlers, until the client's seat has its socket.
//!
//! ```text
//! middleware   authenticate the client ─▶ `Open` or `Resume`, applied and played here ─▶ a seat
//!              ─▶ the replay, read and found complete ─▶ the CONNECT reply prepared, handlers registered
//! handler      (socketioxide has written the reply) ─▶ the seat gets its socket: `ready`, replay, queued events, live
//! ```
//!
//! Invariants:
//! - `recovered` is decided before the reply is written, because it cannot be changed afterwards. If the replay is
//!   incomplete, the client gets a new session.
//! - A seat that gets no socket is released: a session that was just opened is closed, and a resumed one is reported as
//!   lost again.
//!
//! | file | purpose |
//! | --- | --- |
//! | `identity`, `authenticate` | reads the identity that the client claims, and verifies it |
//! | `user_limit` | the limit on the connections of one user |
//! | `admission` | runs the application's admission checks |
//! | `refused_sessions` | counts refusals, and delays that of a client with a session during a deploy |
//! | `attach_session` | opens a session, or resumes the client's earlier one |
//! | `replay` | encodes the events that a returning client missed |
//! | `inherited_seats` | sessions that are inherited with their connection in an upgrade in place |

mod admission;
mod attach_session;
mod authenticate;
mod identity;
mod inherited_seats;
pub(super) mod refused_sessions;
mod replay;
mod user_limit;

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::FutureExt;
use moim_raft::{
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
    request::event_queue,
    wire::{
        refusal::{self, ChatRefusal},
        server_events,
    },
};
use crate::{
    limits::outcomes::ClientCause,
    session::{
        connect::{Admission, Connect, ConnectReply},
        connect_error::{ConnectRefusal, OTHER_OWNER, TransientFailure},
        inherited_seats::SeatRecord,
        random_ids::random_bytes,
        resume::AttachedSeat,
        seat::{Seat, SeatGone},
    },
    socketio::{PeerAdapter, SocketRef, SocketStateSaver, service, socket_disconnect},
    workarounds::connect_reply,
};

#[doc(hidden)]
pub use crate::aliases::chat_connect::*;

/// Timeout for a refused client to receive the reason, before its transport is closed.
const REFUSAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Result of the middleware. The socket keeps it until the connect handler takes it.
#[derive(Clone)]
struct AdmissionOutcomeCell(Arc<Mutex<Option<AdmissionOutcome>>>);

/// Next step for a client that has its CONNECT reply.
enum AdmissionOutcome {
    Seat(SessionAwaitingSocket),
    /// The client gets the reason, and its transport is closed. A stock client then reconnects by itself.
    Rejected(ChatRefusal),
}

impl AdmissionOutcomeCell {
    fn new(admission: AdmissionOutcome) -> Self {
        Self(Arc::new(Mutex::new(Some(admission))))
    }

    fn take(self) -> Option<AdmissionOutcome> {
        self.0.lock().take()
    }
}

impl Admission for Chat {
    async fn admit(&self, connect: &Connect<'_>, auth: Option<Box<RawValue>>) -> Result<(), ConnectRefusal> {
        let client = self.authenticate_and_check(&connect.socket, auth).await;
        if self.sessions.stopping.is_cancelled() {
            return Err(ConnectRefusal::Cut);
        }
        let client = client.map_err(|refusal| self.add_connect_error_reason(connect, refusal))?;
        match self.attach_client(connect, &client).await {
            Ok(()) => Ok(()),
            Err(AttachError::TooManySessions) => {
                self.count_user_limit_refusal(&client.ns, &client.user);
                connect.set_reply(&Sid::from_random(random_bytes()), None);
                let rejected = AdmissionOutcome::Rejected(refusal::TOO_MANY_SESSIONS);
                connect.socket.extensions.insert(AdmissionOutcomeCell::new(rejected));
                Ok(())
            }
            Err(AttachError::Banned(reason)) => {
                self.metrics.outcomes.count_refused_client(ClientCause::Banned);
                Err(self.add_connect_error_reason(connect, ConnectRefusal::Banned(reason)))
            }
            Err(AttachError::Cut(failure)) => Err(connect.refuse_for_now(failure)),
        }
    }

    async fn admit_inherited(
        &self,
        connect: &Connect<'_>,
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
    /// The abilities that clients can use. `None` while the cluster has nodes without abilities.
    pub(super) fn ability_names(&self) -> Option<Vec<&'static str>> {
        let is_supported = |level| self.store.cluster_supports(level);
        is_supported(level::ABILITIES).then(|| self.settings.usable_abilities(is_supported))
    }

    /// Attaches an authenticated client to a seat, and prepares its socket.
    async fn attach_client(&self, connect: &Connect<'_>, client: &IdentifiedClient) -> Result<(), AttachError> {
        connect.count_namespace()?;
        let _pinned = connect.pin_namespace();
        let session = self.resume_or_open_session(client, &connect.transport).await?;
        Ok(self.prepare_socket_for_seat(connect, client, session)?)
    }

    /// Gives the socket its saved state, its CONNECT reply and its handlers.
    fn prepare_socket_for_seat(
        &self,
        connect: &Connect,
        client: &IdentifiedClient,
        session: SessionAwaitingSocket,
    ) -> Result<(), TransientFailure> {
        let (Connect { socket, transport, .. }, seat) = (connect, &session.attached.seat);
        let identity = (seat.holder.clone(), seat.user.clone());
        let keeps_events = self.hub.keeps_events(socket.ns()).is_some();
        let saved = SocketStateSaver::restore(socket, self.store.clone(), identity, transport.clone(), keeps_events);
        if let Some(AdmittedData(data)) = socket.extensions.remove() {
            saved.set_data(data.0);
        }
        if let Err(failure) = self.sessions.name_socket(connect, &seat.holder.sid) {
            self.release_seat(seat);
            return Err(failure);
        }
        self.sessions.prepare_connect_reply(connect, &session.attached, &session.reply);
        seat.set_token_expiry_and_key(client.expires, client.signing_key);
        seat.set_user_info(client.info.as_deref());
        if client.guest {
            socket.extensions.insert(self.growth.bind_guest(&seat.user, transport.client_address().ip()));
        }
        event_queue::register_socket_handlers(self, socket, transport, seat.clone(), client.rights.clone());
        socket.extensions.insert(AdmissionOutcomeCell::new(AdmissionOutcome::Seat(session)));
        Ok(())
    }

    /// Adds the reason to the CONNECT_ERROR that socketioxide writes for a refusal.
    fn add_connect_error_reason(&self, connect: &Connect, refusal: ConnectRefusal) -> ConnectRefusal {
        let Connect { socket, transport, .. } = connect;
        let (word, ns) = (refusal.to_string(), socket.ns());
        let (counted, data) = match &refusal {
            ConnectRefusal::NotAdmitted(_, data) => ("not_admitted", data.clone()),
            ConnectRefusal::Unauthorized(reason) | ConnectRefusal::Banned(reason) => {
                (word.as_str(), Some(json!({ "reason": reason })))
            }
            ConnectRefusal::InvalidNamespace | ConnectRefusal::Cut => return refusal,
        };
        self.metrics.count_refused_connection(counted);
        match data.map(|data| connect_reply::connect_error_substitution(ns, &word, &data)) {
            Some(Some(substitution)) => transport.substitute_outbound_packet(substitution),
            Some(None) => {
                tracing::warn!(ns, "a client was refused without the error's data, which exceeds 64 KiB")
            }
            None => {}
        }
        refusal
    }

    /// The connect handler: gives the seat its socket.
    async fn give_seat_its_socket(&self, connected: Arc<Socket<PeerAdapter>>) {
        let (app, socket) = (SocketHandlers::of(&connected), SocketRef::from(connected.clone()));
        let mut connecting = app.clone().and_then(SocketHandlers::begin_connect_phase);
        let SessionAwaitingSocket { attached, reply, former } =
            match socket.extensions.remove::<AdmissionOutcomeCell>().and_then(AdmissionOutcomeCell::take) {
                Some(AdmissionOutcome::Seat(attachment)) => attachment,
                Some(AdmissionOutcome::Rejected(refused)) => return self.reject_and_close(socket, &refused).await,
                None => return,
            };
        let AttachedSeat { seat, transport_loss: resumed, replay, last_node, .. } = attached;
        if seat.is_transport_closed() {
            return self.release_seat(&seat);
        }
        // The seat is claimed before the registered handler runs, because that handler may be slow, and a seat that
        // nobody claims in time is released. The client has its reply already, and must get its `ready`.
        if seat.claim() == Err(SeatGone) {
            return self.end_unseated_socket(&seat, socket);
        }
        self.end_former_session(&seat, former).await;
        // A handler may panic. The client then has to reconnect.
        let handle = async |connecting: Option<ConnectPhase>| {
            let Some(connecting) = connecting else { return true };
            // Boxed, because otherwise every task would reserve memory for this future.
            AssertUnwindSafe(Box::pin(connecting.run(&connected, last_node))).catch_unwind().await.is_ok()
        };
        // Stored broadcasts are replayed before the connect handlers emit new ones, as in Socket.IO's own server.
        let later = connecting.take_if(|_| app.as_ref().is_some_and(|app| app.of.keeps_events));
        let sink = handle(connecting).await.then(|| self.sessions.open_sink(socket.clone()));
        let Some(sink) = sink.flatten() else {
            seat.evict();
            return self.release_seat(&seat);
        };
        if let Some(rights) = self.seats.rights(&seat.holder) {
            seat.rooms.iter().for_each(|room| self.warn_of_user_pattern_member(&seat, &rights, room));
        }
        let ready = server_events::ready(&server_events::ReadyPayload {
            user: seat.user.as_str(),
            sid: seat.holder.sid.as_str(),
            rooms: self.non_direct_room_names(&seat.ns, &seat.rooms),
            recovered: resumed.is_some(),
            node: &self.settings.node_name,
            can: self.ability_names(),
        });
        let has_chat = app.is_none_or(|app| !app.of.without_chat);
        let ready = (has_chat && reply != ConnectReply::Suppressed).then_some(&ready);
        let replayed = replay.len();
        match (seat.attach_socket(sink, ready, replay).await, resumed) {
            (Err(SeatGone), _) => return self.end_unseated_socket(&seat, socket),
            (Ok(()), Some(loss)) => self.metrics.record_session_resumed(loss.cause, loss.since.elapsed(), replayed),
            (Ok(()), None) => {}
        }
        if !handle(later).await {
            seat.evict();
            self.release_seat(&seat);
        }
    }

    async fn reject_and_close(&self, socket: SocketRef, refused: &ChatRefusal) {
        let Some(transport) = service::transport_of_socket(&socket) else { return };
        if let Some(sink) = self.sessions.open_sink(socket) {
            // An error means that the transport has ended, so there is nobody to notify.
            _ = sink.send_event(&server_events::error(None, refused));
            _ = timeout(REFUSAL_FLUSH_TIMEOUT, transport.wait_until_drained(0)).await;
        }
        transport.close_gracefully().await;
    }

    /// Ends the socket of a client whose seat has ended meanwhile. If an operator has disconnected its user, it gets a
    /// DISCONNECT packet, so that it does not reconnect.
    fn end_unseated_socket(&self, seat: &Seat, socket: SocketRef) {
        if seat.is_disconnected() {
            // An error means that the socket has ended already.
            _ = socket_disconnect::disconnect_permanently(socket);
        } else if service::transport_of_socket(&socket).is_none_or(|transport| transport.is_closed()) {
            self.release_seat(seat);
        }
        // While the transport is open, the client has only left the namespace, and its disconnect handler ends the session. A
        // loss that was reported here could come first, and would cut the transport with the client's other namespaces.
    }
}
