//! The origins of a room: the clusters whose exports it was imported from. They are deleted with the room.

use serde::{Deserialize, Serialize};

use crate::{
    command::{Namespace, Position, Room},
    keys::{self, Table},
    state::State,
};

/// What a room has received from the exports of one cluster. All positions are those of that cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RoomOrigin {
    pub cluster: String,
    /// Position of the oldest imported message or deletion.
    pub first: Option<Position>,
    /// Position of the newest export whose import has begun.
    pub begun: Position,
    /// The room has had all messages and members up to this position, although it may have lost some since.
    pub complete: Position,
}

impl RoomOrigin {
    pub(super) fn extend_to(&mut self, imported: Position) {
        self.first = Some(self.first.map_or(imported, |first| first.min(imported)));
    }

    pub(super) fn covers(&self, position: Position) -> bool {
        self.first.is_some_and(|first| (first..=self.begun).contains(&position))
    }
}

impl State {
    pub(super) fn room_origins(&self, ns: &Namespace, room: &Room) -> Vec<RoomOrigin> {
        self.get_row(&keys::per_room_key(Table::RoomOrigins, ns, room)).unwrap_or_default()
    }

    /// True if a client's cursor is from a history that the room does not have: the cluster has skipped the position, and no
    /// export has filled the gap.
    pub fn is_cursor_of_lost_history(&self, ns: &Namespace, room: &Room, cursor: Position) -> bool {
        self.is_skipped_position(cursor) && !self.room_origins(ns, room).iter().any(|origin| origin.covers(cursor))
    }
}
