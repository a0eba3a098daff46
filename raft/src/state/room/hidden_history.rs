//! Hidden history: a room that shows new members only the messages after their join. Added in level 21.
//!
//! Invariants:
//! - Hiding the history takes nothing from those who are already in the room, so no client's cache becomes invalid.
//! - A room with a hidden history is kept even if it is empty. The row is deleted with its room.

use super::room_data::RoomData;
use crate::{
    command::{Effect, Namespace, Position, Refusal, Reply, Room, RoomEntry, Sid, User},
    keys::{self, Table},
    level,
    state::{State, session::Session},
};

/// The history floor of a session that is not in the room.
pub const WHOLE_HISTORY: Position = Position(u64::MAX);

impl State {
    /// The position where the room began to hide its history; `None` if it does not.
    pub(crate) fn history_hidden_since(&self, ns: &Namespace, room: &Room) -> Option<Position> {
        let read = || self.get_row(&keys::per_room_key(Table::HiddenHistories, ns, room));
        self.cluster_supports(level::HIDDEN_HISTORY).then(read)?
    }

    /// The room hides the messages up to this position from the session. Zero if it hides none.
    pub(crate) fn history_floor(&self, ns: &Namespace, room: &Room, user: &User, sid: &Sid) -> Position {
        let Some(hidden_since) = self.history_hidden_since(ns, room) else { return Position(0) };
        let entered = self.session(sid).and_then(|session| {
            session.entered.into_iter().find_map(|(entered, position)| (entered == *room).then_some(position))
        });
        // An import brings positions of another cluster, so a session that entered before it counts as entering then.
        let entered = entered.map(|at| self.room_origin(ns, room).map_or(at, |origin| at.max(origin.begun_at)));
        match self.joined_at(ns, user, room).into_iter().chain(entered).min() {
            Some(arrival) if arrival < hidden_since => Position(0),
            Some(arrival) => arrival,
            None => WHOLE_HISTORY,
        }
    }

    /// Like [`State::message`], but `None` if the message is hidden from the session.
    pub(in crate::state) fn visible_message(&self, session: &Session, room: &Room, id: Position) -> Option<RoomEntry> {
        let Session { ns, user, sid, .. } = session;
        self.message(ns, room, id).filter(|_| id > self.history_floor(ns, room, user, sid))
    }

    pub(in crate::state) fn set_history_hidden(
        &mut self,
        ns: &Namespace,
        room: &Room,
        is_hidden: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        self.refuse_conversation(ns, room)?;
        if self.history_hidden_since(ns, room).is_some() != is_hidden {
            self.store_history_hidden_since(ns, room, is_hidden.then_some(self.position), effects);
            // Storing the unchanged record creates the room, or deletes it if only this setting was keeping it.
            self.update_room(ns, room, |_| {});
            self.report_room_change(ns, room);
        }
        Ok(Reply::Done)
    }

    /// Clients receive the setting together with the room's data, so this counts as a change of the data.
    pub(in crate::state) fn store_history_hidden_since(
        &mut self,
        ns: &Namespace,
        room: &Room,
        since: Option<Position>,
        effects: &mut Vec<Effect>,
    ) {
        let key = keys::per_room_key(Table::HiddenHistories, ns, room);
        match since {
            Some(since) => self.put_row(key, &since),
            None => _ = self.kv.delete(&key),
        }
        let data = RoomData { changed: self.position, ..self.room_data(ns, room) };
        self.put_row(keys::per_room_key(Table::RoomData, ns, room), &data);
        effects.push(Effect::RoomData { ns: ns.clone(), room: room.clone(), data: data.json });
    }
}
