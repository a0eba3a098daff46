//! Decides when a node stands for election, and when it supports another. Does no I/O and reads no clock.
//!
//! ```text
//! a leader's last message ── lease ──────────▶┐
//!                                             ├─ one to two election timeouts ─▶ pre-vote ─▶ vote
//! this node's vote is synced ── one round ───▶┘
//! ```
//!
//! A *round* is the time that a candidate gets to win. A node neither stands nor grants a pre-vote until both the lease
//! and the round are over, so that a slow election is not interrupted by the next one. All three durations follow the
//! measured [latency](Sample::latency).
//!
//! The lease does not apply to a real vote, whose candidate is backed by a majority or a leadership transfer. Its
//! raised term deposes the leader anyway, so refusing would only prolong the time without one.

use std::time::Duration;

use super::{
    failover::{Failover, LossResponse},
    sample::{Action, Eligibility, Event, Sample},
};
use crate::{
    cluster::limits::WRONG_CLOCK_CAMPAIGN_DELAY,
    raft::{LogId, Vote},
};

/// The timer advances by at most this much between samples, so that a pause of this process is not mistaken for a
/// silent leader.
const ELECTION_TICK: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
pub struct Decision {
    pub action: Option<Action>,
    /// Longest time until the next decision.
    pub wait: Duration,
}

/// What a node remembers between decisions.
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
pub fn decide(
    mut state: State,
    sample: &Sample,
    eligibility: Eligibility,
    event: Event,
    now: Duration,
) -> (State, Decision) {
    // `failover` stands early if the leader's process has died, and takes precedence over the timer.
    let mut action = state.failover.step(sample, eligibility, event, now);
    let support_left = state.support_left(sample);
    state.timer = support_left.is_zero().then(|| advance_timer(state.timer, sample, now));

    let has_timer_expired = state.timer.is_some_and(|timer| timer.time_left(sample).is_zero());
    if has_timer_expired {
        state.timer = None;
        // After this long without a leader, even a node with a wrong clock may stand.
        let is_long_leaderless = sample.since_contact.unwrap_or(now) >= WRONG_CLOCK_CAMPAIGN_DELAY;
        if action.is_none() && eligibility.may_campaign(is_long_leaderless) {
            action = Some(Action::RequestPreVotes);
        }
    }

    let timer_wait = match state.timer {
        // Make the last step exact. Timers rounded to whole ticks would often expire together and split the vote.
        Some(timer) => timer.time_left(sample).min(ELECTION_TICK),
        // The timer has just expired, and the next decision restarts it.
        None if support_left.is_zero() => ELECTION_TICK,
        None => support_left,
    };
    let wait = match state.failover.next_deadline() {
        Some(deadline) => timer_wait.min(deadline.saturating_sub(now)),
        None => timer_wait,
    };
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

    pub fn loss_response(&self, sample: &Sample, term: u64) -> LossResponse {
        self.failover.loss_response(sample, term)
    }

    pub fn record_leader_request(&mut self, leader: Vote) {
        self.failover.record_leader_request(leader);
    }

    /// How much longer this node supports its current leader or candidate.
    fn support_left(&self, sample: &Sample) -> Duration {
        let round_left = sample.since_vote.map(|age| sample.latency.election_round().saturating_sub(age));
        round_left.unwrap_or_default().max(self.failover.lease_left(sample))
    }
}
