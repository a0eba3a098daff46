//! Gives each socket a *seat*, the ordered queue of its outbound packets, and writes to it.

use std::{sync::Arc, time::Duration};

use moim_raft::command::{Namespace, Position, SessionEpoch, User};

use super::{Router, sockets::FIRST_GENERATION};
use crate::{
    session::seat::{Seat, SeatGone, SeatPolicy, SeatWriteOutcome},
    workers::message::SocketId,
};

const SEAT_POLICY: SeatPolicy = SeatPolicy {
    // Socket.IO does not limit what an app emits at once, such as the first state of a document.
    burst_bytes: 32 << 20,
    // Socket.IO sends an excluded socket nothing, whereas its `onAny` listener would see each `moim:offset`. These
    // events are therefore rare, yet frequent enough that skipped broadcasts use little of `replay.limit`.
    skipped_broadcasts_max: 256,
};

impl Router {
    pub fn seat_of(&self, id: SocketId) -> Option<&Arc<Seat>> {
        self.tables.sockets.get(id)?.seat.as_ref()
    }

    /// Gives a socket a seat for its current sid and generation. The packets in its earlier seat are dropped. `seam` is
    /// the log position where its session was attached, and `gap` is how long that session had no transport.
    pub(super) fn replace_seat(&mut self, id: SocketId, seam: Position, gap: Option<Duration>) {
        let Some(seat) = self.new_seat(id, seam, gap) else { return };
        let Some(socket) = self.tables.sockets.get_mut(id) else { return };
        self.node.clients().add(&seat);
        if let Some(earlier) = socket.seat.replace(seat) {
            earlier.vacate();
            self.node.clients().remove(&earlier);
        }
    }

    fn new_seat(&self, id: SocketId, seam: Position, gap: Option<Duration>) -> Option<Arc<Seat>> {
        let socket = self.tables.sockets.get(id)?;
        let epoch = SessionEpoch { sid: socket.sid.clone(), generation: socket.generation.unwrap_or(FIRST_GENERATION) };
        let ns = Namespace::new(&socket.ns)?;
        // Only the worker knows who the client is, so the user is named after the sid, as in the log.
        let user = User::new(socket.sid.as_str())?;
        let chat_rooms = Vec::new();
        let mut seat = Seat::new(epoch, ns, user, seam, chat_rooms, self.node.seat_bounds()).with_policy(SEAT_POLICY);
        seat.gap = gap;
        seat.set_wants_offsets(socket.generation.is_some());
        seat.add_skipped_broadcasts(socket.skipped);
        seat.set_transport(self.transport_of(socket.client)?);
        Some(Arc::new(seat))
    }

    pub(super) fn cut_stalled_clients(&self) {
        for seat in self.tables.sockets.accepted().filter_map(|(_, socket)| socket.seat.as_ref()) {
            seat.cut_if_stalled();
        }
    }

    /// Writes to a socket's seat. A seat that cannot accept a packet cuts its transport, which ends the socket.
    pub(super) fn write(&mut self, id: SocketId, write: impl FnOnce(&Seat) -> Result<SeatWriteOutcome, SeatGone>) {
        let Some(seat) = self.seat_of(id) else { return };
        if write(seat) == Ok(SeatWriteOutcome::HalfFull) {
            self.half_full.push(seat.clone());
        }
    }
}
