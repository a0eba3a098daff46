//! Trimming keeps each of a room's three *lists* (history, member events and deletions) within its limits.
//!
//! Invariants: a list is complete above its *floor*, the position of its last trimmed entry. An append trims what
//! exceeds the limits, but never the new entry, and since level 10 only a bounded number of entries. A sweep
//! (`history_sweep`) trims the remainder, as well as rooms without appends.
//!
//! This module also inserts and removes entries in the middle of a list. When a leave event is removed, it drops the
//! membership *span* (from a join to a leave) that this event ended.

use std::ops::{Bound, RangeInclusive};

use super::{
    message_changes::{RemovalCause, RoomChanges},
    oldest_entry_cache::{EntryTrimInfo, OLDEST_ENTRY_PREFETCH_COUNT, history_entry_bytes},
};
use crate::{
    command::{Namespace, Position, Room, RoomEntry, Stamp, User},
    disk::kv::Kv,
    keys::{self, Table},
    level,
    state::{
        State, decode_state_value_or_panic,
        room::{
            member_events::MemberEventCounts,
            room_membership::{MembershipSpan, MembershipSpans, RoomRecord},
        },
    },
};

/// These two adjust `history_size`, the limit on entries, for member events and deletions.
const MEMBER_EVENTS_KEPT_AT_MOST: u64 = 1000;
const DELETIONS_KEPT_AT_LEAST: u64 = 1000;
/// Member events only serve replays. If they stayed, so would every room that was ever visited, and its former members.
const MEMBER_EVENT_TTL_MAX_MS: u64 = 7 * 24 * 3600 * 1000;
/// Maximum number of entries that one append trims, because a lowered limit may leave millions to trim.
const APPEND_TRIM_ENTRIES_MAX: usize = 100;

/// One list of a room: its table, and its counters, which are borrowed from a record that the caller must store.
pub(in crate::state) struct HistoryTrimCounters<'a> {
    table: Table,
    entries: &'a mut u64,
    bytes: &'a mut u64,
    floor: &'a mut Position,
    /// Time of the oldest entry; zero if there is none.
    oldest: &'a mut Stamp,
}

impl RoomRecord {
    pub(in crate::state) fn trim_counters_mut(&mut self) -> HistoryTrimCounters<'_> {
        let Self { entries, bytes, floor, oldest, .. } = self;
        HistoryTrimCounters { table: Table::History, entries, bytes, floor, oldest }
    }
}

impl MemberEventCounts {
    pub(in crate::state) fn trim_counters_mut(&mut self) -> HistoryTrimCounters<'_> {
        let Self { entries, bytes, floor, oldest } = self;
        HistoryTrimCounters { table: Table::MemberEvents, entries, bytes, floor, oldest }
    }
}

impl RoomChanges {
    pub(in crate::state) fn trim_counters_mut(&mut self) -> HistoryTrimCounters<'_> {
        let Self { deletions, bytes, floor, oldest, .. } = self;
        HistoryTrimCounters { table: Table::Deletions, entries: deletions, bytes, floor, oldest }
    }
}

impl HistoryTrimCounters<'_> {
    pub(in crate::state) fn count_appended_entry(&mut self, entry: &RoomEntry) {
        if *self.entries == 0 {
            *self.oldest = entry.at;
        }
        *self.entries += 1;
        *self.bytes += history_entry_bytes(&entry.what);
    }
}

#[derive(Clone, Copy)]
pub(in crate::state) struct HistoryTrimLimits {
    entries: u64,
    bytes: u64,
    ttl_ms: u64,
    /// The time that entries' ages are measured against.
    now: Stamp,
}

impl HistoryTrimLimits {
    pub(in crate::state) fn is_satisfied_by(&self, list: &HistoryTrimCounters) -> bool {
        let is_within_size = *list.entries <= self.entries && *list.bytes <= self.bytes;
        // The newest entry stays, whatever its size, because its sender is told that it was stored.
        *list.entries <= 1 || (is_within_size && !self.is_too_old(*list.oldest))
    }

    pub(super) fn size_limits_only(self, bytes_factor: u64) -> Self {
        Self { bytes: self.bytes.saturating_mul(bytes_factor), ttl_ms: u64::MAX, ..self }
    }

    pub(super) fn is_too_old(&self, at: Stamp) -> bool {
        at.saturating_add(self.ttl_ms) < self.now
    }
}

impl State {
    pub(in crate::state) fn trim_after_append(&mut self, ns: &Namespace, room: &Room, list: &mut HistoryTrimCounters) {
        let mut budget = if self.cluster_supports(level::BOUNDED_TRIM) { APPEND_TRIM_ENTRIES_MAX } else { usize::MAX };
        self.trim_to_limits(ns, room, list, self.history_trim_limits(list.table), &mut budget);
    }

