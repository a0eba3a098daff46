//! A room's *origin* identifies the export that it was imported from, and decides whether it accepts more records.
//!
//! Two histories are never merged, not even two exports of one room. Ids from two clusters do not sort by time, so read
//! marks and trimming would go wrong. A merge would also bring back what one cluster has deleted, and show each history
//! to the other's members.

use serde::{Deserialize, Serialize};

use crate::{
    command::{ExportedRoom, Namespace, Position, Room, User},
    keys::{self, Table},
    state::State,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RoomOrigin {
    /// Digest of the room's exported records. It recognizes a repeated or resumed import.
    pub digest: u64,
    /// The exporting cluster's position in the last export that had these records. No imported entry is above it.
    pub export: Position,
    /// Position of the oldest imported message or deletion.
    pub first: Option<Position>,
    /// Position where the room's import began.
    pub begun_at: Position,
    /// Position where the import was completed. The room accepts no records after that, because some may have been
    /// deleted on purpose.
    pub completed_at: Option<Position>,
}

impl RoomOrigin {
    pub(super) fn extend_to(&mut self, imported: Position) {
        self.first = Some(self.first.map_or(imported, |first| first.min(imported)));
    }

    pub(super) fn covers(&self, position: Position) -> bool {
        self.first.is_some_and(|first| (first..=self.export).contains(&position))
    }
}

impl State {
    pub(in crate::state) fn room_origin(&self, ns: &Namespace, room: &Room) -> Option<RoomOrigin> {
        self.get_row(&keys::per_room_key(Table::RoomOrigins, ns, room))
    }

    /// The existing room, if any, that prevents an exported room from being imported.
    #[doc(hidden)]
    pub fn conflicting_room(&self, ns: &Namespace, room: &Room, about: &ExportedRoom) -> Option<Room> {
        // Two users have only one conversation.
        if let Some([one, other]) = about.conversation.as_ref().map(|conversation| &conversation.users[..])
            && let Some(existing) = self.conversation_of(ns, one, other).filter(|existing| existing != room)
        {
            return Some(existing);
        }
        self.room(ns, room)?;
        let is_conversation = self.conversation(ns, room).is_some();
        let is_same_kind = is_conversation == about.conversation.is_some();
        let takes_records = match self.room_origin(ns, room) {
            Some(origin) => is_same_kind && origin.digest == about.digest,
            None => is_same_kind && !is_conversation && self.has_only_joins(ns, room),
        };
        (!takes_records).then(|| room.clone())
    }

    pub(crate) fn is_import_incomplete(&self, ns: &Namespace, room: &Room) -> bool {
        self.room_origin(ns, room).is_some_and(|origin| origin.completed_at.is_none())
    }

    /// True for a room that clients have done nothing with but join, as they do when they connect.
    fn has_only_joins(&self, ns: &Namespace, room: &Room) -> bool {
        [Table::History, Table::TrimmedAuthors, Table::RoomChanges, Table::RoomData, Table::LeaveIndex]
            .into_iter()
            .all(|table| self.kv.scan(&keys::per_room_key(table, ns, room)).next().is_none())
    }

    /// True if the room came from this export, and the user has been a member ever since.
    pub(super) fn is_member_since_import(&self, export: Position, ns: &Namespace, user: &User, room: &Room) -> bool {
        let origin = self.room_origin(ns, room);
        let joined = self.joined_at(ns, user, room);
        let Some((origin, joined)) = origin.zip(joined) else { return false };
        origin.export == export && origin.completed_at.is_some_and(|completed_at| joined <= completed_at)
    }

    /// True if a client's cursor is from a history that the room does not have. In an imported room, that is any cursor
    /// from before the import that lies outside the imported range. Otherwise it is a position that this cluster
    /// skipped, for example at a restore.
    #[doc(hidden)]
    pub fn is_cursor_of_lost_history(&self, ns: &Namespace, room: &Room, cursor: Position) -> bool {
        match self.room_origin(ns, room) {
            Some(origin) if Position(0) < cursor && cursor < origin.begun_at => !origin.covers(cursor),
            _ => self.is_skipped_position(cursor),
        }
    }
}
