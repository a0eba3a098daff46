//! Rooms and their members: joining, leaving, and the room's record, which exists while anything is left in the room.
//!
//! A membership is stored as a *span* of positions, which tells a replay what the user may see. A room's *member
//! events* announce joins and leaves; large rooms and conversations have none, so only the user itself is notified.
//! A *grant* lets a user's sessions use a room without an access right (see `user::moderation`).
//!
//! Each step of a join wraps the next: `join_room_as_member` checks a client's rights, `add_member` announces changes
//! of visibility in a conversation, `begin_membership` counts and announces the join, and `add_membership_rows` stores
//! it. A leave goes through `leave_room_as_member`, `remove_member` and `end_membership` in the same way.

use serde::{Deserialize, Serialize};

use crate::{
    access::Action,
    command::{
        Effect, Namespace, Position, Refusal, Reply, Room, RoomEntryBody, SessionEpoch, Stamp, User, UserChange,
    },
    disk::kv::KeyBytes,
    keys::{self, Table},
    level,
    state::{State, name_set::NameSet},
};

const KEPT_SPANS_MAX: usize = 2;
/// Name of the row with the highest [`RoomRecord::floor`] among all deleted rooms.
const DELETED_ROOMS_FLOOR_ROW: &str = "swept";

/// A room's counters, and the start of its history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomRecord {
    pub members: u64,
    /// Number of sessions that *entered* the room: they receive its messages without making their user a member.
    pub entered: u64,
    /// Number of entries in the history. In data from older levels, this includes tombstones, joins and leaves.
    pub entries: u64,
    pub bytes: u64,
    /// Position of the last entry that was trimmed. All later ones are kept, except those that an operator deleted.
    pub floor: Position,
    /// Time of the oldest entry.
    pub oldest: Stamp,
}

pub type RoomName = (Namespace, Room);

/// One membership, from the position of its join to that of its leave, inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipSpan {
    pub joined: Position,
    pub left: Option<Position>,
}

/// When a user was a member of a room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipSpans {
    pub spans: Vec<MembershipSpan>,
    /// A replay from below this position would be incomplete, because it needs an older span that was dropped.
    pub dropped: Position,
}

impl MembershipSpans {
    pub fn is_member(&self) -> bool {
        self.spans.last().is_some_and(|span| span.left.is_none())
    }

    pub(in crate::state) fn contains(&self, at: Position) -> bool {
        self.spans.iter().any(|span| span.joined <= at && span.left.is_none_or(|left| at <= left))
    }
}

impl State {
    pub(in crate::state) fn join_room_as_member(
        &mut self,
        by: &SessionEpoch,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_if_allowed(by, room, Action::Join)?;
        self.unsilence_room(&session, room, effects);
        // A session that has left a granted room gets the grant back when it rejoins.
        if self.has_rejoin_right(&session, room) {
            self.grant_membership(&session.ns, &session.user, room, effects)
        } else {
            self.add_member(&session.ns, &session.user, room, effects)
        }
    }

    pub(in crate::state) fn add_member(
        &mut self,
        ns: &Namespace,
        user: &User,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        self.with_visibility_notices(ns, room, effects, |state, effects| {
            state.begin_membership(ns, user, room, effects)
        })
    }

    pub(super) fn begin_membership(
        &mut self,
        ns: &Namespace,
        user: &User,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let is_new = self.add_membership_rows(ns, user, room, self.position, effects)?;
        if !is_new {
            return Ok(Reply::Joined { count: self.room(ns, room).map_or(0, |record| record.members) });
        }
        let record =
            self.record_member_event(ns, room, user, RoomEntryBody::Joined, |record| record.members += 1, effects);
        if !self.has_member_events(ns, room, record.members) {
            self.publish_user_event(ns, user, UserChange::Joined(self.member_room(ns, user, room)), effects);
        }
        let members_before = record.members - 1;
        effects.extend(self.receipts_switch(ns, room, user, members_before, record.members));
        Ok(Reply::Joined { count: record.members })
    }

