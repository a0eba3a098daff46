//! Replays the edits and reactions that a session has missed.

use super::{PositionRange, ReplayBudget};
use crate::{
    command::{MessageChange, Namespace, Position, Room, User},
    state::{State, message::message_changes::RoomChanges},
};

impl State {
    /// The edits and reactions in `(after, upto]` as `reader` sees them; `None` if any are missing or over budget.
    ///
    /// The index has only each message's last reaction. If that is after `upto`, it may hide missed ones, so it is
    /// included too, at `upto`. Its live event would not suffice, because it lists no other reader's own emojis.
    pub(super) fn replay_edits_and_reactions(
        &self,
        ns: &Namespace,
        room: &Room,
        record: &RoomChanges,
        PositionRange { after, upto }: PositionRange,
        reader: &User,
        budget: &mut ReplayBudget,
    ) -> Option<Vec<(Position, MessageChange)>> {
        if record.trimmed_edit > after {
            return None;
        }
        let mut missed = Vec::new();
        let mut remaining = *budget;
        for (position, message) in self.change_index_after(ns, room, after).filter(|(_, message)| *message <= upto) {
            let changes = self.merged_message_changes(ns, room, message);
            let reactions = changes.reactions_for_reader(Some(reader));
            let is_edit = position == changes.edited;
            if is_edit && position > upto {
                continue;
            }
            let change = if is_edit {
                MessageChange::Edited { message: self.message(ns, room, message)?, reactions }
            } else {
                MessageChange::Reacted { message, reactions, cause: None }
            };
            remaining.spend(1, change.bytes()).ok()?;
            missed.push((position.min(upto), change));
        }
        *budget = remaining;
        Some(missed)
    }
}
