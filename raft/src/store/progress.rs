//! The store's methods for asking whether a node has stalled. See [`crate::cluster::progress`].

use super::Store;
use crate::{
    cluster::progress::{Progress, Stall},
    raft::NodeId,
};

impl Store {
    /// This node's verdict on its own progress.
    pub fn progress(&self) -> Progress {
        self.0.progress.verdict()
    }

    /// The stall that a node reports. It is known even if the link to that node passes only small packets.
    pub fn stall_of(&self, node: NodeId) -> Option<Stall> {
        self.0.progress.report_of(node)?.stall
    }

    /// True if another node's store has responded to the last probe.
    pub fn responds(&self, node: NodeId) -> bool {
        self.0.consensus.liveness(node).passes_probes()
    }

    /// True if another node sends requests to this one, but does not respond at its recorded address.
    pub(crate) fn is_link_one_way(&self, node: NodeId) -> bool {
        self.0.consensus.liveness(node).is_one_way()
    }

    /// True if a node reports that it has disconnected its clients because of a stall.
    pub fn has_released_clients(&self, node: NodeId) -> bool {
        self.0.progress.report_of(node).is_some_and(|report| report.has_released_clients)
    }
}
