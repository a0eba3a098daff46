//! The life of a socket: its CONNECT, its packets in both directions, and its end.

use std::{collections::BTreeSet, sync::Arc};

use moim_raft::command::{Generation, Namespace, PidHash, Sid, WorkerSession};
use tokio::sync::oneshot;

use super::Router;
use crate::{
    session::random_ids::random_bytes,
    socketio::{EncodedEvent, adapter::PacketType},
    workarounds::acks_as_events::REWRITTEN_ACK_IDS,
    workers::{
        frame::{Payload, encode_frame, to_json},
        message::{EndReason, Hello, NodeMessage, Recovered, SocketId},
        output::SocketOutput,
        socket_table::{AckRoute, Socket, Verdict},
    },
};

/// Generation of a session that a worker opens.
pub(super) const FIRST_GENERATION: Generation = 1;
/// Largest number of acks that a client may owe. The oldest ones are ignored above that.
const OWED_ACKS_MAX: usize = 16_384;
/// Queued bytes at which a client gets no volatile events.
const VOLATILE_QUEUE_BYTES_MAX: usize = 64 << 10;

impl Router {
    /// Adds a socket, and its client if it is the first one. `request` encodes the client's first request.
    pub fn add_socket(
        &mut self,
        ns: &str,
        output: Arc<SocketOutput>,
        request: impl FnOnce(bool) -> String,
    ) -> SocketId {
        let (transport, is_polling) = (&output.transport, !output.transport.is_websocket());
        let client =
            self.client_of(transport).unwrap_or_else(|| self.add_client(transport, request(is_polling), is_polling));
        let id = self.tables.next_id();
        self.tables.sockets.insert(id, Socket::new(client, ns, Sid::from_random(random_bytes()), output));
        self.tables.clients.entry(client).and_modify(|client| client.sockets.push(id));
        self.assign_waiting_clients();
        id
    }

    pub fn worker_of(&self, id: SocketId) -> Option<&Hello> {
        let worker = self.tables.clients.get(&self.tables.sockets.get(id)?.client)?.worker()?;
        Some(&self.tables.links.get(&worker)?.hello)
    }

    /// Asks the socket's worker to run its middleware. `pid` lets the worker open a session.
    pub fn request_verdict(&mut self, id: SocketId, auth: String, pid: PidHash) -> Option<oneshot::Receiver<Verdict>> {
        let socket = self.tables.sockets.get_mut(id)?;
        let (sender, verdict) = oneshot::channel();
        socket.verdict = Some(sender);
        let (client, ns, sid, store) = (socket.client, &socket.ns, &socket.sid, &self.sessions.store);
        let recovered = socket.generation.map(|_| Recovered { rooms: socket.rooms(), data: &socket.data });
        let session = WorkerSession {
            sid: sid.clone(),
            ns: Namespace::new(ns)?,
            pid,
            node: store.node(),
            incarnation: store.incarnation(),
        };
        let session = recovered.is_none().then(|| to_json(&session));
        if session.is_some() {
            self.awaited_sessions.insert(sid.clone(), id);
        }
        let generation = socket.generation.unwrap_or(FIRST_GENERATION);
        let message = NodeMessage::Connect { client, socket: id, ns, sid, generation, session, recovered };
        let frame = encode_frame(&message, &auth.into());
        self.enqueue_frame(client, frame);
        Some(verdict)
    }

    pub(super) fn accept_socket(&mut self, id: SocketId, recovery: bool) {
        let Some(socket) = self.tables.sockets.get_mut(id) else { return };
        let (Some(verdict), Some(output)) = (socket.verdict.take(), &socket.output) else { return };
        // The log has refused the session. The client reconnects, because it gets no verdict.
        if recovery != socket.generation.is_some() {
            return;
        }
        if !recovery {
            self.awaited_sessions.remove(&socket.sid);
        }
        socket.is_accepted = true;
        output.mark_accepted();
        _ = verdict.send(Verdict::Accept { sid: socket.sid.clone(), recovery });
        self.tables.sockets.subscribe(id);
    }

