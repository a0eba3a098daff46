//! Stores the grace period of the history limits, and any decrease (*fall*) that is waiting it out. Added in level 19.

use std::collections::BTreeMap;

use crate::{
    command::{LimitSchedule, LimitSettings, NodeId, Refusal, Reply},
    keys,
    state::State,
};

const GRACE_ROW: &str = "grace";
/// A backup omits this row, so that a restored cluster starts with a full grace period.
pub(crate) const PENDING_FALL_ROW: &str = "pending_fall";
pub(crate) const DECLARED_GRACE_ROW: &str = "declared_grace";

impl State {
    pub(crate) fn limit_schedule(&self) -> LimitSchedule {
        LimitSchedule {
            limits: self.limits.clone(),
            grace_ms: self.get_row(&keys::meta_row_key(GRACE_ROW)).unwrap_or_default(),
            pending: self.get_row(&keys::meta_row_key(PENDING_FALL_ROW)).flatten(),
        }
    }

    /// The settings that a node has declared since its last start. A node declares its grace period before its limits.
    pub(crate) fn declared_settings(&self, node: NodeId) -> Option<LimitSettings> {
        Some(LimitSettings { limits: self.declared_limits(node)?, grace_ms: self.declared_grace().remove(&node) })
    }

    pub(crate) fn declared_grace(&self) -> BTreeMap<NodeId, u64> {
        self.get_row(&keys::meta_row_key(DECLARED_GRACE_ROW)).unwrap_or_default()
    }

    pub(in crate::state) fn declare_grace(&mut self, node: NodeId, grace_ms: Option<u64>) -> Result<Reply, Refusal> {
        let mut declared = self.declared_grace();
        let before = match grace_ms {
            Some(grace_ms) => declared.insert(node, grace_ms),
            None => declared.remove(&node),
        };
        // Write only on a change, because removing a node must not create the row below level 19.
        if before != grace_ms {
            self.put_row(keys::meta_row_key(DECLARED_GRACE_ROW), &declared);
        }
        Ok(Reply::Done)
    }

    /// Replaces the schedule, unless it has changed since the proposer read it as `seen`.
    pub(in crate::state) fn schedule_limits(
        &mut self,
        seen: &LimitSchedule,
        next: &LimitSchedule,
    ) -> Result<Reply, Refusal> {
        if self.limit_schedule() != *seen {
            return Ok(Reply::Done);
        }
        self.put_row(keys::meta_row_key(GRACE_ROW), &next.grace_ms);
        self.put_row(keys::meta_row_key(PENDING_FALL_ROW), &next.pending);
        self.set_limits(&next.limits)
    }
}