    /// Stores a membership that began at `joined`; the caller updates the room's count. Returns false if the user is
    /// already a member.
    pub(in crate::state) fn add_membership_rows(
        &mut self,
        ns: &Namespace,
        user: &User,
        room: &Room,
        joined: Position,
        effects: &mut Vec<Effect>,
    ) -> Result<bool, Refusal> {
        let is_new = match self.conversation(ns, room) {
            Some(conversation) if !conversation.has_user(user) => return Err(Refusal::Forbidden),
            Some(_) => self.add_user_conversation(ns, user, room, effects),
            None => self.add_joined_room(ns, user, room)?,
        };
        if !is_new {
            return Ok(false);
        }
        let mut membership = self.take_former_membership_spans(ns, user, room);
        if membership.spans.len() == KEPT_SPANS_MAX {
            let oldest = membership.spans.remove(0);
            membership.dropped = membership.dropped.max(self.span_replay_floor(ns, room, &oldest));
        }
        membership.spans.push(MembershipSpan { joined, left: None });
        self.put_new_row(keys::room_member_key(ns, room, user), &membership);
        self.count_membership_change(ns, user, room, 1);
        effects.push(Effect::Member { ns: ns.clone(), user: user.clone(), room: room.clone(), joined: true });
        Ok(true)
    }

    /// Returns false if the room was already in the user's list.
    fn add_joined_room(&mut self, ns: &Namespace, user: &User, room: &Room) -> Result<bool, Refusal> {
        enum NotAdded {
            AlreadyListed,
            ListFull,
        }

        let rooms_max = self.limits.rooms_per_user;
        let add = |rooms: &mut NameSet| {
            if rooms.contains(room.as_str()) {
                return Err(NotAdded::AlreadyListed);
            }
            if rooms.len() >= rooms_max {
                return Err(NotAdded::ListFull);
            }
            rooms.insert(room.as_str());
            Ok(())
        };
        match self.update_row(keys::joined_rooms_key(ns, user), |_| NameSet::default(), add) {
            Ok(()) => Ok(true),
            Err(NotAdded::AlreadyListed) => Ok(false),
            Err(NotAdded::ListFull) => Err(Refusal::TooManyRooms),
        }
    }

    /// Deletes the user's side of a membership. The caller deletes the room's side, which is its member row.
    pub(in crate::state) fn remove_room_from_user_rows(&mut self, ns: &Namespace, user: &User, room: &Room) {
        if self.conversation(ns, room).is_some() {
            self.remove_user_conversation(ns, user, room);
        } else {
            self.delete_membership_grant(ns, user, room);
            let mut rooms = self.joined_rooms(ns, user);
            rooms.remove(room.as_str());
            self.put_set_or_delete_empty(keys::joined_rooms_key(ns, user), &rooms);
        }
        self.count_membership_change(ns, user, room, -1);
        self.kv.delete(&keys::read_mark_key(ns, user, room));
        self.delete_unused_user_rows(ns, user);
    }

    fn take_former_membership_spans(&mut self, ns: &Namespace, user: &User, room: &Room) -> MembershipSpans {
        let has_no_rows = |prefix: &KeyBytes| self.kv.scan(prefix).next().is_none();
        if self.never_left_cache.has_never_left(keys::former_member_key_prefix(ns, user), has_no_rows) {
            return MembershipSpans::default();
        }
        let row = keys::former_member_key(ns, user, room);
        let spans = self.get_row(&row);
        if spans.is_some() {
            self.kv.delete(&row);
        }
        spans.unwrap_or_default()
    }

    pub(in crate::state) fn leave_room_as_member(
        &mut self,
        by: &SessionEpoch,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let mut session = self.session_at_epoch(by)?;
        // Since level 3, leaving also undoes this session's `Enter`, so that it receives nothing more from the room.
        let exited = self.cluster_supports(level::SESSION_ONLY) && self.exit_if_entered(&mut session, room, effects);
        if !self.is_member(&session.ns, &session.user, room) {
            return if exited { Ok(Reply::Done) } else { Err(Refusal::NotMember) };
        }
        self.add_rejoin_right(&session, room);
        self.remove_member(&session.ns, &session.user, room, effects);
        Ok(Reply::Done)
    }

    pub(in crate::state) fn remove_member(
        &mut self,
        ns: &Namespace,
        user: &User,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) {
        self.with_visibility_notices(ns, room, effects, |state, effects| state.end_membership(ns, user, room, effects));
    }

    fn end_membership(&mut self, ns: &Namespace, user: &User, room: &Room, effects: &mut Vec<Effect>) {
        let member_key = keys::room_member_key(ns, room, user);
        let Some(mut membership) = self.get_row::<MembershipSpans>(&member_key) else { return };
        if let Some(span) = membership.spans.last_mut() {
            span.left = Some(self.position);
            self.record_own_leave(ns, user, room, span, effects);
        }

        // Move the spans to a former member's row, and index the leave so that trimming can drop them later.
        self.kv.delete(&member_key);
        self.never_left_cache.record_leave(&keys::former_member_key_prefix(ns, user));
        self.put_row(keys::former_member_key(ns, user, room), &membership);
        self.put_row(keys::leave_index_key(ns, room, self.position), user);
        self.remove_room_from_user_rows(ns, user, room);

        let record =
            self.record_member_event(ns, room, user, RoomEntryBody::Left, |record| record.members -= 1, effects);
        effects.push(Effect::Member { ns: ns.clone(), user: user.clone(), room: room.clone(), joined: false });
        let members_before = record.members + 1;
        effects.extend(self.receipts_switch(ns, room, user, members_before, record.members));

        // The `Member` effect takes the grant from the user's seats, but those that entered a conversation need it.
        if record.entered > 0 && self.conversation(ns, room).is_some() {
            effects.push(Effect::Granted { ns: ns.clone(), user: user.clone(), room: room.clone() });
        }
    }

