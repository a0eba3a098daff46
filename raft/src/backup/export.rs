//! Turns a backup into the records of an export.
//!
//! Exports start from a backup because it is consistent and contains no session data. All per-room tables sort by room,
//! so a single merge join reads them room by room, and memory does not grow with the state.

mod room_reader;
mod selection;

use serde::de::DeserializeOwned;

pub use self::selection::ExportSelection;
use self::{room_reader::RoomReader, selection::RecordFilter};
use super::file_format::{Backup, damaged_backup_error};
use crate::{
    command::{ExportRecord, Namespace, Room, Stamp, User, UserItem},
    disk::snapshot::SnapshotTables,
    error::{Error, Result},
    keys::{self, Table},
    state::{Ban, MembershipSpans, NameSet, Profile, StoredReadMark, decode_state_value},
};

pub struct ExportSource {
    tables: SnapshotTables,
    made_at: Stamp,
}

impl ExportSource {
    /// Verifies the backup by reading it once.
    ///
    /// # Errors
    /// `Refused` if it is damaged or truncated.
    pub fn open(backup: &Backup) -> Result<Self> {
        let tables = backup.open_rows()?.into_tables().map_err(|error| damaged_backup_error(error.why()))?;
        Ok(Self { tables, made_at: backup.about.made_at })
    }

    /// Passes the selected records to `write`, in the order that an import needs.
    ///
    /// # Errors
    /// `Refused` if the backup cannot be read. Errors from `write` are returned unchanged.
    pub fn for_each(
        &self,
        selection: &ExportSelection,
        write: &mut dyn FnMut(ExportRecord) -> Result<()>,
    ) -> Result<()> {
        self.write_records(selection, write).map(drop)
    }

    /// Like [`ExportSource::for_each`], but returns the number of messages that a user's export left blank.
    pub(crate) fn write_records(
        &self,
        selection: &ExportSelection,
        write: &mut dyn FnMut(ExportRecord) -> Result<()>,
    ) -> Result<u64> {
        let mut filter = RecordFilter::new(selection, write);
        // What is selected depends on bans and memberships, so the filter learns them before any record is written.
        self.read_bans(|user, _| {
            filter.add_banned_user(user);
            Ok(())
        })?;
        let is_user_export = selection.user.is_some();
        if is_user_export {
            self.read_memberships(&mut filter)?;
        }

        RoomReader::new(&self.tables).read_all(&mut filter)?;
        self.read_user_items(&mut filter)?;
        self.read_bans(|user, Ban { until, reason }| filter.push_ban(user, until, reason))?;
        Ok(filter.withheld_messages)
    }

    /// The number of bytes that were read from the backup for its records.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.tables.read_bytes()
    }

    /// True if the backup has a mute, a hidden history or an operator's profile, which older versions cannot import.
    pub(crate) fn has_level_21_records(&self) -> Result<bool> {
        for table in [Table::Mutes, Table::HiddenHistories, Table::OperatorProfiles] {
            if self.tables.cursor(table as u8)?.next_with_prefix(&[], |_, _| Ok(()))?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn read_memberships(&self, filter: &mut RecordFilter) -> Result<()> {
        self.read_user_table(Table::FormerMembers, |row, spans: MembershipSpans| {
            let left = spans.spans.last().and_then(|last_span| last_span.left).unwrap_or_default();
            filter.add_former_membership(&row.user, (row.ns.clone(), row.room()?), left);
            Ok(())
        })?;
        self.read_user_table(Table::JoinedRooms, |row, rooms: NameSet| {
            for room in rooms.names().filter_map(Room::new) {
                filter.add_current_membership(&row.user, (row.ns.clone(), room));
            }
            Ok(())
        })
    }

    fn read_user_items(&self, filter: &mut RecordFilter) -> Result<()> {
        let mut push = |row: &UserRow, item| filter.push_user_item(&row.ns, &row.user, item);
        self.read_user_table(Table::GrantedRooms, |row, rooms: NameSet| {
            rooms.names().filter_map(Room::new).try_for_each(|room| push(&row, UserItem::Grant(room)))
        })?;
        self.read_user_table(Table::ReadMarks, |row, StoredReadMark { message, .. }| {
            push(&row, UserItem::ReadMark { room: row.room()?, message })
        })?;
        self.read_user_table(Table::Blocks, |row, users: NameSet| {
            users.names().filter_map(User::new).try_for_each(|user| push(&row, UserItem::Block(user)))
        })?;
        self.read_user_table(Table::Profiles, |row, Profile { info, seen }| {
            push(&row, UserItem::Profile { info, seen })
        })?;
        self.read_user_table(Table::OperatorProfiles, |row, info| push(&row, UserItem::OperatorProfile(info)))
    }

    /// Reads the bans that were in force when the backup was taken.
    fn read_bans(&self, mut each: impl FnMut(User, Ban) -> Result<()>) -> Result<()> {
        self.read_table(Table::Bans, |key, ban: Ban| {
            let table_prefix = &key[..1];
            let user = keys::last_text_in_key(table_prefix, key).and_then(User::new).ok_or_else(malformed_key)?;
            let is_in_force = ban.until.is_none_or(|until| until > self.made_at);
            if is_in_force { each(user, ban) } else { Ok(()) }
        })
    }

    fn read_user_table<T: DeserializeOwned>(
        &self,
        table: Table,
        mut each: impl FnMut(UserRow, T) -> Result<()>,
    ) -> Result<()> {
        self.read_table(table, |key, value| {
            let (ns, user) = keys::user_from_key(key).ok_or_else(malformed_key)?;
            let room = keys::last_text_in_key(&keys::per_user_key(table, &ns, &user), key).and_then(Room::new);
            each(UserRow { ns, user, room }, value)
        })
    }

    fn read_table<T: DeserializeOwned>(
        &self,
        table: Table,
        mut each: impl FnMut(&[u8], T) -> Result<()>,
    ) -> Result<()> {
        let mut cursor = self.tables.cursor(table as u8)?;
        let any_key: &[u8] = &[];
        loop {
            let row = cursor.next_with_prefix(any_key, |key, value| each(key, decode_state_value(value)?))?;
            if row.is_none() {
                return Ok(());
            }
        }
    }
}

/// The key of a row that belongs to a user. Only some tables have a room in it.
struct UserRow {
    ns: Namespace,
    user: User,
    room: Option<Room>,
}

impl UserRow {
    fn room(&self) -> Result<Room> {
        self.room.clone().ok_or_else(malformed_key)
    }
}

fn malformed_key() -> Error {
    damaged_backup_error("the backup has a key that cannot be read")
}
