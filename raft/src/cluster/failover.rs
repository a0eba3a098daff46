//! Failover: an early election when the leader's process has ended.
//!
//! A leader has a lease of twice [`ELECTION_TIMEOUT`](super::limits::ELECTION_TIMEOUT), and a voter waits for a
//! random time after it. That is right for a leader that is only silent. The connections of a process that has ended
//! are closed at once by its operating system, so a voter that sees the leader's connections end does not have to wait
//! that long:
//!
//! | a new connection to the leader | the voter |
//! | --- | --- |
//! | succeeds | does nothing |
//! | fails, here and on a majority of the voters | stands for election at once, past the lease |
//! | fails only here, or times out | stands as soon as the lease has ended |
//!
//! One voter's report is not enough, because a firewall between two nodes also refuses connections. The voter behind it
//! would depose a leader that works.
//!
//! Invariants:
//! - Safety does not depend on the lease. Voters still compare terms and logs, and a quorum confirms each read. A wrong
//!   suspicion costs one change of the leader.
//! - Candidates are staggered, the one with the longest log first, because two candidates of one term split the votes.
//!   Only the first omits the pre-vote, so the others do not disturb an election that is slower than expected.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use openraft::raft::TransferLeaderRequest;
use tokio::time::{sleep, timeout};

use super::{election::Election, leadership::leader_succession_sort_key, majority, raft_handle::RaftHandle};
use crate::{
    error::Error,
    net::{CallRequest, CallResponse, Lane, LocalNode, Peers, dial},
    raft::{NodeId, Peer, Vote},
};

/// Interval at which the voters are polled. They may notice the leader's end a moment later than this node.
const FAILOVER_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout of a new connection to the leader, in addition to its round trips. Another voter gets twice as long for its response.
const LEADER_DIAL_TIMEOUT: Duration = Duration::from_millis(200);

/// Watches the leader's connections, and responds to other voters that have seen them end.
pub(crate) struct Failover {
    pub local: Arc<LocalNode>,
    pub consensus: RaftHandle,
    pub election: Arc<Election>,
    pub peers: Arc<Peers>,
}

/// A leader whose connection to this node has ended, and which has sent nothing since.
struct SuspectedLeader {
    id: NodeId,
    peer: Peer,
    vote: Vote,
}

/// Result of a new connection to a [`SuspectedLeader`].
#[derive(PartialEq, Eq)]
enum LeaderDialOutcome {
    Alive,
    Lost,
    Unknown,
}