    /// Removes the oldest entries until the list is within `limits`. Each one is deducted from `budget`.
    pub(super) fn trim_to_limits(
        &mut self,
        ns: &Namespace,
        room: &Room,
        list: &mut HistoryTrimCounters,
        limits: HistoryTrimLimits,
        budget: &mut usize,
    ) {
        while *budget > 0 && !limits.is_satisfied_by(list) {
            let Some((oldest, next_oldest_at)) = self.pop_oldest_from_cache(ns, room, list) else { break };
            self.remove_oldest_entry(ns, room, list, &oldest);
            *list.oldest = next_oldest_at;
            *budget -= 1;
        }
    }

    /// Removes expired entries while `budget` lasts, and stops at the entry `kept`. Returns whether it removed any.
    pub(super) fn remove_expired_entries(
        &mut self,
        ns: &Namespace,
        room: &Room,
        list: &mut HistoryTrimCounters,
        budget: &mut usize,
        kept: Option<Position>,
    ) -> bool {
        let limits = self.history_trim_limits(list.table);
        let is_expired = |entry: &EntryTrimInfo| limits.is_too_old(entry.at) && Some(entry.position) != kept;
        self.remove_oldest_entries_while(ns, room, list, budget, is_expired)
    }

    /// Removes the oldest entries while they are due and `budget` lasts. Returns whether it removed any.
    pub(super) fn remove_oldest_entries_while(
        &mut self,
        ns: &Namespace,
        room: &Room,
        list: &mut HistoryTrimCounters,
        budget: &mut usize,
        is_due: impl Fn(&EntryTrimInfo) -> bool,
    ) -> bool {
        let entries = untrimmed_room_entries(&self.kv, ns, room, list);
        let due: Vec<EntryTrimInfo> = entries.take_while(is_due).take(*budget).collect();
        if due.is_empty() {
            return false;
        }
        *budget -= due.len();
        for entry in &due {
            self.remove_oldest_entry(ns, room, list, entry);
        }
        *list.oldest = oldest_entry_time(&self.kv, ns, room, list);
        true
    }

    pub(in crate::state) fn history_trim_limits(&self, table: Table) -> HistoryTrimLimits {
        self.history_trim_limits_at(table, self.clock)
    }

    pub(super) fn history_trim_limits_at(&self, table: Table, clock: Stamp) -> HistoryTrimLimits {
        let limits = &self.limits;
        let entries = match table {
            Table::MemberEvents => limits.history_size.min(MEMBER_EVENTS_KEPT_AT_MOST),
            Table::Deletions => limits.history_size.max(DELETIONS_KEPT_AT_LEAST),
            _ => limits.history_size,
        };
        let bytes =
            if matches!(table, Table::MemberEvents | Table::Deletions) { u64::MAX } else { limits.history_bytes };
        let ttl_ms = match table {
            Table::MemberEvents if self.cluster_supports(level::MEMBER_EVENT_EXPIRY) => {
                limits.history_ttl_ms.min(MEMBER_EVENT_TTL_MAX_MS)
            }
            _ => limits.history_ttl_ms,
        };
        HistoryTrimLimits { entries, bytes, ttl_ms, now: self.time_of_day_for_expiry_at(clock, ttl_ms) }
    }

    /// Removes an entry from anywhere in a list. The floor stays, so a replay does not count the entry as missing.
    ///
    /// The search for the new oldest entry starts at `scan_from`, below which the list must have no entry. The call
    /// advances `scan_from` to the entry it finds, so that a series of calls steps over each deleted row only once.
    pub(super) fn remove_room_entry(
        &mut self,
        ns: &Namespace,
        room: &Room,
        list: &mut HistoryTrimCounters,
        entry: &RoomEntry,
        scan_from: &mut Position,
    ) {
        self.kv.delete(&keys::room_entry_key(list.table, ns, room, entry.position));
        self.activity_cache.invalidate(ns, room);
        *list.entries -= 1;
        *list.bytes -= history_entry_bytes(&entry.what);
        if entry.what.is_changed() {
            self.delete_message_change_rows(ns, room, entry.position, RemovalCause::Deleted);
        }
        self.oldest_cache.invalidate(&keys::room_entries_key_prefix(list.table, ns, room));
        let just_before_scan = Position(scan_from.0.saturating_sub(1)).max(*list.floor);
        let oldest = self.room_rows_after::<RoomEntry>(list.table, ns, room, just_before_scan).next();
        if let Some(oldest) = oldest {
            *scan_from = oldest.position;
            *list.oldest = oldest.at;
        } else {
            *list.oldest = 0;
        }
    }

    /// Inserts an entry anywhere in a list. Returns false if its position is taken, or was trimmed.
    pub(in crate::state) fn insert_room_entry(
        &mut self,
        ns: &Namespace,
        room: &Room,
        list: &mut HistoryTrimCounters,
        entry: &RoomEntry,
    ) -> bool {
        let key = keys::room_entry_key(list.table, ns, room, entry.position);
        let is_new = entry.position > *list.floor && !self.kv.has(&key);
        if is_new {
            self.put_new_row(key, entry);
            list.count_appended_entry(entry);
            self.reread_oldest_entry(ns, room, list);
        }
        is_new
    }

