//! Remembers which process has been verified as each node, for the clone check in `connect::duplicate_id`.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::{disk::identity::ProcessToken, raft::NodeId};

/// Bounded by the cluster's node ids.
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
