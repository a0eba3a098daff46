//! Presence: which users are online, as others see it.
//!
//! ```text
//!          its first session is attached                   its last session ends, or the leader
//! offline ──────────────────────────────▶ online (a row) ───────────────────────────────────────▶ offline
//!                                                          finds it away for too long
//! ```
//!
//! A session is *attached* while it has a transport. A user is *away* while it is online but has no attached session.
//!
//! Invariants:
//! - An online user has a session. An offline user has no attached session.
//! - The row holds the position at which one of the user's sessions was last attached. The command that takes an away
//!   user offline repeats that position, so it has no effect if the user has come back in the meantime.
//! - Starting or stopping a node changes nobody's presence.

use std::collections::BTreeSet;

use crate::{
    command::{
        AwayUser, ClusterEventKind, Effect, Namespace, Position, Refusal, Reply, Room, SessionEpoch, Stamp, User,
    },
    keys::{self, Table},
    level,
    state::{Conversation, State, session::Session},
};

#[derive(Clone, Copy)]
enum Transition {
    Online,
    Offline { seen: Option<Stamp> },
}

impl State {
    pub fn is_online(&self, ns: &Namespace, user: &User) -> bool {
        self.kv.has(&keys::presence_row_key(ns, user))
    }

    pub fn online_users(&self) -> BTreeSet<(Namespace, User)> {
        let rows = self.kv.scan(&[Table::Presence as u8]);
        let users = rows.filter_map(|(key, _)| {
            let (_table, texts) = key.split_first()?;
            let (ns, user) = keys::split_key_into_two_texts(texts)?;
            Some((Namespace::new(ns)?, User::new(user)?))
        });
        users.collect()
    }

    /// Rooms whose members are notified when the user comes online or goes offline.
    pub fn rooms_notified_of_presence(&self, ns: &Namespace, user: &User) -> Vec<Room> {
        let is_small =
            |room: &Room| self.room(ns, room).is_some_and(|record| record.members <= self.limits.presence_limit);
        // A member is visible in any ordinary room, so only conversations need the lookup.
        let is_visible = |room: &Room| !Conversation::has_room_name_prefix(room) || self.is_visible_in(ns, room, user);
        self.rooms_of_user(ns, user).into_iter().filter(|room| is_small(room) && is_visible(room)).collect()
    }

    /// The users of these lost sessions that are away, without duplicates.
    pub fn away_users(&self, lost: &[SessionEpoch]) -> Vec<AwayUser> {
        let sessions = lost.iter().filter_map(|epoch| self.session_at_epoch(epoch).ok());
        let users: BTreeSet<(Namespace, User)> = sessions.map(|session| (session.ns, session.user)).collect();
        let away = |(ns, user): (Namespace, User)| {
            let attached = self.last_attach_position(&ns, &user)?;
            if self.has_attached_session(&ns, &user) {
                return None;
            }
            Some(AwayUser { ns, user, attached })
        };
        users.into_iter().filter_map(away).collect()
    }

    /// True if the user is away, and has not been attached since `away` was read.
    pub fn is_still_away(&self, away: &AwayUser) -> bool {
        self.last_attach_position(&away.ns, &away.user) == Some(away.attached)
            && !self.has_attached_session(&away.ns, &away.user)
    }

    /// Records that one of the user's sessions is being attached. This must run before the session is seated, so that
    /// it is not notified of its own arrival.
    pub(in crate::state) fn set_online(&mut self, session: &Session, effects: &mut Vec<Effect>) {
        let Session { ns, user, .. } = session;
        if !self.is_online(ns, user) {
            self.apply_presence_transition(ns, user, Transition::Online, effects);
            self.report_presence_to_backend(session, ClusterEventKind::Online { ns: ns.clone(), user: user.clone() });
        }
        self.put_row(keys::presence_row_key(ns, user), &self.position.clone());
    }

    /// Takes the user offline, unless it already is. `session` is the one that had the user's last connection.
    pub(in crate::state) fn set_offline(&mut self, session: &Session, effects: &mut Vec<Effect>) {
        let Session { ns, user, .. } = session;
        let Some(attached_at) = self.last_attach_position(ns, user) else { return };
        self.kv.delete(&keys::presence_row_key(ns, user));
        let online_since = self.presence_since(ns, user).unwrap_or(attached_at);
        let event = ClusterEventKind::Offline { ns: ns.clone(), user: user.clone(), since: online_since };
        self.report_presence_to_backend(session, event);
        let lost_at = self.lost_since(session).unwrap_or(self.clock);
        let seen = self.record_last_seen(ns, user, lost_at);
        self.apply_presence_transition(ns, user, Transition::Offline { seen }, effects);
    }

    pub(in crate::state) fn expire_presence(
        &mut self,
        users: &[AwayUser],
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        for away in users {
            if !self.is_still_away(away) {
                continue;
            }
            let sessions = self.sessions_of(&away.ns, &away.user);
            if let Some(last_connected) = sessions.into_iter().max_by_key(|session| self.lost_since(session)) {
                self.set_offline(&last_connected, effects);
            }
        }
        Ok(Reply::Done)
    }

    /// Adds an event for the backend, unless the session is a worker's.
    fn report_presence_to_backend(&mut self, session: &Session, event: ClusterEventKind) {
        if self.has_events(&session.sid, &session.user) {
            self.event_facts.events.push(event);
        }
    }

    fn apply_presence_transition(
        &mut self,
        ns: &Namespace,
        user: &User,
        transition: Transition,
        effects: &mut Vec<Effect>,
    ) {
        let (online, seen) = match transition {
            Transition::Online => (true, None),
            Transition::Offline { seen } => (false, seen),
        };
        self.count_presence_change(ns, user, if online { 1 } else { -1 });
        let rooms = self.rooms_notified_of_presence(ns, user);
        if !rooms.is_empty() {
            self.advance_past_room_entry(effects);
            self.record_presence_change(ns, user);
            effects.push(Effect::Presence { ns: ns.clone(), user: user.clone(), rooms, online, seen });
        }
        if self.cluster_supports(level::PRESENCE_SINCE) {
            self.put_row(keys::per_user_key(Table::PresenceSince, ns, user), &self.position.clone());
        }
    }

    /// Position where the user last went online or offline. `None` if that was before level 12, or never.
    pub(in crate::state) fn presence_since(&self, ns: &Namespace, user: &User) -> Option<Position> {
        self.get_row(&keys::per_user_key(Table::PresenceSince, ns, user))
    }

    fn last_attach_position(&self, ns: &Namespace, user: &User) -> Option<Position> {
        self.get_row(&keys::presence_row_key(ns, user))
    }

    fn has_attached_session(&self, ns: &Namespace, user: &User) -> bool {
        self.sessions_of(ns, user).iter().any(|session| self.is_attached(session))
    }
}
