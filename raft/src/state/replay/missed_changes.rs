//! The part of a replay that consists of edits and reactions.

use super::{PositionRange, ReplayBudget};
use crate::{
    command::{MessageChange, Namespace, Position, Room, User},
    state::{State, message::message_changes::RoomChanges},
};

impl State {
    /// The edits and reactions in `(after, upto]`, as `reader` gets them; `None` if some are missing or exceed the budget.
    ///
    /// A reaction after `upto` has replaced the index row of the earlier ones, and its live event has `mine` only for its own
    /// user. So such a message is included too, at `upto`.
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
        let mut found = Vec::new();
        let mut remaining = *budget;
        for (position, message) in self.change_index_after(ns, room, after).filter(|(_, message)| *message <= upto) {
            let changes = self.merged_message_changes(ns, room, message);
            let reactions = changes.reactions_for_reader(Some(reader));
            let change = match position == changes.edited {
                true if position > upto => continue,
                true => MessageChange::Edited { message: self.message(ns, room, message)?, reactions },
                false => MessageChange::Reacted { message, reactions, cause: None },
            };
            remaining.spend(1, change.bytes()).ok()?;
            found.push((position.min(upto), change));
        }
        *budget = remaining;
        Some(found)
    }
}
