//! Decides what the cluster still stores when disks are full.
//!
//! Every voter stores every entry, and exits when its space runs out. So the cluster takes a command only if a majority
//! of the voters has space for it. The *quorum's fullness* is the lowest [`Fullness`] that a majority stays within:
//!
//! | the quorum | the cluster takes | a node that is fuller than the quorum |
//! | --- | --- | --- |
//! | has space | everything | transfers leadership, and turns unready |
//! | is full | sessions, read marks, deletions and unstored broadcasts | likewise |
//! | is critical | deletions; critical nodes are unready | |
//!
//! While any disk is full, the nodes tell each other their fullness. It stays out of the log, which a full leader may
//! be unable to write. A node that does not understand the request counts as having space.
//!
//! Invariant: a command that fails with [`Error::DiskFull`](crate::Error::DiskFull) has no effect. Either it was never
//! queued, or the batch that was applied has [`Command::DiskFull`] in its place.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{leader_client::LeaderClient, limits::PROBE_INTERVAL, majority, raft_handle::RaftHandle};
use crate::{
    command::{Batch, Command, Fullness},
    error::Result,
    level,
    machine::Replica,
    net::{CallRequest, CallResponse, Peers},
    raft::NodeId,
    tick::next_tick,
};

/// A leader that is fuller than the quorum lets batches be retried for this long, so that another node can take over.
const FULL_LEADER_RETRY_WINDOW: Duration = Duration::from_secs(1);
/// A voter that has not responded for this long is not just restarting, so the others must not rely on its space.
const ABSENT_VOTER_TIMEOUT: Duration = Duration::from_secs(30);

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct DiskQuorum(Arc<Mutex<DiskQuorumState>>);

#[derive(Default)]
struct DiskQuorumState {
    /// The other members whose last report was not [`Fullness::HasSpace`].
    full_peers: BTreeMap<NodeId, Fullness>,
    /// The last term in which this node led with a full disk, and when it first noticed that.
    full_leader_since: Option<(u64, Instant)>,
}

impl DiskQuorum {
    pub fn record(&self, node: NodeId, fullness: Fullness) {
        let full_peers = &mut self.0.lock().full_peers;
        if fullness == Fullness::HasSpace {
            full_peers.remove(&node);
        } else {
            full_peers.insert(node, fullness);
        }
    }

    fn has_full_peers(&self) -> bool {
        !self.0.lock().full_peers.is_empty()
    }

    /// Exchanges the fullness with all members, whenever it changes and while any disk is full. Never returns.
    pub async fn run(self, LeaderClient { consensus, peers }: LeaderClient) {
        let mut changes = consensus.space.watch_fullness();
        let mut last_sent = Fullness::HasSpace;
        loop {
            let own = *changes.borrow_and_update();
            if own.max(last_sent) != Fullness::HasSpace || self.has_full_peers() {
                let mut others = consensus.members();
                others.retain(|(id, _)| *id != consensus.own_node_id());
                self.0.lock().full_peers.retain(|node, _| others.iter().any(|(id, _)| id == node));
                join_all(others.iter().map(|(id, peer)| self.exchange(&peers, *id, &peer.addr, own))).await;
                last_sent = own;
            }
            tokio::select! {
                _ = changes.changed() => {}
                () = next_tick(PROBE_INTERVAL) => {}
            }
        }
    }

    async fn exchange(&self, peers: &Peers, node: NodeId, addr: &str, own: Fullness) {
        let response = peers.call(node, addr, &CallRequest::Fullness(own), PROBE_INTERVAL).await;
        if let Ok(CallResponse::Fullness(theirs)) = response {
            self.record(node, theirs);
        }
    }

    fn time_as_full_leader(&self, term: u64) -> Duration {
        let mut state = self.0.lock();
        state.full_leader_since.take_if(|(noticed_in, _)| *noticed_in != term);
        let (_, since) = state.full_leader_since.get_or_insert_with(|| (term, Instant::now()));
        since.elapsed()
    }
}