    pub(super) fn refuse_socket(&mut self, id: SocketId, refusal: Verdict) {
        if let Some(verdict) = self.tables.sockets.get_mut(id).and_then(|socket| socket.verdict.take()) {
            _ = verdict.send(refusal);
            self.end_socket(id, EndReason::TransportClose);
        }
    }

    /// Ends a socket, and notifies its worker. Idempotent.
    pub fn end_socket(&mut self, id: SocketId, reason: EndReason) {
        let has_session = self.tables.sockets.get(id).is_some_and(|socket| socket.generation.is_some());
        self.release_session(id, reason.is_recoverable());
        let Some(Socket { client, sid, output, acks, .. }) = self.tables.sockets.remove(id) else { return };
        // `end` may wait in the inbox for the next worker, and a stopping one must not wait for these acks meanwhile.
        for worker in BTreeSet::from_iter(acks.values().filter(|ack| !ack.is_broadcast).map(|ack| ack.worker)) {
            self.with_link(worker, |link| link.send(&NodeMessage::NoAcks { client, socket: id }));
        }
        if has_session && reason.is_recoverable() {
            self.record_lost_session(client, sid);
        }
        output.filter(|_| reason == EndReason::ServerDisconnect).inspect(|output| output.disconnect());
        self.enqueue(client, &NodeMessage::End { client, socket: id, reason });
        self.remove_from_client(client, id);
    }

    /// Ends the sockets whose transport has closed before socketioxide knew them.
    pub(super) fn end_orphaned_sockets(&mut self) {
        for id in
            self.tables.sockets.ids_where(|socket| socket.output.as_ref().is_some_and(|it| it.transport.is_closed()))
        {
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

    /// Sends a client's ack to the worker that wants it. It bypasses the inbox, because a stopping worker waits for it.
    pub fn receive_ack(&mut self, socket: SocketId, id: i64, payload: &Payload) {
        let Some(Socket { client, acks, .. }) = self.tables.sockets.get_mut(socket) else { return };
        let Some(AckRoute { worker, id, is_broadcast }) = acks.remove(&id) else { return };
        let message =
            if is_broadcast { NodeMessage::Ack { id } } else { NodeMessage::SocketAck { client: *client, socket, id } };
        self.with_link(worker, |link| link.send_frame(&encode_frame(&message, payload)));
    }

    /// Sends an event. The node issues the id of its ack, because the ids of two workers can be equal.
    pub(super) fn emit(&mut self, id: SocketId, event: &EncodedEvent, ack: Option<AckRoute>, is_volatile: bool) {
        let Some(Socket { acks, output: Some(output), .. }) = self.tables.sockets.get_mut(id) else { return };
        if is_volatile && output.transport.queued_bytes() > VOLATILE_QUEUE_BYTES_MAX {
            return;
        }
        let ack = ack.map(|route| {
            self.tables.last_ack += 1;
            let ack =
                REWRITTEN_ACK_IDS.start + self.tables.last_ack % (REWRITTEN_ACK_IDS.end - REWRITTEN_ACK_IDS.start);
            if acks.len() >= OWED_ACKS_MAX {
                acks.pop_first();
            }
            acks.insert(ack, route);
            ack
        });
        self.write_packet(id, event, PacketType::Event(ack));
    }

    pub(super) fn write_packet(&mut self, id: SocketId, event: &EncodedEvent, kind: PacketType) {
        let Some(Socket { output: Some(output), .. }) = self.tables.sockets.get(id) else { return };
        let is_half_full = || output.transport.queued_bytes() > self.sessions.limits.queue_bytes_max / 2;
        let was_half_full = is_half_full();
        output.send(event, kind);
        if !was_half_full && is_half_full() {
            self.half_full.push(output.transport.clone());
        }
    }
}
