//! Mutes: an operator makes a user read-only in a room. Added in level 21.
//!
//! Invariants:
//! - A mute is independent of the membership, and keeps its room even if that is empty.
//! - A mute is in force for as long as it is stored. The leader ends a timed one with a command, so that its user and
//!   the backend are notified.
//! - Each mute is also indexed by user and, if it is timed, by its end.

use std::ops::Bound;

use crate::{
    command::{Effect, Mute, Namespace, Refusal, Reply, Room, Stamp, User, UserChange},
    keys::{self, Table},
    level,
    state::{State, decode_state_value_or_panic},
};

/// Maximum number of mutes that one command ends.
const EXPIRED_MUTES_PER_COMMAND: usize = 500;

type MuteExpiry = (Stamp, Namespace, Room, User);

impl State {
    pub(crate) fn mute(&self, ns: &Namespace, room: &Room, user: &User) -> Option<Mute> {
        self.cluster_supports(level::MUTES).then(|| self.get_row(&keys::mute_key(ns, room, user)))?
    }

    /// The room's mutes after a user, in user order.
    pub(crate) fn mutes_after(
        &self,
        ns: &Namespace,
        room: &Room,
        after: Option<&User>,
    ) -> impl Iterator<Item = (User, Mute)> {
        let prefix = keys::per_room_key(Table::Mutes, ns, room);
        let from = after.map(|user| keys::mute_key(ns, room, user));
        let from = from.as_deref().map_or(Bound::Included(prefix.as_slice()), Bound::Excluded);
        self.kv.scan_from(&prefix, from).filter_map(move |(key, mute)| {
            Some((User::new(keys::last_text_in_key(&prefix, &key)?)?, decode_state_value_or_panic(&mute)))
        })
    }

    pub(crate) fn muted_rooms(&self, ns: &Namespace, user: &User, limit: usize) -> Vec<Room> {
        let prefix = keys::per_user_key(Table::UserMutes, ns, user);
        self.last_texts_of_keys(&prefix).filter_map(Room::new).take(limit).collect()
    }

    pub(in crate::state) fn refuse_muted(&self, ns: &Namespace, room: &Room, user: &User) -> Result<(), Refusal> {
        if self.mute(ns, room, user).is_some() { Err(Refusal::Muted) } else { Ok(()) }
    }

    /// A timed mute leaves one without an end as it is, or its expiry would let a reader write in an announcement room.
    pub(in crate::state) fn mute_user(
        &mut self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        for_ms: Option<u64>,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let has_no_end = self.mute(ns, room, user).is_some_and(|mute| mute.until.is_none());
        let until = for_ms.filter(|_| !has_no_end).map(|ms| self.time().saturating_add(ms));
        self.set_mute(ns, room, user, Some(Mute { until }), effects)
    }

    /// Replaces the user's mute, or ends it if `mute` is `None`.
    pub(in crate::state) fn set_mute(
        &mut self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        mute: Option<Mute>,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        self.refuse_conversation(ns, room)?;
        if self.replace_mute(ns, room, user, mute, effects) {
            // Storing the unchanged record creates the room, or deletes it if only this mute was keeping it.
            self.update_room(ns, room, |_| {});
        }
        Ok(Reply::Done)
    }

    /// Notifies the user and returns true if this is a change. The caller stores the room's record.
    pub(in crate::state) fn replace_mute(
        &mut self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        mute: Option<Mute>,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if self.mute(ns, room, user) == mute {
            return false;
        }
        self.delete_mute(ns, room, user);
        if let Some(mute) = mute {
            self.put_row(keys::mute_key(ns, room, user), &mute);
            self.put_empty_row(keys::user_mute_key(ns, user, room));
            if let Some(until) = mute.until {
                self.put_row(keys::mute_expiry_key(until, ns, room, user), &(until, ns, room, user));
            }
        }
        let is_granted = self.operator_granted_rooms(ns, user).contains(room.as_str());
        self.advance_position_if_used_by(effects);
        self.publish_user_event(ns, user, UserChange::Muted { room: room.clone(), is_granted, mute }, effects);
        true
    }

    /// Notifies nobody. The caller stores the room's record.
    pub(in crate::state) fn delete_mute(&mut self, ns: &Namespace, room: &Room, user: &User) {
        let Some(Mute { until }) = self.mute(ns, room, user) else { return };
        self.kv.delete(&keys::mute_key(ns, room, user));
        self.kv.delete(&keys::user_mute_key(ns, user, room));
        if let Some(until) = until {
            self.kv.delete(&keys::mute_expiry_key(until, ns, room, user));
        }
    }

    /// True if a batch with this stamp would end a mute.
    pub(crate) fn has_expired_mute_at(&self, stamp: Stamp) -> bool {
        self.expired_mutes(self.clock_after_stamp(stamp)).next().is_some()
    }

    pub(in crate::state) fn expire_mutes(&mut self, effects: &mut Vec<Effect>) -> Result<Reply, Refusal> {
        let expired: Vec<_> = self.expired_mutes(self.clock).take(EXPIRED_MUTES_PER_COMMAND).collect();
        for (_, ns, room, user) in &expired {
            self.replace_mute(ns, room, user, None, effects);
            self.update_room(ns, room, |_| {});
        }
        Ok(Reply::Done)
    }

    fn expired_mutes(&self, clock: Stamp) -> impl Iterator<Item = MuteExpiry> {
        let time_of_day = clock.saturating_add_signed(self.shifts.last().ms);
        let rows = self.kv.scan(&[Table::MuteExpiries as u8]).map(|(_, row)| decode_state_value_or_panic(&row));
        rows.take_while(move |(until, ..): &MuteExpiry| *until <= time_of_day)
    }
}
