//! Member events: the entries that record a join or a leave.
//!
//! Since level 3, they are stored separately from the room's messages, so that they never evict a message. Below level
//! 3, they are ordinary history entries.
//!
//! Invariants from level 3 on:
//! - A room has a [`MemberEventCounts`] record from its first join on. An older room gets one when a member joins or
//!   leaves, or when its history must be trimmed. From then on, its history holds no member events.
//! - A room with more members than `presence_limit` neither sends nor stores member events, because their number would
//!   grow with the square of its size. Neither does a direct conversation.
//! - A membership *span* (from join to leave) is kept as long as its leave event. Dropping it makes a replay incomplete
//!   only if a message was sent during it. Since level 8, the user's events keep the spans of rooms without member
//!   events.

use std::convert::Infallible;

use serde::{Deserialize, Serialize};

use super::room_membership::{MembershipSpan, RoomRecord};
use crate::{
    command::{Effect, Namespace, Position, Room, RoomEntry, RoomEntryBody, Stamp, User},
    disk::kv::KeyBytes,
    keys::{self, Table},
    level,
    state::{State, decode_state_value_or_panic},
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberEventCounts {
    pub entries: u64,
    pub bytes: u64,
    /// Position of the last event that was trimmed. All later ones are kept.
    pub floor: Position,
    /// Time of the oldest event.
    pub oldest: Stamp,
}

impl State {
    /// Applies `change` to the room's record for a join or leave. If the room has member events, stores and sends one.
    pub(super) fn record_member_event(
        &mut self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        what: RoomEntryBody,
        change: impl Fn(&mut RoomRecord),
        effects: &mut Vec<Effect>,
    ) -> RoomRecord {
        if !self.cluster_supports(level::MEMBER_EVENTS) {
            return self.append_room_entry(ns, room, user, what, change, effects);
        }
        let counts_key = keys::member_event_counts_key(ns, room);
        if !self.kv.has(&counts_key) {
            let mut record = self.room_record_or_new(ns, room);
            self.move_member_events_out_of_history(ns, room, &mut record);
            self.put_row(keys::room_row_key(ns, room), &record);
        }

        let Ok((peak_members, record)) =
            self.update_row(keys::room_row_key(ns, room), State::new_room_record, |record| {
                let members_before = record.members;
                change(record);
                Ok::<_, Infallible>((members_before.max(record.members), record.clone()))
            });
        if !self.has_member_events(ns, room, peak_members) {
            if what == RoomEntryBody::Left {
                // Without a leave event, the span is dropped at once. `put_room` deletes the room if it is empty.
                self.drop_ended_membership_spans(ns, room, user, self.position..=self.position);
                self.put_room(ns, room, &record);
            }
            return record;
        }

        let entry = RoomEntry { position: self.position, at: self.time(), user: user.clone(), what };
        self.append_member_event(ns, room, counts_key, &entry);
        effects.push(Effect::Entry { ns: ns.clone(), room: room.clone(), entry });
        record
    }

    fn append_member_event(&mut self, ns: &Namespace, room: &Room, counts_key: KeyBytes, entry: &RoomEntry) {
        self.put_new_row(keys::room_entry_key(Table::MemberEvents, ns, room, entry.position), entry);
        let limits = self.history_trim_limits(Table::MemberEvents);
        // `update_row` stores the counts only on `Ok`. If the list must be trimmed first, they come back as `Err`.
        let count_entry = |counts: &mut MemberEventCounts| {
            let mut list = counts.trim_counters_mut();
            list.count_appended_entry(entry);
            if limits.is_satisfied_by(&list) { Ok(()) } else { Err(counts.clone()) }
        };
        if let Err(mut counts) = self.update_row(counts_key.clone(), |_| MemberEventCounts::default(), count_entry) {
            self.trim_after_append(ns, room, &mut counts.trim_counters_mut());
            self.put_row(counts_key, &counts);
        }
    }

    /// True if the room is notified of a join or leave. `members` includes the user who joins or leaves.
    pub(super) fn has_member_events(&self, ns: &Namespace, room: &Room, members: u64) -> bool {
        members <= self.limits.presence_limit && self.conversation(ns, room).is_none()
    }

    /// Moves the member events out of a history from before level 3, unless that was already done. Afterwards `record`
    /// counts only messages; the caller must store it.
    pub(in crate::state) fn move_member_events_out_of_history(
        &mut self,
        ns: &Namespace,
        room: &Room,
        record: &mut RoomRecord,
    ) {
        let counts_key = keys::member_event_counts_key(ns, room);
        if self.kv.has(&counts_key) {
            return;
        }
        let mut counts = MemberEventCounts { floor: record.floor, ..MemberEventCounts::default() };
        let history = keys::room_entries_key_prefix(Table::History, ns, room);
        let entries: Vec<RoomEntry> =
            self.kv.scan(&history).map(|(_, value)| decode_state_value_or_panic(&value)).collect();
        self.oldest_cache.invalidate(&history);
        record.entries = 0;
        record.bytes = 0;
        for entry in &entries {
            if entry.what.is_member_event() {
                self.kv.delete(&keys::room_entry_key(Table::History, ns, room, entry.position));
                self.put_new_row(keys::room_entry_key(Table::MemberEvents, ns, room, entry.position), entry);
                counts.trim_counters_mut().count_appended_entry(entry);
            } else {
                record.trim_counters_mut().count_appended_entry(entry);
            }
        }
        self.put_row(counts_key, &counts);
    }

    #[doc(hidden)]
    pub fn member_event_time(&self, ns: &Namespace, room: &Room, position: Position) -> Option<Stamp> {
        self.get_row(&keys::room_entry_key(Table::MemberEvents, ns, room, position)).map(|event: RoomEntry| event.at)
    }

    /// `None` while the room's member events are still in its history.
    pub(in crate::state) fn member_event_counts(&self, ns: &Namespace, room: &Room) -> Option<MemberEventCounts> {
        self.get_row(&keys::member_event_counts_key(ns, room))
    }

    /// Number of entries that a room keeps: messages, member events and deletions.
    pub fn count_entries(&self, ns: &Namespace, room: &Room, record: &RoomRecord) -> u64 {
        let deletions = self.room_change_counts(ns, room).map_or(0, |changes| changes.deletions);
        record.entries + deletions + self.member_event_counts(ns, room).map_or(0, |events| events.entries)
    }

    /// Lowest offset that still gives a complete replay once the span `(since, until]` is dropped: the position of its
    /// last message, even if that was trimmed, or zero if it had none. Below level 3, it is `until`.
    pub(super) fn replay_floor_after_span_drop(
        &self,
        ns: &Namespace,
        room: &Room,
        since: Position,
        until: Position,
    ) -> Position {
        if !self.cluster_supports(level::MEMBER_EVENTS) {
            return until;
        }
        let rows = keys::room_entries_key_prefix(Table::History, ns, room);
        let end = keys::room_entry_key(Table::History, ns, room, Position(until.0.saturating_add(1)));
        let entries = self.kv.scan_back(&rows, &end).map(|(_, value)| decode_state_value_or_panic::<RoomEntry>(&value));
        let last_stored =
            entries.take_while(|entry| entry.position > since).find(|entry| !entry.what.is_member_event());
        // Trimmed messages cannot be inspected, so assume that the span had one at its last trimmed position.
        let last_trimmed = self.last_trimmed_position(ns, room).min(until);
        let last_message = last_stored.map_or(Position(0), |entry| entry.position).max(last_trimmed);
        if last_message > since { last_message } else { Position(0) }
    }

    pub(in crate::state) fn span_replay_floor(&self, ns: &Namespace, room: &Room, span: &MembershipSpan) -> Position {
        self.replay_floor_after_span_drop(ns, room, span.joined, span.left.unwrap_or_default())
    }

    pub(in crate::state) fn last_trimmed_position(&self, ns: &Namespace, room: &Room) -> Position {
        self.room(ns, room).map_or_else(|| self.deleted_rooms_floor(), |record| record.floor)
    }
}
