//! The election timer and the leader's lease.
//!
//! openraft's timeouts are fixed at its start, and one value is both the time before an election and the timeout of a
//! vote request. So openraft runs with long timeouts and without its timer, and accepts late votes. This module decides
//! when a node stands and when it supports another, from the measured [latency](super::latency):
//!
//! ```text
//! a leader's last message ── lease ──────────▶┐
//!                                             ├─ one to two election timeouts ─▶ pre-vote ─▶ vote
//! this node's vote is synced ── one round ───▶┘
//! ```
//!
//! A node neither stands nor grants a pre-vote before both the lease and the round have ended. So a slow election is
//! not interrupted by the next one. Safety depends on none of this, because openraft decides each real vote.

use std::{sync::Arc, time::Duration};

use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    leadership::Leadership, limits::WRONG_CLOCK_CAMPAIGN_DELAY, raft_handle::RaftHandle, rollback::RollbackCheck,
};
use crate::{
    raft::{TypeConfig, Vote},
    tick::next_tick,
};

/// The timer counts steps of this length instead of time, so that a pause of this process does not count as silence of
/// the leader.
const ELECTION_TICK: Duration = Duration::from_millis(20);

pub(crate) struct Election {
    pub consensus: RaftHandle,
    pub leadership: Arc<Leadership>,
    pub rollback: Arc<RollbackCheck>,
    /// See [`ELECTION_TIMEOUT`](super::limits::ELECTION_TIMEOUT).
    pub base_timeout: Duration,
    /// Vote of a leader whose lease has ended early, because a majority has lost it.
    pub lost_leader: Mutex<Option<Vote>>,
}

impl Election {
    /// Stands for election whenever there is no leader. Never returns.
    pub async fn run(self: Arc<Self>) {
        self.consensus.wait_until_members_are_known().await;
        self.rollback.wait_until_passed().await;
        let began = Instant::now();
        loop {
            self.wait_for_timeout().await;
            let leaderless =
                self.consensus.last_cluster_contact().unwrap_or(began).elapsed() >= WRONG_CLOCK_CAMPAIGN_DELAY;
            if self.may_campaign(leaderless) {
                self.campaign().await;
            }
            sleep(ELECTION_TICK).await;
        }
    }

    async fn wait_for_timeout(&self) {
        let jitter = 1.0 + f64::from(getrandom::u32().unwrap_or_default()) / f64::from(u32::MAX);
        let mut waited = Duration::ZERO;
        loop {
            let (left, timeout) = (self.support_left(), self.consensus.latency().election_timeout(self.base_timeout));
            if !left.is_zero() {
                waited = Duration::ZERO;
                tokio::select! {
                    () = sleep(left) => {}
                    () = next_tick(self.base_timeout) => {}
                }
            } else if waited >= timeout.mul_f64(jitter) || self.consensus.is_only_voter() {
                return;
            } else {
                waited += ELECTION_TICK;
                sleep(ELECTION_TICK).await;
            }
        }
    }

    /// True if this node may stand. `leaderless` is true if the cluster has had no leader for a while.
    pub fn may_campaign(&self, leaderless: bool) -> bool {
        let unfit = self.leadership.unfit_reason(self.consensus.own_node_id());
        unfit.is_none_or(|why| why.may_campaign(leaderless)) && self.rollback.may_lead(self.consensus.log.last_log_id())
    }

    /// Begins a pre-vote, which never disturbs a leader that a majority hears. Does nothing on a leader or a learner.
    pub async fn campaign(&self) {
        let RaftHandle { raft, .. } = &self.consensus;
        // The notice of a transfer to any other node ends openraft's own lease, which would prevent the pre-vote.
        let notice = TransferLeaderRequest::new(self.consensus.vote(), !self.consensus.own_node_id(), None);
        // An error means that Raft has stopped, which is reported elsewhere.
        _ = raft.handle_transfer_leader(notice).await;
        _ = raft.trigger().elect(true).await;
    }

    /// Responds to a pre-vote without openraft, which responds to nothing while it syncs a vote.
    pub fn pre_vote(&self, request: &VoteRequest<TypeConfig>) -> VoteResponse<TypeConfig> {
        let (vote, last) = (self.consensus.vote(), self.consensus.log.last_log_id());
        let is_up_to_date = request.last_log_id >= last && self.rollback.may_lead(request.last_log_id);
        VoteResponse::new(vote, last, is_up_to_date && request.vote >= vote && self.support_left().is_zero())
    }

    /// Time until the lease of the current leader ends.
    pub fn lease_left(&self) -> Duration {
        let vote = self.consensus.vote();
        let has_lease = vote.is_committed() && *self.lost_leader.lock() != Some(vote);
        let contact = self.consensus.last_cluster_contact().filter(|_| has_lease);
        contact
            .map_or(Duration::ZERO, |at| self.consensus.latency().lease(self.base_timeout).saturating_sub(at.elapsed()))
    }

    /// Time for which this node still supports a leader or a candidate.
    fn support_left(&self) -> Duration {
        let round_left = |age| self.consensus.latency().election_round().saturating_sub(age);
        self.consensus.log.time_since_vote().map_or(Duration::ZERO, round_left).max(self.lease_left())
    }
}
