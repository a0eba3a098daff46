//! Messages: permission to write in a room, and appending entries to its history.

use super::{RoomRecord, Session, State};
use crate::{
    command::{Effect, Holder, Namespace, Refusal, Reply, Room, RoomEntry, Said, User, What},
    keys::{self, Table},
    level,
};

impl State {
    pub(super) fn publish(
        &mut self,
        by: &Holder,
        room: &Room,
        said: Said,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.held(by)?;
        self.say(&session.ns, room, &session.user, said, |state| state.receives(&session, room), effects)
    }

    fn receives(&self, session: &Session, room: &Room) -> bool {
        let Session { ns, user, sid, entered, .. } = session;
        let is_member = self.is_member(ns, user, room) && !self.is_silent(ns, room, sid);
        is_member || entered.iter().any(|(entered, _)| entered == room)
    }

    /// The session, if it receives in the room.
    pub(super) fn receiver(&self, by: &Holder, room: &Room) -> Result<Session, Refusal> {
        Some(self.held(by)?).filter(|session| self.receives(session, room)).ok_or(Refusal::NotMember)
    }

    /// The session, if it receives in the room and no block prevents it from writing there.
    pub(super) fn writer(&self, by: &Holder, room: &Room) -> Result<Session, Refusal> {
        Some(self.receiver(by, room)?).filter(|session| !self.is_stopped(&session.ns, room)).ok_or(Refusal::Blocked)
    }

    /// Adds a message to a room if `is_allowed` holds. This is idempotent: a retry with the same `mid` gets the reply
    /// of the first message.
    pub(super) fn say(
        &mut self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        said: Said,
        may: impl FnOnce(&Self) -> bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        if let Some(first) = self.repeated(ns, room.as_str(), user, &said)? {
            // The reply is the same if the user has left the room since, because the first message was accepted.
            return Ok(Reply::Published { position: first.position, at: first.at });
        }
        if !may(self) {
            return Err(Refusal::NotMember);
        }
        self.add_message(ns, room, room.as_str(), user, said, effects)?;
        Ok(Reply::Published { position: self.position, at: self.time() })
    }

    /// Adds a new message, and stores its `mid` for `scope`.
    pub(super) fn add_message(
        &mut self,
        ns: &Namespace,
        room: &Room,
        scope: &str,
        user: &User,
        said: Said,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        self.reunite(ns, room, user, effects)?;
        if let Some(mid) = said.mid {
            self.remember_mid(user, mid, self.content(ns, scope, &said));
        }
        self.append(ns, room, user, said.into(), |_| {}, effects);
        Ok(())
    }

    /// Adds an entry at the current position, applies `change` to the room's record, and trims the history to its
    /// limits.
    pub(super) fn append(
        &mut self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        what: What,
        change: impl Fn(&mut RoomRecord),
        effects: &mut Vec<Effect>,
    ) -> RoomRecord {
        let entry = RoomEntry { position: self.position, at: self.time(), user: user.clone(), what };
        // The row is new, as no two entries have the same position.
        self.put_new(keys::entry(Table::History, ns, room, self.position), &entry);
        let bounds = self.bounds(Table::History);
        let changed = self.update(keys::room(ns, room), State::new_room, |record| {
            change(record);
            let mut messages = record.messages();
            messages.add(&entry);
            if bounds.allow(&messages) { Ok(record.clone()) } else { Err(record.clone()) }
        });
        let record = changed.unwrap_or_else(|mut record| {
            if self.supports(level::MEMBER_EVENTS) {
                self.separate(ns, room, &mut record);
            }
            self.trim(ns, room, &mut record.messages());
            self.put(keys::room(ns, room), &record);
            record
        });
        effects.push(Effect::Entry { ns: ns.clone(), room: room.clone(), entry });
        record
    }
}
