//! Handles a socket's lifecycle: its CONNECT, its packets in both directions, and its end.

use std::collections::BTreeSet;

use moim_raft::command::{Generation, Namespace, PidHash, Position, Sid, WorkerSession};
use tokio::sync::oneshot;

use super::Router;
use crate::{
    client::{Transport, engineio::handshake_check::HandshakeTicket},
    socketio::{EncodedEvent, adapter::PacketType},
    workarounds::acks_as_events::REWRITTEN_ACK_IDS,
    workers::{
        frame::{Payload, encode_frame, to_json},
        message::{EndReason, Hello, NodeMessage, Recovered, SocketId},
        socket_table::{AckRoute, ConnectDecision, Socket},
    },
};

/// Generation of a session that a worker opens.
pub(super) const FIRST_GENERATION: Generation = 1;
/// Maximum number of acks that a client may owe. Beyond that, the oldest are ignored.
const OWED_ACKS_MAX: usize = 16_384;
/// A client with more queued bytes than this gets no volatile events.
const VOLATILE_QUEUE_BYTES_MAX: usize = 64 << 10;

impl Router {
    /// Adds a socket, and also its client if this is the client's first socket. `encode_request` is told whether the
    /// client is polling, and encodes its first request.
    pub fn add_socket(
        &mut self,
        ns: &Namespace,
        sid: Sid,
        transport: &Transport,
        ticket: Option<HandshakeTicket>,
        encode_request: impl FnOnce(bool) -> String,
    ) -> SocketId {
        let is_polling = !transport.is_websocket();
        let client = match self.client_of(transport) {
            Some(client) => client,
            None => self.add_client(transport, encode_request(is_polling), is_polling),
        };
        let id = self.tables.next_id();
        self.tables.sockets.insert(id, Socket::new(client, ns.as_str(), sid));
        self.give_seat_without_session(id);
        self.tables.clients.entry(client).and_modify(|client| client.sockets.push(id));

        // A ticket names the worker that has checked the client's handshake, so a waiting client goes to that one.
        if let Some(worker) = ticket.and_then(|ticket| self.redeem_ticket(ticket)) {
            let was_waiting = self.tables.waiting.remove(&client);
            if was_waiting {
                self.assign_client(client, worker);
            }
        }
        self.assign_waiting_clients();
        id
    }

    pub(super) fn give_seat_without_session(&mut self, id: SocketId) {
        let no_seam = Position(0);
        let gap = None;
        self.replace_seat(id, no_seam, gap);
    }

    pub fn worker_of(&self, id: SocketId) -> Option<&Hello> {
        let socket = self.tables.sockets.get(id)?;
        let worker = self.tables.clients.get(&socket.client)?.worker()?;
        Some(&self.tables.links.get(&worker)?.hello)
    }

    /// Asks the socket's worker to run its middleware. A socket that has recovered a session brings its rooms and data.
    /// Any other is offered a new session with this `pid`, which the worker may propose to open.
    pub fn request_decision(
        &mut self,
        id: SocketId,
        auth: String,
        pid: PidHash,
    ) -> Option<oneshot::Receiver<ConnectDecision>> {
        let socket = self.tables.sockets.get_mut(id)?;
        let (sender, decision) = oneshot::channel();
        socket.decision = Some(sender);

        let client = socket.client;
        let ns = &socket.ns;
        let sid = &socket.sid;
        let has_session = socket.generation.is_some();
        let recovered = has_session.then(|| Recovered { rooms: socket.rooms(), data: &socket.data });
        let new_session = WorkerSession {
            sid: sid.clone(),
            ns: Namespace::new(ns)?,
            pid,
            node: self.node.id(),
            incarnation: self.node.incarnation(),
        };
        let session = recovered.is_none().then(|| to_json(&new_session));
        if session.is_some() {
            self.awaited_sessions.insert(sid.clone(), id);
        }
        let generation = socket.generation.unwrap_or(FIRST_GENERATION);
        let message = NodeMessage::Connect { client, socket: id, ns, sid, generation, session, recovered };
        let frame = encode_frame(&message, &auth.into());
        self.enqueue_frame(client, frame);
        Some(decision)
    }

    pub(super) fn accept_socket(&mut self, id: SocketId, wants_recovery: bool) {
        let Some(socket) = self.tables.sockets.get_mut(id) else { return };
        let Some(decision) = socket.decision.take() else { return };
        let Some(seat) = &socket.seat else { return };
        let has_session = socket.generation.is_some();
        // The two differ if the log has refused the session. Dropping `decision` unsent makes the client reconnect.
        if wants_recovery != has_session {
            return;
        }
        if !wants_recovery {
            self.awaited_sessions.remove(&socket.sid);
        }
        socket.is_accepted = true;
        _ = decision.send(ConnectDecision::Accept(seat.clone()));
        self.tables.sockets.subscribe(id);
    }

