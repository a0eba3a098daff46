//! Checks whether all nodes have the same state.
//!
//! The states must be equal, because each node applies the same log. A flipped bit in memory, an altered checkpoint or
//! a nondeterministic `apply` would otherwise go unnoticed until two clients get different results. Every node
//! therefore polls the others for their recent state hashes, and compares them at the highest index that most of them
//! share.
//!
//! Invariants: the majority decides. A node whose state differs from the majority's is *wrong*: it serves no clients,
//! and `leadership` keeps it from leading. If there is no majority, all nodes report the difference but none counts as
//! wrong, because a cluster must never be left without a serving node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use tokio::{sync::watch, time::sleep};

use super::{majority, raft_handle::RaftHandle};
use crate::{
    command::NodeId,
    machine::Replica,
    net::{CallRequest, CallResponse, Peers},
};

#[doc(hidden)]
pub use crate::aliases::cluster_divergence::*;

const HASH_COMPARE_INTERVAL: Duration = Duration::from_secs(5);
const HASH_COMPARE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of one request for hashes. A node that takes longer is left out of the comparison.
const HASH_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Advice for a node that the majority contradicts. The majority itself may be wrong, if it was restored from an old
/// copy.
pub const DIVERGENCE_ADVICE: &str = "stop it and keep its data directory: move it aside, do not delete it, because it \
    may hold acknowledged writes that the others lack. Once you are sure that they lack nothing, start the node with \
    an empty directory, so that it joins as a new one";

/// State hashes by applied index, oldest first.
pub(crate) type StateHashHistory = Vec<(u64, u128)>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// The applied index that was compared.
    pub index: u64,
    pub hashes: BTreeMap<NodeId, u128>,
    /// Nodes that the majority contradicts; empty if there is no majority.
    pub wrong: BTreeSet<NodeId>,
}

pub(crate) struct DivergenceChecker {
    node: NodeId,
    consensus: RaftHandle,
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    finding: watch::Sender<Option<Divergence>>,
}

impl DivergenceChecker {
    pub fn new(node: NodeId, consensus: RaftHandle, peers: Arc<Peers>, replica: Arc<Replica>) -> Self {
        Self { node, consensus, peers, replica, finding: watch::Sender::new(None) }
    }

    /// Result of the last comparison; `None` if all states were equal.
    pub fn last_finding(&self) -> Option<Divergence> {
        self.finding.borrow().clone()
    }

    pub fn has_node_diverged(&self, node: NodeId) -> bool {
        self.finding.borrow().as_ref().is_some_and(|divergence| divergence.wrong.contains(&node))
    }

    pub async fn run(self: Arc<Self>) {
        loop {
            let compared = self.compare_states().await;
            sleep(if compared { HASH_COMPARE_INTERVAL } else { HASH_COMPARE_RETRY_INTERVAL }).await;
        }
    }

    /// Compares once. Returns false, and keeps the previous result, if there was nothing to compare with.
    async fn compare_states(&self) -> bool {
        let members = self.consensus.members();
        let requests = members.iter().filter(|(id, _)| *id != self.node).map(|(id, peer)| async move {
            match self.peers.call(*id, &peer.addr, &CallRequest::Hashes, HASH_REQUEST_TIMEOUT).await {
                Ok(CallResponse::Hashes(hashes)) => Some((*id, hashes)),
                _ => None,
            }
        });
        let mut histories: BTreeMap<NodeId, StateHashHistory> =
            join_all(requests).await.into_iter().flatten().collect();
        // Read the local hashes last, so that this node has had time to apply what the others reported.
        histories.insert(self.node, self.replica.hashes());
        let Some((index, hashes)) = hashes_at_common_index(&histories) else { return false };
        let finding = compare_hashes(index, hashes, self.last_finding().as_ref());
        self.store_and_log_finding(finding);
        true
    }

    fn store_and_log_finding(&self, new: Option<Divergence>) {
        let old = self.finding.send_replace(new.clone());
        if let Some(new) = new {
            if old.is_none_or(|old| old.wrong != new.wrong) {
                tracing::error!(index = new.index, "{}", describe_divergence(&new, |id| self.consensus.name_of(id)));
            }
        } else if old.is_some() {
            tracing::warn!("the nodes have the same state again");
        }
    }
}

/// Picks the index that the most nodes have a hash for, preferring the highest, and returns it with those hashes.
/// Returns `None` if no two nodes share an index.
fn hashes_at_common_index(histories: &BTreeMap<NodeId, StateHashHistory>) -> Option<(u64, BTreeMap<NodeId, u128>)> {
    let mut by_index: BTreeMap<u64, BTreeMap<NodeId, u128>> = BTreeMap::new();
    for (node, hashes) in histories {
        for (index, hash) in hashes {
            by_index.entry(*index).or_default().insert(*node, *hash);
        }
    }
    by_index.into_iter().filter(|(_, hashes)| hashes.len() > 1).max_by_key(|(index, hashes)| (hashes.len(), *index))
}

