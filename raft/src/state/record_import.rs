//! Imports the records of another moim cluster's export. Added in level 18.
//!
//! Invariants:
//! - Messages, deletions and joins keep their positions, so ids in fields, unread counts and the order of rooms stay
//!   valid. The cluster first skips past the export's position, so that it never assigns those positions again.
//! - Edits, reactions, read marks and room data get new positions, so every cache receives them.
//! - An import is idempotent, and deletes no message.
//! - A room takes its history from only one export, and never regains a message or member that it has lost (`origin`).
//! - Users with a session are told of their new rooms, read marks and blocks. The backend receives no events for them.

pub(crate) mod origin;
mod room_writer;

use self::room_writer::RoomWriter;
use super::{State, user::profile::Profile};
use crate::{
    command::{
        Effect, ExportRecord, Namespace, Position, ReadMark, RecordImport, RecordImportOutcome, RecordRefusal, Room,
        RoomItem, Stamp, User, UserItem,
    },
    keys::{self, Table},
};

impl State {
    pub(super) fn import_records(&mut self, import: &RecordImport, effects: &mut Vec<Effect>) -> RecordImportOutcome {
        self.skip_beyond_position(import.position);
        let mut outcome = RecordImportOutcome::default();
        // A room's items follow it as `InRoom` records, and form one group with it.
        let mut groups = import.records.chunk_by(|_, next| matches!(next, ExportRecord::InRoom { .. })).peekable();
        while let Some(group) = groups.next() {
            let continues_in_next_command = groups.peek().is_none() && import.continues;
            if let Err(refusal) = self.import_group(import, group, continues_in_next_command, &mut outcome, effects) {
                outcome.refusal = Some(refusal);
                break;
            }
        }
        outcome
    }

    /// Imports a room with its items, or one other record. Each record appends to `outcome.added` whether it was new.
    fn import_group(
        &mut self,
        import: &RecordImport,
        group: &[ExportRecord],
        continues_in_next_command: bool,
        outcome: &mut RecordImportOutcome,
        effects: &mut Vec<Effect>,
    ) -> Result<(), RecordRefusal> {
        self.advance_to_unused_position();
        match group {
            [ExportRecord::Room { ns, room, about }, ..] if self.conflicting_room(ns, room, about).is_some() => {
                if !import.skips_conflicts {
                    return Err(RecordRefusal::Conflict);
                }
                outcome.added.extend(std::iter::repeat_n(false, group.len()));
            }
            [ExportRecord::Room { ns, room, about }, items @ ..] => {
                let is_new = self.room_origin(ns, room).is_none();
                let is_first_group = outcome.added.is_empty();
                let began_in_previous_command = is_first_group && import.resumes;
                // The previous command gave the room an origin, so a room without one has been deleted since.
                if is_new && began_in_previous_command {
                    return Err(RecordRefusal::Deleted);
                }
                outcome.added.push(is_new);
                let mut writer = RoomWriter::begin(self, effects, import.position, ns, room, about);
                let result = items.iter().try_for_each(|record| {
                    let item = item_of_room(record, ns, room).ok_or(RecordRefusal::NoRoom)?;
                    writer.add(item).map(|is_added| outcome.added.push(is_added))
                });
                let is_complete = result.is_ok() && !continues_in_next_command;
                writer.finish(is_complete);
                return result;
            }
            [ExportRecord::OfUser { ns, user, item }] => {
                outcome.added.push(self.import_user_item(import.position, ns, user, item, effects)?);
            }
            [ExportRecord::Ban { user, until, reason }] => {
                outcome.added.push(self.import_ban(user, *until, reason, effects));
            }
            _ => return Err(RecordRefusal::NoRoom),
        }
        Ok(())
    }

    /// Returns false if the user already has the item, or lacks the membership that it belongs to. `export` is the
    /// exporting cluster's position, which identifies the export.
    fn import_user_item(
        &mut self,
        export: Position,
        ns: &Namespace,
        user: &User,
        item: &UserItem,
        effects: &mut Vec<Effect>,
    ) -> Result<bool, RecordRefusal> {
        match item {
            UserItem::Grant(room) => {
                let needs_grant = self.is_member_since_import(export, ns, user, room)
                    && !self.operator_granted_rooms(ns, user).contains(room.as_str());
                Ok(needs_grant && self.grant_membership(ns, user, room, effects).is_ok())
            }
            UserItem::ReadMark { room, message } => {
                let moves_mark = self.is_member_since_import(export, ns, user, room)
                    && self.read_mark(ns, user, room).is_none_or(|current| current < *message);
                if moves_mark {
                    let mark = ReadMark { ns: ns.clone(), user: user.clone(), room: room.clone(), message: *message };
                    self.move_read_mark(mark, effects);
                }
                Ok(moves_mark)
            }
            UserItem::Block(other) => self.import_block(export, ns, user, other, effects),
            UserItem::Profile { info, seen } => {
                let needs_profile = self.is_user_known_in_namespace(ns, user) && self.profile(ns, user).is_none();
                if needs_profile {
                    let profile = Profile { info: info.clone(), seen: *seen };
                    self.put_row(keys::per_user_key(Table::Profiles, ns, user), &profile);
                }
                Ok(needs_profile)
            }
            UserItem::OperatorProfile(info) => {
                let needs_profile = self.operator_profile(ns, user).is_none();
                if needs_profile {
                    self.store_operator_profile(ns, user, Some(info), effects);
                }
                Ok(needs_profile)
            }
        }
    }

    fn import_block(
        &mut self,
        export: Position,
        ns: &Namespace,
        user: &User,
        other: &User,
        effects: &mut Vec<Effect>,
    ) -> Result<bool, RecordRefusal> {
        if self.blocked_users(ns, user).contains(other.as_str()) {
            return Ok(false);
        }
        let is_removal = false;
        self.store_block(ns, user, other, is_removal, effects).map_err(|_| RecordRefusal::TooManyBlocks)?;
        // The blocker leaves the two users' conversation, unless it has been a member since that was imported.
        if let Some(room) = self.conversation_of(ns, user, other)
            && !self.is_member_since_import(export, ns, user, &room)
        {
            self.advance_past_user_event();
            self.remove_member(ns, user, &room, effects);
        }
        Ok(true)
    }

    /// Returns false if the ban has ended, or the user already has a ban that lasts at least as long.
    fn import_ban(&mut self, user: &User, until: Option<Stamp>, reason: &str, effects: &mut Vec<Effect>) -> bool {
        const FOREVER: Stamp = Stamp::MAX;
        let end = until.unwrap_or(FOREVER);
        let has_ended = end <= self.time();
        let is_already_banned = self.active_ban(user).is_some_and(|ban| end <= ban.until.unwrap_or(FOREVER));
        if has_ended || is_already_banned {
            return false;
        }
        self.ban(user, until.map(|until| until - self.time()), reason, effects).is_ok()
    }
}

fn item_of_room<'a>(record: &'a ExportRecord, ns: &Namespace, room: &Room) -> Option<&'a RoomItem> {
    match record {
        ExportRecord::InRoom { ns: item_ns, room: item_room, item } if item_ns == ns && item_room == room => Some(item),
        _ => None,
    }
}
