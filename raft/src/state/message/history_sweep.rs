//! The sweep, a command that trims idle rooms by age or to a lowered size limit, and the scan that finds such rooms.
//! It trims a room's three lists: its history, member events and deletions. A room is deleted with its last entry.
//!
//! Invariants since level 6:
//! - A room keeps its newest message while it has a member, so that state stored in that message survives idle periods.
//! - A direct conversation keeps its newest message only while both users are members. Once one has left, it is deleted
//!   when its last message expires.
//! - A room is *stale* (due for a sweep) only if a sweep would change it, or the leader would propose sweeps forever.

use std::ops::Bound;

use super::history_trim::HistoryTrimLimits;
use crate::{
    command::{Effect, Namespace, Position, Refusal, Reply, Room, RoomEntry, Stamp},
    keys::{self, Table, TableKeyBuilder},
    level,
    state::{
        State, decode_state_value_or_panic,
        room::room_membership::{RoomName, RoomRecord},
    },
};

const ROOM_SWEEP_ENTRIES_MAX: usize = 1000;

impl State {
    /// All rooms share a budget of [`ROOM_SWEEP_ENTRIES_MAX`] entries. The rest wait for the next sweep.
    pub(in crate::state) fn sweep_rooms(
        &mut self,
        rooms: &[(Namespace, Room)],
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let mut budget = ROOM_SWEEP_ENTRIES_MAX;
        // Collected separately, because any effect in `effects` makes the deletion of a room below take a new position,
        // and an expiry must not have that result.
        let mut expiries = Vec::new();
        for (ns, room) in rooms {
            let Some(mut record) = self.room(ns, room) else { continue };
            self.remember_who_has_written(ns, room);
            let newest_to_keep =
                if self.keeps_newest_message(ns, room, &record) { self.newest_message(ns, room) } else { None };
            let trimmed_history = self.sweep_history(ns, room, &mut record, &mut budget, newest_to_keep);
            if trimmed_history {
                // Store the record now, because removing member events reads the new floor (the last trimmed position).
                self.put_row(keys::room_row_key(ns, room), &record);
                expiries.push(Effect::Expired { ns: ns.clone(), room: room.clone(), floor: record.floor });
            }
            let trimmed_events = self.sweep_member_events(ns, room, &mut budget);
            let trimmed_deletions = self.sweep_deletions(ns, room, &mut budget);

            if self.is_abandoned_conversation(ns, room, &record) {
                self.advance_position_if_used_by(effects);
                self.delete_room(ns, room, effects)?;
            } else if trimmed_history || trimmed_events || trimmed_deletions {
                self.put_room(ns, room, &record); // Deletes the room if it is empty.
            }
        }
        effects.append(&mut expiries);
        Ok(Reply::Done)
    }

    /// Removes expired messages, and then those beyond the size limits. Returns true if it found any.
    fn sweep_history(
        &mut self,
        ns: &Namespace,
        room: &Room,
        record: &mut RoomRecord,
        budget: &mut usize,
        newest_to_keep: Option<Position>,
    ) -> bool {
        let had_expired =
            self.remove_expired_entries(ns, room, &mut record.trim_counters_mut(), budget, newest_to_keep);
        if *budget == 0 {
            return had_expired;
        }
        let Some(limits) = self.exceeded_size_limits(ns, room, record) else { return had_expired };
        self.move_member_events_out_of_history(ns, room, record);
        self.trim_to_limits(ns, room, &mut record.trim_counters_mut(), limits, budget);
        true
    }

    fn sweep_member_events(&mut self, ns: &Namespace, room: &Room, budget: &mut usize) -> bool {
        let Some(mut counts) = self.member_event_counts(ns, room) else { return false };
        let had_expired = self.remove_expired_entries(ns, room, &mut counts.trim_counters_mut(), budget, None);
        if had_expired {
            self.put_row(keys::member_event_counts_key(ns, room), &counts);
        }
        had_expired
    }

    fn sweep_deletions(&mut self, ns: &Namespace, room: &Room, budget: &mut usize) -> bool {
        let Some(mut counts) = self.room_change_counts(ns, room) else { return false };
        let had_expired = self.remove_expired_entries(ns, room, &mut counts.trim_counters_mut(), budget, None);
        if had_expired {
            self.put_room_change_counts(ns, room, &counts);
        }
        had_expired
    }

    /// Returns the size limits if the history exceeds them. A room with edits may keep twice the bytes, because an edit
    /// can lengthen a message but never trims the history.
    pub(in crate::state) fn exceeded_size_limits(
        &self,
        ns: &Namespace,
        room: &Room,
        record: &RoomRecord,
    ) -> Option<HistoryTrimLimits> {
        let may_have_grown_by_edits =
            record.bytes > self.limits.history_bytes && self.room_change_counts(ns, room).is_some();
        let bytes_factor = if may_have_grown_by_edits { 2 } else { 1 };
        let limits = self.history_trim_limits(Table::History).size_limits_only(bytes_factor);
        let is_exceeded = !limits.is_satisfied_by(&record.clone().trim_counters_mut());
        (is_exceeded && self.cluster_supports(level::BOUNDED_TRIM)).then_some(limits)
    }