impl RaftHandle {
    /// The last known fullness of a member.
    pub fn fullness_of(&self, node: NodeId) -> Fullness {
        if node == self.own_node_id() {
            self.space.fullness()
        } else {
            self.disks.0.lock().full_peers.get(&node).copied().unwrap_or_default()
        }
    }

    pub fn quorum_fullness(&self) -> Fullness {
        if self.space.fullness() == Fullness::HasSpace && !self.disks.has_full_peers() {
            return Fullness::HasSpace;
        }
        let is_absent = |id| {
            let failing_since = self.probes.of(id).and_then(|probed| probed.failing_since);
            failing_since.is_some_and(|since| since.elapsed() >= ABSENT_VOTER_TIMEOUT)
        };
        let voters = self.voters();
        let present = voters.iter().filter(|(id, _)| !is_absent(*id)).map(|(id, _)| self.fullness_of(*id));
        fullness_of_majority(present.collect(), voters.len())
    }

    /// True if this node should leave leadership and clients to a majority that has more space.
    pub fn is_fuller_than_quorum(&self) -> bool {
        self.space.fullness() > self.quorum_fullness()
    }

    /// On a leader, replaces the commands for which it or the quorum lacks space with [`Command::DiskFull`]. Refusing
    /// the whole batch would make its node retry it, which would block that node's later sessions and deletions.
    ///
    /// # Errors
    /// `Unavailable` if the batch should be retried, because another leader may have space for it.
    pub fn refuse_what_does_not_fit(&self, replica: &Replica, batch: &mut Batch) -> Result<()> {
        let quorum = self.quorum_fullness();
        let fullness = quorum.max(self.space.fullness());
        if fullness == Fullness::HasSpace {
            return Ok(());
        }
        let Some(term) = self.leading_term() else { return Ok(()) };
        if quorum != Fullness::HasSpace {
            batch.commands.iter_mut().for_each(Command::skip_storing_broadcast);
        }
        let awaits_successor = fullness > quorum && {
            let waited = self.disks.time_as_full_leader(term).min(self.space.full_for().unwrap_or_default());
            waited < FULL_LEADER_RETRY_WINDOW
        };
        replica.read(|state| {
            let may_replace = !awaits_successor && state.cluster_supports(level::FULL_DISK_REFUSALS);
            let mut refused = batch.commands.iter_mut().filter(|each| state.lacks_space_for(each, fullness)).peekable();
            // An exhausted disk has no space even for deletions.
            if self.space.is_exhausted() || (refused.peek().is_some() && !may_replace) {
                return self.space.check_not_full();
            }
            refused.for_each(|command| *command = Command::DiskFull);
            Ok(())
        })
    }
}

/// The lowest fullness that a majority of `voters` stays within. If fewer are `present`, that of the fullest.
fn fullness_of_majority(mut present: Vec<Fullness>, voters: usize) -> Fullness {
    present.sort_unstable();
    present.into_iter().take(majority(voters)).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_stores_what_a_majority_has_space_for() {
        use Fullness::{Critical, Full, HasSpace};
        let cases: [(&[Fullness], usize, Fullness); 9] = [
            (&[], 0, HasSpace),
            (&[Full], 1, Full),
            (&[Full, HasSpace], 2, Full),
            (&[Critical, HasSpace, HasSpace], 3, HasSpace),
            (&[Full, HasSpace, Full], 3, Full),
            (&[Critical, Full, HasSpace], 3, Full),
            (&[Critical, HasSpace, Critical], 3, Critical),
            (&[Full, HasSpace], 3, Full),
            (&[Full, Full, HasSpace, HasSpace, HasSpace], 5, HasSpace),
        ];
        for (present, voters, expected) in cases {
            assert_eq!(fullness_of_majority(present.to_vec(), voters), expected, "{present:?} of {voters}");
        }
    }
}
