//! The steps of a CONNECT that are common to all namespace owners (the chat, Rust handlers and workers).
//!
//! Invariant: if a CONNECT fails for a transient reason, its transport is cut before the middleware returns. The client
//! therefore never sees the CONNECT_ERROR (packet `44`) that socketioxide then writes, which would stop its retries.

use std::sync::Arc;

use moim_raft::command::{Position, Sid};
use serde_json::value::RawValue;
use socketioxide::socket::Socket;
use tokio::time::Instant;

use super::{
    Sessions,
    connect_error::{ConnectRefusal, TransientFailure},
    inherited_seats::{InheritedSeats, PendingInheritedSeat, SeatRecord},
    resume::AttachedSeat,
};
use crate::{
    client::{
        Transport,
        credentials::StableCredentials,
        refusal_backoff::{ClientKey, TemporaryRefusal},
    },
    deploy::evidence::Fingerprint,
    limits::usual_handshake::{HandshakeProperty, origin_of},
    socketio::{PeerAdapter, SocketRef, SocketSink, service},
    workarounds::{connect_reply, connect_task_end},
};

/// The owner's part in a CONNECT. To admit a client, the owner gives it a seat, calls
/// [`Sessions::prepare_connect_reply`], and registers event handlers on the socket.
pub trait Admission: Clone + Send + Sync + 'static {
    fn admit(
        &self,
        connect: &Connect,
        auth: Option<Box<RawValue>>,
    ) -> impl Future<Output = Result<(), ConnectRefusal>> + Send;

    /// Continues a seat from the previous process, without the client noticing. The client has everything up to
    /// `played`.
    fn admit_inherited(
        &self,
        connect: &Connect,
        record: SeatRecord,
        played: Position,
    ) -> impl Future<Output = Result<(), TransientFailure>> + Send;

    /// Attaches the socket to its seat, after socketioxide has written the CONNECT reply.
    fn attach_socket(self, socket: Arc<Socket<PeerAdapter>>) -> impl Future<Output = ()> + Send + 'static;
}

/// A CONNECT that is awaiting its reply.
pub struct Connect {
    pub socket: SocketRef,
    pub transport: Transport,
    pub credentials: Fingerprint,
    client: ClientKey,
    began: Instant,
}

#[derive(PartialEq, Eq)]
pub enum ConnectReply {
    /// The sid, and the session's secret (its `pid`), which only a client that supports recovery is sent.
    Sent { pid: String },
    /// No reply, because the connection was inherited in an upgrade in place.
    Suppressed,
}

impl Connect {
    pub fn set_reply(&self, sid: &Sid, pid: Option<&str>) {
        self.substitute_reply(connect_reply::build_connect_reply(self.socket.ns(), sid.as_str(), pid));
    }

    pub fn refuse_for_now(&self, failure: TransientFailure) -> ConnectRefusal {
        tracing::debug!(
            peer = %self.transport.client_address(),
            "a client was disconnected while attaching: {}",
            failure.0
        );
        ConnectRefusal::Cut
    }

    fn substitute_reply(&self, reply: Vec<u8>) {
        let substitution = connect_reply::connect_reply_substitution(self.socket.ns(), self.socket.id, reply);
        self.transport.substitute_outbound_packet(substitution);
    }
}

impl Sessions {
    /// Waits before a temporary refusal, if this client keeps being refused. The middleware calls it for a `Cut`, so an
    /// owner only has to if it ends the transport itself.
    pub async fn hold_refusal(&self, connect: &Connect) {
        let refusal = TemporaryRefusal {
            client: connect.client,
            other_node_may_serve: self.told_to_stop.is_cancelled() || self.refusal_delay.old_node_may_admit(),
            is_node_unready: false,
        };
        // Boxed, because otherwise every task would reserve memory for this future.
        Box::pin(self.refusal_holds.hold_connect(refusal, &connect.transport, connect.began)).await;
    }

