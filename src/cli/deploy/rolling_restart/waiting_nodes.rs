//! New nodes with `node.take-votes` stay unready until the old nodes run a version that can move votes. A rolling
//! restart is the remedy, so it neither waits for such a node nor restarts it.

use crate::{
    cli::admin_client::{ClusterStatus, NodeStatus, is_stopped_learner},
    deploy::gate::cluster::Cluster,
};

/// The reason is matched as text, because a node of an older version relays nothing else.
const WAITING_REASON_PREFIX: &str = "this node cannot take a vote until all nodes run a version";

/// True if nothing but the other nodes' version keeps this node unready.
pub fn waits_for_upgrade(node: &NodeStatus) -> bool {
    matches!(node.why.as_deref(), Some([only]) if only.starts_with(WAITING_REASON_PREFIX))
}

/// True for a node that the deploy does not restart.
pub fn is_skipped(node: &NodeStatus) -> bool {
    is_stopped_learner(node) || waits_for_upgrade(node)
}

/// The input for the gate. A node enters it once it no longer waits, or has another reason to be unready.
pub fn without_waiting_nodes(status: &ClusterStatus) -> Cluster {
    Cluster { nodes: status.nodes.iter().filter(|node| !waits_for_upgrade(node)).map(Into::into).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_with_any_other_reason_is_not_waiting() {
        let waits = |why: &[&str]| {
            let why = Some(why.iter().map(ToString::to_string).collect());
            waits_for_upgrade(&NodeStatus { why, ..NodeStatus::default() })
        };
        assert!(waits(&[WAITING_REASON_PREFIX]));
        assert!(!waits(&[WAITING_REASON_PREFIX, "the disk is full"]));
        assert!(!waits(&["the disk is full"]));
    }
}
