//! Dispatches each message from a worker to the part of the router that handles it.
//!
//! A `barrier` message holds back the worker's later messages until this node has played a given log operation, and a
//! fence until it has the other workers' changes (see `fences`).

use std::time::Instant;

use moim_raft::command::WorkerId;
use serde_json::json;

use super::Router;
use crate::{
    socketio::{EncodedEvent, adapter::PacketType},
    workers::{
        frame::Payload,
        message::{Call, Lane, WorkerMessage},
        socket_table::{AckRoute, ConnectDecision, Socket},
    },
};

impl Router {
    /// Handles or queues a message. Messages whose order does not matter bypass the queues.
    pub fn receive(&mut self, worker: WorkerId, message: WorkerMessage, payload: Payload) {
        use WorkerMessage::*;
        // Under backpressure, a heartbeat may be far behind the messages that are being read.
        self.with_link(worker, |link| link.heard_at = Instant::now());
        let lane = match message {
            Heartbeat { .. } | Cors { .. } | HandshakeChecked { .. } | FetchSockets { immediate: true, .. } => {
                return self.dispatch(worker, message, payload);
            }
            ServerAck { worker: sender, id, partial, last_change } if sender == worker => {
                return self.receive_probe_ack(worker, id, partial, last_change);
            }
            Barrier { fence: Some(lane), clock_ms, ns, .. } => return self.add_fence(worker, lane, clock_ms, ns),
            Propose { .. } => Lane::Proposals,
            _ => Lane::Messages,
        };
        if message.is_event() {
            self.queue_behind_fences(worker, lane);
        }
        // The probes go out at once, because with recovery the worker's later output waits for this call.
        if matches!(message, ChangeRooms { .. }) && self.has_recovery() {
            self.probe_for_fences();
        }
        let is_pause = matches!(message, Paused);
        self.with_link(worker, |link| link.push_input(lane, message, payload));
        self.dispatch_input(worker, lane);
        if is_pause {
            self.with_link(worker, |link| link.probes.pause());
            self.release_fences();
        }
    }

    /// Handles a worker's queued messages, up to a fence, or a barrier that this node has not reached.
    pub(super) fn dispatch_input(&mut self, worker: WorkerId, lane: Lane) {
        while let Some((message, payload)) = self.tables.links.get_mut(&worker).and_then(|link| link.pop_input(lane)) {
            self.dispatch(worker, message, payload);
        }
    }