    pub(super) fn refuse_socket(&mut self, id: SocketId, refusal: ConnectDecision) {
        if let Some(decision) = self.tables.sockets.get_mut(id).and_then(|socket| socket.decision.take()) {
            _ = decision.send(refusal);
            self.end_socket(id, EndReason::TransportClose);
        }
    }

    /// Ends a socket that socketioxide has ended.
    pub fn end_closed_socket(&mut self, id: SocketId, reason: EndReason) {
        // Nothing else tells the transport that a polling client has timed out.
        if let Some(seat) = self.seat_of(id)
            && reason.is_recoverable()
        {
            seat.evict();
        }
        self.end_socket(id, reason);
    }

    /// Ends a socket, and notifies its worker. Idempotent.
    pub(super) fn end_socket(&mut self, id: SocketId, reason: EndReason) {
        let has_session = self.tables.sockets.get(id).is_some_and(|socket| socket.generation.is_some());
        self.release_session(id, reason.is_recoverable());
        let Some(Socket { client, sid, seat, is_accepted, acks, .. }) = self.tables.sockets.remove(id) else { return };

        // Tell workers at once that this socket's acks will not come. `end` implies that too, but during a move it
        // waits in the inbox for the next worker, while the stopping worker keeps waiting for the acks.
        let owed_workers = BTreeSet::from_iter(acks.values().filter(|ack| !ack.is_broadcast).map(|ack| ack.worker));
        for worker in owed_workers {
            self.with_link(worker, |link| link.send(&NodeMessage::NoAcks { client, socket: id }));
        }
        if has_session && reason.is_recoverable() {
            self.record_lost_session(client, sid);
        }
        let slow = seat.as_ref().is_some_and(|seat| seat.was_too_slow());
        if let Some(seat) = seat {
            // An accepted socket's seat is not vacated, because its packets may still be waiting for the CONNECT reply.
            if !is_accepted {
                seat.vacate();
            } else if reason == EndReason::ServerDisconnect {
                seat.write_disconnect();
            }
            self.node.clients().remove(&seat);
        }
        self.enqueue(client, &NodeMessage::End { client, socket: id, reason, slow });
        self.remove_from_client(client, id);
    }

    /// Ends the sockets whose transport closed before socketioxide knew about them.
    pub(super) fn end_orphaned_sockets(&mut self) {
        let is_orphaned = |socket: &Socket| socket.seat.as_ref().is_some_and(|seat| seat.is_transport_closed());
        for id in self.tables.sockets.ids_where(is_orphaned) {
            self.end_socket(id, EndReason::TransportClose);
        }
    }

    pub fn receive_event(&mut self, socket: SocketId, id: Option<i64>, payload: &Payload) {
        let Some(&Socket { client, .. }) = self.tables.sockets.get(socket) else { return };
        self.totals.events += 1;
        self.report_transport_upgrade(client);
        self.enqueue_frame(client, encode_frame(&NodeMessage::Event { client, socket, id }, payload));
        self.enforce_backlog_limits(client);
    }

    /// Sends a client's ack to the worker that wants it. The ack bypasses the client's inbox (see `clients`), because
    /// the inbox is held during a move, while the stopping worker still waits for its acks.
    pub fn receive_ack(&mut self, socket: SocketId, ack_id: i64, payload: &Payload) {
        let Some(Socket { client, acks, .. }) = self.tables.sockets.get_mut(socket) else { return };
        let Some(AckRoute { worker, id, is_broadcast }) = acks.remove(&ack_id) else { return };
        let message =
            if is_broadcast { NodeMessage::Ack { id } } else { NodeMessage::SocketAck { client: *client, socket, id } };
        self.with_link(worker, |link| link.send_frame(&encode_frame(&message, payload)));
    }

    /// Sends an event. The node assigns the ack id, because two workers may choose the same one.
    pub(super) fn emit(&mut self, id: SocketId, event: &EncodedEvent, ack: Option<AckRoute>, is_volatile: bool) {
        let Some(Socket { acks, seat: Some(seat), .. }) = self.tables.sockets.get_mut(id) else { return };
        if is_volatile && seat.transport().is_some_and(|transport| transport.queued_bytes() > VOLATILE_QUEUE_BYTES_MAX)
        {
            return;
        }
        let ack_id = ack.map(|route| {
            self.tables.last_ack += 1;
            let id_count = REWRITTEN_ACK_IDS.end - REWRITTEN_ACK_IDS.start;
            let ack_id = REWRITTEN_ACK_IDS.start + self.tables.last_ack % id_count;
            if acks.len() >= OWED_ACKS_MAX {
                acks.pop_first();
            }
            acks.insert(ack_id, route);
            ack_id
        });
        self.write(id, |seat| seat.write_packet(event, PacketType::Event(ack_id)));
    }
}
