//! Members of the cluster as the leader reports them to operators, and changes of the membership.

use serde::{Deserialize, Serialize};

use crate::raft::{NodeId, Peer};

/// An operator's change of the cluster's nodes. Each change is idempotent. This type is sent between nodes, so variants
/// may only be added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipChange {
    /// Makes a learner a voter, even beyond the expected number of voters.
    Promote { node: NodeId },
    /// Makes a learner a voter instead of another node, which is removed.
    Replace { old: NodeId, new: NodeId },
    /// Removes a node permanently.
    Remove { node: NodeId },
}

impl MembershipChange {
    /// True if this change removes that node.
    pub fn removes(&self, node: NodeId) -> bool {
        matches!(self, Self::Remove { node: removed } | Self::Replace { old: removed, .. } if *removed == node)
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
    /// Time since the leader's last contact with the node.
    pub silent_ms: u64,
    /// Remark for the operator: why the node is still a learner, that it is being removed, or that its log went back.
    pub note: Option<String>,
}

/// Message that a removed node receives and reports.
pub(crate) const NODE_REMOVED_MESSAGE: &str = "this node was removed from its cluster, and its id is never used again: \
    to bring the machine back as a new node, move its data directory aside and start it again";
