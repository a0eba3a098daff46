//! Decides on access to an ordinary room whose name matches a token's *user pattern*, such as `@support`, and warns
//! about such rooms.
//!
//! With direct messages enabled, a user pattern says whom the user may write to. It applies to an ordinary room only
//! for existing members. Otherwise everyone who may write to a user could meet in a room of that name.

use std::{collections::BTreeSet, time::Duration};

use moim_raft::{
    access::{Membership, Right, TokenRights},
    command::{Namespace, Room},
};
use parking_lot::Mutex;

use crate::{
    auth::{Rights, rights::USER_PATTERN_PREFIX},
    chat::Chat,
    limits::log_throttle::LogThrottle,
    session::seat::Seat,
};

/// Minimum interval between two log lines about one room.
const LOG_INTERVAL: Duration = Duration::from_secs(3600);
/// Maximum number of rooms listed in the node's status.
const NAMED_ROOMS_MAX: usize = 10;

/// Who may use an ordinary room through a user pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UserPatternScope {
    /// Direct messages are off, so user patterns behave like any other.
    Everybody,
    Members,
}

impl UserPatternScope {
    /// A token's rights in a room. `membership` is called only if they depend on it.
    pub fn token_rights(self, rights: &Rights, room: &Room, membership: impl FnOnce() -> Membership) -> TokenRights {
        if !self.needs_membership(rights, room) {
            return rights.in_room(room.as_str());
        }
        let non_member_rights = rights.without_user_patterns(room.as_str());
        let membership = membership();
        // A token that can join through a read-only pattern must not gain write access by joining.
        let could_join_by_itself = non_member_rights.listed != Right::None && !membership.is_granted;
        let is_in_room = membership.is_member || membership.has_entered;
        if is_in_room && !could_join_by_itself { rights.in_room(room.as_str()) } else { non_member_rights }
    }

    /// True if the token may give members of the room more rights than non-members.
    pub fn needs_membership(self, rights: &Rights, room: &Room) -> bool {
        let name = room.as_str();
        // Rooms created by earlier versions may have leading whitespace, which patterns ignore.
        let may_match = name.trim_start().starts_with(USER_PATTERN_PREFIX);
        self == Self::Members && may_match && rights.without_user_patterns(name) != rights.in_room(name)
    }
}

pub(crate) struct UserPatternWarnings {
    /// Rooms that a member has accessed through a user pattern.
    used: Mutex<BTreeSet<(Namespace, Room)>>,
    used_log: LogThrottle,
    /// Throttled separately, because clients choose these names and could otherwise suppress the other warnings.
    refused_log: LogThrottle,
}

impl Default for UserPatternWarnings {
    fn default() -> Self {
        let throttle = || LogThrottle::new(LOG_INTERVAL);
        Self { used: Mutex::default(), used_log: throttle(), refused_log: throttle() }
    }
}

impl Chat {
    /// Warns if the seat's user is in the room through a user pattern, rather than added by the backend.
    pub(crate) fn warn_of_user_pattern_member(&self, seat: &Seat, rights: &Rights, room: &Room) {
        if !self.seats.user_patterns.needs_membership(rights, room) {
            return;
        }
        let Some(facts) = self.seats.access_facts(&seat.holder, room) else { return };
        let uses_user_pattern = facts.token != rights.without_user_patterns(room.as_str());
        if !uses_user_pattern || facts.membership.is_granted {
            return;
        }

        let UserPatternWarnings { used, used_log, .. } = &self.user_pattern_warnings;
        if used_log.is_due(&format!("{} {room}", seat.ns)) {
            tracing::warn!("{}", member_warning(&seat.ns, room));
        }
        let mut used = used.lock();
        if used.len() < NAMED_ROOMS_MAX {
            used.insert((seat.ns.clone(), room.clone()));
        }
    }

    pub(crate) fn warn_of_user_pattern_refusal(&self, ns: &Namespace, room: &Room) {
        if self.user_pattern_warnings.refused_log.is_due(&format!("{ns} {room}")) {
            tracing::warn!(
                ns = ns.as_str(),
                room = room.as_str(),
                "a client was refused an ordinary room, because a pattern that begins with @ is for direct messages; \
                 it has to send \"to\" instead of \"room\""
            );
        }
    }

    /// The warnings for the node's status. Each lasts as long as its room has members.
    pub(crate) fn user_pattern_room_warnings(&self) -> Vec<String> {
        let mut used = self.user_pattern_warnings.used.lock();
        used.retain(|(ns, room)| {
            self.store.read(|state| state.room(ns, room)).is_some_and(|record| record.members > 0)
        });
        used.iter().map(|(ns, room)| member_warning(ns, room)).collect()
    }
}

fn member_warning(ns: &Namespace, room: &Room) -> String {
    format!(
        "the ordinary room {room} in {ns} has members admitted by a pattern that is meant for direct messages, and \
         they can read each other's messages: delete the room, or remove its members"
    )
}
