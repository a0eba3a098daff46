//! The progress of this node and of the others: see [`crate::cluster::progress`].

use super::Store;
use crate::{
    cluster::{
        limits::PROBE_INTERVAL,
        majority,
        progress::{Progress, Stall},
    },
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
        self.0.consensus.probes.of(node).is_some_and(|node| node.responds())
    }

    /// True if a node reports that it has disconnected its clients because of a stall.
    pub fn has_released_clients(&self, node: NodeId) -> bool {
        self.0.progress.report_of(node).is_some_and(|report| report.has_released_clients)
    }

    /// Names of the voters that are down or stalled, if the rest is no majority without this node; otherwise none.
    pub fn voters_missing_for_stop(&self) -> Vec<String> {
        let (mut others, probes) = (self.0.consensus.voters(), &self.0.consensus.probes);
        let voters = others.len();
        others.retain(|(id, _)| *id != self.node());
        let is_down = |id| {
            // A node that has just returned sends frames before the next probe reaches it.
            let liveness = self.peer_liveness(id);
            let is_heard = liveness.heard.is_some_and(|heard| heard < PROBE_INTERVAL * 2);
            liveness.is_gone() || !is_heard && probes.of(id).is_some_and(|node| !node.responds())
        };
        let missing = others.iter().filter(|(id, _)| is_down(*id) || self.stall_of(*id).is_some());
        let missing: Vec<String> = missing.map(|(_, peer)| peer.name.clone()).collect();
        let is_needed = others.len() < voters && others.len() - missing.len() < majority(voters);
        if is_needed { missing } else { Vec::new() }
    }
}
