//! Stores the ends of sessions, so that the server can handle each one once in the whole cluster. Added in level 3.
//!
//! ```text
//! AwaitEnd ─▶ the session ends, and its end is stored ─▶ TakeEnds: one node claims it ─▶ ForgetEnds: it was handled
//! ```
//!
//! Invariants:
//! - Only an *awaited* end is stored: the server asks for that with `AwaitEnd`. It is kept until a node has handled it.
//! - At most one live incarnation has a claim on an end. Once that incarnation is over, any node can claim it.

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::Session;
use crate::{
    command::{Incarnation, Namespace, NodeId, Refusal, Reply, Room, SessionEpoch, Sid, UnseatReason, User},
    keys::{self, Table},
    level,
    state::{Proposer, State, decode_state_value_or_panic},
};

/// A session as it was when it ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedSession {
    pub sid: Sid,
    pub ns: Namespace,
    pub user: User,
    pub rooms: Vec<Room>,
    pub why: UnseatReason,
    /// The incarnation that handles the end. `None` until one has claimed it.
    pub taken: Option<(NodeId, Incarnation)>,
}

impl State {
    pub(in crate::state) fn mark_session_end_awaited(&mut self, by: &SessionEpoch) -> Result<Reply, Refusal> {
        self.session_at_epoch(by)?;
        self.put_empty_row(keys::awaited_session_end_key(&by.sid));
        Ok(Reply::Done)
    }

    /// Stores the end of a session if it is awaited. The session's rows must still exist.
    pub(super) fn store_session_end(&mut self, session: &Session, why: UnseatReason) {
        if !self.is_end_awaited(&session.sid) {
            return;
        }
        self.kv.delete(&keys::awaited_session_end_key(&session.sid));
        let Session { sid, ns, user, .. } = session.clone();
        let end = EndedSession { rooms: self.rooms_of_session(session), sid, ns, user, why, taken: None };
        self.put_row(keys::ended_session_key(&end.sid), &end);
    }

    /// Claims these ends for the proposer, except those that another live incarnation has claimed.
    pub(in crate::state) fn claim_session_ends(&mut self, by: Proposer, sids: &[Sid]) -> Result<Reply, Refusal> {
        for sid in sids {
            let end: Option<EndedSession> = self.get_row(&keys::ended_session_key(sid));
            if let Some(end) = end.filter(|end| !self.is_session_end_claimed(end)) {
                self.put_row(
                    keys::ended_session_key(sid),
                    &EndedSession { taken: Some((by.node, by.incarnation)), ..end },
                );
            }
        }
        Ok(Reply::Done)
    }

    pub(in crate::state) fn delete_session_ends(&mut self, sids: &[Sid]) -> Result<Reply, Refusal> {
        for sid in sids {
            self.kv.delete(&keys::ended_session_key(sid));
        }
        Ok(Reply::Done)
    }

    pub fn is_end_awaited(&self, sid: &Sid) -> bool {
        self.cluster_supports(level::SESSION_ENDS) && self.kv.has(&keys::awaited_session_end_key(sid))
    }

    pub fn is_session_end_claimed(&self, end: &EndedSession) -> bool {
        end.taken.is_some_and(|(node, incarnation)| self.is_live(node, incarnation))
    }

    /// The unhandled ends after a sid, in sid order.
    pub fn unhandled_session_ends(&self, after: Option<&Sid>) -> impl Iterator<Item = EndedSession> {
        const ENDED_SESSIONS_PREFIX: &[u8] = &[Table::EndedSessions as u8];
        let from = after.map(keys::ended_session_key);
        let from = from.as_deref().map_or(Bound::Included(ENDED_SESSIONS_PREFIX), Bound::Excluded);
        self.kv.scan_from(ENDED_SESSIONS_PREFIX, from).map(|(_, value)| decode_state_value_or_panic(&value))
    }
}
