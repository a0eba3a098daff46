//! Moderation by operators: bans, disconnects, and granted memberships, which need no access right. Added in level 3.
//!
//! Invariants:
//! - A banned user has no session. `apply` enforces this, because the node that a client connects to may lag.
//! - A granted membership is an ordinary member row plus a marker. The marker is deleted with the membership.

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::{
    command::{Effect, Namespace, Refusal, Reply, Room, Stamp, UnseatReason, User, UserChange},
    keys::{self, Table, TableKeyBuilder},
    level,
    state::{State, decode_state_value_or_panic, name_set::NameSet},
};

/// If the cluster's time of day leaps ahead, bans ignore the leap for this long, so that an operator can notice a
/// mistake.
const BAN_CLOCK_SHIFT_GRACE_MS: u64 = 24 * 3_600_000;

/// A ban of a user, in all namespaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ban {
    /// Time of day when the ban ends; `None` if only an operator can end it.
    pub until: Option<Stamp>,
    /// Text for the user.
    pub reason: String,
}

impl State {
    pub(in crate::state) fn ban(
        &mut self,
        user: &User,
        for_ms: Option<u64>,
        reason: &str,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        self.delete_expired_bans();
        self.delete_ban(user);
        let until = for_ms.map(|ms| self.time().saturating_add(ms));
        self.put_row(keys::ban_row_key(user), &Ban { until, reason: reason.to_owned() });
        if let Some(until) = until {
            self.put_empty_row(keys::ban_expiry_key(until, user));
        }
        self.disconnect_user(user, effects)
    }

    pub(in crate::state) fn unban(&mut self, user: &User) -> Result<Reply, Refusal> {
        self.delete_ban(user);
        Ok(Reply::Done)
    }

    fn delete_ban(&mut self, user: &User) {
        if let Some(until) = self.get_row::<Ban>(&keys::ban_row_key(user)).and_then(|ban| ban.until) {
            self.kv.delete(&keys::ban_expiry_key(until, user));
        }
        self.kv.delete(&keys::ban_row_key(user));
    }

    fn delete_expired_bans(&mut self) {
        let table = TableKeyBuilder::new(Table::BanExpiries).finish();
        let ends = self.kv.scan(&table).filter_map(|(key, _)| keys::parse_ban_expiry_key(&key));
        let now = self.time_of_day_for_expiry(BAN_CLOCK_SHIFT_GRACE_MS);
        let expired: Vec<User> = ends.take_while(|(until, _)| *until <= now).map(|(_, user)| user).collect();
        for user in &expired {
            self.delete_ban(user);
        }
    }

    pub fn active_ban(&self, user: &User) -> Option<Ban> {
        if !self.cluster_supports(level::BANS) {
            return None;
        }
        self.get_row(&keys::ban_row_key(user)).filter(|ban| self.is_ban_active(ban, self.time()))
    }

    /// The active bans after a user, in user order.
    pub fn bans_after(&self, after: Option<&User>) -> impl Iterator<Item = (User, Ban)> {
        const BANS_PREFIX: &[u8] = &[Table::Bans as u8];
        let from = after.map(keys::ban_row_key);
        let from = from.as_deref().map_or(Bound::Included(BANS_PREFIX), Bound::Excluded);
        let rows = self.kv.scan_from(BANS_PREFIX, from);
        let bans = rows.filter_map(|(key, ban)| {
            let user = User::new(keys::last_text_in_key(BANS_PREFIX, &key)?)?;
            Some((user, decode_state_value_or_panic::<Ban>(&ban)))
        });
        bans.filter(|(_, ban)| self.is_ban_active(ban, self.time()))
    }

    /// True if the ban is active at this time of day. A recent leap of the clock extends it by as much as the leap.
    pub fn is_ban_active(&self, ban: &Ban, now: Stamp) -> bool {
        let time_without_leap = self.time_of_day_for_expiry(BAN_CLOCK_SHIFT_GRACE_MS);
        let leap = self.time().saturating_sub(time_without_leap);
        ban.until.is_none_or(|until| until.saturating_add(leap) > now)
    }

