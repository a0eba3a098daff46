//! Plays the log's effects to the workers' sockets that have a session. The *player* task calls this in log order.
//!
//! A socket first *awaits* its session, is *bound* to it when the player reaches the command that attaches it, and
//! finally *releases* it. The player also tracks each worker's sequence number, to confirm its operations.

use std::{collections::BTreeSet, time::Duration};

use moim_raft::command::{AttachedSession, Broadcast, Effect, Position, SessionEpoch, Sid, UnseatReason, WorkerId};

use super::{Router, sockets::FIRST_GENERATION};
use crate::workers::{
    message::{EndReason, Lane, NodeMessage, SocketId, selects_by_sid},
    status::WorkerPhase,
};

/// Once this many operations are unconfirmed, they are confirmed without waiting for the next tick.
const CONFIRM_BATCH: u64 = 256;
const UNLINKED_WORKERS_MAX: usize = 1024;

impl Router {
    /// Returns true if the effect concerns only workers, so that the chat can skip it.
    pub fn play(&mut self, position: Position, effect: &Effect) -> bool {
        self.played = position;
        match effect {
            Effect::Seated(session) if self.namespaces.contains(session.ns.as_str()) => {
                self.announce_resume(session);
                self.bind_session(session);
            }
            Effect::Broadcast { ns, broadcast } if self.namespaces.contains(ns.as_str()) => {
                self.play_broadcast(ns.as_str(), broadcast)
            }
            Effect::SocketRooms { sid, rooms, joined } if let Some(&id) = self.sessions.get(sid) => {
                self.tables.sockets.change_rooms(id, rooms, *joined);
                // A replay is refused if it would start before a broadcast to a room that the client has left, so
                // advance the client's offset past any broadcasts that excluded it.
                if !joined {
                    let encoder = self.node.encoder().clone();
                    self.write(id, |seat| seat.write_offset_if_skipped(&encoder, position));
                }
            }
            Effect::Unseated { holder, why, .. } if let Some(id) = self.socket_of_session(holder) => match why {
                UnseatReason::Disconnected => self.end_socket(id, EndReason::ServerDisconnect),
                _ => self.cut_socket(id),
            },
            Effect::WorkerSequence { worker, sequence } => self.advance_sequence(*worker, *sequence),
            Effect::Down { node, .. } if *node == self.node.id() => {
                for id in BTreeSet::from_iter(self.sessions.values().copied()) {
                    self.cut_socket(id);
                }
                // The effect also concerns the chat's sockets.
                return false;
            }
            _ => return false,
        }
        true
    }

    /// Closes all links, because a snapshot has skipped operations that their clients and barriers are waiting for.
    pub fn skip_to_snapshot(&mut self) {
        self.unlinked_sequences.clear();
        self.close_links_where("a snapshot replaced this node's state", |_| true);
        self.cut_all_sockets();
    }

    pub fn cut_all_sockets(&mut self) {
        for id in self.tables.sockets.ids_where(|_| true) {
            self.cut_socket(id);
        }
    }

    /// Gives a socket this sid, and makes it await that session.
    pub fn await_session(&mut self, id: SocketId, sid: Sid) {
        // An earlier attempt may have bound the socket to this session, through another connection's `Resume`.
        if self.sessions.get(&sid) == Some(&id) {
            let is_recoverable = true;
            self.release_session(id, is_recoverable);
        }
        let Some(socket) = self.tables.sockets.get_mut(id) else { return };
        socket.sid = sid.clone();
        socket.generation = None;
        self.awaited_sessions.insert(sid, id);
    }

    /// Gives a socket that could not recover a new sid. Release its session first.
    pub fn continue_as_new_socket(&mut self, id: SocketId, sid: Sid) {
        self.await_session(id, sid);
        self.give_seat_without_session(id);
    }

    fn socket_of_session(&self, epoch: &SessionEpoch) -> Option<SocketId> {
        let id = *self.sessions.get(&epoch.sid)?;
        (self.tables.sockets.get(id)?.generation == Some(epoch.generation)).then_some(id)
    }

