//! Rejoin rights: a session that made its user leave a granted room may join it again, which restores the grant. A
//! component that joins, leaves and joins would otherwise lock its user out of a private room. Added in level 6.
//!
//! The right ends with the session, when an operator removes the user from the room, and when the room is deleted.

use super::{NameSet, Session, State};
use crate::{
    command::{Effect, Holder, Namespace, Refusal, Reply, Room, Sid},
    keys::{self, Table},
    level,
};

impl State {
    /// Joins a room that the session's own rights do not cover.
    pub(super) fn rejoin(&mut self, by: &Holder, room: &Room, effects: &mut Vec<Effect>) -> Result<Reply, Refusal> {
        match self.may_rejoin(&self.held(by)?, room) {
            true => self.join(by, room, effects),
            false => Err(Refusal::Forbidden),
        }
    }

    /// True if the session needs no right of its own to join the room.
    pub fn may_rejoin(&self, session: &Session, room: &Room) -> bool {
        let Session { ns, user, .. } = session;
        self.granted(ns, user).contains(room.as_str())
            || self.may_return(session, room)
            || self.conversation(ns, room).is_some_and(|conversation| conversation.has(user))
    }

    pub(super) fn may_return(&self, session: &Session, room: &Room) -> bool {
        self.supports(level::REJOIN) && self.kv.has(&keys::sid_in_room(Table::Returns, &session.ns, room, &session.sid))
    }

    /// Gives the session a rejoin right, if its user is about to leave a granted room.
    pub(super) fn allow_return(&mut self, session: &Session, room: &Room) {
        if !self.supports(level::REJOIN) || !self.granted(&session.ns, &session.user).contains(room.as_str()) {
            return;
        }
        let mut rooms = self.returns(&session.sid);
        if !rooms.contains(room.as_str()) && rooms.len() < self.limits.rooms_per_user {
            rooms.insert(room.as_str());
            self.put(keys::returns_of(&session.sid), &rooms);
            self.mark(keys::sid_in_room(Table::Returns, &session.ns, room, &session.sid));
        }
    }

    /// Removes a session's right to rejoin a room. Returns false if it had none.
    pub(super) fn end_return(&mut self, ns: &Namespace, room: &Room, sid: &Sid) -> bool {
        let had = self.kv.delete(&keys::sid_in_room(Table::Returns, ns, room, sid));
        if had {
            let mut rooms = self.returns(sid);
            rooms.remove(room.as_str());
            self.put_or_delete(keys::returns_of(sid), &rooms);
        }
        had
    }

    /// Deletes the rejoin rights of a session that ends.
    pub(super) fn forget_returns(&mut self, session: &Session) {
        for room in self.returns(&session.sid).names().filter_map(Room::new) {
            self.end_return(&session.ns, &room, &session.sid);
        }
    }

    fn returns(&self, sid: &Sid) -> NameSet {
        self.get(&keys::returns_of(sid)).unwrap_or_default()
    }
}
