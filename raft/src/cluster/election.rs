//! Elections: when this node stands as a candidate, and when it supports another. openraft decides each real vote, so a
//! mistake here costs an election but no data.
//!
//! | module | |
//! | --- | --- |
//! | `sample` | the inputs and the actions of the decisions |
//! | `decision` | the lease, the election timer and the response to a pre-vote. Pure |
//! | `failover` | an early election when the leader's process has died. Pure |
//! | `loss_poll` | the connections and requests that a failover needs |
//!
//! This module takes the samples and executes the decisions, which the scripts in `raft/tests/scripts/election`
//! specify.

mod decision;
mod failover;
mod loss_poll;
mod sample;
#[cfg(test)]
mod tests;

use std::{future::pending, sync::Arc, time::Duration};

use futures_util::FutureExt;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use self::{
    decision::{Decision, State},
    sample::{Action, Eligibility, Event, Sample},
};
use super::{leadership::Leadership, raft_handle::RaftHandle, rollback::RollbackCheck};
use crate::{
    net::{LocalNode, Peers},
    raft::{NodeId, TypeConfig, Vote},
    tick::next_tick,
};

pub(crate) struct Election {
    local: Arc<LocalNode>,
    consensus: RaftHandle,
    leadership: Arc<Leadership>,
    rollback: Arc<RollbackCheck>,
    peers: Arc<Peers>,
    /// The election timeout, before the measured round trip is added.
    base_timeout: Duration,
    state: Mutex<State>,
}

impl Election {
    pub fn new(
        leadership: Arc<Leadership>,
        rollback: Arc<RollbackCheck>,
        peers: Arc<Peers>,
        base_timeout: Duration,
    ) -> Self {
        let local = leadership.local.clone();
        let consensus = leadership.consensus.clone();
        Self { local, consensus, leadership, rollback, peers, base_timeout, state: Mutex::default() }
    }

    /// Stands for election whenever there is no leader. Never returns.
    pub async fn run(self: Arc<Self>) {
        self.consensus.wait_until_members_are_known().await;
        // A node whose disk was restored from an old copy must not stand.
        self.rollback.wait_until_passed().await;
        let began = Instant::now();
        // The running poll of the voters. Without one, this never completes.
        let mut poll = pending().boxed().fuse();
        let mut event = Event::Timeout;
        loop {
            let sample = self.sample();
            let Decision { action, wait } = self.decide(&sample, event, began.elapsed());
            match action {
                Some(Action::PollVoters) => poll = self.poll_voters(sample.vote).boxed().fuse(),
                Some(Action::RequestPreVotes) => self.request_pre_votes(sample.vote).await,
                Some(Action::RequestVotes) => self.request_votes(sample.vote).await,
                None => {}
            }
            event = tokio::select! {
                outcome = &mut poll => Event::Polled(outcome),
                () = self.local.wait_for_peer_disconnect() => Event::PeerDisconnected,
                () = sleep(wait) => Event::Timeout,
                // Sample periodically too, since a new vote can end a lease before `wait` is over.
                () = next_tick(self.base_timeout) => Event::Timeout,
            };
        }
    }

    /// Responds to a pre-vote here, because openraft's lease is longer and openraft is silent while it syncs a vote.
    pub fn pre_vote(&self, request: &VoteRequest<TypeConfig>) -> VoteResponse<TypeConfig> {
        let sample = self.sample();
        let candidate_has_known_commits = self.rollback.may_lead(request.last_log_id);
        let is_granted = candidate_has_known_commits
            && self.state.lock().grants_pre_vote(&sample, request.vote, request.last_log_id);
        VoteResponse::new(sample.vote, sample.last_entry, is_granted)
    }

    pub fn record_leader_request(&self, leader: Vote) {
        self.state.lock().record_leader_request(leader);
    }

    fn sample(&self) -> Sample {
        let Self { consensus, .. } = self;
        let vote = consensus.vote();
        let last_entry = consensus.log.last_log_id();
        let (voter_sets, _) = consensus.voter_sets();
        Sample {
            node: self.local.node(),
            vote,
            last_entry,
            voter_sets,
            is_leader_disconnected: consensus.liveness(vote.leader_id().voted_for).is_disconnected(),
            since_contact: consensus.last_cluster_contact().map(|at| at.elapsed()),
            since_vote: consensus.log.time_since_vote(),
            latency: consensus.latency(),
            base_timeout: self.base_timeout,
            random: f64::from(getrandom::u32().unwrap_or_default()) / f64::from(u32::MAX),
        }
    }

    fn decide(&self, sample: &Sample, event: Event, now: Duration) -> Decision {
        let eligibility = Eligibility {
            leads: self.consensus.leading_term().is_some(),
            unfit: self.leadership.unfit_reason(sample.node),
            has_known_commits: self.rollback.may_lead(sample.last_entry),
        };
        let mut state = self.state.lock();
        let (next, decision) = decision::decide(*state, sample, eligibility, event, now);
        *state = next;
        decision
    }

    async fn request_pre_votes(&self, vote: Vote) {
        let raft = &self.consensus.raft;
        // Workaround: openraft starts no pre-vote while its own lease for the leader lasts. A leadership transfer ends
        // that lease, so fake a transfer to another node. openraft ignores the notice if this node has voted since.
        let any_other_node: NodeId = !self.local.node();
        let last_log_id = None;
        let notice = TransferLeaderRequest::new(vote, any_other_node, last_log_id);
        // An error means that Raft has stopped, which is reported elsewhere.
        _ = raft.handle_transfer_leader(notice).await;
        let with_pre_vote = true;
        _ = raft.trigger().elect(with_pre_vote).await;
    }

    async fn request_votes(&self, lost_leader: Vote) {
        let with_pre_vote = false;
        _ = self.consensus.raft.trigger().elect(with_pre_vote).await;
        let name = self.consensus.name_of(lost_leader.leader_id().voted_for);
        tracing::info!("a majority has lost the leader {name}. This node is starting an election");
    }
}
