//! Handles a CONNECT to a namespace that workers serve.
//!
//! ```text
//! middleware   wait for a worker ─▶ resume the client's session, if it has one ─▶ the worker's decision
//! handler      (socketioxide has written the reply) ─▶ missed events, buffered events, then live ones
//! ```

use std::sync::Arc;

use moim_raft::command::{Namespace, Position, Sid};
use serde_json::value::RawValue;
use socketioxide::socket::Socket;
use tokio::time::timeout;

use super::{
    Workers, message::SocketId, recovery::RecoveryRequest, socket_handlers::SocketForwarder,
    socket_table::ConnectDecision,
};
use crate::{
    limits::outcomes::ClientCause,
    session::{
        clients::Client,
        connect::{Admission, Connect, ConnectReply},
        connect_error::{CLIENT_GONE, ConnectRefusal, OTHER_OWNER, SEAT_GONE, TransientFailure},
        graceful_close::close_without_notice,
        inherited_seats::SeatRecord,
        pid_hashes,
        random_ids::{PID_CHARS, random_bytes, random_text},
        refusals::RefusedClient,
        resume::AttachedSeat,
    },
    socketio::PeerAdapter,
    workarounds::connect_reply,
};

/// The message in socketioxide's CONNECT_ERROR, which the worker's own error replaces.
const REFUSAL_MESSAGE: &str = "refused";

impl Admission for Arc<Workers> {
    async fn admit(&self, connect: &Connect, auth: Option<Box<RawValue>>) -> Result<(), ConnectRefusal> {
        let auth = auth.as_deref().map_or("{}", RawValue::get).to_owned();
        let outcome = self.with_timeout(connect, self.ask_worker(connect, auth)).await;
        let result = outcome.unwrap_or_else(|failure| Err(connect.refuse_for_now(failure)));
        if let Err(ConnectRefusal::Cut) = result {
            self.sessions.hold_refusal(connect).await;
            self.router().cut_transport(&connect.transport);
        }
        result
    }

    async fn admit_inherited(
        &self,
        connect: &Connect,
        record: SeatRecord,
        played: Position,
    ) -> Result<(), TransientFailure> {
        let SeatRecord::Worker(socket) = record else { return Err(OTHER_OWNER) };
        let result = self.with_timeout(connect, self.bind_inherited(connect, socket.id, played)).await.flatten();
        if result.is_err() {
            self.router().cut_transport(&connect.transport);
        }
        result
    }

    async fn attach_socket(self, socket: Arc<Socket<PeerAdapter>>) {
        let Some(AttachedSeat { seat, replay, .. }) = socket.extensions.remove() else { return };
        match self.sessions.open_sink(socket.into()) {
            // Apps often emit a lot right after `connection`, and only a live seat applies backpressure to its worker.
            Some(sink) => seat.attach_socket_at_once(sink.with_coalescing(), replay),
            None => seat.evict(),
        }
    }
}

impl Workers {
    /// Runs the steps of a CONNECT, unless `workers.timeout` expires or the client disconnects first.
    async fn with_timeout<T>(&self, connect: &Connect, steps: impl Future<Output = T>) -> Result<T, TransientFailure> {
        tokio::select! {
            biased;
            result = timeout(self.timeout, steps) => result.map_err(|_| TransientFailure("workers.timeout has expired")),
            () = connect.transport.closed() => Err(CLIENT_GONE),
        }
    }

    /// Assigns the client to a worker, and lets that worker's middleware decide.
    async fn ask_worker(self: &Arc<Self>, connect: &Connect, auth: String) -> Result<(), ConnectRefusal> {
        let Connect { socket, transport, .. } = connect;
        let ns = Namespace::new(socket.ns()).ok_or(ConnectRefusal::InvalidNamespace)?;
        if transport.app_work().is_closing() {
            return Err(ConnectRefusal::Cut);
        }

        let recovery_request = serde_json::from_str::<RecoveryRequest>(&auth).ok();
        let sent_pid_hash = recovery_request.as_ref().map(|request| pid_hashes::of_worker(&request.pid));
        self.sessions.throttle_connect(sent_pid_hash).await?;

        let id = self.add_socket_to_router(connect, &ns);
        // This waits until the socket has a worker. `recovery_ms` is `None` if that worker does not use recovery.
        let recovery_ms = self.wait_for(|router| router.worker_of(id).map(|worker| worker.recovery_ms)).await;

        let mut recovered = None;
        if let (Some(request), Some(recovery_ms)) = (&recovery_request, recovery_ms) {
            let outcome = self.recover(id, transport, &ns, request, recovery_ms).await;
            recovered = outcome.map_err(|failure| connect.refuse_for_now(failure))?;
        }
        let pid = match recovery_request {
            Some(request) if recovered.is_some() => request.pid,
            _ => random_text::<PID_CHARS>(),
        };

        let decision =
            self.router().request_decision(id, auth, pid_hashes::of_worker(&pid)).ok_or(ConnectRefusal::Cut)?;
        let client = RefusedClient { pid: sent_pid_hash, credentials: Some(connect.credentials), ..Default::default() };
        match decision.await.map_err(|_| ConnectRefusal::Cut)? {
            ConnectDecision::Accept(seat) => {
                let attached = recovered.unwrap_or_else(|| AttachedSeat::without_replay(seat));
                self.sessions.evidence.lock().connects.record_served(&attached.seat.user);
                self.prepare_socket(connect, id, attached, &ConnectReply::Sent { pid });
                Ok(())
            }
            ConnectDecision::Refuse(error) => Err(self.refuse_with_error(connect, client, &error)),
            ConnectDecision::RefuseTransport => {
                self.count_refusal(client);
                self.sessions.hold_refusal(connect).await;
                Err(self.refuse_transport(connect))
            }
        }
    }

