//! Handles a CONNECT, until the client's seat has its socket.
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
//! - If the middleware fails for a transient reason, it cuts the transport before it returns. So the client never gets
//!   the CONNECT_ERROR (packet `44`) that socketioxide writes afterwards, and which would end its retries.
//! - A seat that gets no socket is released: a session that was just opened is closed, and a resumed one is reported as
//!   lost again.
//!
//! | file | purpose |
//! | --- | --- |
//! | `namespace_registration` | registers the middleware and the handler in socketioxide's namespaces |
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
pub(crate) mod identity;
pub(crate) mod inherited_seats;
mod namespace_registration;
pub(super) mod refused_sessions;
mod replay;
mod user_limit;

use std::{convert::Infallible, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::FutureExt;
use moim_raft::{command::Sid, level};
use parking_lot::Mutex;
use serde_json::json;
use socketioxide::{
    handler::{FromConnectParts, Value},
    socket::Socket,
};
use tokio::time::timeout;

pub use self::namespace_registration::register_unserved_fallback;
pub(crate) use self::namespace_registration::{register_namespace, register_with_pattern};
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
    client::Transport,
    limits::outcomes::ClientCause,
    session::{
        connect_error::ConnectRefusal,
        random_ids::random_bytes,
        seat::{Seat, SeatGone},
    },
    socketio::{PeerAdapter, SocketRef, SocketSink, SocketStateSaver, service, socket_disconnect},
    workarounds::connect_reply,
};

#[doc(hidden)]
pub use crate::aliases::chat_connect::*;

/// Timeout for a refused client to receive the reason, before its transport is closed.
const REFUSAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A connected socket, in the form that extractors take.
struct SocketExtractor(Arc<Socket<PeerAdapter>>);

impl FromConnectParts<PeerAdapter> for SocketExtractor {
    type Error = Infallible;

    fn from_connect_parts(socket: &Arc<Socket<PeerAdapter>>, _: &Option<Value>) -> Result<Self, Infallible> {
        Ok(Self(socket.clone()))
    }
}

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

