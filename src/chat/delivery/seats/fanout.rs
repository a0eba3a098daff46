//! Writes an event to many seats (per-socket queues), and tracks those that the player task must flush or wait for.
//!
//! A seat in a large room *holds* its events (`Seat::batch_*`), and writes them as one burst when it is flushed.
//! Messages are held only while more commands are waiting to be played, so this never delays a message. Other events
//! are held until the player's next flush. In a crowded (even larger) room, reactions are merged and flushed
//! separately, less often.

use std::sync::Arc;

use crate::{
    session::{
        offsets::EventEncodings,
        seat::{MergeableReaction, Seat, SeatGone, SeatWriteOutcome},
    },
    socketio::EncodedEvent,
    workarounds::preframed_events::BurstCache,
};

/// Events are held if they go to at least this many local seats.
const LARGE_ROOM_SEATS_MIN: usize = 32;
const BURST_BYTES_MAX: usize = 32 << 10;
/// An event that is written alone takes about this many times as long as one in a burst.
const UNHELD_EVENT_COST: u64 = 4;

/// The work of writing an event to this many seats, in units of one event in a burst.
pub(super) fn write_cost(seats: usize) -> u64 {
    if seats >= LARGE_ROOM_SEATS_MIN { seats as u64 } else { seats as u64 * UNHELD_EVENT_COST }
}

#[derive(Default)]
pub struct FanoutWriter {
    /// Seats whose queue has become half full. The player gives their writers a moment to catch up.
    pub half_full: Vec<Arc<Seat>>,
    /// Seats that hold events and must be flushed soon.
    pub holding: Vec<Arc<Seat>>,
    /// True while the next message may be held, because another command is queued behind it.
    pub may_gather: bool,
    held_message_bytes: usize,
    /// Seats that were sent an event without an offset, and need an offset update at the end of the command.
    stale_offsets: Vec<Arc<Seat>>,
    holding_reactions: Vec<Arc<Seat>>,
}

impl FanoutWriter {
    /// Writes one packet to each seat. A seat that cannot accept it evicts itself, and its loss is reported later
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

    /// Writes a message of size `bytes`, or holds it for a burst. A burst fills only a small part of a seat's queue, so
    /// that the player can wait for slow writers between bursts.
    pub(super) fn write_message(
        &mut self,
        seats: Vec<Arc<Seat>>,
        event: &EventEncodings,
        bytes: usize,
        queue_bytes_max: usize,
    ) {
        let burst_bytes_max = BURST_BYTES_MAX.min(queue_bytes_max / 8);
        if self.held_message_bytes + bytes > burst_bytes_max {
            self.flush_messages();
        }
        let has_burst_begun = self.held_message_bytes > 0;
        let is_large_room = seats.len() >= LARGE_ROOM_SEATS_MIN;
        let joins_burst = is_large_room && bytes <= burst_bytes_max && (self.may_gather || has_burst_begun);
        if joins_burst {
            self.held_message_bytes += bytes;
            self.write_to_seats(seats, |seat| seat.batch_event(event));
        } else {
            self.write_to_seats(seats, |seat| seat.write_event(event));
        }
    }

    pub(super) fn write_non_message(&mut self, seats: Vec<Arc<Seat>>, event: &EventEncodings) {
        let write = if seats.len() >= LARGE_ROOM_SEATS_MIN { Seat::batch_event } else { Seat::write_event };
        self.write_to_seats(seats, |seat| write(seat, event));
    }

    /// Merges a reaction with the ones that each seat holds, until [`FanoutWriter::flush_reactions`] at the latest.
    pub(super) fn merge_reaction(&mut self, seats: Vec<Arc<Seat>>, reaction: &MergeableReaction) {
        let already_holding = self.holding.len();
        self.write_to_seats(seats, |seat| seat.merge_reaction(reaction));
        // `write_to_seats` has appended the seats to `holding`. Move them out, so that the ordinary flush skips them.
        self.holding_reactions.extend(self.holding.drain(already_holding..));
    }

    pub(crate) fn holds_reactions(&self) -> bool {
        !self.holding_reactions.is_empty()
    }

    /// Like [`FanoutWriter::flush`], but includes the seats that hold only reactions.
    pub(crate) fn flush_reactions(&mut self) {
        self.holding.extend(std::mem::take(&mut self.holding_reactions));
        self.flush();
    }

    /// Advances offsets past the events sent by [`FanoutWriter::write_without_offset`], so that no replay repeats them.
    pub(super) fn write_offsets(&mut self, encode_offset: impl FnOnce() -> EventEncodings) {
        let seats = std::mem::take(&mut self.stale_offsets);
        if !seats.is_empty() {
            let offset = encode_offset();
            self.write_to_seats(seats, |seat| seat.write_offset(&offset));
        }
    }

    /// Writes a replayable event without an offset, because handlers written for earlier versions expect one argument.
    pub(super) fn write_without_offset(&mut self, seats: Vec<Arc<Seat>>, event: &EncodedEvent) {
        self.request_offsets(&seats);
        let write = if seats.len() >= LARGE_ROOM_SEATS_MIN { Seat::batch_unlogged } else { Seat::write_unlogged };
        self.write_to_seats(seats, |seat| write(seat, event));
    }

    /// Includes these seats in the next [`FanoutWriter::write_offsets`].
    pub(super) fn request_offsets(&mut self, seats: &[Arc<Seat>]) {
        for seat in seats {
            if !seat.wants_offsets() {
                continue;
            }
            let is_newly_stale = seat.mark_offset_stale();
            if is_newly_stale {
                self.stale_offsets.push(seat.clone());
            }
        }
    }

    /// If any of the held events is a message, flushes all of them.
    pub fn flush_messages(&mut self) {
        if self.held_message_bytes > 0 {
            self.flush();
        }
    }

    pub fn flush(&mut self) {
        let holding = std::mem::take(&mut self.holding);
        let mut last_burst = BurstCache::default();
        self.held_message_bytes = 0;
        self.write_to_seats(holding, |seat| seat.flush_sharing_burst(&mut last_burst));
    }
}
