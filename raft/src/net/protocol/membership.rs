//! Membership changes, and the cluster's members as the leader reports them to operators.

use serde::{Deserialize, Serialize};

use crate::raft::{NodeId, Peer};

/// An operator's membership change. Each is idempotent. This is the wire format: add variants only at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipChange {
    /// Makes a learner a voter, even beyond the expected number of voters.
    Promote { node: NodeId },
    /// Makes a learner a voter in place of another node, which is removed.
    Replace { old: NodeId, new: NodeId },
    /// Removes a node permanently.
    Remove { node: NodeId },
}

impl MembershipChange {
    pub fn removes(&self, node: NodeId) -> bool {
        matches!(self, Self::Remove { node: removed } | Self::Replace { old: removed, .. } if *removed == node)
    }
}

/// One node's state, as the leader sees it. This is the wire format: never change its fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: NodeId,
    pub peer: Peer,
    pub voter: bool,
    /// Number of log entries that the node lacks, if the leader knows it.
    pub lag: Option<u64>,
    /// Time since the leader's last contact with the node.
    pub silent_ms: u64,
    /// A note for the operator: why the node is still a learner, that it is being removed, or that its log went back.
    pub note: Option<String>,
}

/// Message that a removed node receives and reports.
pub(crate) const NODE_REMOVED_MESSAGE: &str = "this node was removed from its cluster, and its id is never used again: \
    to bring the machine back as a new node, move its data directory aside and start it again";
