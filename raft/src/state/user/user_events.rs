//! Each user's log of [events](UserEvent), which tells a recovering session what it missed. Added in level 8.
//!
//! Invariants:
//! - A user has a log only while it has a session. The log keeps the newest events: all those above its `floor`.
//! - Joins are not stored. A replay rebuilds a join from the membership if the user is still in the room, and otherwise
//!   from the `Left` event, which records the join's position.
//! - No two events for one session share a position, so a client can recover between any two.

use serde::{Deserialize, Serialize};

use crate::{
    command::{Effect, MemberRoom, Namespace, Position, Room, User, UserChange, UserEvent},
    keys::{self, Table},
    level,
    state::{State, room::room_membership::MembershipSpans, session::Session},
};

/// Number of events that a user's log keeps. A client that has missed more cannot recover.
const USER_EVENTS_MAX: u64 = 1000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserEventLog {
    /// Sequence number of the next event.
    pub next: u64,
    /// Position of the last event that was trimmed.
    pub floor: Position,
}

impl UserEventLog {
    fn kept_numbers(self) -> std::ops::Range<u64> {
        self.next.saturating_sub(USER_EVENTS_MAX)..self.next
    }
}

impl State {
    /// Publishes a change at the current position: live to the user's attached sessions, and stored for the others.
    pub(in crate::state) fn publish_user_event(
        &mut self,
        ns: &Namespace,
        user: &User,
        change: UserChange,
        effects: &mut Vec<Effect>,
    ) {
        if self.cluster_supports(level::USER_EVENTS) {
            let event = Box::new(UserEvent { position: self.position, change: change.clone() });
            effects.push(Effect::User { ns: ns.clone(), user: user.clone(), event });
            self.store_user_event(ns, user, change);
        }
    }

    /// Only stores a change, for sessions that recover later. The caller's own effect notifies the attached sessions.
    pub(in crate::state) fn store_user_event(&mut self, ns: &Namespace, user: &User, change: UserChange) {
        if !self.cluster_supports(level::USER_EVENTS)
            || matches!(change, UserChange::Joined(_))
            || !self.has_sessions(ns, user)
        {
            return;
        }
        let mut log = self.user_event_log(ns, user);
        if let Some(oldest) = log.next.checked_sub(USER_EVENTS_MAX) {
            let key = keys::user_event_key(ns, user, oldest);
            log.floor = self.get_row(&key).map_or(log.floor, |event: UserEvent| event.position);
            self.kv.delete(&key);
        }
        self.put_new_row(keys::user_event_key(ns, user, log.next), &UserEvent { position: self.position, change });
        log.next += 1;
        self.put_row(keys::per_user_key(Table::UserEventLogs, ns, user), &log);
    }

    /// Moves to the next position. Call this between a user event and any further event of the same command.
    pub(in crate::state) fn advance_past_user_event(&mut self) {
        if self.cluster_supports(level::USER_EVENTS) {
            self.position.0 += 1;
        }
    }

    pub(in crate::state) fn delete_user_events(&mut self, ns: &Namespace, user: &User) {
        for number in self.user_event_log(ns, user).kept_numbers() {
            self.kv.delete(&keys::user_event_key(ns, user, number));
        }
        self.kv.delete(&keys::per_user_key(Table::UserEventLogs, ns, user));
    }

    pub(in crate::state) fn member_room(&self, ns: &Namespace, user: &User, room: &Room) -> MemberRoom {
        match self.conversation(ns, room) {
            Some(conversation) => {
                MemberRoom::Conversation { room: room.clone(), with: conversation.other_user(user).cloned() }
            }
            None => {
                let is_granted = self.operator_granted_rooms(ns, user).contains(room.as_str());
                MemberRoom::Ordinary { room: room.clone(), is_granted }
            }
        }
    }

    /// The user's stored events and rebuilt joins after an offset, in any order; `None` if some were trimmed.
    /// `spans_by_room` must include the user's current rooms.
    pub(in crate::state) fn user_events_after(
        &self,
        Session { ns, user, .. }: &Session,
        offset: Position,
        spans_by_room: &[(Room, MembershipSpans)],
    ) -> Option<Vec<UserEvent>> {
        if !self.cluster_supports(level::USER_EVENTS) {
            return Some(Vec::new());
        }
        let stored = self.stored_user_events_after(ns, user, offset)?;
        let joins_of_former_rooms = stored.iter().filter_map(|event| match &event.change {
            UserChange::Left { room, joined, .. } if *joined > offset => Some((*joined, room.clone())),
            _ => None,
        });
        let joins_of_current_rooms = spans_by_room.iter().filter_map(|(room, memberships)| {
            let current = memberships.spans.last().filter(|span| span.left.is_none())?;
            (current.joined > offset).then(|| (current.joined, self.member_room(ns, user, room)))
        });
        let joins = joins_of_former_rooms
            .chain(joins_of_current_rooms)
            .map(|(position, room)| UserEvent { position, change: UserChange::Joined(room) });
        Some(joins.chain(stored.iter().cloned()).collect())
    }

    /// The events of the user's log after an offset, newest first; `None` if some were trimmed.
    pub(in crate::state) fn stored_user_events_after(
        &self,
        ns: &Namespace,
        user: &User,
        offset: Position,
    ) -> Option<Vec<UserEvent>> {
        let log = self.user_event_log(ns, user);
        if log.floor > offset {
            return None;
        }
        let stored =
            log.kept_numbers().rev().filter_map(|number| self.get_row(&keys::user_event_key(ns, user, number)));
        Some(stored.take_while(|event: &UserEvent| event.position > offset).collect())
    }

    fn user_event_log(&self, ns: &Namespace, user: &User) -> UserEventLog {
        self.get_row(&keys::per_user_key(Table::UserEventLogs, ns, user)).unwrap_or_default()
    }
}
