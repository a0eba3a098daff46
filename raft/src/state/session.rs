//! Sessions: a session is opened at a client's first CONNECT, and can then be lost, resumed and ended. It is *attached*
//! while it has a transport on a live node.
//!
//! This file holds a session's record and life cycle. The submodules store what it needs to continue on another node,
//! and record ended sessions and the reconnects during a deploy.

pub(super) mod deploy_stats;
pub(super) mod ended_session_records;
pub(super) mod session_cache;
mod session_note;
mod socket_state;
pub(super) mod stored_broadcasts;
pub(crate) mod worker_commands;

use serde::{Deserialize, Serialize};

use self::worker_commands::is_worker_session;
use super::{Proposer, State};
use crate::{
    command::{
        AttachedSession, Effect, Generation, Incarnation, Namespace, NodeId, PidHash, Position, Refusal, Reply, Room,
        SessionEpoch, Sid, Stamp, UnseatReason, User,
    },
    keys::{self, Table},
    level,
};

/// A session's record. Memberships are not in it, because they belong to the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub sid: Sid,
    pub ns: Namespace,
    pub user: User,
    pub guest: bool,
    /// Hash of the secret that the client must present to resume the session.
    pub pid: PidHash,
    /// Rooms that only this session has *entered*, without a membership, each with the position of the `Enter`.
    pub entered: Vec<(Room, Position)>,
    /// Rooms that it has since exited, as `(room, entered, exited)`, oldest first. A replay still covers those ranges.
    pub exited: Vec<(Room, Position, Position)>,
    /// A replay from below this would be incomplete: `exited` has dropped an old range, or a socket room was left.
    pub forgotten: Position,
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub generation: Generation,
    /// Position where the session was opened. Nothing before it is replayed.
    pub first: Position,
    /// When the loss of its transport was recorded.
    pub lost_at: Option<Stamp>,
}

/// Rate limit for taking over a session while it is attached. A client that exceeds it must open a new session.
/// Otherwise two clients with one secret (a duplicated tab) would take the session from each other forever.
struct TakeoverLimit {
    max: usize,
    /// Measured on the state's clock. If that stands still, a client may needlessly get a new session, but loses
    /// nothing.
    window_ms: Stamp,
}

const LEGACY_TAKEOVER_LIMIT: TakeoverLimit = TakeoverLimit { max: 3, window_ms: 10_000 };
/// From level 2 on. After a node is killed, its client takes over its own session about three times (a balancer still
/// sends polls to the dead node), so ten allow for three kills in a row. Two stock clients with one secret reconnect
/// 0.5 to 1.5 s after each loss, so they reach the limit well within the 20 s.
const TAKEOVER_LIMIT: TakeoverLimit = TakeoverLimit { max: 10, window_ms: 20_000 };

/// How a session gets its seat.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attachment {
    Opened,
    Resumed { gap_ms: Option<u64> },
    Inherited,
}

impl Session {
    pub fn epoch(&self) -> SessionEpoch {
        SessionEpoch { sid: self.sid.clone(), generation: self.generation }
    }

    fn unseated_effect(&self, why: UnseatReason) -> Effect {
        Effect::Unseated { holder: self.epoch(), ns: self.ns.clone(), user: self.user.clone(), why }
    }
}

impl State {
    #[allow(clippy::too_many_arguments, reason = "one for each field of the command")]
    pub(super) fn open_session(
        &mut self,
        by: Proposer,
        sid: &Sid,
        ns: &Namespace,
        user: &User,
        guest: bool,
        pid: &PidHash,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        if self.kv.has(&keys::session_row_key(sid)) || self.kv.has(&keys::pid_row_key(pid)) {
            // A sid has 96 random bits, so this is a duplicate command, which must not open a second session.
            return Err(Refusal::Moved);
        }
        if self.active_ban(user).is_some() {
            return Err(Refusal::Banned);
        }
        self.enforce_session_limit(ns, user, effects)?;
        let session = Session {
            sid: sid.clone(),
            ns: ns.clone(),
            user: user.clone(),
            guest,
            pid: *pid,
            entered: Vec::new(),
            exited: Vec::new(),
            forgotten: Position(0),
            node: by.node,
            incarnation: by.incarnation,
            generation: 1,
            first: self.position,
            lost_at: None,
        };
        self.put_row(keys::pid_row_key(pid), sid);
        let mut sids = self.user_sid_set(ns, user);
        sids.insert(sid.as_str());
        self.put_row(keys::user_sessions_key(ns, user), &sids);
        self.count_session_change(ns, user, 1);
        self.put_row(keys::node_session_key(by.node, by.incarnation, sid), &session.generation);
        self.put_session(&session);
        self.set_online(&session, effects);
        Ok(self.announce_seat(&session, Attachment::Opened, effects))
    }