    /// Updates the time of the oldest entry and the caches, after an insertion anywhere in a list.
    pub(in crate::state) fn reread_oldest_entry(
        &mut self,
        ns: &Namespace,
        room: &Room,
        list: &mut HistoryTrimCounters,
    ) {
        self.activity_cache.invalidate(ns, room);
        self.oldest_cache.invalidate(&keys::room_entries_key_prefix(list.table, ns, room));
        *list.oldest = oldest_entry_time(&self.kv, ns, room, list);
    }

    /// The entry's position becomes the list's floor. The caller must update `list.oldest`.
    fn remove_oldest_entry(
        &mut self,
        ns: &Namespace,
        room: &Room,
        list: &mut HistoryTrimCounters,
        oldest: &EntryTrimInfo,
    ) {
        self.kv.delete(&keys::room_entry_key(list.table, ns, room, oldest.position));
        self.activity_cache.invalidate(ns, room);
        *list.entries -= 1;
        *list.bytes -= oldest.bytes;
        let previous_floor = std::mem::replace(list.floor, oldest.position);
        if let Some(author) = &oldest.author {
            self.record_trimmed_author(ns, room, previous_floor, oldest.position, author);
        }
        if oldest.is_changed {
            self.delete_message_change_rows(ns, room, oldest.position, RemovalCause::Trimmed);
        }
        if let Some(user) = &oldest.leaver {
            self.drop_ended_membership_spans(ns, room, user, Position(0)..=oldest.position);
        }
    }

    /// The oldest entry and the time of the next one; `None` if there are fewer than two. It deletes no row.
    fn pop_oldest_from_cache(
        &mut self,
        ns: &Namespace,
        room: &Room,
        list: &HistoryTrimCounters,
    ) -> Option<(EntryTrimInfo, Stamp)> {
        let kv = &self.kv;
        let rows = keys::room_entries_key_prefix(list.table, ns, room);
        self.oldest_cache.pop_oldest(rows, *list.floor, || {
            untrimmed_room_entries(kv, ns, room, list).take(OLDEST_ENTRY_PREFETCH_COUNT).collect()
        })
    }

    /// Drops the user's membership spans that ended in `leaves`. A replay needs them to know what the user may read, so
    /// this raises [`MembershipSpans::dropped`], the position below which a replay is refused.
    pub(in crate::state) fn drop_ended_membership_spans(
        &mut self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        leaves: RangeInclusive<Position>,
    ) {
        self.kv.delete(&keys::leave_index_key(ns, room, *leaves.end()));
        let member_key = keys::room_member_key(ns, room, user);
        let key = if self.kv.has(&member_key) { member_key } else { keys::former_member_key(ns, user, room) };
        let Some(mut membership) = self.get_row::<MembershipSpans>(&key) else { return };
        let should_drop = |span: &MembershipSpan| span.left.is_some_and(|left| leaves.contains(&left));

        // If the current command is the leave itself, `user_events` records the span, and a replay stays possible.
        let is_in_user_events = *leaves.start() == self.position && self.cluster_supports(level::USER_EVENTS);
        if !is_in_user_events {
            for span in membership.spans.iter().filter(|span| should_drop(span)) {
                membership.dropped = membership.dropped.max(self.span_replay_floor(ns, room, span));
            }
        }
        membership.spans.retain(|span| !should_drop(span));
        if !membership.spans.is_empty() {
            self.put_row(key, &membership);
            return;
        }

        self.kv.delete(&key);
        // Deleting the row also deleted `dropped`. The user's sessions still need it, so store it for the user.
        if self.has_sessions(ns, user) && membership.dropped > Position(0) {
            let dropped = self.last_dropped_membership_end(ns, user).max(membership.dropped);
            self.put_row(keys::dropped_spans_key(ns, user), &dropped);
        }
    }
}

fn oldest_entry_time(kv: &Kv, ns: &Namespace, room: &Room, list: &HistoryTrimCounters) -> Stamp {
    untrimmed_room_entries(kv, ns, room, list).next().map_or(0, |oldest| oldest.at)
}

/// The entries of a list, oldest first. The scan starts at the floor, to avoid stepping over deleted rows.
fn untrimmed_room_entries<'a>(
    kv: &'a Kv,
    ns: &Namespace,
    room: &Room,
    list: &HistoryTrimCounters,
) -> impl Iterator<Item = EntryTrimInfo> + use<'a> {
    let rows = keys::room_entries_key_prefix(list.table, ns, room);
    let floor = keys::room_entry_key(list.table, ns, room, *list.floor);
    let rows = kv.scan_from(&rows, Bound::Excluded(&floor));
    rows.map(|(_, value)| EntryTrimInfo::of(&decode_state_value_or_panic::<RoomEntry>(&value)))
}
