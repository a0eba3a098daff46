//! Remembers the new addresses of nodes that have moved, until the cluster has recorded them.
//!
//! Only a leader can record a new address, and nodes must reach each other to elect one, so a majority that moved at
//! once could never elect a leader again. To avoid that, a newly announced address is dialed first.
//!
//! The address is only a hint. Every connection proves which node it has reached, and the hint is dropped if the node
//! is not there. The node keeps announcing its address until the cluster has it.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::raft::NodeId;

#[derive(Default)]
pub(in crate::net) struct MovedNodeAddresses(Mutex<HashMap<NodeId, String>>);

impl MovedNodeAddresses {
    pub fn set_address(&self, node: NodeId, addr: &str) {
        if self.0.lock().insert(node, addr.to_owned()).is_none_or(|before| before != addr) {
            tracing::info!("node {node:016x} has the new address {addr}");
        }
    }

    /// The newer address of a node, if it differs from `addr`.
    pub fn newer_address(&self, node: NodeId, addr: &str) -> Option<String> {
        self.0.lock().get(&node).filter(|at| *at != addr).cloned()
    }

    /// Drops the hint after a failed dial to `addr`, unless it has changed since.
    pub fn forget_address(&self, node: NodeId, addr: &str) {
        let mut moved = self.0.lock();
        if moved.get(&node).is_some_and(|at| at == addr) {
            moved.remove(&node);
        }
    }
}
