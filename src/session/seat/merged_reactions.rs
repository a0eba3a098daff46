//! Merges the reactions that a seat holds in a crowded room: a message's newest reaction event replaces the previous
//! one.
//!
//! Invariants:
//! - Held reactions are written in position order, before any later packet. A client's offset thus never passes a
//!   message's last reaction before the client has it, and a replay includes whatever the seat held when it ended.
//! - An event with the `mine` field is never held, because a later event would not repeat it.

use moim_raft::command::Position;

use super::{LiveSeatSocket, Seat, SeatGone, SeatStage, SeatWriteOutcome};
use crate::session::offsets::EventEncodings;

/// A seat holds the reactions to at most this many messages before writing them.
const MERGED_MESSAGES_MAX: usize = 64;

/// A reaction, as other users receive it.
pub(crate) struct MergeableReaction {
    pub message: Position,
    /// The event that names the user and the emoji.
    pub single: EventEncodings,
    /// The event that stands for several reactions.
    pub merged: EventEncodings,
}

impl Seat {
    /// Holds a reaction until the next packet or flush. Returns [`SeatWriteOutcome::Held`] if it is the first one held.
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
    /// Call it before adding to the batch or writing it, so that the reactions keep their position.
    pub(super) fn move_reactions_to_batch(&mut self) {
        self.batched_events.extend(std::mem::take(&mut self.merged_reactions).into_iter().map(|(_, event)| event));
    }
}
