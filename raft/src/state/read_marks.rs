//! Read marks, and the unread messages above them. Added in level 6.
//!
//! Invariants:
//! - A mark belongs to a membership, and ends with it.
//! - A mark only moves forward, and never beyond the room's newest message. So late commands do no harm, and marking is
//!   idempotent.
//! - Unread messages are counted on demand. So a message writes nothing for its readers, and the count stays right
//!   after deletions and trimming.

use serde::{Deserialize, Serialize};

use super::{State, decode_state_value_or_panic};
use crate::{
    codec,
    command::{Effect, EntryHead, Namespace, Position, ReadMark, Refusal, Reply, Room, User},
    keys::{self, Table},
};

/// Number at which the count of unread messages stops.
pub const UNREAD_MAX: usize = 100;

/// A member's read mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReadMark {
    pub message: Position,
    /// Position at which the mark was set.
    pub position: Position,
}

impl State {
    pub(super) fn set_read_marks(&mut self, marks: &[ReadMark], effects: &mut Vec<Effect>) -> Result<Reply, Refusal> {
        for mark in marks {
            let ReadMark { ns, user, room, .. } = mark;
            let Some(newest) = self.newest_message(ns, room).filter(|_| self.is_member(ns, user, room)) else {
                continue;
            };
            let message = mark.message.min(newest);
            if self.read_mark(ns, user, room) >= Some(message) {
                continue;
            }
            // Each mark needs a position of its own, also when one command sets several.
            self.position.0 += u64::from(!effects.is_empty());
            self.put_row(keys::read_mark_key(ns, user, room), &StoredReadMark { message, position: self.position });
            effects.push(Effect::Marked { position: self.position, mark: ReadMark { message, ..mark.clone() } });
        }
        Ok(Reply::Done)
    }

    /// The message up to which a member has read.
    pub fn read_mark(&self, ns: &Namespace, user: &User, room: &Room) -> Option<Position> {
        self.get_row::<StoredReadMark>(&keys::read_mark_key(ns, user, room)).map(|mark| mark.message)
    }

    /// The user's marks that were set in `(after, upto]`.
    pub(super) fn read_marks_set_in_range(
        &self,
        ns: &Namespace,
        user: &User,
        after: Position,
        upto: Position,
    ) -> Vec<(Room, StoredReadMark)> {
        let prefix = keys::per_user_key(Table::ReadMarks, ns, user);
        let marks = self.kv.scan(&prefix).filter_map(|(key, mark)| {
            Some((
                Room::new(keys::last_text_in_key(&prefix, &key)?)?,
                decode_state_value_or_panic::<StoredReadMark>(&mark),
            ))
        });
        marks.filter(|(_, mark)| after < mark.position && mark.position <= upto).collect()
    }

    /// Number of other users' messages above the user's mark, or since the join if there is no mark; at most
    /// [`UNREAD_MAX`]. Zero for a user who is not a member.
    pub fn unread_count(&self, ns: &Namespace, user: &User, room: &Room) -> usize {
        // The first message of a direct conversation has the position of both joins.
        let before_join = || self.joined_at(ns, user, room).map(|joined| Position(joined.0 - 1));
        let Some(read) = self.read_mark(ns, user, room).or_else(before_join) else { return 0 };
        let above = self.entry_heads_newest_first(ns, room).take_while(|head| head.position > read);
        above.filter(|head| head.is_message() && head.user != *user).take(UNREAD_MAX).count()
    }

    /// Position at which a member joined.
    pub fn joined_at(&self, ns: &Namespace, user: &User, room: &Room) -> Option<Position> {
        self.membership_spans(ns, user, room)?.spans.last().filter(|span| span.left.is_none()).map(|span| span.joined)
    }

    /// Position of the room's newest message.
    pub fn newest_message(&self, ns: &Namespace, room: &Room) -> Option<Position> {
        self.entry_heads_newest_first(ns, room).find(EntryHead::is_message).map(|head| head.position)
    }

    /// The room's history, newest first. Texts are not decoded.
    fn entry_heads_newest_first(&self, ns: &Namespace, room: &Room) -> impl Iterator<Item = EntryHead> {
        let (rows, end) = (
            keys::room_entries_key_prefix(Table::History, ns, room),
            keys::room_entry_key(Table::History, ns, room, Position(u64::MAX)),
        );
        // The first byte of a value is its format.
        self.kv.scan_back(&rows, &end).filter_map(|(_, value)| codec::decode_leading_fields(value.get(1..)?).ok())
    }
}