    /// If the user has too many lost sessions, evicts the one that was lost longest ago. Attached sessions do not
    /// count. Below level 3 they do, and a new session is refused if none is lost.
    fn enforce_session_limit(&mut self, ns: &Namespace, user: &User, effects: &mut Vec<Effect>) -> Result<(), Refusal> {
        let sessions_max = self.limits.sessions_per_user;
        if self.user_sid_set(ns, user).len() < sessions_max {
            return Ok(());
        }
        let mut lost = self.sessions_of(ns, user);
        lost.retain(|session| !self.is_attached(session));
        if self.cluster_supports(level::LOST_SESSION_LIMIT) && (lost.len() as u64) < sessions_max {
            return Ok(());
        }
        match lost.into_iter().min_by_key(|session| (self.lost_since(session), session.first)) {
            Some(oldest) => {
                // Unlike `end_session`, this leaves the user online, because the new session replaces the old one.
                self.delete_session_rows(&oldest, UnseatReason::Evicted, effects);
                Ok(())
            }
            None => Err(Refusal::TooManySessions),
        }
    }

    pub(super) fn resume_session(
        &mut self,
        by: Proposer,
        expected: &SessionEpoch,
        ns: &Namespace,
        user: &User,
        pid: &PidHash,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let Some(session) = self.session(&expected.sid) else { return Err(Refusal::UnknownSession) };
        if session.pid != *pid || session.ns != *ns {
            return Err(Refusal::UnknownSession);
        }
        if session.user != *user {
            // The session's client has authenticated as another user, so the old user's session ends.
            self.end_session(&session, UnseatReason::Evicted, effects);
            return Err(Refusal::OtherUser);
        }
        if session.generation != expected.generation {
            return Err(Refusal::Moved);
        }
        if self.is_attached(&session) {
            self.count_takeover_or_refuse(&session.sid)?;
        }
        let gap_ms = self.lost_since(&session).map(|lost_at| self.clock.saturating_sub(lost_at));
        self.record_deploy_session_resume(&session, gap_ms);
        Ok(self.reseat_session(by, session, Attachment::Resumed { gap_ms }, effects))
    }

    /// Continues a session in its node's successor process, after an upgrade in place. The client notices nothing, so
    /// this counts neither as a takeover nor in the deploy statistics.
    pub(super) fn inherit_session(
        &mut self,
        by: Proposer,
        epoch: &SessionEpoch,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_at_epoch(epoch)?;
        Ok(self.reseat_session(by, session, Attachment::Inherited, effects))
    }

    fn reseat_session(
        &mut self,
        by: Proposer,
        mut session: Session,
        attachment: Attachment,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        effects.push(session.unseated_effect(UnseatReason::Resumed));
        self.kv.delete(&keys::node_session_key(session.node, session.incarnation, &session.sid));
        self.kv.delete(&keys::lost_session_key(&session.sid));
        self.kv.delete(&keys::deploy_mark_key(&session.sid));

        session.node = by.node;
        session.incarnation = by.incarnation;
        session.generation += 1;
        session.lost_at = None;
        if attachment != Attachment::Inherited {
            self.record_worker_resume(&session);
        }
        self.put_row(keys::node_session_key(by.node, by.incarnation, &session.sid), &session.generation);
        self.put_session(&session);
        self.set_online(&session, effects);

        let reply = self.announce_seat(&session, attachment, effects);
        let rooms: Vec<String> = self.socket_rooms(&session.sid).into_keys().collect();
        if !rooms.is_empty() {
            effects.push(Effect::SocketRooms { sid: session.sid, rooms, joined: true });
        }
        reply
    }

    fn count_takeover_or_refuse(&mut self, sid: &Sid) -> Result<(), Refusal> {
        let rate_limit =
            if self.cluster_supports(level::MORE_TAKEOVERS) { TAKEOVER_LIMIT } else { LEGACY_TAKEOVER_LIMIT };
        let key = keys::session_takeovers_key(sid);
        let mut takeovers: Vec<Stamp> = self.get_row(&key).unwrap_or_default();
        takeovers.retain(|at| self.clock.saturating_sub(*at) < rate_limit.window_ms);
        if takeovers.len() >= rate_limit.max {
            return Err(Refusal::Contested);
        }
        takeovers.push(self.clock);
        self.put_row(key, &takeovers);
        Ok(())
    }

    fn announce_seat(&self, session: &Session, attachment: Attachment, effects: &mut Vec<Effect>) -> Reply {
        let gap_ms = match attachment {
            Attachment::Resumed { gap_ms } => gap_ms,
            Attachment::Opened | Attachment::Inherited => None,
        };
        let is_new = session.generation == 1;
        let mut granted = self.granted_rooms(&session.ns, &session.user);
        granted.extend(self.entered_conversations(session).cloned());
        effects.push(Effect::Seated(AttachedSession {
            holder: session.epoch(),
            node: session.node,
            incarnation: session.incarnation,
            ns: session.ns.clone(),
            user: session.user.clone(),
            rooms: self.rooms_of_user(&session.ns, &session.user),
            entered: session.entered.iter().map(|(room, _)| room.clone()).collect(),
            silenced: if is_new { Vec::new() } else { self.silenced_rooms(&session.sid) },
            granted,
            gap_ms,
            is_kept: attachment == Attachment::Inherited,
        }));
        Reply::Seated { generation: session.generation, first: session.first }
    }

