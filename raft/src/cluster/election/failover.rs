//! Decides on a failover: an early election when the leader's process has died. Does no I/O and reads no clock.
//!
//! A leader's lease lasts twice [`ELECTION_TIMEOUT`](crate::cluster::limits::ELECTION_TIMEOUT), and a voter waits a
//! random time beyond that. This suits a leader that is merely silent. But when a process dies, the operating system
//! closes its connections at once, so a voter that sees them close need not wait that long:
//!
//! | a new connection to the leader | the voter |
//! | --- | --- |
//! | succeeds | does nothing |
//! | fails, here and on a majority of the voters | stands for election at once, ignoring the lease |
//! | fails only here, or times out | stands as soon as the lease expires |
//!
//! One voter's report is not enough, because a firewall between two nodes also refuses connections, and the voter
//! behind it would depose a healthy leader.
//!
//! Each *poll* dials the leader and asks the other voters whether they have lost it. A leader is identified by its
//! `Vote`: its term and id.
//!
//! Invariants:
//! - Safety does not depend on the lease. Voters still compare terms and logs, and a quorum confirms each read. A false
//!   suspicion costs one leader change.
//! - Candidates are staggered by *rank*, longest log first, because two candidates in one term split the vote. Only
//!   rank 0 skips the pre-vote, so the others do not disturb an election that is slower than expected.

use std::{collections::BTreeSet, time::Duration};

use super::sample::{Action, DialOutcome, Eligibility, Event, Sample};
use crate::{
    cluster::{leadership::leader_succession_sort_key, majority},
    raft::{NodeId, Vote},
};