/// Returns `None` if all hashes are equal. If no hash has a majority, a node that was wrong `before` stays wrong.
fn compare_hashes(index: u64, hashes: BTreeMap<NodeId, u128>, before: Option<&Divergence>) -> Option<Divergence> {
    let mut counts: BTreeMap<u128, usize> = BTreeMap::new();
    hashes.values().for_each(|hash| *counts.entry(*hash).or_default() += 1);
    if counts.len() == 1 {
        return None;
    }
    let majority_hash = counts.into_iter().find(|(_, count)| *count >= majority(hashes.len())).map(|(hash, _)| hash);
    let is_wrong = |id: &NodeId, hash: &u128| match majority_hash {
        Some(majority_hash) => *hash != majority_hash,
        None => before.is_some_and(|before| before.wrong.contains(id)),
    };
    let wrong = hashes.iter().filter(|(id, hash)| is_wrong(id, hash)).map(|(id, _)| *id).collect();
    Some(Divergence { index, hashes, wrong })
}

fn describe_divergence(divergence: &Divergence, name: impl Fn(NodeId) -> String) -> String {
    let names = |ids: Vec<NodeId>| ids.into_iter().map(&name).collect::<Vec<_>>().join(", ");
    if divergence.wrong.is_empty() {
        format!(
            "the states of {} differ, and there is no majority to decide which is right: compare their rooms and \
             sessions, and replace the node that is wrong",
            names(divergence.hashes.keys().copied().collect())
        )
    } else {
        format!(
            "the state of {} differs from that of the majority: {DIVERGENCE_ADVICE}",
            names(divergence.wrong.iter().copied().collect())
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(hashes: &[(NodeId, u128)], before: Option<&Divergence>) -> Option<Divergence> {
        let any_index = 7;
        compare_hashes(any_index, hashes.iter().copied().collect(), before)
    }

    /// The index to compare, if nodes 1, 2 and so on have hashes for these indexes.
    fn common_index(indexes_by_node: &[&[u64]]) -> Option<u64> {
        let history = |indexes: &[u64]| -> StateHashHistory { indexes.iter().map(|index| (*index, 0)).collect() };
        let histories = (1..).zip(indexes_by_node).map(|(node, indexes)| (node, history(indexes))).collect();
        hashes_at_common_index(&histories).map(|(index, _)| index)
    }

    /// Compares the hashes of nodes 1, 2 and so on, all at the same index.
    fn divergence_of(hashes: &[u128]) -> Divergence {
        let index = 7;
        let histories = (1..).zip(hashes).map(|(node, hash)| (node, vec![(index, *hash)])).collect();
        let (index, hashes) = hashes_at_common_index(&histories).expect("comparable");
        compare_hashes(index, hashes, None).expect("they differ")
    }

    #[test]
    fn nodes_that_differ_from_the_majority_are_wrong() {
        assert_eq!(divergence_of(&[10, 10, 99]).wrong, BTreeSet::from([3]));
        assert_eq!(divergence_of(&[99, 10, 10]).wrong, BTreeSet::from([1]));
        assert_eq!(divergence_of(&[10, 10, 10, 98, 99]).wrong, BTreeSet::from([4, 5]));
    }

    #[test]
    fn the_advice_for_a_wrong_node_begins_with_keeping_its_directory() {
        let divergence = divergence_of(&[10, 10, 99]);
        let text = describe_divergence(&divergence, |id| format!("n{id}"));
        assert!(text.starts_with("the state of n3 differs from that of the majority: stop it and keep"), "{text}");
        assert!(text.find("do not delete").unwrap() < text.find("empty directory").unwrap(), "{text}");
    }

    #[test]
    fn divergence_without_a_majority_marks_no_further_node_as_wrong() {
        assert!(divergence_of(&[10, 99]).wrong.is_empty());
        assert!(divergence_of(&[10, 98, 99]).wrong.is_empty());
    }

    #[test]
    fn a_wrong_node_stays_wrong_while_the_majority_is_incomplete() {
        let before = divergence_of(&[10, 10, 99]);
        let without_node_2 = compare(&[(1, 10), (3, 99)], Some(&before)).unwrap();
        assert_eq!(without_node_2.wrong, BTreeSet::from([3]));
    }

    #[test]
    fn equal_states_do_not_count_as_divergence() {
        assert_eq!(common_index(&[&[7], &[7]]), Some(7));
        assert_eq!(compare(&[(1, 10), (2, 10)], None), None);
    }

    #[test]
    fn states_without_a_shared_index_are_not_compared() {
        assert_eq!(common_index(&[&[7], &[8]]), None);
        assert_eq!(common_index(&[&[7]]), None);
    }

    #[test]
    fn the_index_that_most_nodes_have_is_compared() {
        let histories =
            BTreeMap::from([(1, vec![(6, 1), (7, 2), (8, 3)]), (2, vec![(6, 1), (8, 3)]), (3, vec![(5, 0), (6, 9)])]);
        let (index, hashes) = hashes_at_common_index(&histories).expect("comparable");
        let divergence = compare_hashes(index, hashes, None).expect("they differ");
        assert_eq!(divergence.index, 6, "all nodes have 6, but only two have 8");
    }
}
