//! Checks whether all nodes have the same state.
//!
//! The states must be equal, because each node applies the same log. A flipped bit in memory, a changed checkpoint, or
//! a bug that makes `apply` nondeterministic would otherwise only show when two clients get different results. So every
//! node polls the others for their newest state hashes, and compares them at the highest index that most of them know.
//!
//! Invariants: the majority decides. A node whose state differs from that of the majority is *wrong*: it serves no clients,
//! and `leadership` keeps it from leading. If there is no majority, no node counts as wrong, because a cluster must
//! never be left without a node; but all of them report the difference.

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

/// Interval between two comparisons. The second constant applies while no comparison is possible.
const HASH_COMPARE_INTERVAL: Duration = Duration::from_secs(5);
const FIRST_HASH_COMPARE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of one request for hashes. A node that takes longer is left out of the comparison.
const HASH_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Advice for a node that the majority contradicts. The majority may be the wrong side, if it was restored from an old
/// copy.
pub const DIVERGENCE_ADVICE: &str = "stop it and keep its data directory: move it aside, do not delete it, because it \
    may hold acknowledged writes that the others lack. Once you are sure that they lack nothing, start the node with \
    an empty directory, so that it joins as a new one";

/// State hashes by applied index, oldest first.
pub(crate) type StateHashHistory = Vec<(u64, u128)>;

/// Nodes that should have the same state and do not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// Applied index at which the states were compared.
    pub index: u64,
    pub hashes: BTreeMap<NodeId, u128>,
    /// Nodes that the majority contradicts; empty if there is no majority.
    pub wrong: BTreeSet<NodeId>,
}

/// Compares this node's state with those of the others.
pub(crate) struct DivergenceChecker {
    node: NodeId,
    consensus: RaftHandle,
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    current: watch::Sender<Option<Divergence>>,
}

impl DivergenceChecker {
    pub fn new(node: NodeId, consensus: RaftHandle, peers: Arc<Peers>, replica: Arc<Replica>) -> Self {
        Self { node, consensus, peers, replica, current: watch::Sender::new(None) }
    }

    /// Result of the last comparison; `None` if all states were equal.
    pub fn last_finding(&self) -> Option<Divergence> {
        self.current.borrow().clone()
    }

    /// True if the majority contradicts the state of that node.
    pub fn has_node_diverged(&self, node: NodeId) -> bool {
        self.current.borrow().as_ref().is_some_and(|found| found.wrong.contains(&node))
    }

    /// Compares the states periodically. Never returns.
    pub async fn run(self: Arc<Self>) {
        loop {
            let compared = self.compare_states().await;
            sleep(if compared { HASH_COMPARE_INTERVAL } else { FIRST_HASH_COMPARE_INTERVAL }).await;
        }
    }

    /// Compares once. False if there was nothing to compare with; the last result stays then.
    async fn compare_states(&self) -> bool {
        let members = self.consensus.members();
        let requests = members.iter().filter(|(id, _)| *id != self.node).map(|(id, peer)| async move {
            match self.peers.call(*id, &peer.addr, &CallRequest::Hashes, HASH_REQUEST_TIMEOUT).await {
                Ok(CallResponse::Hashes(hashes)) => Some((*id, hashes)),
                _ => None,
            }
        });
        let mut known: BTreeMap<NodeId, StateHashHistory> = join_all(requests).await.into_iter().flatten().collect();
        // Read last, because this node may have applied meanwhile what the others have just applied.
        known.insert(self.node, self.replica.hashes());
        let Some((index, hashes)) = hashes_at_common_index(&known) else { return false };
        let verdict = compare_hashes(index, hashes, self.last_finding().as_ref());
        self.set_divergence(verdict);
        true
    }

    fn set_divergence(&self, now: Option<Divergence>) {
        let before = self.current.send_replace(now.clone());
        match (before, now) {
            (before, Some(now)) if before.as_ref().is_none_or(|before| before.wrong != now.wrong) => {
                tracing::error!(index = now.index, "{}", describe_divergence(&now, |id| self.consensus.name_of(id)));
            }
            (Some(_), None) => tracing::warn!("the nodes have the same state again"),
            _ => {}
        }
    }
}

/// The index at which to compare, with the hashes there: known by as many nodes as possible, and the highest of those.
/// `None` if no two nodes know the same index.
fn hashes_at_common_index(known: &BTreeMap<NodeId, StateHashHistory>) -> Option<(u64, BTreeMap<NodeId, u128>)> {
    let mut at: BTreeMap<u64, BTreeMap<NodeId, u128>> = BTreeMap::new();
    for (node, hashes) in known {
        for (index, hash) in hashes {
            at.entry(*index).or_default().insert(*node, *hash);
        }
    }
    at.into_iter().filter(|(_, hashes)| hashes.len() > 1).max_by_key(|(index, hashes)| (hashes.len(), *index))
}

