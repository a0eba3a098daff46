//! The last message and the unread counts of a room at an earlier position, for the event that has this position.
//!
//! Later messages are left out, because a client counts them when they arrive. Later deletions and read marks are included.
//! That does no harm, because their own events bring a new summary.

use super::read_marks::UNREAD_MAX;
use crate::{
    command::{EntryHead, Namespace, Position, Room, RoomEntry, User},
    keys::Table,
    state::State,
};

/// Largest number of messages that are read for the counts of one call.
const UNREAD_SCAN_MESSAGES_MAX: usize = 1000;

impl State {
    /// The room's newest message up to a position, in its present form.
    pub fn last_message_at(&self, ns: &Namespace, room: &Room, upto: Position) -> Option<RoomEntry> {
        let head = self.entry_heads_before(ns, room, Position(upto.0 + 1)).find(EntryHead::is_message)?;
        self.message(ns, room, head.position)
    }

    /// The [unread count](State::unread_count) of each user up to a position. All users share one scan of the history. A count
    /// is `None` if the user has sent so many messages after its read mark that the scan has ended too early.
    pub fn unread_counts_at(&self, ns: &Namespace, room: &Room, upto: Position, users: &[&User]) -> Vec<Option<usize>> {
        let floors: Vec<Position> = users.iter().map(|user| self.unread_floor(ns, user, room)).collect();
        let lowest = floors.iter().copied().min().unwrap_or(upto);
        let mut counts = vec![Some(0); users.len()];
        let mut unfinished: Vec<usize> = (0..users.len()).collect();
        for (scanned, head) in self.live_messages_newest_first(ns, room, lowest, upto).enumerate() {
            unfinished.retain(|&index| head.position > floors[index] && counts[index] < Some(UNREAD_MAX));
            if unfinished.is_empty() || scanned == UNREAD_SCAN_MESSAGES_MAX {
                for &index in &unfinished {
                    counts[index] = None;
                }
                break;
            }
            for &index in &unfinished {
                if *users[index] != head.user {
                    counts[index] = counts[index].map(|count| count + 1);
                }
            }
        }
        counts
    }

    /// True if a message of the room was deleted after this position.
    pub fn has_deletion_after(&self, ns: &Namespace, room: &Room, after: Position) -> bool {
        self.room_rows_after::<RoomEntry>(Table::Deletions, ns, room, after).next().is_some()
    }
}
