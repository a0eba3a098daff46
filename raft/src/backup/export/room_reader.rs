//! Reads a backup room by room for an export, as a merge join over the tables whose keys begin with a room.
//!
//! Each table has one cursor, which only moves forward and skips the rows that nobody asks for. A key's first byte
//! names its table, and so selects the cursor.

use std::collections::{BTreeMap, btree_map::Entry};

use serde::de::DeserializeOwned;

use super::{malformed_key, selection::RecordFilter};
use crate::{
    command::{
        ExportedConversation, ExportedMessage, ExportedReaction, ExportedRoom, Namespace, Position, Room, RoomEntry,
        RoomEntryBody, RoomItem, User,
    },
    disk::snapshot::{SnapshotTables, TableCursor},
    error::Result,
    keys::{self, Table},
    state::{
        Conversation, ConversationUser, EmojiTally, ImportRecord, MembershipSpans, MessageChanges, RoomChanges,
        RoomData, RoomRecord, decode_state_value,
    },
};

/// Fixed, so that the records do not depend on where the stored pages were split.
const IMPORT_KEYS_PER_RECORD: usize = 128;

/// The time and digest of a message from another chat system, which make its import idempotent.
type ImportKey = (u64, u64);
/// A stored page of import keys: its upper bound, then the keys.
type ImportKeyPage = (ImportKey, Vec<ImportKey>);

pub struct RoomReader<'a> {
    tables: &'a SnapshotTables,
    cursors_by_table: BTreeMap<u8, TableCursor<'a>>,
}

impl<'a> RoomReader<'a> {
    pub fn new(tables: &'a SnapshotTables) -> Self {
        Self { tables, cursors_by_table: BTreeMap::new() }
    }

    pub fn read_all(&mut self, filter: &mut RecordFilter) -> Result<()> {
        while let Some(((ns, room), record)) = self.next_row(&[Table::Rooms as u8], keys::room_from_entry_key)? {
            if filter.selects_room(&ns, &room) {
                filter.begin_room(&ns, &room, self.read_room_header(&ns, &room, &record)?);
                self.read_restrictions(&ns, &room, filter)?;
                self.read_entries(Table::Deletions, &ns, &room, filter)?;
                self.read_entries(Table::History, &ns, &room, filter)?;
                self.read_members(&ns, &room, filter)?;
                self.read_import_keys(&ns, &room, filter)?;
                filter.end_room()?;
            }
        }
        Ok(())
    }

    fn read_room_header(&mut self, ns: &Namespace, room: &Room, record: &RoomRecord) -> Result<ExportedRoom> {
        let key = |table| keys::per_room_key(table, ns, room);
        let changes: Option<RoomChanges> = self.next_value(&key(Table::RoomChanges))?;
        let imports: ImportRecord = self.next_value(&key(Table::Imports))?.unwrap_or_default();
        Ok(ExportedRoom {
            digest: 0, // The import computes it.
            data: self.next_value(&key(Table::RoomData))?.and_then(|data: RoomData| data.json),
            conversation: self.read_conversation(ns, room)?,
            floor: record.floor,
            // A floor is the position of the last trimmed entry. `changes.floor` covers only deletions, not edits.
            changes_floor: changes.as_ref().map(|changes| changes.floor.max(changes.trimmed_edit)),
            reactions_closed: changes.map_or(Position(0), |changes| changes.closed),
            imported: imports.messages,
            imported_ranges: imports.ranges,
        })
    }

    fn read_conversation(&mut self, ns: &Namespace, room: &Room) -> Result<Option<ExportedConversation>> {
        let Some(Conversation { users, guests }) =
            self.next_value(&keys::per_room_key(Table::Conversations, ns, room))?
        else {
            return Ok(None);
        };
        let mut rows: Vec<(&User, ConversationUser)> = Vec::new();
        for user in &users {
            if let Some(row) = self.next_value(&keys::conversation_user_key(ns, room, user))? {
                rows.push((user, row));
            }
        }
        // Older conversations lack the per-user rows.
        let are_writers_known = rows.len() == users.len();
        let writers = rows.iter().filter(|(_, row)| row.has_written).map(|(user, _)| (*user).clone());
        let writers = are_writers_known.then(|| writers.collect());
        Ok(Some(ExportedConversation { users, guests, writers }))
    }

    /// These precede the messages and members, so that an interrupted import leaves no room unrestricted.
    fn read_restrictions(&mut self, ns: &Namespace, room: &Room, filter: &mut RecordFilter) -> Result<()> {
        if let Some(since) = self.next_value(&keys::per_room_key(Table::HiddenHistories, ns, room))? {
            filter.push_room_item(RoomItem::HiddenHistory(since))?;
        }
        let mutes_prefix = keys::per_room_key(Table::Mutes, ns, room);
        let user_of = |key: &[u8]| User::new(keys::last_text_in_key(&mutes_prefix, key)?);
        while let Some((user, mute)) = self.next_row(&mutes_prefix, user_of)? {
            filter.push_room_item(RoomItem::Mute(user, mute))?;
        }
        Ok(())
    }

