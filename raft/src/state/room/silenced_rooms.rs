//! Silenced rooms: rooms that one session has exited while its user stays a member. Added in level 3.
//!
//! Invariants:
//! - A silenced session receives nothing from the room. The silence ends when that session joins or enters the room, or
//!   when the session ends. It outlasts a leave and a rejoin by the user's other sessions.
//! - Each silence is a range in the session's row, for replays. A current one also has an empty row under the room.

use serde::{Deserialize, Serialize};

use crate::{
    command::{Effect, Namespace, Position, Refusal, Room, Sid},
    keys, level,
    state::{State, session::Session},
};

/// Number of ended silences kept per session. Once one is dropped, a replay includes the messages sent during it.
const ENDED_SILENCED_RANGES_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilencedRange {
    pub room: Room,
    pub since: Position,
    pub until: Option<Position>,
}

impl State {
    pub fn is_room_silenced(&self, ns: &Namespace, room: &Room, sid: &Sid) -> bool {
        self.cluster_supports(level::SESSION_ONLY) && self.kv.has(&keys::silenced_session_key(ns, room, sid))
    }

    /// A session's silenced ranges, oldest first.
    pub(in crate::state) fn silenced_ranges(&self, sid: &Sid) -> Vec<SilencedRange> {
        self.get_row(&keys::session_silences_key(sid)).unwrap_or_default()
    }

    pub(in crate::state) fn silenced_rooms(&self, sid: &Sid) -> Vec<Room> {
        let silences = self.silenced_ranges(sid).into_iter();
        silences.filter(|silence| silence.until.is_none()).map(|silence| silence.room).collect()
    }

    pub(super) fn silence_room(
        &mut self,
        session: &Session,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let mut silences = self.silenced_ranges(&session.sid);
        let current_count = silences.iter().filter(|silence| silence.until.is_none()).count() as u64;
        if current_count >= self.limits.rooms_per_user {
            return Err(Refusal::TooManyRooms);
        }
        silences.push(SilencedRange { room: room.clone(), since: self.position, until: None });
        self.put_row(keys::session_silences_key(&session.sid), &silences);
        self.put_empty_row(keys::silenced_session_key(&session.ns, room, &session.sid));
        effects.push(Effect::Silenced {
            sid: session.sid.clone(),
            ns: session.ns.clone(),
            room: room.clone(),
            silenced: true,
        });
        Ok(())
    }

    pub(super) fn unsilence_room(&mut self, session: &Session, room: &Room, effects: &mut Vec<Effect>) {
        if !self.cluster_supports(level::SESSION_ONLY) {
            return;
        }
        let was_silenced = self.kv.delete(&keys::silenced_session_key(&session.ns, room, &session.sid));
        if !was_silenced {
            return;
        }
        let mut silences = self.silenced_ranges(&session.sid);
        for silence in silences.iter_mut().filter(|silence| silence.room == *room && silence.until.is_none()) {
            silence.until = Some(self.position);
        }
        let ended_count = silences.iter().filter(|silence| silence.until.is_some()).count();
        if ended_count > ENDED_SILENCED_RANGES_MAX
            && let Some(oldest) = silences.iter().position(|silence| silence.until.is_some())
        {
            silences.remove(oldest);
        }
        self.put_row(keys::session_silences_key(&session.sid), &silences);
        effects.push(Effect::Silenced {
            sid: session.sid.clone(),
            ns: session.ns.clone(),
            room: room.clone(),
            silenced: false,
        });
    }

    pub(in crate::state) fn delete_silenced_ranges(&mut self, session: &Session) {
        if !self.cluster_supports(level::SESSION_ONLY) {
            return;
        }
        for room in self.silenced_rooms(&session.sid) {
            self.kv.delete(&keys::silenced_session_key(&session.ns, &room, &session.sid));
        }
        self.kv.delete(&keys::session_silences_key(&session.sid));
    }
}
