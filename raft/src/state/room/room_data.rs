//! Room data: one JSON value that the application stores with a room, such as its title. Added in level 12.
//!
//! Invariants:
//! - A room with data is kept even if it is empty. The row is deleted with its room.
//! - Deleting the data keeps the row, so that a replay includes the deletion.

use serde::{Deserialize, Serialize};

use crate::{
    command::{ClusterEventKind, Effect, Namespace, Position, Refusal, Reply, Room},
    keys::{self, Table},
    level,
    state::State,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomData {
    /// Position of the last change; zero if there was none.
    pub changed: Position,
    pub json: Option<String>,
}

impl State {
    pub fn room_data(&self, ns: &Namespace, room: &Room) -> RoomData {
        self.get_row(&keys::per_room_key(Table::RoomData, ns, room)).unwrap_or_default()
    }

    pub(in crate::state) fn set_room_data(
        &mut self,
        ns: &Namespace,
        room: &Room,
        json: Option<&str>,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        self.refuse_ended_conversation(ns, room)?;
        if self.room_data(ns, room).json.as_deref() != json {
            let data = RoomData { changed: self.position, json: json.map(str::to_owned) };
            self.put_row(keys::per_room_key(Table::RoomData, ns, room), &data);
            // Storing the unchanged record creates the room, or deletes it if only its data was keeping it.
            self.update_room(ns, room, |_| {});
            effects.push(Effect::RoomData { ns: ns.clone(), room: room.clone(), data: data.json });
            self.report_room_change(ns, room);
        }
        Ok(Reply::Done)
    }

    pub(super) fn report_room_change(&mut self, ns: &Namespace, room: &Room) {
        if self.cluster_supports(level::CONDITIONAL_ROOM_DATA) {
            self.event_facts.events.push(ClusterEventKind::RoomChanged { ns: ns.clone(), room: room.clone() });
        }
    }
}
