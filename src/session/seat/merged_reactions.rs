//! Merges the reactions that a seat of a crowded room holds: the newest event of a message replaces the earlier one.
//!
//! Invariants:
//! - Held reactions are written before any later packet of their seat, in the order of their positions. So a client's offset
//!   never passes the last reaction to a message before the client has it, and a replay has whatever a seat held at its end.
//! - An event with `mine` is never held here, because a later one would not repeat that field.

use moim_raft::command::Position;

use super::{LiveSeatSocket, Seat, SeatGone, SeatStage, SeatWriteOutcome};
use crate::session::offsets::EventEncodings;

/// Maximum number of messages whose reactions a seat holds before it writes them.
const MERGED_MESSAGES_MAX: usize = 64;

/// A reaction, as the other users get it.
pub(crate) struct MergeableReaction {
    pub message: Position,
    /// The event that names the user and the emoji.
    pub single: EventEncodings,
    /// The event that stands for several reactions.
    pub merged: EventEncodings,
}

impl Seat {
    /// Holds a reaction until the next packet or flush. Returns [`SeatWriteOutcome::Held`] if the seat held no other.
    pub(crate) fn merge_reaction(&self, reaction: &MergeableReaction) -> Result<SeatWriteOutcome, SeatGone> {
        if let SeatStage::Live(LiveSeatSocket { merged_reactions: held, deferred: None, .. }) = &mut *self.stage.lock()
            && held.len() < MERGED_MESSAGES_MAX
        {
            let outcome = if held.is_empty() { SeatWriteOutcome::Held } else { SeatWriteOutcome::Unchanged };
            let event = match held.iter().position(|(message, _)| *message == reaction.message) {
                Some(index) => {
                    held.remove(index);
                    &reaction.merged
                }
                None => &reaction.single,
            };
            held.push((reaction.message, self.choose_event_encoding(event).clone()));
            return Ok(outcome);
        }
        self.write_event(&reaction.single)
    }
}

impl LiveSeatSocket {
    /// Moves the held reactions to the batch. Call it before anything is added to the batch, and before the batch is written.
    pub(super) fn end_merging(&mut self) {
        self.batched_events.extend(std::mem::take(&mut self.merged_reactions).into_iter().map(|(_, event)| event));
    }
}