    pub(super) fn mark_sessions_lost(
        &mut self,
        epochs: &[SessionEpoch],
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let mut lost = Vec::new();
        for epoch in epochs {
            let Ok(mut session) = self.session_at_epoch(epoch) else { continue };
            if session.lost_at.is_none() {
                session.lost_at = Some(self.clock);
                self.put_row(keys::lost_session_key(&session.sid), &session.generation);
                self.put_session(&session);
                effects.push(session.unseated_effect(UnseatReason::Lost));
                lost.push(session);
            }
        }
        self.record_drained_sessions(&lost);
        Ok(Reply::Done)
    }

    pub(super) fn close_session(&mut self, epoch: &SessionEpoch, effects: &mut Vec<Effect>) -> Result<Reply, Refusal> {
        let session = self.session_at_epoch(epoch)?;
        self.end_session(&session, UnseatReason::Closed, effects);
        Ok(Reply::Done)
    }

    pub(super) fn expire_sessions(
        &mut self,
        epochs: &[SessionEpoch],
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        for epoch in epochs {
            let Ok(session) = self.session_at_epoch(epoch) else { continue };
            if !self.is_attached(&session) {
                self.end_session(&session, UnseatReason::Expired, effects);
            }
        }
        Ok(Reply::Done)
    }

    /// Ends a session. If it was its user's last one, the user's presence ends too, and a guest leaves its rooms.
    pub(super) fn end_session(&mut self, session: &Session, why: UnseatReason, effects: &mut Vec<Effect>) {
        self.delete_session_rows(session, why, effects);
        if self.has_sessions(&session.ns, &session.user) {
            return;
        }
        self.kv.delete(&keys::dropped_spans_key(&session.ns, &session.user));
        self.delete_user_events(&session.ns, &session.user);
        self.set_offline(session, effects);
        self.delete_unused_user_rows(&session.ns, &session.user);
        if session.guest {
            self.kv.delete(&keys::per_user_key(Table::Blocks, &session.ns, &session.user));
            for room in self.rooms_of_user(&session.ns, &session.user) {
                // Each leave needs its own position.
                self.advance_to_unused_position();
                self.remove_member(&session.ns, &session.user, &room, effects);
            }
        }
    }

    fn delete_session_rows(&mut self, session: &Session, why: UnseatReason, effects: &mut Vec<Effect>) {
        effects.push(session.unseated_effect(why));
        self.store_session_end(session, why);
        self.record_deploy_session_end(session);

        for (room, _) in &session.entered {
            self.kv.delete(&keys::entered_session_key(&session.ns, room, &session.sid));
            self.update_room(&session.ns, room, |record| record.entered -= 1);
        }
        self.delete_silenced_ranges(session);
        self.delete_rejoin_rights(session);

        self.kv.delete(&keys::session_note_key(&session.sid));
        self.kv.delete(&keys::node_session_key(session.node, session.incarnation, &session.sid));
        let mut sids = self.user_sid_set(&session.ns, &session.user);
        sids.remove(session.sid.as_str());
        self.put_set_or_delete_empty(keys::user_sessions_key(&session.ns, &session.user), &sids);
        self.count_session_change(&session.ns, &session.user, -1);
        self.kv.delete(&keys::lost_session_key(&session.sid));
        self.kv.delete(&keys::deploy_mark_key(&session.sid));
        self.kv.delete(&keys::session_takeovers_key(&session.sid));
        if is_worker_session(&session.sid, &session.user) {
            self.kv.delete(&keys::worker_resume_key(&session.sid));
        }

        self.kv.delete(&keys::pid_row_key(&session.pid));
        self.session_cache.invalidate(&session.sid);
        self.kv.delete(&keys::session_row_key(&session.sid));
        self.delete_socket_rows(session);
    }

    pub(super) fn put_session(&mut self, session: &Session) {
        self.session_cache.invalidate(&session.sid);
        self.put_row(keys::session_row_key(&session.sid), session);
    }

    /// The fencing check for a session's commands: returns the session unless it ended or was resumed since this epoch.
    pub(super) fn session_at_epoch(&self, epoch: &SessionEpoch) -> Result<Session, Refusal> {
        let session = self.session(&epoch.sid).filter(|session| session.generation == epoch.generation);
        session.ok_or(Refusal::Moved)
    }

    pub fn is_attached(&self, session: &Session) -> bool {
        session.lost_at.is_none() && self.is_live(session.node, session.incarnation)
    }

    /// When the session lost its transport, according to the log: its recorded loss, or the end of its incarnation.
    pub fn lost_since(&self, session: &Session) -> Option<Stamp> {
        session.lost_at.or_else(|| self.node(session.node)?.ended_at(session.incarnation))
    }
}
