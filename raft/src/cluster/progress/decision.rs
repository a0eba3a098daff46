//! Decides, without I/O or a clock, whether a node has stalled, and whether it gives up its leadership and clients.
//!
//! ```text
//!           stalled while a majority of the others is well
//! Serve ──── for DEGRADED_AFTER ────▶ Withdraw ──── for RELEASE_AFTER ────▶ Release
//!   ▲                                     │                                    │
//!   └──── no stall for RECOVERY_TIME, or the others are not well either ───────┘
//! ```
//!
//! A second cut of the link within one [`Episode`] also leads to `Withdraw`, because the link is flapping.

use std::time::Duration;

use super::{Progress, ServiceLevel};
use crate::{
    cluster::{
        latency::Latency,
        limits::{APPLY_STALL_AGE, DEGRADED_AFTER, DISK_STALL_AGE, RECOVERY_TIME, RELEASE_AFTER},
        majority,
    },
    net::{PendingAges, Stall, StallCause},
};

/// Another node is well if it is at least this many times as fast as the stalled one.
const WELL_FACTOR: u32 = 4;
/// A withdrawn node serves again once the others have been unwell for this long, which outlasts an election.
const OTHERS_UNWELL_TIMEOUT: Duration = Duration::from_secs(3);
/// A cluster still counts as slow for this long after it recovers, so that the backlog is not blamed on one node.
const CLUSTER_SLOW_HOLD: Duration = Duration::from_secs(3);
/// The recovery time doubles with each episode that degraded the node, at most this many times.
const RECOVERY_DOUBLINGS_MAX: u32 = 4;
/// After this long without a stall, the recovery time is reset.
const RELAPSE_WINDOW: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, Default)]
pub struct Sample {
    /// How long the oldest entry has waited for the disk (`sync`), for other nodes (`link`) and for `apply`.
    pub ages: PendingAges,
    pub leads: bool,
    /// True if the node has recent contact with a leader that has a quorum.
    pub has_contact: bool,
    /// True if the other nodes are waiting for a quorum too, so that the link is not to blame.
    pub is_quorum_lost: bool,
    /// Names of the nodes that `ages.link` is waiting for.
    pub awaited: Vec<String>,
    pub latency: Latency,
    pub voters: usize,
    /// The other voters that respond with a report, and have started or cannot reach this leader.
    pub others: Vec<OtherVoter>,
}

#[derive(Clone, Debug, Default)]
pub struct OtherVoter {
    pub name: String,
    pub leads: bool,
    pub ages: PendingAges,
    pub round_trip: Duration,
    pub is_degraded: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct History {
    episode: Episode,
    recovering_for: Duration,
    cluster_slow_hold_left: Duration,
    others_unwell_for: Duration,
    recent_degradations: u32,
}

/// A run of stalls that are less than the recovery time apart. It counts as one fault, to catch a flapping link.
#[derive(Clone, Copy, Debug, Default)]
struct Episode {
    /// Total time stalled while a majority of the others was well.
    stalled_alone_for: Duration,
    /// How often the node was *cut off*: its link stalled, and a slow cluster did not explain that.
    cuts: u32,
    since_first_cut: Duration,
    /// True from a cut until the node begins to recover, so that each cut is counted once.
    is_in_cut: bool,
}

impl Episode {
    fn record_cut(&mut self) {
        if !self.is_in_cut {
            self.cuts += 1;
            self.is_in_cut = true;
        }
    }
}

impl History {
    /// A *degraded* node withdraws, provided that the others are well.
    pub fn is_degraded(&self) -> bool {
        let is_link_flapping = self.episode.cuts > 1;
        self.episode.stalled_alone_for >= DEGRADED_AFTER || is_link_flapping
    }

    pub fn has_recovered(&self) -> bool {
        let doublings = if self.is_degraded() { self.recent_degradations.min(RECOVERY_DOUBLINGS_MAX) } else { 0 };
        self.recovering_for >= RECOVERY_TIME * 2_u32.pow(doublings)
    }

    fn end_episode_if_recovered(&mut self) {
        if self.has_recovered() {
            if self.is_degraded() {
                self.recent_degradations += 1;
            }
            self.episode = Episode::default();
        }
    }

    fn forget_old_degradations(&mut self) {
        if self.recovering_for >= RELAPSE_WINDOW {
            self.recent_degradations = 0;
        }
    }