impl Failover {
    /// Replaces each leader whose process has ended. Never returns.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.local.wait_for_peer_disconnect().await;
            let Some(leader) = self.suspected_leader() else { continue };
            let mut leaders = self.consensus.watch_leader();
            tokio::select! {
                () = self.campaign_if_majority_agrees(&leader) => {}
                () = self.campaign_after_lease(&leader) => {}
                () = leaders.wait_for(|now| *now != Some(leader.id)) => {}
            }
        }
    }

    /// Handles [`CallRequest::HasLost`]. Returns this node's last log index, if it has lost the leader of that term.
    pub async fn confirm_leader_loss(&self, term: u64) -> Option<u64> {
        let leader = self.suspected_leader().filter(|leader| leader.vote.leader_id().term == term)?;
        (self.dial_suspected_leader(&leader).await == LeaderDialOutcome::Lost).then(|| self.last_log_index())
    }

    fn suspected_leader(&self) -> Option<SuspectedLeader> {
        let vote = self.consensus.vote();
        let (id, peer) = self.consensus.leader().filter(|(id, _)| *id == vote.leader_id().voted_for)?;
        let is_voter = self.consensus.voters().iter().any(|(voter, _)| *voter == self.local.node());
        (is_voter && id != self.local.node() && self.local.peer_liveness(id).is_gone()).then_some(SuspectedLeader {
            id,
            peer,
            vote,
        })
    }

    fn dial_timeout(&self) -> Duration {
        LEADER_DIAL_TIMEOUT + self.consensus.latency().round_trip * 4
    }

    async fn dial_suspected_leader(&self, leader: &SuspectedLeader) -> LeaderDialOutcome {
        match timeout(self.dial_timeout(), dial(&self.local, &leader.peer.addr, Lane::Call, Some(leader.id))).await {
            Ok(Ok(_)) => LeaderDialOutcome::Alive,
            Ok(Err(Error::Unavailable(_))) => LeaderDialOutcome::Lost,
            Ok(Err(_)) | Err(_) => LeaderDialOutcome::Unknown,
        }
    }

    /// Stands for election once a majority has lost the leader. Returns early if the leader is alive.
    async fn campaign_if_majority_agrees(&self, leader: &SuspectedLeader) {
        let rank = loop {
            match tokio::join!(self.dial_suspected_leader(leader), self.rank_if_majority_agrees(leader)) {
                (LeaderDialOutcome::Alive, _) => return,
                (LeaderDialOutcome::Lost, Some(rank)) => break rank,
                _ => sleep(FAILOVER_POLL_INTERVAL).await,
            }
        };
        *self.election.lost_leader.lock() = Some(leader.vote);
        sleep(self.consensus.latency().election_round() * rank).await;
        if !self.may_campaign(leader) {
            return;
        }
        tracing::info!("a majority has lost the leader {}. This node stands for election", leader.peer.name);
        if rank > 0 {
            return self.election.campaign().await;
        }
        // Voters grant a transfer in spite of the lease. openraft ignores it if this node has voted since.
        let transfer = TransferLeaderRequest::new(leader.vote, self.local.node(), None);
        // An error means that Raft has stopped, which is reported elsewhere.
        _ = self.consensus.raft.handle_transfer_leader(transfer).await;
    }

    /// Returns this node's rank as a candidate if a majority of the voters has lost the leader. Nodes of earlier
    /// versions do not know the request, and count as not having lost it.
    async fn rank_if_majority_agrees(&self, leader: &SuspectedLeader) -> Option<u32> {
        let (me, voters) = (self.local.node(), self.consensus.voters());
        let request = CallRequest::HasLost { term: leader.vote.leader_id().term };
        let poll = async |(id, peer): &(NodeId, Peer)| {
            let response = self.peers.call(*id, &peer.addr, &request, self.dial_timeout() * 2).await;
            let Ok(CallResponse::Lost(last)) = response else { return None };
            Some((*id, last?))
        };
        let responses = join_all(voters.iter().filter(|(id, _)| ![me, leader.id].contains(id)).map(poll)).await;
        let others: Vec<(NodeId, u64)> = responses.into_iter().flatten().collect();
        let agree = |id: &&NodeId| **id == me || others.iter().any(|(other, _)| other == *id);
        // A joint configuration has two sets of voters.
        let is_majority =
            self.consensus.voter_sets().0.iter().all(|set| set.iter().filter(agree).count() >= majority(set.len()));
        is_majority.then(|| candidate_rank(leader.id, (me, self.last_log_index()), &others))
    }

    /// Stands for election when the lease has ended. This never disturbs a leader that is alive: it begins with a
    /// pre-vote, which each voter refuses while its own lease lasts.
    async fn campaign_after_lease(&self, leader: &SuspectedLeader) {
        // A node that has just started knows no lease yet. The leader gets a whole one to make contact.
        if self.consensus.last_cluster_contact().is_none() {
            sleep(self.consensus.latency().lease(self.election.base_timeout)).await;
        }
        let others = self.consensus.voters().into_iter().filter(|(id, _)| *id != leader.id);
        let rank =
            candidate_rank(leader.id, (self.local.node(), 0), &others.map(|(id, _)| (id, 0)).collect::<Vec<_>>());
        let round = self.consensus.latency().election_round();
        // Half a round more, because the others may have had their last contact with the leader a moment later.
        sleep(self.election.lease_left() + round / 2 + round * rank).await;
        if self.may_campaign(leader) && self.election.lease_left().is_zero() {
            self.election.campaign().await;
        }
    }

    fn may_campaign(&self, leader: &SuspectedLeader) -> bool {
        self.consensus.vote() == leader.vote && self.election.may_campaign(false)
    }

    fn last_log_index(&self) -> u64 {
        self.consensus.metrics().last_log_index.unwrap_or(0)
    }
}

/// Number of voters before `me` in the [`leader_succession_sort_key`]. Each is given by its id and the index of its last entry.
fn candidate_rank(leader: NodeId, me: (NodeId, u64), voters: &[(NodeId, u64)]) -> u32 {
    // The leader's last entry is not known, so the lag is counted from the highest index there is.
    let order = |(id, last): (NodeId, u64)| leader_succession_sort_key(leader, id, u64::MAX - last);
    voters.iter().filter(|voter| order(**voter) < order(me)).count() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_log_campaigns_first_and_ranks_are_unique() {
        let ranks = |voters: [(NodeId, u64); 4]| voters.map(|me| candidate_rank(5, me, &voters));
        assert_eq!(ranks([(2, 9), (4, 9), (6, 9), (NodeId::MAX, 9)]), [2, 3, 0, 1]);
        assert_eq!(ranks([(2, 9), (4, 10), (6, 8), (NodeId::MAX, 9)]), [2, 0, 3, 1]);
    }
}