    /// True if a room may need several sweeps, because it is too large or has more expired entries than one removes.
    pub(crate) fn has_sweep_backlog(&self, ns: &Namespace, room: &Room) -> bool {
        let Some(record) = self.room(ns, room) else { return false };
        let entries = self.room_rows_after::<RoomEntry>(Table::History, ns, room, record.floor);
        let limits = self.history_trim_limits(Table::History);
        let mut expired = entries.take_while(|entry| limits.is_too_old(entry.at));
        if record.entries <= ROOM_SWEEP_ENTRIES_MAX as u64 {
            return false;
        }
        self.exceeded_size_limits(ns, room, &record).is_some() || expired.nth(ROOM_SWEEP_ENTRIES_MAX).is_some()
    }

    /// Scans `limit` rooms after a name. Returns those that need a sweep, and a cursor if there may be more.
    pub fn stale_rooms(&self, after: Option<&RoomName>, limit: usize) -> (Vec<RoomName>, Option<RoomName>) {
        self.stale_rooms_at(self.clock, after, limit)
    }

    /// Like [`State::stale_rooms`], but at the time `stamp`, because the state's clock stands still in an idle cluster.
    pub(crate) fn stale_rooms_at(
        &self,
        stamp: Stamp,
        after: Option<&RoomName>,
        limit: usize,
    ) -> (Vec<RoomName>, Option<RoomName>) {
        let clock = self.clock_after_stamp(stamp);
        let prefix = TableKeyBuilder::new(Table::Rooms).finish();
        let from = after.map(|(ns, room)| keys::room_row_key(ns, room));
        let from = from.as_deref().map_or(Bound::Included(prefix.as_slice()), Bound::Excluded);
        let mut stale = Vec::new();
        let mut last = None;
        let mut scanned = 0;
        for (key, value) in self.kv.scan_from(&prefix, from).take(limit) {
            scanned += 1;
            let Some((ns, room)) = keys::split_key_into_two_texts(&key[prefix.len()..]) else { continue };
            let (Some(ns), Some(room)) = (Namespace::new(ns), Room::new(room)) else { continue };
            let record: RoomRecord = decode_state_value_or_panic(&value);
            if self.is_room_stale(&ns, &room, &record, clock) {
                stale.push((ns.clone(), room.clone()));
            }
            last = Some((ns, room));
        }
        let cursor = if scanned == limit { last } else { None };
        (stale, cursor)
    }

    fn is_room_stale(&self, ns: &Namespace, room: &Room, record: &RoomRecord, clock: Stamp) -> bool {
        let has_expired = |table, entries: u64, oldest: Stamp| {
            entries > 0 && self.history_trim_limits_at(table, clock).is_too_old(oldest)
        };
        let events = self.member_event_counts(ns, room).unwrap_or_default();
        let changes = self.room_change_counts(ns, room).unwrap_or_default();
        let has_expired_history = has_expired(Table::History, record.entries, record.oldest)
            && !self.begins_with_kept_message(ns, room, record);
        has_expired_history
            || has_expired(Table::MemberEvents, events.entries, events.oldest)
            || has_expired(Table::Deletions, changes.deletions, changes.oldest)
            || self.exceeded_size_limits(ns, room, record).is_some()
            || self.is_abandoned_conversation(ns, room, record)
    }

    /// True if the oldest entry is the message that the room keeps, so that a sweep would remove nothing.
    fn begins_with_kept_message(&self, ns: &Namespace, room: &Room, record: &RoomRecord) -> bool {
        let oldest = || self.room_rows_after::<RoomEntry>(Table::History, ns, room, record.floor).next();
        self.keeps_newest_message(ns, room, record)
            && (record.entries == 1 || oldest().map(|entry| entry.position) == self.newest_message(ns, room))
    }

    fn keeps_newest_message(&self, ns: &Namespace, room: &Room, record: &RoomRecord) -> bool {
        if !self.cluster_supports(level::KEEP_NEWEST_MESSAGE) {
            return false;
        }
        let members_needed = if self.conversation(ns, room).is_some() { 2 } else { 1 };
        record.members >= members_needed
    }

    /// True for a conversation that one of its users has left, and that contains neither a message nor a deletion.
    fn is_abandoned_conversation(&self, ns: &Namespace, room: &Room, record: &RoomRecord) -> bool {
        record.members < 2
            && record.entries == 0
            && self.conversation(ns, room).is_some()
            && self.room_change_counts(ns, room).is_none_or(|changes| changes.deletions == 0)
    }
}
