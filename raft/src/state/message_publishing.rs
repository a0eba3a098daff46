//! Messages: permission to write in a room, and appending entries to its history.

use super::{RoomRecord, Session, State};
use crate::{
    command::{Effect, MessageContent, Namespace, Refusal, Reply, Room, RoomEntry, RoomEntryBody, SessionEpoch, User},
    keys::{self, Table},
    level,
};

impl State {
    pub(super) fn publish_message(
        &mut self,
        by: &SessionEpoch,
        room: &Room,
        content: MessageContent,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_at_epoch(by)?;
        self.publish_deduplicated(
            &session.ns,
            room,
            &session.user,
            content,
            |state| state.session_receives_in_room(&session, room),
            effects,
        )
    }

    fn session_receives_in_room(&self, session: &Session, room: &Room) -> bool {
        let Session { ns, user, sid, entered, .. } = session;
        let is_member = self.is_member(ns, user, room) && !self.is_room_silenced(ns, room, sid);
        is_member || entered.iter().any(|(entered, _)| entered == room)
    }

    /// The session, if it receives in the room.
    pub(super) fn session_if_receiving(&self, by: &SessionEpoch, room: &Room) -> Result<Session, Refusal> {
        Some(self.session_at_epoch(by)?)
            .filter(|session| self.session_receives_in_room(session, room))
            .ok_or(Refusal::NotMember)
    }

    /// The session, if it receives in the room and no block prevents it from writing there.
    pub(super) fn session_if_may_write(&self, by: &SessionEpoch, room: &Room) -> Result<Session, Refusal> {
        Some(self.session_if_receiving(by, room)?)
            .filter(|session| !self.is_conversation_blocked(&session.ns, room))
            .ok_or(Refusal::Blocked)
    }

    /// Adds a message to a room if `is_allowed` holds. This is idempotent: a retry with the same `mid` gets the reply
    /// of the first message.
    pub(super) fn publish_deduplicated(
        &mut self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        content: MessageContent,
        is_allowed: impl FnOnce(&Self) -> bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        if let Some(first) = self.find_message_by_mid(ns, room.as_str(), user, &content)? {
            // The reply is the same if the user has left the room since, because the first message was accepted.
            return Ok(Reply::Published { position: first.position, at: first.at });
        }
        if !is_allowed(self) {
            return Err(Refusal::NotMember);
        }
        self.add_message(ns, room, room.as_str(), user, content, effects)?;
        Ok(Reply::Published { position: self.position, at: self.time() })
    }

    /// Adds a new message, and stores its `mid` for `scope`.
    pub(super) fn add_message(
        &mut self,
        ns: &Namespace,
        room: &Room,
        scope: &str,
        user: &User,
        content: MessageContent,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        self.add_conversation_members(ns, room, user, effects)?;
        if let Some(mid) = content.mid {
            self.store_mid(user, mid, self.message_hash(ns, scope, &content));
        }
        self.append_room_entry(ns, room, user, content.into(), |_| {}, effects);
        Ok(())
    }

    /// Adds an entry at the current position, applies `change` to the room's record, and trims the history to its
    /// limits.
    pub(super) fn append_room_entry(
        &mut self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        what: RoomEntryBody,
        change: impl Fn(&mut RoomRecord),
        effects: &mut Vec<Effect>,
    ) -> RoomRecord {
        let entry = RoomEntry { position: self.position, at: self.time(), user: user.clone(), what };
        // The row is new, as no two entries have the same position.
        self.put_new_row(keys::room_entry_key(Table::History, ns, room, self.position), &entry);
        let bounds = self.history_trim_limits(Table::History);
        let changed = self.update_row(keys::room_row_key(ns, room), State::new_room_record, |record| {
            change(record);
            let mut messages = record.trim_counters_mut();
            messages.count_appended_entry(&entry);
            if bounds.is_satisfied_by(&messages) { Ok(record.clone()) } else { Err(record.clone()) }
        });
        let record = changed.unwrap_or_else(|mut record| {
            if self.cluster_supports(level::MEMBER_EVENTS) {
                self.migrate_member_events(ns, room, &mut record);
            }
            self.trim_room_entries(ns, room, &mut record.trim_counters_mut());
            self.put_row(keys::room_row_key(ns, room), &record);
            record
        });
        effects.push(Effect::Entry { ns: ns.clone(), room: room.clone(), entry });
        record
    }
}
