//! Rejoin rights: a session that made its user leave a room granted by an operator may join it again, which restores
//! the grant. Otherwise a UI component that joins, leaves and joins would lock its user out of a private room. Added in
//! level 6.
//!
//! The right ends when the session ends, an operator removes the user from the room, or the room is deleted. It is
//! therefore stored twice: in the session's list of rooms, and as an empty row under the room.

use crate::{
    access::{Action, Right, TokenRights},
    command::{Effect, Namespace, Refusal, Reply, Room, SessionEpoch, Sid},
    keys::{self, Table},
    level,
    state::{State, name_set::NameSet, session::Session},
};

impl State {
    /// Joins a room that the session's token does not cover, or covers only while its user is a member.
    pub(in crate::state) fn rejoin_granted_room(
        &mut self,
        by: &SessionEpoch,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_at_epoch(by)?;
        let is_still_member =
            self.cluster_supports(level::MEMBER_REJOIN) && self.is_member(&session.ns, &session.user, room);
        if is_still_member || self.may_rejoin(&session, room) {
            self.join_room_as_member(by, room, effects)
        } else {
            Err(Refusal::Forbidden)
        }
    }

    /// True if the session may join a room that its token does not list, through a grant, rejoin right or conversation.
    pub fn may_rejoin(&self, session: &Session, room: &Room) -> bool {
        let unlisted = TokenRights { listed: Right::None, is_read_only: false };
        self.access_facts(session, room, unlisted).allows(Action::Join)
    }

    pub(super) fn has_rejoin_right(&self, session: &Session, room: &Room) -> bool {
        self.cluster_supports(level::REJOIN)
            && self.kv.has(&keys::sid_in_room_key(Table::RejoinRights, &session.ns, room, &session.sid))
    }

    /// Gives the session a rejoin right, if its user is about to leave a granted room.
    pub(super) fn add_rejoin_right(&mut self, session: &Session, room: &Room) {
        if !self.cluster_supports(level::REJOIN)
            || !self.operator_granted_rooms(&session.ns, &session.user).contains(room.as_str())
        {
            return;
        }
        let mut rooms = self.rejoinable_rooms(&session.sid);
        if !rooms.contains(room.as_str()) && rooms.len() < self.limits.rooms_per_user {
            rooms.insert(room.as_str());
            self.put_row(keys::session_rejoins_key(&session.sid), &rooms);
            self.put_empty_row(keys::sid_in_room_key(Table::RejoinRights, &session.ns, room, &session.sid));
        }
    }

    /// Removes a session's right to rejoin a room. Returns false if it had none.
    pub(in crate::state) fn remove_rejoin_right(&mut self, ns: &Namespace, room: &Room, sid: &Sid) -> bool {
        let had_right = self.kv.delete(&keys::sid_in_room_key(Table::RejoinRights, ns, room, sid));
        if had_right {
            let mut rooms = self.rejoinable_rooms(sid);
            rooms.remove(room.as_str());
            self.put_set_or_delete_empty(keys::session_rejoins_key(sid), &rooms);
        }
        had_right
    }

    pub(in crate::state) fn delete_rejoin_rights(&mut self, session: &Session) {
        for room in self.rejoinable_rooms(&session.sid).names().filter_map(Room::new) {
            self.remove_rejoin_right(&session.ns, &room, &session.sid);
        }
    }

    fn rejoinable_rooms(&self, sid: &Sid) -> NameSet {
        self.get_row(&keys::session_rejoins_key(sid)).unwrap_or_default()
    }
}
