//! Reads a room's summary (its last message and unread counts) as of the position of the event that will carry it.
//!
//! Later messages are left out, because a client counts them as they arrive. Later deletions and read marks are
//! included, which is harmless because their events bring a new summary.

use super::read_marks::UNREAD_MAX;
use crate::{
    command::{EntryHead, Namespace, Position, Room, RoomEntry, User},
    keys::Table,
    state::State,
};

/// Maximum number of messages that one call reads for the counts.
const UNREAD_SCAN_MESSAGES_MAX: usize = 1000;

impl State {
    /// The room's newest message up to a position, in its current form.
    pub fn last_message_at(&self, ns: &Namespace, room: &Room, upto: Position) -> Option<RoomEntry> {
        let head = self.entry_heads_before(ns, room, Position(upto.0 + 1)).find(EntryHead::is_message)?;
        self.message(ns, room, head.position)
    }

    /// Each user's [unread count](State::unread_count) up to a position, from one shared scan of the history. A count
    /// is `None` if the user sent so many messages after its read mark that the scan hit its limit first.
    pub fn unread_counts_at(&self, ns: &Namespace, room: &Room, upto: Position, users: &[&User]) -> Vec<Option<usize>> {
        let read_up_to: Vec<Position> = users.iter().map(|user| self.unread_floor(ns, user, room)).collect();
        let lowest = read_up_to.iter().copied().min().unwrap_or(upto);
        let mut counts = vec![Some(0); users.len()];
        let mut unfinished_users: Vec<usize> = (0..users.len()).collect();
        for (scanned, head) in self.live_messages_newest_first(ns, room, lowest, upto).enumerate() {
            // A count is finished once the scan has reached the user's last read message, or the cap.
            unfinished_users.retain(|&index| {
                head.position > read_up_to[index] && counts[index].is_some_and(|count| count < UNREAD_MAX)
            });
            if unfinished_users.is_empty() {
                break;
            }
            if scanned == UNREAD_SCAN_MESSAGES_MAX {
                for &index in &unfinished_users {
                    counts[index] = None;
                }
                break;
            }
            for &index in &unfinished_users {
                let is_own_message = *users[index] == head.user;
                if !is_own_message && let Some(count) = &mut counts[index] {
                    *count += 1;
                }
            }
        }
        counts
    }

    pub fn has_deletion_after(&self, ns: &Namespace, room: &Room, after: Position) -> bool {
        self.room_rows_after::<RoomEntry>(Table::Deletions, ns, room, after).next().is_some()
    }
}