/// Polls repeat, because the voters may notice the leader's death a moment later than this node.
const FAILOVER_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The response to a voter that asks whether this node has lost a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossResponse {
    Lost,
    NotLost,
    LostIfDialFails,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Failover {
    suspicion: Option<Suspicion>,
    /// A leader whose lease has ended early, because a majority has lost it.
    lost_leader: Option<Vote>,
}

/// Lasts from the leader's disconnect until this node stands, or finds the leader alive or replaced.
#[derive(Clone, Copy, Debug)]
struct Suspicion {
    leader: Vote,
    poll: PollState,
    /// When this node stands with a pre-vote, unless it has stood as rank 0 by then.
    pre_vote_at: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PollState {
    DueAt(Duration),
    Running,
    /// A connection closed during the running poll, so the leader may have died after that poll reached it.
    RunningButStale,
    /// A majority has confirmed the loss.
    Finished,
}

impl Failover {
    pub fn step(&mut self, sample: &Sample, eligibility: Eligibility, event: Event, now: Duration) -> Option<Action> {
        // Every early return ends the suspicion, because it is put back only at the end.
        let mut suspicion = self.take_or_start_suspicion(sample, &event, now)?;
        let is_long_leaderless = false;
        let may_campaign = eligibility.may_campaign(is_long_leaderless);

        if let Event::Polled(outcome) = event {
            // A stale poll cannot show that the leader is alive, so it is repeated like an inconclusive one.
            let is_outcome_current = matches!(suspicion.poll, PollState::Running | PollState::Finished);
            match (outcome.dial, rank_if_majority_agrees(sample, &outcome.lost_by)) {
                (DialOutcome::Alive, _) if is_outcome_current => return None,
                (DialOutcome::Lost, Some(rank)) => {
                    self.lost_leader = Some(sample.vote);
                    if rank == 0 {
                        return may_campaign.then_some(Action::RequestVotes);
                    }
                    let after_earlier_ranks = now + sample.latency.election_round() * rank;
                    suspicion.pre_vote_at = suspicion.pre_vote_at.min(after_earlier_ranks);
                    suspicion.poll = PollState::Finished;
                }
                _ => suspicion.poll = PollState::DueAt(now + FAILOVER_POLL_INTERVAL),
            }
        }

        if now >= suspicion.pre_vote_at {
            let may_stand = self.lease_left(sample).is_zero() && may_campaign;
            return may_stand.then_some(Action::RequestPreVotes);
        }
        let is_poll_due = suspicion.next_poll().is_some_and(|at| now >= at);
        if is_poll_due {
            suspicion.poll = PollState::Running;
        }
        self.suspicion = Some(suspicion);
        is_poll_due.then_some(Action::PollVoters)
    }

    /// Takes the suspicion of the current leader out of `self`. A new disconnect starts one, or calls for a new poll.
    fn take_or_start_suspicion(&mut self, sample: &Sample, event: &Event, now: Duration) -> Option<Suspicion> {
        let current = self.suspicion.take().filter(|suspicion| suspicion.leader == sample.vote);
        let has_leader_disconnected = matches!(event, Event::PeerDisconnected) && suspects_leader(sample);
        let is_loss_confirmed = self.lost_leader == Some(sample.vote);
        if !has_leader_disconnected || is_loss_confirmed {
            return current;
        }
        let mut suspicion = current.unwrap_or_else(|| Suspicion::new(sample, now));
        suspicion.poll = match suspicion.poll {
            PollState::Running | PollState::RunningButStale => PollState::RunningButStale,
            PollState::DueAt(_) | PollState::Finished => PollState::DueAt(now),
        };
        Some(suspicion)
    }

    pub fn next_deadline(&self) -> Option<Duration> {
        let suspicion = self.suspicion?;
        Some(suspicion.next_poll().unwrap_or(Duration::MAX).min(suspicion.pre_vote_at))
    }

    /// Time until the leader's lease ends, which is zero once a majority has lost the leader.
    pub fn lease_left(&self, sample: &Sample) -> Duration {
        if self.lost_leader == Some(sample.vote) { Duration::ZERO } else { sample.lease_left() }
    }

    /// Decides whether this node has lost the leader of `term`. A candidate still reports the loss after leaving that
    /// term, or the next voter would consider itself the first candidate and split the vote.
    pub fn loss_response(&self, sample: &Sample, term: u64) -> LossResponse {
        if self.lost_leader.is_some_and(|leader| leader.leader_id().term == term) {
            LossResponse::Lost
        } else if suspects_leader(sample) && sample.vote.leader_id().term == term {
            LossResponse::LostIfDialFails
        } else {
            LossResponse::NotLost
        }
    }

    /// Restores the lease of a leader that has sent a request. A request from a new leader also ends the suspicion of
    /// the old one, even before a sample shows the new vote, so that a late poll cannot depose the new leader.
    pub fn record_leader_request(&mut self, leader: Vote) {
        self.lost_leader = None;
        self.suspicion = self.suspicion.filter(|suspicion| suspicion.leader == leader);
    }
}

impl Suspicion {
    /// Plans a pre-vote for the end of the lease, in case no majority confirms the loss.
    fn new(sample: &Sample, now: Duration) -> Self {
        let lease_left = match sample.since_contact {
            Some(_) => sample.lease_left(),
            // A node that has just started has no lease yet, so the leader gets a full one to make contact.
            None => sample.latency.lease(sample.base_timeout),
        };
        let leader = sample.vote.leader_id().voted_for;
        // The others' logs are unknown, so rank the followers as if all were equally long.
        let last_index = 0;
        let followers: Vec<_> =
            sample.voters().into_iter().filter(|id| *id != leader).map(|id| (id, last_index)).collect();
        let rank = candidate_rank(leader, sample.node, last_index, &followers);
        let round = sample.latency.election_round();
        // Allow an extra half round, because the others may have heard from the leader a moment later.
        let pre_vote_at = now + lease_left + round / 2 + round * rank;
        Self { leader: sample.vote, poll: PollState::DueAt(now), pre_vote_at }
    }

    fn next_poll(&self) -> Option<Duration> {
        match self.poll {
            PollState::DueAt(at) => Some(at),
            PollState::Running | PollState::RunningButStale | PollState::Finished => None,
        }
    }
}

fn suspects_leader(sample: &Sample) -> bool {
    let follows = sample.vote.is_committed() && sample.vote.leader_id().voted_for != sample.node;
    follows && sample.is_leader_disconnected && sample.voters().contains(&sample.node)
}

/// This node's rank as a candidate, if it forms a majority with the voters in `lost_by`.
fn rank_if_majority_agrees(sample: &Sample, lost_by: &[(NodeId, u64)]) -> Option<u32> {
    let agreeing: BTreeSet<NodeId> = lost_by.iter().map(|(id, _)| *id).chain([sample.node]).collect();
    let is_majority = sample.voter_sets.iter().all(|set| set.intersection(&agreeing).count() >= majority(set.len()));
    let leader = sample.vote.leader_id().voted_for;
    is_majority.then(|| candidate_rank(leader, sample.node, sample.last_index(), lost_by))
}

/// How many of `voters`, given as id and last log index, precede `me`. Ties go to the next id after the leader's.
fn candidate_rank(leader: NodeId, me: NodeId, last_index: u64, voters: &[(NodeId, u64)]) -> u32 {
    // The leader's last index is unknown, so lag is measured from the highest possible one.
    let order = |id: NodeId, last: u64| leader_succession_sort_key(leader, id, u64::MAX - last);
    voters.iter().filter(|(id, last)| order(*id, *last) < order(me, last_index)).count() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_log_campaigns_first_and_ranks_are_unique() {
        let leader = 5;
        let ranks =
            |voters: [(NodeId, u64); 4]| voters.map(|(me, last_index)| candidate_rank(leader, me, last_index, &voters));
        let equal_logs = [(2, 9), (4, 9), (6, 9), (NodeId::MAX, 9)];
        assert_eq!(ranks(equal_logs), [2, 3, 0, 1], "6 is first, then the ids wrap around");
        let unequal_logs = [(2, 9), (4, 10), (6, 8), (NodeId::MAX, 9)];
        assert_eq!(ranks(unequal_logs), [2, 0, 3, 1], "4 has the longest log, and 6 the shortest");
    }
}