/// Compares the hashes of one index. If none has a majority, a node that was wrong before stays wrong.
fn compare_hashes(index: u64, hashes: BTreeMap<NodeId, u128>, before: Option<&Divergence>) -> Option<Divergence> {
    let mut votes: BTreeMap<u128, usize> = BTreeMap::new();
    hashes.values().for_each(|hash| *votes.entry(*hash).or_default() += 1);
    if votes.len() == 1 {
        return None;
    }
    let right = votes.into_iter().find(|(_, count)| *count >= majority(hashes.len())).map(|(hash, _)| hash);
    let is_wrong = |(id, hash): (&NodeId, &u128)| match right {
        Some(right) => *hash != right,
        None => before.is_some_and(|before| before.wrong.contains(id)),
    };
    let wrong = hashes.iter().filter(|(id, hash)| is_wrong((id, hash))).map(|(id, _)| *id).collect();
    Some(Divergence { index, hashes, wrong })
}

fn describe_divergence(found: &Divergence, name: impl Fn(NodeId) -> String) -> String {
    let names = |ids: Vec<NodeId>| ids.into_iter().map(&name).collect::<Vec<_>>().join(", ");
    if found.wrong.is_empty() {
        format!(
            "the states of {} differ, and there is no majority to decide which is right: compare their rooms and \
             sessions, and replace the node that is wrong",
            names(found.hashes.keys().copied().collect())
        )
    } else {
        format!(
            "the state of {} differs from that of the majority: {DIVERGENCE_ADVICE}",
            names(found.wrong.iter().copied().collect())
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find_divergence(known: &[(NodeId, &[(u64, u128)])], before: Option<&Divergence>) -> Option<Option<Divergence>> {
        let known = known.iter().map(|(id, hashes)| (*id, hashes.to_vec())).collect();
        hashes_at_common_index(&known).map(|(index, hashes)| compare_hashes(index, hashes, before))
    }

    fn diverged_nodes(known: &[(NodeId, &[(u64, u128)])]) -> Vec<NodeId> {
        let found = find_divergence(known, None).expect("comparable").expect("they differ");
        found.wrong.into_iter().collect()
    }

    #[test]
    fn nodes_that_differ_from_the_majority_are_wrong() {
        assert_eq!(diverged_nodes(&[(1, &[(7, 10)]), (2, &[(7, 10)]), (3, &[(7, 99)])]), [3]);
        assert_eq!(diverged_nodes(&[(1, &[(7, 99)]), (2, &[(7, 10)]), (3, &[(7, 10)])]), [1]);
        assert_eq!(
            diverged_nodes(&[(1, &[(7, 1)]), (2, &[(7, 1)]), (3, &[(7, 1)]), (4, &[(7, 2)]), (5, &[(7, 3)])]),
            [4, 5]
        );
    }

    #[test]
    fn the_advice_for_a_wrong_node_begins_with_keeping_its_directory() {
        let found = find_divergence(&[(1, &[(7, 10)]), (2, &[(7, 10)]), (3, &[(7, 99)])], None).unwrap().unwrap();
        let text = describe_divergence(&found, |id| format!("n{id}"));
        assert!(text.starts_with("the state of n3 differs from that of the majority: stop it and keep"), "{text}");
        assert!(text.find("do not delete").unwrap() < text.find("empty directory").unwrap(), "{text}");
    }

    #[test]
    fn divergence_without_a_majority_marks_no_further_node_as_wrong() {
        assert!(diverged_nodes(&[(1, &[(7, 10)]), (2, &[(7, 99)])]).is_empty());
        assert!(diverged_nodes(&[(1, &[(7, 1)]), (2, &[(7, 2)]), (3, &[(7, 3)])]).is_empty());
        // A node that was wrong stays so while one of the majority is away.
        let before = find_divergence(&[(1, &[(7, 1)]), (2, &[(7, 1)]), (3, &[(7, 2)])], None).unwrap();
        let later = find_divergence(&[(1, &[(8, 1)]), (3, &[(8, 2)])], before.as_ref()).unwrap().unwrap();
        assert_eq!(later.wrong, BTreeSet::from([3]));
    }

    #[test]
    fn equal_or_incomparable_states_are_no_divergence() {
        assert_eq!(find_divergence(&[(1, &[(7, 10)]), (2, &[(7, 10)])], None), Some(None));
        assert_eq!(find_divergence(&[(1, &[(7, 10)]), (2, &[(8, 11)])], None), None);
        assert_eq!(find_divergence(&[(1, &[(7, 10)])], None), None);
        // The highest index that most nodes know is 6: all know it, and only two know 8.
        let known: [(NodeId, &[(u64, u128)]); 3] =
            [(1, &[(6, 1), (7, 2), (8, 3)]), (2, &[(6, 1), (8, 3)]), (3, &[(5, 0), (6, 9)])];
        assert_eq!(find_divergence(&known, None).unwrap().unwrap().index, 6);
    }
}
