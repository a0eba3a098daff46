//! Trimming: keeps the lists of a room's entries within their limits.
//!
//! Invariants: a list is complete above its floor. An append trims what exceeds the limits, but never the new entry
//! itself. Idle rooms are trimmed by a sweep (`history_sweep`).

use std::ops::Bound;

use super::{
    MemberEventCounts, MembershipSpan, MembershipSpans, RoomChanges, RoomRecord, State, decode_trusted_value,
    oldest_entry_cache::{EntrySummary, PREFETCH_ENTRIES, entry_bytes},
};
use crate::{
    command::{Namespace, Position, Room, RoomEntry, Stamp, User},
    disk::kv::Kv,
    keys::{self, Table},
};

/// Largest number of member events that a room keeps. `history_size` applies too if it is smaller.
const MEMBER_EVENTS_MAX: u64 = 1000;
/// Number of deletions that a room keeps. `history_size` applies instead if it is larger.
const DELETIONS_RETAINED: u64 = 1000;

/// Counters of one of the room's lists: its history, its member events or its deletions.
pub(super) struct EntryListCounters<'a> {
    table: Table,
    entries: &'a mut u64,
    bytes: &'a mut u64,
    floor: &'a mut Position,
    oldest: &'a mut Stamp,
}

impl RoomRecord {
    pub(super) fn counters(&mut self) -> EntryListCounters<'_> {
        let Self { entries, bytes, floor, oldest, .. } = self;
        EntryListCounters { table: Table::History, entries, bytes, floor, oldest }
    }
}

impl MemberEventCounts {
    pub(super) fn counters(&mut self) -> EntryListCounters<'_> {
        let Self { entries, bytes, floor, oldest } = self;
        EntryListCounters { table: Table::MemberEvents, entries, bytes, floor, oldest }
    }
}

impl RoomChanges {
    pub(super) fn counters(&mut self) -> EntryListCounters<'_> {
        let Self { deletions, bytes, floor, oldest, .. } = self;
        EntryListCounters { table: Table::Deletions, entries: deletions, bytes, floor, oldest }
    }
}

impl EntryListCounters<'_> {
    /// Counts an entry that was added at the end.
    pub(super) fn add(&mut self, entry: &RoomEntry) {
        if *self.entries == 0 {
            *self.oldest = entry.at;
        }
        *self.entries += 1;
        *self.bytes += entry_bytes(&entry.what);
    }
}

/// Limits of a list at one moment.
#[derive(Clone, Copy)]
pub(super) struct EntryListLimits {
    entries: u64,
    bytes: u64,
    ttl_ms: u64,
    /// Time against which the age of an entry is measured.
    now: Stamp,
}

impl EntryListLimits {
    pub(super) fn is_satisfied_by(&self, list: &EntryListCounters) -> bool {
        let too_many = *list.entries > self.entries || *list.bytes > self.bytes;
        // The newest entry stays, whatever its size: its sender gets an ack that it is stored.
        *list.entries <= 1 || !(too_many || self.is_too_old(*list.oldest))
    }

    pub(super) fn is_too_old(&self, at: Stamp) -> bool {
        at.saturating_add(self.ttl_ms) < self.now
    }
}

impl State {
    pub(super) fn trim_entry_list(&mut self, ns: &Namespace, room: &Room, list: &mut EntryListCounters) {
        let bounds = self.entry_list_limits(list.table);
        while !bounds.is_satisfied_by(list) {
            let Some((oldest, next)) = self.pop_oldest_entry(ns, room, list) else { break };
            self.remove_oldest_entry(ns, room, list, &oldest);
            *list.oldest = next;
        }
    }

    /// Removes the oldest entries as long as they are due, up to `left` of them. Returns whether there were any.
    pub(super) fn remove_oldest_while(
        &mut self,
        ns: &Namespace,
        room: &Room,
        list: &mut EntryListCounters,
        left: &mut usize,
        is_due: impl Fn(&Self, &EntrySummary) -> bool,
    ) -> bool {
        let old = entries_above_floor(&self.kv, ns, room, list).take_while(|old| is_due(self, old)).take(*left);
        let old: Vec<EntrySummary> = old.collect();
        *left -= old.len();
        for oldest in &old {
            self.remove_oldest_entry(ns, room, list, oldest);
        }
        if !old.is_empty() {
            *list.oldest = entries_above_floor(&self.kv, ns, room, list).next().map_or(0, |old| old.at);
        }
        !old.is_empty()
    }

