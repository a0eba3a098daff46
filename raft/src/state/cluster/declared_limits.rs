//! The limits configured on each node. The leader derives the cluster's limits from them. Added in level 10.

use crate::{
    command::{ExplicitLimits, Incarnation, Limits, NodeId, Refusal, Reply},
    keys,
    state::{Proposer, State},
};

impl State {
    pub(in crate::state) fn declare_limits(&mut self, by: Proposer, limits: &ExplicitLimits) -> Result<Reply, Refusal> {
        self.put_row(keys::declared_limits_key(by.node), &(by.incarnation, limits));
        Ok(Reply::Done)
    }

    /// Replaces the limits, unless they have changed since the leader read them as `seen`.
    pub(in crate::state) fn change_limits(&mut self, seen: &Limits, limits: &Limits) -> Result<Reply, Refusal> {
        if self.limits == *seen { self.set_limits(limits) } else { Ok(Reply::Done) }
    }

    /// The limits that a node has declared since its last start. Earlier ones are void, as settings may have changed.
    pub fn declared_limits(&self, node: NodeId) -> Option<ExplicitLimits> {
        let (incarnation, limits): (Incarnation, _) = self.get_row(&keys::declared_limits_key(node))?;
        (self.node(node)?.incarnation == incarnation).then_some(limits)
    }
}