    fn add_socket_to_router(&self, connect: &Connect, ns: &Namespace) -> SocketId {
        let Connect { socket, transport, .. } = connect;
        let encode_request =
            |is_polling| self.encode_request(socket.req_parts(), transport.client_address(), is_polling);
        let sid = Sid::from_random(random_bytes());
        let handshake_ticket = socket.req_parts().extensions.get().copied();
        self.router().add_socket(ns, sid, transport, handshake_ticket, encode_request)
    }

    /// Binds an inherited socket to its connection, without running any of the worker's handlers again.
    async fn bind_inherited(
        self: &Arc<Self>,
        connect: &Connect,
        id: SocketId,
        played: Position,
    ) -> Result<(), TransientFailure> {
        let seat = self.router().bind_inherited_socket(id, &connect.transport).ok_or(SEAT_GONE)?;
        let has_session = seat.wants_offsets();
        let attached = if has_session {
            self.keep_session(id, &connect.transport, &seat.holder, played).await?
        } else {
            AttachedSeat::without_replay(seat)
        };
        self.prepare_socket(connect, id, attached, &ConnectReply::Suppressed);
        Ok(())
    }

    fn prepare_socket(self: &Arc<Self>, connect: &Connect, id: SocketId, attached: AttachedSeat, reply: &ConnectReply) {
        self.sessions.prepare_connect_reply(connect, &attached, reply);
        let forwarder = SocketForwarder { workers: self.clone(), transport: connect.transport.clone(), socket: id };
        connect.socket.on_fallback(forwarder.clone());
        connect.socket.on_disconnect(forwarder);
        connect.socket.extensions.insert(attached);
    }

    fn refuse_with_error(&self, connect: &Connect, client: RefusedClient, error: &str) -> ConnectRefusal {
        connect.transport.settle_arrival();
        let refusal = self.count_refusal(client);
        if !matches!(refusal, ConnectRefusal::Cut) {
            send_connect_error(connect, error);
        }
        refusal
    }

    /// Replaces socketioxide's CONNECT_ERROR with a transport error, so that the client retries.
    fn refuse_transport(&self, connect: &Connect) -> ConnectRefusal {
        let Connect { socket, transport, .. } = connect;
        transport.substitute_outbound_packet(connect_reply::transport_error_substitution(socket.ns(), REFUSAL_MESSAGE));
        self.sessions.tasks.spawn(close_without_notice(Client { transport: transport.clone(), seats: Vec::new() }));
        ConnectRefusal::NotAdmitted(REFUSAL_MESSAGE.to_owned(), None)
    }

    /// Counts a refusal by the worker, and returns what the client should get. In a deploy, that may be `Cut` for a
    /// known user, so that it tries an old node.
    pub(super) fn count_refusal(&self, client: RefusedClient) -> ConnectRefusal {
        self.sessions.metrics.count_refused_connection("not_admitted");
        let refusal = ConnectRefusal::NotAdmitted(REFUSAL_MESSAGE.to_owned(), None);
        self.sessions.count_refusal(ClientCause::Application, client, refusal)
    }
}

fn send_connect_error(connect: &Connect, error_json: &str) {
    let ns = connect.socket.ns();
    match connect_reply::whole_connect_error_substitution(ns, REFUSAL_MESSAGE, error_json) {
        Some(substitution) => connect.transport.substitute_outbound_packet(substitution),
        None => tracing::warn!(%ns, "a client was refused without the worker's error, which exceeds 64 KiB"),
    }
}