impl Chat {
    /// The abilities that clients can use. `None` while the cluster has nodes without abilities.
    pub(super) fn ability_names(&self) -> Option<Vec<&'static str>> {
        let is_supported = |level| self.store.cluster_supports(level);
        is_supported(level::ABILITIES).then(|| self.settings.usable_abilities(is_supported))
    }

    /// The middleware: attaches the client to a seat and prepares its CONNECT reply. See the module.
    async fn run_connect_middleware(
        &self,
        socket: SocketRef,
        client: Result<IdentifiedClient, ConnectRefusal>,
    ) -> Result<(), ConnectRefusal> {
        let Some(transport) = service::transport_of_socket(&socket) else { return Err(ConnectRefusal::Cut) };
        if self.stopping.is_cancelled() || matches!(client, Err(ConnectRefusal::Cut)) {
            transport.cut();
            return Err(ConnectRefusal::Cut);
        }
        let client = match client {
            Ok(client) => client,
            Err(refusal) => return Err(self.add_connect_error_reason(&socket, &transport, refusal)),
        };
        let attachment = match self.resume_or_open_session(&client, &transport).await {
            Ok(attachment) => attachment,
            Err(AttachError::TooManySessions) => {
                self.count_user_limit_refusal(&client.ns, &client.user);
                let sid = Sid::from_random(random_bytes());
                let reply = connect_reply::build_connect_reply(socket.ns(), sid.as_str(), None);
                transport.substitute_outbound_packet(connect_reply::connect_reply_substitution(
                    socket.ns(),
                    socket.id,
                    reply,
                ));
                socket
                    .extensions
                    .insert(AdmissionOutcomeCell::new(AdmissionOutcome::Rejected(refusal::TOO_MANY_SESSIONS)));
                return Ok(());
            }
            Err(AttachError::Banned(reason)) => {
                self.metrics.outcomes.count_refused_client(ClientCause::Banned);
                return Err(self.add_connect_error_reason(&socket, &transport, ConnectRefusal::Banned(reason)));
            }
            Err(AttachError::Cut(why)) => {
                tracing::debug!(peer = %transport.client_address(), "a client is disconnected while it attaches: {why}");
                transport.cut();
                return Err(ConnectRefusal::Cut);
            }
        };
        self.metrics.outcomes.count_admitted_client(attachment.transport_loss.is_some());
        let sid = attachment.seat.holder.sid.as_str();
        let reply = connect_reply::build_connect_reply(socket.ns(), sid, client.recovery.then_some(&attachment.pid));
        self.prepare_socket_for_seat(&socket, &transport, &client, attachment, reply)
    }

    /// Prepares the socket for its seat. The client gets `reply` instead of the CONNECT reply that socketioxide writes.
    pub(super) fn prepare_socket_for_seat(
        &self,
        socket: &SocketRef,
        transport: &Transport,
        client: &IdentifiedClient,
        attachment: SessionAwaitingSocket,
        reply: Vec<u8>,
    ) -> Result<(), ConnectRefusal> {
        let session = (attachment.seat.holder.clone(), attachment.seat.user.clone());
        let keeps_events = self.hub.keeps_events(socket.ns()).is_some();
        let saved = SocketStateSaver::restore(socket, self.store.clone(), session, transport.clone(), keeps_events);
        if let Some(AdmittedData(data)) = socket.extensions.remove() {
            saved.set_data(data.0);
        }
        if !self.hub.name(socket, &attachment.seat.holder.sid, transport) {
            transport.cut();
            self.release_seat(&attachment.seat);
            return Err(ConnectRefusal::Cut);
        }
        if client.recovery {
            transport.set_initial_offset(socket.ns(), &self.encoder.offset(attachment.received_up_to));
        }
        transport.substitute_outbound_packet(connect_reply::connect_reply_substitution(socket.ns(), socket.id, reply));
        attachment.seat.set_token_expiry_and_key(client.expires, client.signing_key);
        attachment.seat.set_user_info(client.info.as_deref());
        if client.guest {
            socket.extensions.insert(self.growth.bind_guest(&attachment.seat.user, transport.client_address().ip()));
        }
        event_queue::register_socket_handlers(self, socket, transport, attachment.seat.clone(), client.rights.clone());
        socket.extensions.insert(AdmissionOutcomeCell::new(AdmissionOutcome::Seat(attachment)));
        Ok(())
    }

    /// Adds the reason to the CONNECT_ERROR that socketioxide writes for a refusal.
    fn add_connect_error_reason(
        &self,
        socket: &SocketRef,
        transport: &Transport,
        refusal: ConnectRefusal,
    ) -> ConnectRefusal {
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
                tracing::warn!(ns, "a client is refused without the data of the refusal, which exceeds 64 KiB")
            }
            None => {}
        }
        refusal
    }

    /// The connect handler: gives the seat its socket.
    async fn give_seat_its_socket(&self, SocketExtractor(connected): SocketExtractor) {
        let (app, socket) = (SocketHandlers::of(&connected), SocketRef::from(connected.clone()));
        let mut connecting = app.clone().and_then(SocketHandlers::begin_connect_phase);
        let SessionAwaitingSocket { seat, transport_loss: resumed, replay, is_inherited, former, last_node, .. } =
            match socket.extensions.remove::<AdmissionOutcomeCell>().and_then(AdmissionOutcomeCell::take) {
                Some(AdmissionOutcome::Seat(attachment)) => attachment,
                Some(AdmissionOutcome::Rejected(refused)) => return self.reject_and_close(socket, &refused).await,
                None => return,
            };
        let Some(transport) = service::transport_of_socket(&socket).filter(|transport| !transport.is_closed()) else {
            return self.release_seat(&seat);
        };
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
        let sink = handle(connecting).await.then(|| SocketSink::new(&self.hub, socket.clone(), transport));
        let Some(sink) = sink.flatten() else {
            seat.evict();
            return self.release_seat(&seat);
        };
        let sink = sink.with_limit(self.settings.queue_bytes_max);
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
        let replayed = replay.len();
        match (seat.attach_socket(sink, Some(&ready).filter(|_| !is_inherited && has_chat), replay).await, resumed) {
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
        if let Some(sink) = SocketSink::new(&self.hub, socket, transport.clone()) {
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
