//! The process that was verified to be each node. `connect::duplicate_id` makes the check.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::{disk::identity::ProcessToken, raft::NodeId};

/// The process that is known to be each node. Bounded by the ids of the cluster.
#[derive(Default)]
pub(in crate::net) struct VerifiedPeerProcesses {
    pub known: Mutex<HashMap<NodeId, ProcessToken>>,
    /// Held while a process is being verified. Connections that arrive meanwhile use the same result.
    pub verifying: tokio::sync::Mutex<()>,
}

impl VerifiedPeerProcesses {
    pub fn is_verified(&self, node: NodeId, process: ProcessToken) -> bool {
        self.known.lock().get(&node) == Some(&process)
    }
}
