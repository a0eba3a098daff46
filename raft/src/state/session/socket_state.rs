//! The rooms and data that application handlers have given a socket. They belong to its session, so they are restored
//! with it on any node, and deleted with it. Added in level 5.
//!
//! Each socket room has an *audience record*, with its number of sockets and the position of its last broadcast.

use std::collections::BTreeMap;

use super::Session;
use crate::{
    command::{Effect, Namespace, Position, Refusal, Reply, SessionEpoch, Sid, SocketChange},
    keys::{self, Audience},
    state::{State, decode_state_value_or_panic},
};

const EMPTY_SOCKET_DATA: &str = "{}";
/// A value of [`Session::forgotten`], the lowest offset that can be recovered from, that no client can reach.
const UNRECOVERABLE: Position = Position(u64::MAX);

impl State {
    pub(in crate::state) fn apply_socket_change(
        &mut self,
        by: &SessionEpoch,
        change: &SocketChange,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let mut session = self.session_at_epoch(by)?;
        let sid = by.sid.clone();
        match change {
            SocketChange::Join(rooms) => {
                if !self.kv.has(&keys::socket_row_key(&sid)) {
                    self.put_row(keys::socket_row_key(&sid), &EMPTY_SOCKET_DATA);
                }
                for room in rooms {
                    self.join_socket_room(&session, room);
                }
                effects.push(Effect::SocketRooms { sid, rooms: rooms.clone(), joined: true });
            }
            SocketChange::Leave(rooms) => {
                // A left room's broadcasts are not replayed, so a client can recover only if it has the last one.
                let mut last_broadcast = None;
                for room in rooms {
                    last_broadcast = last_broadcast.max(self.leave_socket_room(&session, room));
                }
                if let Some(last) = last_broadcast {
                    session.forgotten = session.forgotten.max(last);
                    self.put_session(&session);
                }
                effects.push(Effect::SocketRooms { sid, rooms: rooms.clone(), joined: false });
            }
            SocketChange::Data(json) => self.put_row(keys::socket_row_key(&sid), json),
            SocketChange::Overflow => self.put_session(&Session { forgotten: UNRECOVERABLE, ..session }),
        }
        Ok(Reply::Done)
    }

    fn join_socket_room(&mut self, session: &Session, room: &str) {
        let key = keys::socket_room_key(&session.sid, room);
        if self.kv.has(&key) {
            return;
        }
        self.put_row(key, &(room, self.position));
        let mut record = self.audience_record(&session.ns, Audience::SocketRoom(room)).unwrap_or_default();
        record.sockets += 1;
        self.put_or_delete_audience(&session.ns, Audience::SocketRoom(room), &record);
    }

    /// Removes a session from a socket room. Returns the position of the last broadcast that it received there, if any.
    fn leave_socket_room(&mut self, session: &Session, room: &str) -> Option<Position> {
        let key = keys::socket_room_key(&session.sid, room);
        let (_room, joined): (String, Position) = self.get_row(&key)?;
        self.kv.delete(&key);
        let mut record = self.audience_record(&session.ns, Audience::SocketRoom(room))?;
        record.sockets -= 1;
        self.put_or_delete_audience(&session.ns, Audience::SocketRoom(room), &record);
        (record.last > joined).then_some(record.last)
    }

    /// Call this after deleting the session's own rows, so that it no longer counts as part of any audience.
    pub(super) fn delete_socket_rows(&mut self, session: &Session) {
        for room in self.socket_rooms(&session.sid).keys() {
            self.leave_socket_room(session, room);
        }
        self.kv.delete(&keys::socket_row_key(&session.sid));
        self.delete_empty_audiences(session);
    }

    /// A session's socket rooms, each with the position of the join.
    pub fn socket_rooms(&self, sid: &Sid) -> BTreeMap<String, Position> {
        // Every socket with rooms has a data row, so sessions that only use the chat need no scan.
        if !self.kv.has(&keys::socket_row_key(sid)) {
            return BTreeMap::new();
        }
        self.kv
            .scan(&keys::socket_rooms_key_prefix(sid))
            .map(|(_, value)| decode_state_value_or_panic(&value))
            .collect()
    }

    /// The data of a session's socket, as a JSON object.
    pub fn socket_data(&self, sid: &Sid) -> Option<String> {
        self.get_row(&keys::socket_row_key(sid))
    }

    /// True if a session is in this socket room. As in Socket.IO, each is also in the room named after its sid.
    pub fn has_socket_room(&self, ns: &Namespace, room: &str) -> bool {
        self.audience_has_sessions(
            ns,
            Audience::SocketRoom(room),
            &self.audience_record(ns, Audience::SocketRoom(room)).unwrap_or_default(),
        )
    }
}
