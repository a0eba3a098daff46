//! Writes an event to many seats, and tracks those that the player has to flush or wait for.
//!
//! The seats of a large room get their events in bursts. Messages are batched only while further ones wait to be
//! played, so batching never delays a message. Other events are held until the player flushes them. Reactions in a
//! crowded room have a flush of their own, which is less frequent, and are merged meanwhile.

use std::sync::Arc;

use crate::{
    session::{
        offsets::EventEncodings,
        seat::{MergeableReaction, Seat, SeatGone, SeatWriteOutcome},
    },
    socketio::EncodedEvent,
    workarounds::preframed_events::BurstCache,
};

/// Minimum number of this node's seats in a room for its events to be batched.
const LARGE_ROOM_SEATS_MIN: usize = 32;
/// Maximum size of the batched messages, in bytes.
const FANOUT_BATCH_BYTES_MAX: usize = 32 << 10;

/// Writes events to seats, and tracks the seats that the player has to flush or wait for.
#[derive(Default)]
pub struct FanoutWriter {
    /// Seats whose queue became half full.
    pub half_full: Vec<Arc<Seat>>,
    /// Seats that hold events, which have to be flushed soon.
    pub holding: Vec<Arc<Seat>>,
    /// True while the next message may be batched, because another command waits behind it.
    pub may_gather: bool,
    /// Size of the messages that seats hold, in bytes.
    batched_bytes: usize,
    /// Seats whose offset has to move at the end of the command, because it has sent them an event without one.
    stale_offsets: Vec<Arc<Seat>>,
    /// Seats that hold reactions.
    merging: Vec<Arc<Seat>>,
}

impl FanoutWriter {
    /// Writes one packet to each seat. A seat that cannot accept it ends itself, and its loss is reported later
    /// ([`Seats::abandoned`](super::Seats::abandoned)).
    pub(super) fn write_to_seats(
        &mut self,
        seats: Vec<Arc<Seat>>,
        mut write: impl FnMut(&Seat) -> Result<SeatWriteOutcome, SeatGone>,
    ) {
        for seat in seats {
            match write(&seat) {
                Ok(SeatWriteOutcome::HalfFull) => self.half_full.push(seat),
                Ok(SeatWriteOutcome::Held) => self.holding.push(seat),
                Ok(SeatWriteOutcome::Unchanged) | Err(SeatGone) => {}
            }
        }
    }

    /// Writes a message of size `bytes`, or adds it to the batch. A burst fills only a small part of a seat's queue, so
    /// that the player can wait for slow writers between bursts.
    pub(super) fn write_message(
        &mut self,
        seats: Vec<Arc<Seat>>,
        event: &EventEncodings,
        bytes: usize,
        queue_bytes_max: usize,
    ) {
        let bytes_max = FANOUT_BATCH_BYTES_MAX.min(queue_bytes_max / 8);
        if self.batched_bytes + bytes > bytes_max {
            self.flush_messages();
        }
        let is_batching = self.may_gather || self.batched_bytes > 0;
        if seats.len() < LARGE_ROOM_SEATS_MIN || bytes > bytes_max || !is_batching {
            return self.write_to_seats(seats, |seat| seat.write_event(event));
        }
        self.batched_bytes += bytes;
        self.write_to_seats(seats, |seat| seat.batch_event(event));
    }

    /// Writes an event of the log that is not a message.
    pub(super) fn write_non_message(&mut self, seats: Vec<Arc<Seat>>, event: &EventEncodings) {
        let write = if seats.len() >= LARGE_ROOM_SEATS_MIN { Seat::batch_event } else { Seat::write_event };
        self.write_to_seats(seats, |seat| write(seat, event));
    }

    /// Lets each seat merge a reaction with those that it holds, until [`FanoutWriter::flush_reactions`] at the latest.
    pub(super) fn merge_reaction(&mut self, seats: Vec<Arc<Seat>>, reaction: &MergeableReaction) {
        let already_holding = self.holding.len();
        self.write_to_seats(seats, |seat| seat.merge_reaction(reaction));
        self.merging.extend(self.holding.drain(already_holding..));
    }

    pub(crate) fn holds_reactions(&self) -> bool {
        !self.merging.is_empty()
    }

    /// The same as [`FanoutWriter::flush`], also for the seats that hold only reactions.
    pub(crate) fn flush_reactions(&mut self) {
        self.holding.extend(std::mem::take(&mut self.merging));
        self.flush();
    }

    /// Moves the offsets past the events of [`FanoutWriter::write_without_offset`], so that no replay repeats them.
    pub(super) fn write_offsets(&mut self, offset: impl FnOnce() -> EventEncodings) {
        let seats = std::mem::take(&mut self.stale_offsets);
        if !seats.is_empty() {
            let offset = offset();
            self.write_to_seats(seats, |seat| seat.write_offset(&offset));
        }
    }

    /// Writes an event that is replayed, but has no offset: handlers of earlier versions expect one argument.
    pub(super) fn write_without_offset(&mut self, seats: Vec<Arc<Seat>>, event: &EncodedEvent) {
        self.stale_offsets
            .extend(seats.iter().filter(|seat| seat.wants_offsets() && seat.mark_offset_stale()).cloned());
        let write = if seats.len() >= LARGE_ROOM_SEATS_MIN { Seat::batch_unlogged } else { Seat::write_unlogged };
        self.write_to_seats(seats, |seat| write(seat, event));
    }

    /// Writes the events that the seats hold, if there are messages among them.
    pub fn flush_messages(&mut self) {
        if self.batched_bytes > 0 {
            self.flush();
        }
    }

    /// Writes the events that the seats hold.
    pub fn flush(&mut self) {
        let holding = std::mem::take(&mut self.holding);
        let mut last_burst = BurstCache::default();
        self.batched_bytes = 0;
        self.write_to_seats(holding, |seat| seat.flush_sharing_burst(&mut last_burst));
    }
}