    /// Ends the user's sessions in all namespaces. None of them can be resumed.
    pub(in crate::state) fn disconnect_user(
        &mut self,
        user: &User,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        for ns in self.namespaces_of_user(user) {
            for session in self.sessions_of(&ns, user) {
                self.end_session(&session, UnseatReason::Disconnected, effects);
            }
        }
        Ok(Reply::Done)
    }

    /// Makes a user a member, regardless of the rights of its sessions.
    pub(in crate::state) fn grant_membership(
        &mut self,
        ns: &Namespace,
        user: &User,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        self.refuse_ended_conversation(ns, room)?;
        let first_effect = effects.len();
        let mut granted = self.operator_granted_rooms(ns, user);
        // The marker is stored first, because the join's event says whether the room is granted.
        if !granted.contains(room.as_str()) && self.conversation(ns, room).is_none() {
            granted.insert(room.as_str());
            self.put_row(keys::granted_rooms_key(ns, user), &granted);
            if self.is_member(ns, user, room) {
                self.publish_user_event(ns, user, UserChange::Granted(room.clone()), effects);
            }
        }
        let reply = match self.add_member(ns, user, room, effects) {
            Ok(reply) => reply,
            Err(refusal) => {
                self.delete_membership_grant(ns, user, room);
                return Err(refusal);
            }
        };
        // `Granted` goes before the join's effects, so that sessions without a right to the room receive the join too.
        effects.insert(first_effect, Effect::Granted { ns: ns.clone(), user: user.clone(), room: room.clone() });
        Ok(reply)
    }

    /// Removes a user from a room, along with each of its sessions that has entered the room or may rejoin it.
    pub(in crate::state) fn revoke_membership(
        &mut self,
        ns: &Namespace,
        user: &User,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let is_member = self.is_member(ns, user, room);
        // Leaving an ordinary room sends `left` to all of the user's sessions. In a conversation, or if the user is not
        // a member, each session that had entered the room needs its own `Removed` event instead.
        let is_notified_by_leave = is_member && self.conversation(ns, room).is_none();
        let mut had_access = is_member;
        for mut session in self.sessions_of(ns, user) {
            let exited = self.exit_if_entered(&mut session, room, effects);
            if exited && !is_notified_by_leave {
                let removed = UserChange::Removed { room: room.clone(), sid: Some(session.sid.clone()) };
                self.publish_user_event(ns, user, removed, effects);
                self.advance_past_user_event();
            }
            let had_rejoin_right = self.remove_rejoin_right(ns, room, &session.sid);
            if exited || had_rejoin_right {
                had_access = true;
            }
        }
        if !had_access {
            return Err(Refusal::NotMember);
        }
        self.remove_member(ns, user, room, effects);
        Ok(Reply::Done)
    }

    pub(in crate::state) fn delete_membership_grant(&mut self, ns: &Namespace, user: &User, room: &Room) {
        if !self.cluster_supports(level::GRANTS) {
            return;
        }
        let mut granted = self.operator_granted_rooms(ns, user);
        if granted.contains(room.as_str()) {
            granted.remove(room.as_str());
            self.put_set_or_delete_empty(keys::granted_rooms_key(ns, user), &granted);
        }
    }

    pub(in crate::state) fn operator_granted_rooms(&self, ns: &Namespace, user: &User) -> NameSet {
        self.get_row(&keys::granted_rooms_key(ns, user)).unwrap_or_default()
    }

    /// Rooms that the user needs no access right for: those granted by an operator, and its conversations.
    pub fn granted_rooms(&self, ns: &Namespace, user: &User) -> Vec<Room> {
        self.operator_granted_rooms(ns, user)
            .names()
            .filter_map(Room::new)
            .chain(self.conversations_of(ns, user))
            .collect()
    }
}
