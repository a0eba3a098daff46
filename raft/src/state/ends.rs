//! Ends of sessions, stored so that a program above the store handles each once in the cluster. Added in level 3.
//!
//! ```text
//! AwaitEnd ─▶ the session ends, and its end is stored ─▶ TakeEnds: one node claims it ─▶ ForgetEnds: it was handled
//! ```
//!
//! Invariants:
//! - An awaited end is stored until a node has reported that it was handled.
//! - At most one live incarnation has a claim on an end. Any node can claim the end once that incarnation is over.

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::{Proposer, Session, State, decode};
use crate::{
    command::{Holder, Incarnation, Namespace, NodeId, Refusal, Reply, Room, Sid, Unseated, User},
    keys::{self, Table},
    level,
};

/// A session as it was when it ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    pub sid: Sid,
    pub ns: Namespace,
    pub user: User,
    /// Rooms in which the session received.
    pub rooms: Vec<Room>,
    pub why: Unseated,
    /// Incarnation that handles the end. `None` until one has claimed it.
    pub taken: Option<(NodeId, Incarnation)>,
}

impl State {
    pub(super) fn await_end(&mut self, by: &Holder) -> Result<Reply, Refusal> {
        self.held(by)?;
        self.mark(keys::awaited(&by.sid));
        Ok(Reply::Done)
    }

    /// Stores the end of a session if it is awaited. The session's rows must still exist.
    pub(super) fn keep_end(&mut self, session: &Session, why: Unseated) {
        if !self.is_end_awaited(&session.sid) {
            return;
        }
        self.kv.delete(&keys::awaited(&session.sid));
        let Session { sid, ns, user, .. } = session.clone();
        let end = End { rooms: self.rooms_of_session(session), sid, ns, user, why, taken: None };
        self.put(keys::end(&end.sid), &end);
    }

    /// Claims these ends for the proposer, except those that another live incarnation has claimed.
    pub(super) fn take_ends(&mut self, by: Proposer, sids: &[Sid]) -> Result<Reply, Refusal> {
        for sid in sids {
            let end: Option<End> = self.get(&keys::end(sid));
            if let Some(end) = end.filter(|end| !self.is_taken(end)) {
                self.put(keys::end(sid), &End { taken: Some((by.node, by.incarnation)), ..end });
            }
        }
        Ok(Reply::Done)
    }

    pub(super) fn forget_ends(&mut self, sids: &[Sid]) -> Result<Reply, Refusal> {
        sids.iter().for_each(|sid| _ = self.kv.delete(&keys::end(sid)));
        Ok(Reply::Done)
    }

    /// True if the end of this session will be stored.
    pub fn is_end_awaited(&self, sid: &Sid) -> bool {
        self.supports(level::SESSION_ENDS) && self.kv.has(&keys::awaited(sid))
    }

    /// True if a live incarnation has claimed the end.
    pub fn is_taken(&self, end: &End) -> bool {
        end.taken.is_some_and(|(node, incarnation)| self.is_live(node, incarnation))
    }

    /// Ends that have not been handled, in sid order, after a sid.
    pub fn ends_after(&self, after: Option<&Sid>) -> impl Iterator<Item = End> {
        const PREFIX: &[u8] = &[Table::Ends as u8];
        let from = after.map(keys::end);
        let from = from.as_deref().map_or(Bound::Included(PREFIX), Bound::Excluded);
        self.kv.scan_from(PREFIX, from).map(|(_, value)| decode(&value))
    }
}
