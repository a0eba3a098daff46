//! The decisions when a node stands for election, and when it supports another. Pure.
//!
//! ```text
//! a leader's last message ── lease ──────────▶┐
//!                                             ├─ one to two election timeouts ─▶ pre-vote ─▶ vote
//! this node's vote is synced ── one round ───▶┘
//! ```
//!
//! A node neither stands nor grants a pre-vote before both the lease and the round have ended. So a slow election is
//! not interrupted by the next one. All three times follow the measured [`Latency`].
//!
//! The lease does not apply to a real vote. Its candidate has a majority's consent or a leadership transfer, and has
//! raised its term. That term deposes the leader anyway, so a refusal would only prolong the time without one.

use std::{collections::BTreeSet, time::Duration};

use super::failover::{Failover, LossPoll, LossResponse};
use crate::{
    cluster::{latency::Latency, leadership::UnfitToLead, limits::WRONG_CLOCK_CAMPAIGN_DELAY},
    raft::{LogId, NodeId, Vote},
};

/// The timer counts at most this much between two samples, so that a pause of this process does not count as silence of
/// the leader.
const ELECTION_TICK: Duration = Duration::from_millis(20);

/// Everything that the decisions depend on, at one moment.
#[derive(Clone, Debug)]
pub struct Sample {
    pub node: NodeId,
    /// The newest vote, synced or not. It is *committed* once its candidate is known to have won.
    pub vote: Vote,
    pub last_entry: Option<LogId>,
    /// A joint configuration has two sets.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    pub leads: bool,
    pub unfit: Option<UnfitToLead>,
    /// True if the log has all entries that other nodes have reported as committed.
    pub has_known_commits: bool,
    /// True if a connection from the node in `vote` has ended, and that node has sent nothing since.
    pub is_leader_disconnected: bool,
    /// Time since a leader's last message; on a leader, since a quorum's last response.
    pub since_contact: Option<Duration>,
    /// Time since the vote was synced; zero during the sync, and `None` if this process has not voted.
    pub since_vote: Option<Duration>,
    pub latency: Latency,
    pub base_timeout: Duration,
    /// A random number from 0 to 1.
    pub random: f64,
}

/// The cause of a decision.
#[derive(Clone, Debug)]
pub enum Event {
    Timeout,
    /// A connection from some other node has ended.
    PeerDisconnected,
    /// The last [`Action::PollVoters`] has ended.
    Polled(LossPoll),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Dial the leader, and ask the other voters whether they have lost it. This cancels an earlier poll.
    PollVoters,
    /// Stand with a pre-vote, which never disturbs a leader that a majority hears.
    RequestPreVotes,
    /// Stand without a pre-vote.
    RequestVotes,
}

#[derive(Clone, Copy, Debug)]
pub struct Decision {
    pub action: Option<Action>,
    /// Longest time until the next decision.
    pub wait: Duration,
}

/// The part of the past that the decisions depend on.
#[derive(Clone, Copy, Debug, Default)]
pub struct State {
    /// `None` while this node supports a leader or a candidate.
    timer: Option<ElectionTimer>,
    failover: Failover,
}

#[derive(Clone, Copy, Debug)]
struct ElectionTimer {
    /// Number of election timeouts to wait, from 1 to 2.
    timeouts: f64,
    waited: Duration,
    sampled_at: Duration,
}

/// Decides what a node does next. `now` is the time since its first decision.
pub fn decide(mut state: State, sample: &Sample, event: Event, now: Duration) -> (State, Decision) {
    let mut action = state.failover.step(sample, event, now);
    let support_left = state.support_left(sample);
    state.timer = support_left.is_zero().then(|| advance_timer(state.timer, sample, now));

    if state.timer.is_some_and(|timer| timer.time_left(sample).is_zero()) {
        state.timer = None;
        let is_leaderless = sample.since_contact.unwrap_or(now) >= WRONG_CLOCK_CAMPAIGN_DELAY;
        if action.is_none() && sample.may_campaign(is_leaderless) {
            action = Some(Action::RequestPreVotes);
        }
    }

    let timer_wait = match state.timer {
        // The last step is exact. In whole ticks, the timers of two nodes would often expire together and split the votes.
        Some(timer) => timer.time_left(sample).min(ELECTION_TICK),
        None if support_left.is_zero() => ELECTION_TICK,
        None => support_left,
    };
    let wait = state.failover.next_deadline().map_or(timer_wait, |at| at.saturating_sub(now).min(timer_wait));
    (state, Decision { action, wait })
}

fn advance_timer(timer: Option<ElectionTimer>, sample: &Sample, now: Duration) -> ElectionTimer {
    let Some(timer) = timer else {
        return ElectionTimer { timeouts: 1.0 + sample.random, waited: Duration::ZERO, sampled_at: now };
    };
    let step = now.saturating_sub(timer.sampled_at).min(ELECTION_TICK);
    ElectionTimer { waited: timer.waited + step, sampled_at: now, ..timer }
}

impl ElectionTimer {
    fn time_left(&self, sample: &Sample) -> Duration {
        if sample.is_only_voter() {
            return Duration::ZERO;
        }
        sample.latency.election_timeout(sample.base_timeout).mul_f64(self.timeouts).saturating_sub(self.waited)
    }
}

impl State {
    /// True if this node would give `vote` to a candidate whose log ends at `last_entry`.
    pub fn grants_pre_vote(&self, sample: &Sample, vote: Vote, last_entry: Option<LogId>) -> bool {
        last_entry >= sample.last_entry && vote >= sample.vote && self.support_left(sample).is_zero()
    }

    /// See [`Failover::loss_response`].
    pub fn loss_response(&self, sample: &Sample, term: u64) -> LossResponse {
        self.failover.loss_response(sample, term)
    }

    /// See [`Failover::record_leader_request`].
    pub fn record_leader_request(&mut self, leader: Vote) {
        self.failover.record_leader_request(leader);
    }

    /// Time for which this node still supports a leader or a candidate.
    fn support_left(&self, sample: &Sample) -> Duration {
        let round_left = sample.since_vote.map(|age| sample.latency.election_round().saturating_sub(age));
        round_left.unwrap_or_default().max(self.failover.lease_left(sample))
    }
}

impl Sample {
    /// True if this node may stand. `is_leaderless` is true if the cluster has had no leader for a while.
    pub fn may_campaign(&self, is_leaderless: bool) -> bool {
        !self.leads && self.has_known_commits && self.unfit.is_none_or(|why| why.may_campaign(is_leaderless))
    }

    /// Time until the leader's lease ends by itself.
    pub fn lease_left(&self) -> Duration {
        match self.since_contact {
            Some(age) if self.vote.is_committed() => self.latency.lease(self.base_timeout).saturating_sub(age),
            _ => Duration::ZERO,
        }
    }

    pub fn last_index(&self) -> u64 {
        self.last_entry.map_or(0, |entry| entry.index)
    }

    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.voter_sets.iter().flatten().copied().collect()
    }

    fn is_only_voter(&self) -> bool {
        self.voters() == BTreeSet::from([self.node])
    }
}
