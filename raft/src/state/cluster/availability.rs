//! Stores each node's *availability*: whether it can serve as a Raft voter, or is shutting down. Added in level 20.
//!
//! Also deletes the *declarations* of a node that has left: what it has stored about its own settings and health.

use std::collections::BTreeMap;

use crate::{
    command::{Availability, Incarnation, NodeId, Refusal, Reply},
    keys,
    state::{Proposer, State},
};

pub(crate) const AVAILABILITY_ROW: &str = "availability";

impl State {
    /// The availability that each node has declared since its last start.
    pub(crate) fn availabilities(&self) -> BTreeMap<NodeId, Availability> {
        self.get_row(&keys::meta_row_key(AVAILABILITY_ROW)).unwrap_or_default()
    }

    /// True if a node has `node.take-votes`, or has lost its vote to one. All others declare only `Leaving`.
    pub(crate) fn has_node_that_takes_votes(&self) -> bool {
        self.availabilities().values().any(|availability| *availability != Availability::Leaving)
    }

    pub(in crate::state) fn declare_availability(
        &mut self,
        by: Proposer,
        availability: Availability,
    ) -> Result<Reply, Refusal> {
        let mut declared = self.availabilities();
        declared.insert(by.node, availability);
        self.put_row(keys::meta_row_key(AVAILABILITY_ROW), &declared);
        Ok(Reply::Done)
    }

    /// Deletes a node's availability. This must not create the row, because older commands also call it below level 20.
    pub(super) fn clear_availability(&mut self, node: NodeId) {
        let mut declared = self.availabilities();
        if declared.remove(&node).is_some() {
            self.put_row(keys::meta_row_key(AVAILABILITY_ROW), &declared);
        }
    }

    /// The nodes that have declared `history.grace`, a webhook or an availability. These outlive a node unless cleared.
    pub(crate) fn nodes_with_declarations(&self) -> impl Iterator<Item = NodeId> {
        let with_webhook = self.outbox().subscriptions.keys().copied();
        self.declared_grace().into_keys().chain(with_webhook).chain(self.availabilities().into_keys())
    }

    /// Deletes the declarations of a node that has left Raft's configuration, unless it has restarted since.
    pub(in crate::state) fn forget_node(&mut self, id: NodeId, incarnation: Incarnation) -> Result<Reply, Refusal> {
        if self.node(id).is_some_and(|node| node.incarnation == incarnation && !node.live) {
            self.clear_declarations(id)?;
        }
        Ok(Reply::Done)
    }

    pub(super) fn clear_declarations(&mut self, node: NodeId) -> Result<Reply, Refusal> {
        self.kv.delete(&keys::declared_limits_key(node));
        self.clear_availability(node);
        self.declare_grace(node, None)?;
        self.declare_webhook(node, None)
    }
}