    fn service_level(&self) -> ServiceLevel {
        if !self.is_degraded() || self.others_unwell_for >= OTHERS_UNWELL_TIMEOUT {
            ServiceLevel::Serve
        } else if self.episode.stalled_alone_for < RELEASE_AFTER {
            ServiceLevel::Withdraw
        } else {
            ServiceLevel::Release
        }
    }
}

/// `step` is the time since the previous sample.
pub fn decide(mut history: History, sample: &Sample, step: Duration) -> (History, Progress) {
    let stall = sample.stall();
    let are_others_well = sample.are_others_well(stall.as_ref());

    history.cluster_slow_hold_left =
        if sample.are_commits_slow() { CLUSTER_SLOW_HOLD } else { history.cluster_slow_hold_left.saturating_sub(step) };
    let is_cluster_slow = sample.has_contact && !history.cluster_slow_hold_left.is_zero();
    let is_cut_off = !is_cluster_slow && stall.as_ref().is_some_and(|stall| stall.cause == StallCause::Link);

    // An entry that is already halfway to a stall keeps the episode going.
    let is_recovering = stall.is_none() && sample.ages.link < sample.link_stall_age() / 2;
    history.recovering_for = if is_recovering { history.recovering_for + step } else { Duration::ZERO };
    history.others_unwell_for = if are_others_well { Duration::ZERO } else { history.others_unwell_for + step };

    let episode = &mut history.episode;
    if stall.is_some() && are_others_well {
        episode.stalled_alone_for += step;
    }
    if is_cut_off {
        episode.record_cut();
    } else if is_recovering {
        episode.is_in_cut = false;
    }
    if episode.cuts > 0 {
        // A cut is noticed late: it began when the waiting entry was sent.
        episode.since_first_cut = (episode.since_first_cut + step).max(sample.ages.link);
    }
    history.end_episode_if_recovered();
    history.forget_old_degradations();

    let cut_off_for = if is_cut_off { history.episode.since_first_cut } else { Duration::ZERO };
    let service = history.service_level();
    (history, Progress { stall, snapshot: None, service, is_cluster_slow, cut_off_for })
}

impl Sample {
    /// The first stage that has stalled. A slow disk also delays the stages after it.
    fn stall(&self) -> Option<Stall> {
        let stall_if_over =
            |cause, age, limit, peers: &[String]| (age >= limit).then(|| Stall { cause, age, peers: peers.to_vec() });
        let link_age = if self.is_quorum_lost { Duration::ZERO } else { self.ages.link };
        stall_if_over(StallCause::Disk, self.ages.sync, DISK_STALL_AGE, &[])
            .or_else(|| stall_if_over(StallCause::Link, link_age, self.link_stall_age(), &self.awaited))
            .or_else(|| self.inbound_stall())
            .or_else(|| stall_if_over(StallCause::Apply, self.ages.apply, APPLY_STALL_AGE, &[]))
    }

    /// Detects a leader that commits its own entries, but that a majority cannot reach.
    fn inbound_stall(&self) -> Option<Stall> {
        let waiting = || self.others.iter().filter(|other| other.ages.link >= self.link_stall_age());
        let age = waiting().map(|other| other.ages.link).min()?;
        let mut peers: Vec<String> = waiting().map(|other| other.name.clone()).collect();
        peers.sort();
        (self.leads && peers.len() >= majority(self.voters)).then_some(Stall { cause: StallCause::Link, age, peers })
    }

    /// The age at which the link counts as stalled. It grows with the round trip and the slowest relevant sync.
    fn link_stall_age(&self) -> Duration {
        Latency { sync: self.latency.sync.max(self.ages.sync), ..self.latency }.link_stall_age()
    }

    /// True if a majority of the voters, not counting this node, is fast, and much faster than `stall`.
    fn are_others_well(&self, stall: Option<&Stall>) -> bool {
        let own_stall_age = stall.map_or(Duration::ZERO, |stall| stall.age);
        // Followers wait for a stalled leader, so their link delays and degradation do not count against them.
        let is_stalled_leader = self.leads && stall.is_some();
        let is_well = |other: &&OtherVoter| {
            if other.is_degraded && !is_stalled_leader {
                return false;
            }
            let link = if is_stalled_leader { Duration::ZERO } else { other.ages.link };
            let delay = other.ages.sync.max(other.ages.apply).max(other.round_trip).max(link);
            let is_much_faster = own_stall_age.is_zero() || delay * WELL_FACTOR <= own_stall_age;
            delay < DISK_STALL_AGE && is_much_faster
        };
        self.others.iter().filter(is_well).count() >= majority(self.voters)
    }

    /// True if the leader or a quorum's disks are slow, which delays commits on every node.
    fn are_commits_slow(&self) -> bool {
        let leader_ages = if self.leads {
            Some(self.ages)
        } else {
            self.others.iter().find(|other| other.leads).map(|leader| leader.ages)
        };
        let leader_delay = leader_ages.map_or(Duration::ZERO, |ages| ages.link.max(ages.apply));
        self.has_contact && leader_delay.max(self.latency.sync) >= DISK_STALL_AGE
    }
}

#[cfg(test)]
mod tests;