    /// Sets an admitted client's reply and initial offset, and records the admission unless the client was inherited.
    pub fn prepare_connect_reply(&self, connect: &Connect, attached: &AttachedSeat, reply: &ConnectReply) {
        let AttachedSeat { seat, received_up_to, .. } = attached;
        if supports_recovery(attached) {
            connect.transport.set_initial_offset(seat.ns.as_str(), &self.encoder.offset(*received_up_to));
        }
        match reply {
            ConnectReply::Sent { pid } => {
                self.record_admission(connect, attached);
                connect.set_reply(&seat.holder.sid, supports_recovery(attached).then_some(pid));
            }
            ConnectReply::Suppressed => connect.substitute_reply(Vec::new()),
        }
    }

    fn record_admission(&self, connect: &Connect, attached: &AttachedSeat) {
        let has_resumed = attached.transport_loss.is_some();
        self.metrics.outcomes.count_admitted_client(has_resumed);
        // A client without recovery will name no session when it returns, so it is recognised by its credentials.
        if !supports_recovery(attached) {
            self.evidence.lock().record_credentials(connect.credentials);
        }
        // Refusals of the clients' usual origin count as evidence of a bad deploy. This admission proves that the
        // origin works, so stop counting them. Otherwise strangers could add to the count: whether an origin is the
        // server's own depends on the request, so another request from the same origin may still be refused.
        if let Some(origin) = origin_of(&connect.socket.req_parts().headers) {
            self.metrics.outcomes.handshakes().dismiss(&HandshakeProperty::Origin(origin));
        }
    }

    /// Creates the writer for a connected socket. `None` if its namespace is gone.
    pub fn open_sink(&self, socket: SocketRef) -> Option<SocketSink> {
        let transport = service::transport_of_socket(&socket)?;
        Some(SocketSink::new(&self.hub, socket, transport)?.with_limit(self.limits.queue_bytes_max))
    }
}

fn supports_recovery(attached: &AttachedSeat) -> bool {
    attached.seat.wants_offsets()
}

/// The connect middleware of every served namespace.
pub(super) async fn run_connect_middleware(
    sessions: &Sessions,
    owner: &impl Admission,
    socket: SocketRef,
    auth: Option<Box<RawValue>>,
) -> Result<(), ConnectRefusal> {
    let transport = service::transport_of_socket(&socket).ok_or(ConnectRefusal::Cut)?;
    let (credentials, client) = {
        let auth = auth.as_deref().map_or("", RawValue::get);
        let stable = StableCredentials::new(auth, &socket.req_parts().headers);
        (Fingerprint::of(&stable.parts()), ClientKey::new(transport.client_address().ip(), socket.ns(), auth, &stable))
    };
    if let Some(dynamic_namespace_lease) = transport.take_connect_lease(socket.ns()) {
        socket.extensions.insert(dynamic_namespace_lease);
    }

    let connect = Connect { socket, transport, credentials, client, began: Instant::now() };
    let result = match InheritedSeats::take(&connect.socket) {
        Some(seat) => continue_inherited_seat(owner, &connect, seat).await,
        None => {
            // An arrival that is never settled below is counted as a client that was neither admitted nor refused.
            connect.transport.record_arrival();
            let result = owner.admit(&connect, auth).await;
            if let Err(ConnectRefusal::Cut) = result {
                sessions.hold_refusal(&connect).await;
            }
            result
        }
    };

    if let Err(ConnectRefusal::Cut) = result {
        connect.transport.cut();
    } else {
        connect.transport.settle_arrival();
    }
    // The client must not get its reply before socketioxide's task ends, or its next CONNECT could be ignored. A job in
    // `commits` holds back the client's output. The task never suspends after this middleware, so it ends in this poll.
    let output_hold = connect.transport.app_work().commits.begin();
    connect_task_end::drop_after_current_poll(output_hold);
    result
}

async fn continue_inherited_seat(
    owner: &impl Admission,
    connect: &Connect,
    seat: PendingInheritedSeat,
) -> Result<(), ConnectRefusal> {
    seat.barrier.wait().await;
    let result = owner.admit_inherited(connect, seat.record, seat.played).await;
    let Err(TransientFailure(why)) = result else { return Ok(()) };
    tracing::info!(
        peer = %connect.transport.client_address(),
        "a client has to reconnect, because its connection could not be kept in the upgrade: {why}"
    );
    Err(ConnectRefusal::Cut)
}