    /// Detaches a socket's session, which is reported as lost if `is_recoverable`, and ended otherwise.
    pub fn release_session(&mut self, id: SocketId, is_recoverable: bool) {
        self.tables.sockets.unsubscribe(id);
        let Some(socket) = self.tables.sockets.get_mut(id) else { return };
        for index in [&mut self.sessions, &mut self.awaited_sessions] {
            if index.get(&socket.sid) == Some(&id) {
                index.remove(&socket.sid);
            }
        }
        match socket.epoch() {
            Some(epoch) if is_recoverable => self.node.report_loss(epoch),
            Some(epoch) => self.node.end_session(epoch),
            None => {}
        }
        socket.generation = None;
    }

    /// Cuts a socket's transport, and with it the client's other sockets.
    pub(super) fn cut_socket(&mut self, id: SocketId) {
        if let Some(socket) = self.tables.sockets.get(id) {
            self.cut_client(socket.client);
        }
    }

    /// Tells the workers that a session has a new connection. Every node does so, because the node with the old
    /// connection may be hung. A session that `is_kept` through an upgrade in place still has the same connection.
    fn announce_resume(&mut self, AttachedSession { holder, is_kept, .. }: &AttachedSession) {
        if holder.generation > FIRST_GENERATION && !is_kept {
            let message = NodeMessage::Replaced { sid: &holder.sid, generation: holder.generation };
            let links = self.tables.links.values_mut().filter(|link| link.hello.recovery_ms.is_some());
            links.for_each(|link| link.send(&message));
        }
    }

    fn bind_session(&mut self, AttachedSession { holder: epoch, node, incarnation, gap_ms, .. }: &AttachedSession) {
        let is_attached_here = (*node, *incarnation) == (self.node.id(), self.node.incarnation());
        if !is_attached_here {
            return;
        }
        let awaiting_socket = self.awaited_sessions.remove(&epoch.sid);
        let Some((id, socket)) = awaiting_socket.and_then(|id| Some((id, self.tables.sockets.get_mut(id)?))) else {
            // The socket ended while the command was pending.
            return self.node.report_loss(epoch.clone());
        };
        socket.generation = Some(epoch.generation);
        match &socket.seat {
            // A new session keeps its seat, which holds the events that the worker's middleware emitted.
            Some(seat) if seat.holder == *epoch => seat.set_wants_offsets(true),
            _ => self.replace_seat(id, self.played, gap_ms.map(Duration::from_millis)),
        }
        self.sessions.insert(epoch.sid.clone(), id);
        self.tables.sockets.subscribe(id);
    }

    fn play_broadcast(&mut self, ns: &str, broadcast: &Broadcast) {
        let ids = if selects_by_sid(&broadcast.except) {
            self.tables.sockets.with_sids(ns, &broadcast.rooms)
        } else {
            self.tables.sockets.in_rooms(ns, &broadcast.rooms)
        };
        if ids.is_empty() || broadcast.is_placeholder() {
            return;
        }
        let encoder = self.node.encoder().clone();
        let played = self.played;
        let event = encoder.encode_broadcast(played, broadcast);
        let except = BTreeSet::from_iter(broadcast.except.iter().cloned());
        for id in ids {
            if self.tables.sockets.get(id).is_some_and(|socket| socket.is_in_any(&except)) {
                self.write(id, |seat| seat.skip_broadcast(&encoder, played));
            } else {
                self.write(id, |seat| seat.write_broadcast(&event));
            }
        }
    }

    fn advance_sequence(&mut self, worker: WorkerId, sequence: u64) {
        let Some(link) = self.tables.links.get_mut(&worker).filter(|link| !link.is_paused) else {
            // The worker has no link, or a paused one. Forgetting entries is safe: `open_link` falls back on the state.
            if self.unlinked_sequences.len() >= UNLINKED_WORKERS_MAX {
                self.unlinked_sequences.clear();
            }
            self.unlinked_sequences.insert(worker, sequence);
            return;
        };
        link.played = link.played.max(sequence);
        link.confirm(CONFIRM_BATCH);
        let is_stopping = link.phase == WorkerPhase::Stopping;
        // A barrier in the worker's input may have been waiting for this operation.
        self.dispatch_input(worker, Lane::Messages);
        self.release_fences();
        if is_stopping {
            self.changed.notify_waiters();
        }
    }
}