    fn dispatch(&mut self, worker: WorkerId, message: WorkerMessage, payload: Payload) {
        use WorkerMessage::*;
        let encode_payload =
            |offset: Option<String>| EncodedEvent::broadcast(&payload.json, &payload.attachments, offset.as_deref());
        match message {
            Heartbeat { checks_handshakes, clock_ms, namespaces } => self.with_link(worker, |link| {
                link.checks_handshakes = checks_handshakes;
                if let Some(namespaces) = namespaces {
                    link.namespaces = namespaces;
                }
                if let Some(reading) = clock_ms {
                    link.clock.convert(reading, Instant::now());
                }
            }),
            Propose { sequence, confirmed, operation } => self.propose(worker, sequence, confirmed, operation, payload),
            // A barrier has done its job by the time it leaves the queue.
            Barrier { .. } => {}
            Ready(program) => self.mark_ready(worker, program),
            Cors { id, decision } => {
                if let Some(waiting) = self.cors_checks.remove(&id) {
                    _ = waiting.send(decision);
                }
            }
            HandshakeChecked { id, refusal } => self.finish_handshake_check(worker, id, refusal),
            Sync { id, workers: true, ns } => self.sync_with_other_workers(worker, id, ns),
            Sync { id, workers: false, .. } => {
                self.with_link(worker, |link| link.syncs.push(id));
                self.respond_to_syncs();
            }

            Accept { socket, recovery } => self.accept_socket(socket, recovery),
            Refuse { socket, retry: true } => self.refuse_socket(socket, ConnectDecision::RefuseTransport),
            Refuse { socket, retry: false } => self.refuse_socket(socket, ConnectDecision::Refuse(payload.json)),
            Describe { socket, handshake, data } => {
                let Some(socket) = self.tables.sockets.get_mut(socket) else { return };
                if let Some(handshake) = handshake {
                    socket.handshake = handshake;
                }
                if let Some(data) = data {
                    socket.data = data;
                }
            }
            Rooms { socket, rooms, join } => self.tables.sockets.change_rooms(socket, &rooms, join),
            Emit { socket, id, volatile } => {
                let event = encode_payload(None);
                let ack = id.map(|id| AckRoute { worker, id, is_broadcast: false });
                self.emit(socket, &event, ack, volatile);
            }
            Ack { socket, id } => {
                self.write(socket, |seat| seat.write_packet(&encode_payload(None), PacketType::Ack(id)))
            }
            Disconnect { socket, close } => self.disconnect(socket, close),
            Close { client, unmovable, claims } => self.close_for_worker(worker, client, unmovable, claims),

            Broadcast { to, id: ack_id, volatile, offset: wants_offset } => {
                let sockets = self.select(&to);
                let event = encode_payload(wants_offset.then(|| self.node.encoder().offset(self.played)));
                if let Some(id) = ack_id {
                    self.with_link(worker, |link| link.respond(id, &sockets.len()));
                }
                let ack = ack_id.map(|id| AckRoute { worker, id, is_broadcast: true });
                for socket in sockets {
                    self.emit(socket, &event, ack, volatile);
                }
            }
            FetchSockets { id, to, .. } => {
                let describe = |socket: &Socket| {
                    json!({
                        "sid": socket.sid,
                        "rooms": socket.rooms(),
                        "handshake": socket.handshake,
                        "data": socket.data,
                    })
                };
                let sockets = self.select(&to).into_iter().filter_map(|id| self.tables.sockets.get(id));
                let sockets: Vec<_> = sockets.filter(|socket| socket.is_accepted).map(describe).collect();
                self.with_link(worker, |link| link.respond(id, &sockets));
            }
            ChangeRooms { id, to, rooms, join, call, epochs: wants_epochs } => {
                let epochs = self.change_selected_rooms(Call { worker, number: call }, &to, &rooms, join);
                self.with_link(worker, |link| {
                    if wants_epochs {
                        link.respond(id, &epochs);
                    } else {
                        link.respond(id, &Vec::from_iter(epochs.iter().map(|epoch| &epoch.sid)));
                    }
                });
            }
            DisconnectSockets { to, close, call } => {
                self.disconnect_selected(Call { worker, number: call }, &to, close)
            }
            ServerEvent { ns, id, calls, serial } => self.relay_server_event(worker, &ns, id, calls, serial, &payload),
            ServerAck { worker: sender, id, .. } => self.relay_server_ack(worker, sender, id, &payload),

            Stopping { id } => {
                self.begin_stop(worker);
                self.with_link(worker, |link| link.respond(id, &()));
                self.respond_to_syncs();
            }
            Hold { id, clients } => {
                for client in clients {
                    self.hold_client(worker, client);
                }
                self.with_link(worker, |link| {
                    link.is_releasing = true;
                    link.respond(id, &());
                });
            }
            Release { client, overlap: false } => self.release_client(worker, client, payload.json),
            Release { client, overlap: true } => self.release_to_successor(worker, client, payload.json),
            Restored { client, claims } => self.mark_restored(worker, client, claims),
            Commit { client } => self.commit_move(worker, client),
            BatchEnd => {
                self.with_link(worker, |link| link.is_releasing = false);
                self.respond_to_syncs();
            }
            // An emit-only worker gets no `server_event`.
            Stopped => self.with_link(worker, |link| link.hello.emit_only = true),
            Drained { client } => {
                if let Some(client) = self.tables.clients.get_mut(&client) {
                    // Dropping the sender wakes the task that waits for this drain.
                    client.drains.pop_front();
                }
            }
            Paused => {
                self.with_link(worker, |link| link.is_paused = true);
                self.changed.notify_waiters();
            }
        }
    }
}
