//! The process that was verified to be each node. `connect::duplicate_id` makes the check.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::{disk::identity::Process, raft::NodeId};

/// The process that is known to be each node. Bounded by the ids of the cluster.
#[derive(Default)]
pub(in crate::net) struct Originals {
    pub known: Mutex<HashMap<NodeId, Process>>,
    /// Held while a process is being verified. Connections that arrive meanwhile use the same result.
    pub asking: tokio::sync::Mutex<()>,
}

impl Originals {
    pub fn is(&self, node: NodeId, process: Process) -> bool {
        self.known.lock().get(&node) == Some(&process)
    }
}
