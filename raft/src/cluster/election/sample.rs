//! The inputs and outputs of the pure election logic in `decision` and `failover`.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    cluster::{latency::Latency, leadership::UnfitToLead},
    raft::{LogId, NodeId, Vote},
};

/// A node's view of the election at one moment.
#[derive(Clone, Debug)]
pub struct Sample {
    pub node: NodeId,
    /// The newest vote, synced or not. It is *committed* once its candidate is known to have won.
    pub vote: Vote,
    pub last_entry: Option<LogId>,
    /// A joint configuration has two sets.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    /// True if a connection from the node in `vote` has closed, and that node has sent nothing since.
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

/// The facts that decide whether a node may stand. They are separate from the [`Sample`] because computing `unfit`
/// locks the state, and responses to other nodes must not wait for that lock.
#[derive(Clone, Copy, Debug)]
pub struct Eligibility {
    pub leads: bool,
    pub unfit: Option<UnfitToLead>,
    /// True if the log has all entries that other nodes have reported as committed.
    pub has_known_commits: bool,
}

#[derive(Clone, Debug)]
pub enum Event {
    Timeout,
    /// A connection from some other node has closed.
    PeerDisconnected,
    /// The last [`Action::PollVoters`] has finished.
    Polled(LossPoll),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Dial the leader, and ask the other voters whether they have lost it. This cancels an earlier poll.
    PollVoters,
    /// Stand with a pre-vote, which never disturbs a leader that a majority still hears from.
    RequestPreVotes,
    /// Stand without a pre-vote.
    RequestVotes,
}

#[derive(Clone, Debug)]
pub struct LossPoll {
    pub dial: DialOutcome,
    /// The other voters that have lost the leader, each with the index of its last entry.
    pub lost_by: Vec<(NodeId, u64)>,
}

/// Outcome of a new connection to the leader. A timeout counts as `Unknown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialOutcome {
    Alive,
    Lost,
    Unknown,
}

impl Sample {
    /// Time until the leader's lease expires, ignoring any failover.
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

    pub fn is_only_voter(&self) -> bool {
        self.voters() == BTreeSet::from([self.node])
    }
}

impl Eligibility {
    /// True if this node may stand. After a long time without a leader, a wrong clock is no obstacle.
    pub fn may_campaign(&self, is_long_leaderless: bool) -> bool {
        !self.leads && self.has_known_commits && self.unfit.is_none_or(|why| why.may_campaign(is_long_leaderless))
    }
}
