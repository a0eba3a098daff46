//! Read marks, which record how far each member has read, and the unread counts derived from them. Added in level 6.
//!
//! Invariants:
//! - A mark belongs to a membership, and ends with it.
//! - A mark only moves forward, and never past the newest message, so marking is idempotent and late marks do no harm.
//! - Unread messages are counted on demand, so a message writes nothing for its readers, and the count stays correct
//!   after deletions and trimming.

use serde::{Deserialize, Serialize};

use crate::{
    access::RECEIPT_MEMBERS_MAX,
    codec,
    command::{Effect, EntryHead, Namespace, Position, ReadMark, Refusal, Reply, Room, User},
    keys::{self, Table},
    level,
    state::{State, decode_state_value_or_panic},
};

/// Unread counts are capped at this number.
pub const UNREAD_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReadMark {
    pub message: Position,
    /// Position of the command that set the mark.
    pub position: Position,
}

impl State {
    pub(in crate::state) fn set_read_marks(
        &mut self,
        marks: &[ReadMark],
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        for mark in marks {
            let ReadMark { ns, user, room, .. } = mark;
            let Some(newest) = self.newest_message(ns, room) else { continue };
            if !self.is_member(ns, user, room) {
                continue;
            }
            let message = mark.message.min(newest);
            if self.read_mark(ns, user, room).is_some_and(|current| current >= message) {
                continue;
            }
            self.advance_position_if_used_by(effects);
            self.move_read_mark(ReadMark { message, ..mark.clone() }, effects);
        }
        Ok(Reply::Done)
    }

    /// Stores a member's mark at the current position, and notifies everyone who can see it.
    pub(in crate::state) fn move_read_mark(&mut self, mark: ReadMark, effects: &mut Vec<Effect>) {
        let ReadMark { ns, user, room, message } = &mark;
        let position = self.position;
        self.put_row(keys::read_mark_key(ns, user, room), &StoredReadMark { message: *message, position });
        self.activity_cache.invalidate(ns, room);
        if self.has_receipts(ns, room) && self.is_visible_in(ns, room, user) {
            effects.push(Effect::Receipt { position, mark: mark.clone() });
        }
        effects.push(Effect::Marked { position, mark });
    }

    /// The last message that a member has read.
    pub fn read_mark(&self, ns: &Namespace, user: &User, room: &Room) -> Option<Position> {
        self.get_row::<StoredReadMark>(&keys::read_mark_key(ns, user, room)).map(|mark| mark.message)
    }

    /// True if the room is small enough for *receipts*, which show a member's mark to the others.
    pub fn has_receipts(&self, ns: &Namespace, room: &Room) -> bool {
        let is_small = || self.room(ns, room).is_some_and(|record| record.members <= self.receipt_members_max());
        self.cluster_supports(level::RECEIPTS) && (is_small() || self.conversation(ns, room).is_some())
    }

    fn receipt_members_max(&self) -> u64 {
        RECEIPT_MEMBERS_MAX.min(self.limits.presence_limit)
    }

    /// The effect to emit if `user`'s join or leave has taken the room across the member limit for receipts.
    pub(in crate::state) fn receipts_switch(
        &self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        members_before: u64,
        members: u64,
    ) -> Option<Effect> {
        // The counts differ by one, so the limit is crossed exactly if the lower count is at the limit.
        let has_crossed = self.cluster_supports(level::RECEIPTS)
            && members_before.min(members) == self.receipt_members_max()
            && self.conversation(ns, room).is_none();
        has_crossed.then(|| Effect::ReceiptsSwitched {
            ns: ns.clone(),
            room: room.clone(),
            user: user.clone(),
            members,
        })
    }

    /// A user's mark, if the other members may see it.
    pub fn visible_read_mark(&self, ns: &Namespace, room: &Room, user: &User) -> Option<StoredReadMark> {
        let mark = self.get_row(&keys::read_mark_key(ns, user, room))?;
        self.is_visible_in(ns, room, user).then_some(mark)
    }