    pub(super) fn entry_list_limits(&self, table: Table) -> EntryListLimits {
        let limits = &self.limits;
        let (entries, bytes) = match table {
            Table::MemberEvents => (limits.history_size.min(MEMBER_EVENTS_MAX), u64::MAX),
            Table::Deletions => (limits.history_size.max(DELETIONS_RETAINED), u64::MAX),
            _ => (limits.history_size, limits.history_bytes),
        };
        EntryListLimits {
            entries,
            bytes,
            ttl_ms: limits.history_ttl_ms,
            now: self.time_for_expiry(limits.history_ttl_ms),
        }
    }

    /// Removes any entry. The floor stays, so a replay does not count the entry as missing.
    pub(super) fn remove_entry(
        &mut self,
        ns: &Namespace,
        room: &Room,
        list: &mut EntryListCounters,
        entry: &RoomEntry,
    ) {
        self.kv.delete(&keys::entry(list.table, ns, room, entry.position));
        *list.entries -= 1;
        *list.bytes -= entry_bytes(&entry.what);
        if entry.what.is_changed() {
            self.delete_changes(ns, room, entry.position, false);
        }
        self.oldest_cache.invalidate(&keys::entries_prefix(list.table, ns, room));
        *list.oldest = entries_above_floor(&self.kv, ns, room, list).next().map_or(0, |old| old.at);
    }

    /// Removes the oldest entry; its position becomes the list's floor.
    fn remove_oldest_entry(
        &mut self,
        ns: &Namespace,
        room: &Room,
        list: &mut EntryListCounters,
        oldest: &EntrySummary,
    ) {
        self.kv.delete(&keys::entry(list.table, ns, room, oldest.position));
        *list.entries -= 1;
        *list.bytes -= oldest.bytes;
        *list.floor = oldest.position;
        if oldest.is_changed {
            self.delete_changes(ns, room, oldest.position, true);
        }
        // A membership span is dropped together with its leave event.
        if let Some(user) = &oldest.leaver {
            self.drop_ended_memberships(ns, room, user, Position(0), oldest.position);
        }
    }

    /// The oldest entry, and the time of the next one; `None` if there are fewer than two.
    fn pop_oldest_entry(
        &mut self,
        ns: &Namespace,
        room: &Room,
        list: &EntryListCounters,
    ) -> Option<(EntrySummary, Stamp)> {
        let (kv, rows) = (&self.kv, keys::entries_prefix(list.table, ns, room));
        self.oldest_cache
            .pop_oldest(rows, *list.floor, || entries_above_floor(kv, ns, room, list).take(PREFETCH_ENTRIES).collect())
    }

    /// Drops the user's membership spans that ended from `from` to `last`, both included. One of them ended at `last`.
    pub(super) fn drop_ended_memberships(
        &mut self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        from: Position,
        last: Position,
    ) {
        self.kv.delete(&keys::leave_index(ns, room, last));
        let (member, left) = (keys::member(ns, room, user), keys::former_member(ns, user, room));
        let again = self.kv.has(&member);
        let row = if again { member } else { left };
        let Some(mut spans) = self.get::<MembershipSpans>(&row) else { return };
        let is_past = |span: &MembershipSpan| span.left.is_some_and(|left| from <= left && left <= last);
        for span in spans.spans.iter().filter(|span| is_past(span)) {
            spans.dropped = spans.dropped.max(self.span_replay_floor(ns, room, span));
        }
        spans.spans.retain(|span| !is_past(span));
        match spans.spans.is_empty() {
            true => {
                self.kv.delete(&row);
                // The user's sessions must still learn that a replay would not be complete.
                if self.has_sessions(ns, user) && spans.dropped > Position(0) {
                    let dropped = self.dropped_spans_end(ns, user).max(spans.dropped);
                    self.put(keys::dropped_spans(ns, user), &dropped);
                }
            }
            false => self.put(row, &spans),
        }
    }
}

/// The entries of a list, oldest first. The scan starts at the floor, to skip recently deleted rows that it would
/// otherwise have to step over.
fn entries_above_floor<'a>(
    kv: &'a Kv,
    ns: &Namespace,
    room: &Room,
    list: &EntryListCounters,
) -> impl Iterator<Item = EntrySummary> + use<'a> {
    let (rows, floor) = (keys::entries_prefix(list.table, ns, room), keys::entry(list.table, ns, room, *list.floor));
    let rows = kv.scan_from(&rows, Bound::Excluded(&floor));
    rows.map(|(_, value)| EntrySummary::of(&decode_trusted_value::<RoomEntry>(&value)))
}