    /// Records a leave in the user's events.
    fn record_own_leave(
        &mut self,
        ns: &Namespace,
        user: &User,
        room: &Room,
        span: &MembershipSpan,
        effects: &mut Vec<Effect>,
    ) {
        let has_member_events = self.has_member_events(ns, room, self.room_record_or_new(ns, room).members);
        let leave_event = |last_message: Position| UserChange::Left {
            room: self.member_room(ns, user, room),
            joined: span.joined,
            last_message,
            is_room_deleted: false,
        };
        if has_member_events {
            // The room announces the leave and keeps the span, so the event is only stored, without a last message.
            let left = leave_event(Position(0));
            self.store_user_event(ns, user, left);
        } else {
            // The room drops the span at once, so a replay needs the event to find the span's messages.
            let left = leave_event(self.span_replay_floor(ns, room, span));
            self.publish_user_event(ns, user, left, effects);
        }
    }

    pub(super) fn deleted_rooms_floor(&self) -> Position {
        self.get_row(&keys::meta_row_key(DELETED_ROOMS_FLOOR_ROW)).unwrap_or_default()
    }

    pub(in crate::state) fn room_record_or_new(&self, ns: &Namespace, room: &Room) -> RoomRecord {
        self.room(ns, room).unwrap_or_else(|| self.new_room_record())
    }

    /// The room may have existed before, so it inherits the highest floor of all deleted rooms.
    pub(in crate::state) fn new_room_record(&self) -> RoomRecord {
        RoomRecord { floor: self.deleted_rooms_floor(), ..RoomRecord::default() }
    }

    pub(in crate::state) fn update_room(&mut self, ns: &Namespace, room: &Room, change: impl FnOnce(&mut RoomRecord)) {
        let mut record = self.room_record_or_new(ns, room);
        change(&mut record);
        self.put_room(ns, room, &record);
    }

    /// Stores the record. If nothing is left in the room, deletes it instead, and raises the floor of deleted rooms.
    pub(in crate::state) fn put_room(&mut self, ns: &Namespace, room: &Room, record: &RoomRecord) {
        let has_member_event_rows = || self.member_event_counts(ns, room).is_some_and(|events| events.entries > 0);
        if record.members > 0 || record.entered > 0 || record.entries > 0 || has_member_event_rows() {
            return self.put_row(keys::room_row_key(ns, room), record);
        }
        let changes = self.room_change_counts(ns, room).unwrap_or_default();
        let has_tombstones_or_data = changes.deletions > 0 || self.room_data(ns, room).json.is_some();
        let has_restrictions =
            || self.history_hidden_since(ns, room).is_some() || self.mutes_after(ns, room, None).next().is_some();
        if has_tombstones_or_data || has_restrictions() {
            return self.put_row(keys::room_row_key(ns, room), record);
        }
        self.delete_room_records(ns, room);
        let floor = record.floor.max(changes.floor);
        if floor > self.deleted_rooms_floor() {
            self.put_row(keys::meta_row_key(DELETED_ROOMS_FLOOR_ROW), &floor);
        }
    }

    /// Deletes the rows of a room whose history, member events and deletions are already gone.
    pub(in crate::state) fn delete_room_records(&mut self, ns: &Namespace, room: &Room) {
        for table in [
            Table::Rooms,
            Table::MemberEventCounts,
            Table::RoomChanges,
            Table::DeletedMemberEvents,
            Table::RoomData,
            Table::HiddenHistories,
            Table::RoomOrigins,
        ] {
            self.kv.delete(&keys::per_room_key(table, ns, room));
        }
        for table in [Table::History, Table::MemberEvents, Table::Deletions] {
            self.oldest_cache.invalidate(&keys::room_entries_key_prefix(table, ns, room));
        }
        self.kv.delete(&keys::audience_row_key(ns, keys::Audience::ChatRoom(room)));
        self.online_counts.forget(ns, room);
        self.delete_trimmed_authors(ns, room);
        self.delete_import_rows(ns, room);
        self.delete_conversation(ns, room);
    }
}
