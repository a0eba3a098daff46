//! Entered rooms: rooms that a single session subscribes to, independently of its user's memberships. Since level 8,
//! entering never changes a membership. A member's session that exits a room *silences* it for that session alone.

use super::conversation_list::CONVERSATIONS_PER_USER_MAX;
use crate::{
    access::Action,
    command::{Effect, Refusal, Reply, Room, SessionEpoch},
    keys, level,
    state::{State, session::Session},
};

/// Number of exits that a session's record keeps. A client whose offset precedes a dropped exit cannot recover.
const ROOM_EXITS_PER_SESSION_MAX: usize = 16;

impl State {
    pub(in crate::state) fn enter_room_as_session(
        &mut self,
        by: &SessionEpoch,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let mut session = self.session_if_allowed(by, room, Action::Enter)?;
        let is_conversation = self.conversation(&session.ns, room).is_some();
        if is_conversation && !self.cluster_supports(level::ACCESS_RULE) {
            return self.join_room_as_member(by, room, effects).map(|_| Reply::Done);
        }
        self.unsilence_room(&session, room, effects);
        if session.entered.iter().any(|(entered, _)| entered == room) {
            return Ok(Reply::Done);
        }
        let conversations = self.entered_conversations(&session).count();
        let is_at_limit = if is_conversation {
            conversations >= CONVERSATIONS_PER_USER_MAX
        } else {
            (session.entered.len() - conversations) as u64 >= self.limits.rooms_per_user
        };
        if is_at_limit {
            return Err(Refusal::TooManyRooms);
        }
        if is_conversation {
            // A token never lists a conversation, so the user's sockets need a grant to receive it.
            effects.push(Effect::Granted { ns: session.ns.clone(), user: session.user.clone(), room: room.clone() });
        }
        session.entered.push((room.clone(), self.position));
        self.put_session(&session);
        self.put_empty_row(keys::entered_session_key(&session.ns, room, &session.sid));
        self.update_room(&session.ns, room, |record| record.entered += 1);
        effects.push(Effect::Entered { sid: session.sid, ns: session.ns, room: room.clone(), entered: true });
        Ok(Reply::Done)
    }

    pub(in crate::state) fn entered_conversations<'a>(&self, session: &'a Session) -> impl Iterator<Item = &'a Room> {
        session.entered.iter().map(|(room, _)| room).filter(|room| self.conversation(&session.ns, room).is_some())
    }

    pub(in crate::state) fn undo_enter(
        &mut self,
        by: &SessionEpoch,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        self.exit_if_entered(&mut self.session_at_epoch(by)?, room, effects);
        Ok(Reply::Done)
    }

    pub(in crate::state) fn exit_room_as_session(
        &mut self,
        by: &SessionEpoch,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let mut session = self.session_at_epoch(by)?;
        let exited = self.exit_if_entered(&mut session, room, effects);
        let ns = &session.ns;
        let user = &session.user;
        let sid = &session.sid;
        let must_silence = self.cluster_supports(level::SESSION_ONLY)
            && self.is_member(ns, user, room)
            && !self.is_room_silenced(ns, room, sid);
        if must_silence {
            self.silence_room(&session, room, effects)?;
        }
        if exited || must_silence { Ok(Reply::Done) } else { Err(Refusal::NotMember) }
    }

    /// Undoes [`State::enter_room_as_session`]. Returns false if the session had not entered.
    pub(in crate::state) fn exit_if_entered(
        &mut self,
        session: &mut Session,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Some(index) = session.entered.iter().position(|(entered, _)| entered == room) else { return false };
        let (_, since) = session.entered.remove(index);
        if session.exited.len() == ROOM_EXITS_PER_SESSION_MAX {
            let (oldest_room, entered_at, exited_at) = session.exited.remove(0);
            let replay_floor = self.replay_floor_after_span_drop(&session.ns, &oldest_room, entered_at, exited_at);
            session.forgotten = session.forgotten.max(replay_floor);
        }
        session.exited.push((room.clone(), since, self.position));
        self.put_session(session);
        self.kv.delete(&keys::entered_session_key(&session.ns, room, &session.sid));
        self.update_room(&session.ns, room, |record| record.entered -= 1);
        let sid = session.sid.clone();
        let ns = session.ns.clone();
        effects.push(Effect::Entered { sid, ns, room: room.clone(), entered: false });
        true
    }
}