    fn read_entries(&mut self, table: Table, ns: &Namespace, room: &Room, filter: &mut RecordFilter) -> Result<()> {
        let entries_prefix = keys::per_room_key(table, ns, room);
        while let Some(entry) = self.next_value(&entries_prefix)? {
            self.read_entry(ns, room, entry, filter)?;
        }
        Ok(())
    }

    fn read_entry(&mut self, ns: &Namespace, room: &Room, entry: RoomEntry, filter: &mut RecordFilter) -> Result<()> {
        let RoomEntry { position, at, user, what } = entry;
        let mut changes = MessageChanges::default();
        let mut revision = None;
        if what.is_changed() {
            let key = |table| keys::room_entry_key(table, ns, room, position);
            changes = self.next_value(&key(Table::MessageChanges))?.unwrap_or_default();
            revision = self.next_value(&key(Table::EditRevisions))?;
        }
        let (text, fields, mid, edited) = match what {
            RoomEntryBody::Message { text, mid } => (text, String::new(), mid, None),
            RoomEntryBody::Object { text, fields, mid } => (text, fields, mid, None),
            RoomEntryBody::Changed { text, fields, mid, edited } => (text, fields, mid, edited),
            RoomEntryBody::Deleted { message } => {
                return filter.push_room_item(RoomItem::Deletion { position, at, message });
            }
            RoomEntryBody::Joined | RoomEntryBody::Left => return Ok(()),
        };
        let reaction = |EmojiTally { emoji, count, users }| ExportedReaction {
            emoji,
            count,
            users: users.names().filter_map(User::new).collect(),
        };
        let reactions = changes.emojis.into_iter().map(reaction).collect();
        let message = ExportedMessage { id: position, at, user, text, fields, mid, edited, revision, reactions };
        let last_edit_position = changes.edited;
        filter.push_message(message, last_edit_position)
    }

    fn read_members(&mut self, ns: &Namespace, room: &Room, filter: &mut RecordFilter) -> Result<()> {
        let events_prefix = keys::per_room_key(Table::MemberEvents, ns, room);
        let members_prefix = keys::per_room_key(Table::Members, ns, room);
        // Join times come from the member events. These fit in memory, because a room keeps a bounded number.
        let mut event_times = BTreeMap::new();
        while let Some(RoomEntry { position, at, .. }) = self.next_value(&events_prefix)? {
            event_times.insert(position, at);
        }
        let user_of = |key: &[u8]| User::new(keys::last_text_in_key(&members_prefix, key)?);
        while let Some((user, MembershipSpans { spans, .. })) = self.next_row(&members_prefix, user_of)? {
            if let Some(span) = spans.last() {
                filter.push_room_item(RoomItem::Member {
                    user,
                    joined: span.joined,
                    at: event_times.get(&span.joined).copied(),
                })?;
            }
        }
        Ok(())
    }

    fn read_import_keys(&mut self, ns: &Namespace, room: &Room, filter: &mut RecordFilter) -> Result<()> {
        let pages_prefix = keys::per_room_key(Table::ImportKeys, ns, room);
        let mut pending = Vec::new();
        while let Some((_, page)) = self.next_value::<ImportKeyPage>(&pages_prefix)? {
            pending.extend(page);
            while pending.len() >= IMPORT_KEYS_PER_RECORD {
                filter.push_room_item(RoomItem::ImportKeys(pending.drain(..IMPORT_KEYS_PER_RECORD).collect()))?;
            }
        }
        if pending.is_empty() { Ok(()) } else { filter.push_room_item(RoomItem::ImportKeys(pending)) }
    }

    fn next_value<T: DeserializeOwned>(&mut self, prefix: &[u8]) -> Result<Option<T>> {
        let ignore_key = |_: &[u8]| Some(());
        Ok(self.next_row(prefix, ignore_key)?.map(|(_, value)| value))
    }

    /// Consumes the next row whose key begins with `prefix`. Within a table, successive prefixes must not decrease.
    fn next_row<K, T: DeserializeOwned>(
        &mut self,
        prefix: &[u8],
        parse_key: impl FnOnce(&[u8]) -> Option<K>,
    ) -> Result<Option<(K, T)>> {
        let table = prefix[0];
        let cursor = match self.cursors_by_table.entry(table) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(new) => new.insert(self.tables.cursor(table)?),
        };
        cursor.next_with_prefix(prefix, |key, value| {
            Ok((parse_key(key).ok_or_else(malformed_key)?, decode_state_value(value)?))
        })
    }
}
