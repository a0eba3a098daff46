//! Reads all changes to a room's messages since a position, for a replay or for a client that updates its cache.

use std::ops::Bound;

use crate::{
    command::{Namespace, Position, Room, RoomEntry, RoomEntryBody},
    keys::{self, Table},
    state::{State, decode_state_value_or_panic, read::EntryKind},
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoomChangesPage {
    /// New and changed messages, ordered by their last change. Each appears once across all pages.
    pub messages: Vec<RoomEntry>,
    pub deleted: Vec<Position>,
    /// Cursor: the position for the next request.
    pub next: Position,
    pub more: bool,
    /// True if something after the position is no longer stored. `messages` then holds the newest messages.
    pub trimmed: bool,
}

enum RoomChangeRow {
    Entry(RoomEntry),
    /// An edit of this message, or a reaction to it.
    Change(Position),
}

impl State {
    /// Reads up to `limit` messages, changes and deletions after a position.
    pub fn room_changes_since(&self, ns: &Namespace, room: &Room, since: Position, limit: usize) -> RoomChangesPage {
        let mut page = RoomChangesPage { next: self.position, ..RoomChangesPage::default() };
        if !self.has_all_changes_since(ns, room, since) {
            let unbounded = None;
            let (newest, _) = self.history(ns, room, unbounded, unbounded, limit, EntryKind::Message);
            return RoomChangesPage { messages: newest, trimmed: true, ..page };
        }

        // Merge the three lists by position. One row beyond the limit shows whether there are more.
        let entries = [Table::History, Table::Deletions].into_iter().flat_map(|table| {
            let entries = self.room_rows_after::<RoomEntry>(table, ns, room, since).take(limit + 1);
            entries.map(|entry| (entry.position, RoomChangeRow::Entry(entry)))
        });
        let changes = self.change_index_after(ns, room, since).take(limit + 1);
        let mut rows: Vec<(Position, RoomChangeRow)> =
            entries.chain(changes.map(|(position, message)| (position, RoomChangeRow::Change(message)))).collect();
        rows.sort_unstable_by_key(|(position, _)| *position);
        if rows.len() > limit {
            rows.truncate(limit);
            page.next = rows.last().map_or(since, |(position, _)| *position);
            page.more = true;
        }

        for (position, row) in rows {
            match row {
                RoomChangeRow::Entry(entry) => match entry.what {
                    RoomEntryBody::Message { .. } | RoomEntryBody::Object { .. } => page.messages.push(entry),
                    RoomEntryBody::Deleted { message } => page.deleted.push(message),
                    // A changed message is returned at the position of its last change instead.
                    RoomEntryBody::Changed { .. } | RoomEntryBody::Joined | RoomEntryBody::Left => {}
                },
                RoomChangeRow::Change(message) => {
                    let changes = self.message_changes(ns, room, message);
                    let is_last_change = position == changes.edited.max(changes.reacted);
                    if is_last_change && let Some(entry) = self.message(ns, room, message) {
                        page.messages.push(entry);
                    }
                }
            }
        }
        page
    }

    fn has_all_changes_since(&self, ns: &Namespace, room: &Room, since: Position) -> bool {
        let changes = self.room_change_counts(ns, room).unwrap_or_default();
        let floor = self.last_trimmed_position(ns, room).max(changes.floor).max(changes.trimmed_edit);
        if since < floor || since > self.position || self.is_cursor_of_lost_history(ns, room, since) {
            return false;
        }
        let was_any_room_deleted = self.last_room_deletion_position() > since;
        if !was_any_room_deleted || since == Position(0) {
            return true;
        }
        // The deleted room may have had this name. Only an entry from before `since` shows that it did not.
        let first = self.room_rows_after::<RoomEntry>(Table::History, ns, room, Position(0)).next();
        first.is_some_and(|first| first.position <= since)
    }

    /// The room's changes after a position, as pairs of the change's position and the message's.
    pub(in crate::state) fn change_index_after(
        &self,
        ns: &Namespace,
        room: &Room,
        after: Position,
    ) -> impl Iterator<Item = (Position, Position)> {
        self.room_rows_after(Table::ChangeIndex, ns, room, after)
    }

    /// Values of a room's rows after a position, for tables whose keys end in a position.
    pub(in crate::state) fn room_rows_after<T: serde::de::DeserializeOwned>(
        &self,
        table: Table,
        ns: &Namespace,
        room: &Room,
        after: Position,
    ) -> impl Iterator<Item = T> + use<'_, T> {
        let rows = keys::room_entries_key_prefix(table, ns, room);
        let start = keys::room_entry_key(table, ns, room, after);
        // If the last merge into sled was at or before `after`, none of these rows is in sled yet. Skipping sled lets
        // most replays read no leaf, however many rooms their sessions have.
        let last_merge = self.kv.merged_position(&keys::meta_row_key("position"));
        let are_all_unmerged = last_merge.is_some_and(|row| after >= decode_state_value_or_panic::<Position>(row));
        let scan = if are_all_unmerged {
            self.kv.scan_unmerged_from(&rows, Bound::Excluded(&start))
        } else {
            self.kv.scan_from(&rows, Bound::Excluded(&start))
        };
        scan.map(|(_, value)| decode_state_value_or_panic(&value))
    }
}
