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
/// The total that a node queues for slow clients which exceed their queue's limit.
const SLOW_BACKLOGS_BYTES_MAX: usize = 128 << 20;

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

    /// Cuts off the clients that have stopped reading, and then those with the largest backlogs, as far as necessary.
    pub(super) fn cut_slow_clients(&self) {
        let seats = self.tables.sockets.accepted().filter_map(|(_, socket)| socket.seat.as_ref());
        let mut slow = Vec::from_iter(seats.filter_map(|seat| Some((seat, seat.slow_backlog()?))));
        slow.sort_unstable_by_key(|(_, backlog)| backlog.bytes);
        let mut kept_bytes = 0;
        for (seat, backlog) in slow {
            if backlog.is_stalled {
                seat.evict_as_slow("it has stopped reading, and its queue exceeds limits.queue-bytes");
            } else if kept_bytes + backlog.bytes > SLOW_BACKLOGS_BYTES_MAX {
                seat.evict_as_slow("too many clients exceed limits.queue-bytes");
            } else {
                kept_bytes += backlog.bytes;
            }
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
