//! The cluster's nodes, as the leader tells operators of them.

use serde::{Deserialize, Serialize};

use crate::raft::{NodeId, Peer};

/// An operator's change of the cluster's nodes. Asking for the same change twice does no harm. It is sent, so variants
/// may only be added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Makes a learner a voter, even beyond the expected number of voters.
    Promote { node: NodeId },
    /// Makes a learner a voter in place of another node, which is removed.
    Replace { old: NodeId, new: NodeId },
    /// Removes a node for good.
    Remove { node: NodeId },
}

impl Change {
    /// True if this change removes that node.
    pub fn takes_out(&self, node: NodeId) -> bool {
        matches!(self, Self::Remove { node: goes } | Self::Replace { old: goes, .. } if *goes == node)
    }
}

/// State of one node of the cluster, as the leader sees it. It is sent, so its fields never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: NodeId,
    pub peer: Peer,
    pub voter: bool,
    /// Number of log entries that the node lacks, if the leader knows it.
    pub lag: Option<u64>,
    /// Time since the leader last heard the node.
    pub silent_ms: u64,
    /// Remark for the operator: why the node is still a learner, that it is being removed, or that its log went back.
    pub note: Option<String>,
}

/// Told to a removed node, and reported by it.
pub(crate) const REMOVED: &str = "this node was removed from its cluster, and its id is never used again: to bring the machine back as a new \
     node, move its data folder away and start it again";
