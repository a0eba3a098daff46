//! New addresses of nodes that have moved, as long as the cluster still knows the old ones.
//!
//! Only a leader can record a new address, and nodes must reach each other to elect one. So a majority that moved at
//! once could never have a leader again. Therefore, when a node announces a new address, that one is dialed first.
//!
//! The address is only a hint. Every connection proves which node it has reached, and an address at which the node was
//! not reached is forgotten. The node repeats its address until the cluster knows it.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::raft::NodeId;

#[derive(Default)]
pub(in crate::net) struct MovedNodeAddresses(Mutex<HashMap<NodeId, String>>);

impl MovedNodeAddresses {
    /// Records that a member has announced the address `addr`.
    pub fn set_address(&self, node: NodeId, addr: &str) {
        if self.0.lock().insert(node, addr.to_owned()).is_none_or(|before| before != addr) {
            tracing::info!("node {node:016x} has the new address {addr}");
        }
    }

    /// The newer address of a node, if it differs from `addr`.
    pub fn newer_address(&self, node: NodeId, addr: &str) -> Option<String> {
        self.0.lock().get(&node).filter(|at| *at != addr).cloned()
    }

    /// Forgets an address at which the node was not reached.
    pub fn forget_address(&self, node: NodeId, addr: &str) {
        let mut moved = self.0.lock();
        if moved.get(&node).is_some_and(|at| at == addr) {
            moved.remove(&node);
        }
    }
}
