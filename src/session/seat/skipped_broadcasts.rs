//! Keeps a client's offset advancing while stored broadcasts exclude its socket.
//!
//! `socket.to(room).emit(…)` excludes the sender. Its offset would fall behind, and a replay from there is refused once
//! those broadcasts are trimmed or exceed `replay.limit`.

use std::sync::atomic::Ordering::Relaxed;

use moim_raft::command::Position;

use super::{Seat, SeatGone, SeatWriteOutcome};
use crate::session::offsets::{EventEncoder, EventEncodings};

impl Seat {
    /// Writes a stored broadcast, which advances the offset past all skipped ones.
    pub(crate) fn write_broadcast(&self, event: &EventEncodings) -> Result<SeatWriteOutcome, SeatGone> {
        self.skipped_broadcasts.store(0, Relaxed);
        self.write_event(event)
    }

    /// Counts the stored broadcast at `played`, which excludes this socket. Writes a `moim:offset` if one is due.
    pub(crate) fn skip_broadcast(
        &self,
        encoder: &EventEncoder,
        played: Position,
    ) -> Result<SeatWriteOutcome, SeatGone> {
        let skipped = self.skipped_broadcasts.fetch_add(1, Relaxed) + 1;
        if skipped < self.policy.skipped_broadcasts_max {
            return Ok(SeatWriteOutcome::Unchanged);
        }
        self.write_offset_if_skipped(encoder, played)
    }

    /// Writes a `moim:offset` if any broadcast was skipped since the client's last offset.
    pub(crate) fn write_offset_if_skipped(
        &self,
        encoder: &EventEncoder,
        played: Position,
    ) -> Result<SeatWriteOutcome, SeatGone> {
        let skipped = self.skipped_broadcasts.swap(0, Relaxed);
        if skipped == 0 || !self.wants_offsets() {
            return Ok(SeatWriteOutcome::Unchanged);
        }
        self.write_event(&encoder.encode_offset_only(played))
    }

    pub(crate) fn skipped_broadcasts(&self) -> usize {
        self.skipped_broadcasts.load(Relaxed)
    }

    /// Counts broadcasts that excluded the socket before it had this seat.
    pub(crate) fn add_skipped_broadcasts(&self, count: usize) {
        self.skipped_broadcasts.fetch_add(count, Relaxed);
    }
}