    pub(in crate::state) fn read_marks_set_in_range(
        &self,
        ns: &Namespace,
        user: &User,
        after: Position,
        upto: Position,
    ) -> Vec<(Room, StoredReadMark)> {
        let prefix = keys::per_user_key(Table::ReadMarks, ns, user);
        let marks = self.kv.scan(&prefix).filter_map(|(key, mark)| {
            let room = Room::new(keys::last_text_in_key(&prefix, &key)?)?;
            Some((room, decode_state_value_or_panic::<StoredReadMark>(&mark)))
        });
        marks.filter(|(_, mark)| after < mark.position && mark.position <= upto).collect()
    }

    /// Number of unread messages, up to [`UNREAD_MAX`]: those that others sent after the user's join and its mark.
    /// Imported messages never count, and a non-member has none.
    pub fn unread_count(&self, ns: &Namespace, user: &User, room: &Room) -> usize {
        self.unread_messages(ns, user, room).take(UNREAD_MAX).count()
    }

    /// Messages after this position are unread. For a non-member, it is beyond all messages.
    pub(in crate::state) fn unread_floor(&self, ns: &Namespace, user: &User, room: &Room) -> Position {
        // Start just before the join: below level 8, a conversation's first message shares the joins' position.
        let before_join = self.joined_at(ns, user, room).map_or(Position(u64::MAX), |joined| Position(joined.0 - 1));
        self.read_mark(ns, user, room).unwrap_or_default().max(before_join)
    }

    pub(in crate::state) fn unread_messages(
        &self,
        ns: &Namespace,
        user: &User,
        room: &Room,
    ) -> impl Iterator<Item = EntryHead> {
        let floor = self.unread_floor(ns, user, room);
        self.live_messages_newest_first(ns, room, floor, self.position).filter(move |head| head.user != *user)
    }

    /// The messages in `(after, upto]` that were not imported.
    pub(super) fn live_messages_newest_first(
        &self,
        ns: &Namespace,
        room: &Room,
        after: Position,
        upto: Position,
    ) -> impl Iterator<Item = EntryHead> {
        let heads_in_range = move |(start, end): (Position, Position)| {
            self.entry_heads_before(ns, room, Position(end.0 + 1)).take_while(move |head| head.position > start)
        };
        let heads = self.live_ranges(ns, room, after, upto).into_iter().rev().flat_map(heads_in_range);
        heads.filter(EntryHead::is_message)
    }

    /// Position of a current member's join.
    pub fn joined_at(&self, ns: &Namespace, user: &User, room: &Room) -> Option<Position> {
        self.membership_spans(ns, user, room)?.spans.last().filter(|span| span.left.is_none()).map(|span| span.joined)
    }

    pub fn newest_message(&self, ns: &Namespace, room: &Room) -> Option<Position> {
        self.newest_message_head(ns, room).map(|head| head.position)
    }

    #[doc(hidden)]
    pub fn newest_message_head(&self, ns: &Namespace, room: &Room) -> Option<EntryHead> {
        self.entry_heads_newest_first(ns, room).find(EntryHead::is_message)
    }

    /// The *heads* of the room's history: its entries without their texts.
    pub(in crate::state) fn entry_heads_newest_first(
        &self,
        ns: &Namespace,
        room: &Room,
    ) -> impl Iterator<Item = EntryHead> {
        self.entry_heads_before(ns, room, Position(u64::MAX))
    }

    pub(super) fn entry_heads_before(
        &self,
        ns: &Namespace,
        room: &Room,
        before: Position,
    ) -> impl Iterator<Item = EntryHead> {
        let rows = keys::room_entries_key_prefix(Table::History, ns, room);
        let end = keys::room_entry_key(Table::History, ns, room, before);
        // The first byte of a value is its format.
        self.kv.scan_back(&rows, &end).filter_map(|(_, value)| codec::decode_leading_fields(value.get(1..)?).ok())
    }
}
