//! What each node decides for itself while votes move: whether it may exit, and whether it is ready. A node *takes
//! votes* if it has the `node.take-votes` setting or is a former voter, and is a *spare* once it is fit to replace a
//! voter.
//!
//! Together these let a tool that knows only SIGTERM and `/readyz` replace every machine:
//! - A node that takes votes is ready only if the cluster can afford the next stop.
//! - A stopping voter keeps running until a committed configuration no longer needs it. An uncommitted one is not
//!   enough, because the next leader may lack it, and would wait for this node's vote forever.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use crate::{
    cluster::{limits::TRANSFER_VOTERS_MIN, majority},
    command::Availability,
    disk::role_file::Role,
    raft::NodeId,
};

#[derive(Clone, Debug)]
pub(super) struct LocalView {
    pub me: NodeId,
    /// Voters of the newest configuration, from both sets if it is joint.
    pub voters: BTreeSet<NodeId>,
    /// Voters of the newest configuration that is known to be committed.
    pub committed_voters: BTreeSet<NodeId>,
    /// True while the newest configuration is joint or not committed.
    pub is_changing: bool,
    /// True if all members run a version that lets votes move.
    pub can_move_votes: bool,
    pub members: BTreeMap<NodeId, LocalMember>,
}

#[derive(Clone, Debug)]
pub(super) struct LocalMember {
    pub name: String,
    /// True unless this node's last probe of it has failed.
    pub is_reachable: bool,
    /// True if it is reachable or has recently sent anything, unless its process seems to be gone or has stalled.
    pub is_up: bool,
    /// True once the log records the node's start, until it is declared down.
    pub started: bool,
    pub availability: Option<Availability>,
    /// True if the node has announced a version that supports moving votes.
    pub can_move_votes: bool,
}

/// Why a stopping voter keeps running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReasonToStay {
    UnfinishedChange,
    Spare,
    LearnerCatchingUp,
}

impl fmt::Display for ReasonToStay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnfinishedChange => "a change of the voters is under way",
            Self::Spare => "a spare is about to take its vote",
            Self::LearnerCatchingUp => "the quorum needs its vote until a new node has caught up",
        })
    }
}

impl LocalMember {
    fn is_leaving(&self) -> bool {
        self.availability == Some(Availability::Leaving)
    }

    /// Ignores reachability, because a probe that fails under load must not let a needed voter exit.
    fn is_spare(&self) -> bool {
        self.started && self.availability == Some(Availability::Spare)
    }

    /// A node that takes votes declares `Unfit` when it starts, and `Spare` once it has caught up. A learner that has
    /// not started has declared nothing, so it may be such a node.
    fn may_become_spare(&self) -> bool {
        if self.started { self.availability == Some(Availability::Unfit) } else { self.is_reachable || self.is_up }
    }

    fn is_staying(&self) -> bool {
        self.is_up && !self.is_leaving()
    }
}

impl LocalView {
    /// This node's current role. It counts as a spare only once it covers the next stop.
    pub fn role(&self) -> Role {
        let covers_next_stop = |me| self.unready_reason_of_vote_taker(me).is_none();
        if self.committed_voters.contains(&self.me) {
            Role::Voter
        } else if self.members.get(&self.me).is_some_and(covers_next_stop) {
            Role::Spare
        } else {
            Role::Learner
        }
    }

    /// True if this node is a learner whose vote has moved to a spare. Nothing else turns a voter into a learner: an
    /// operator's change removes it for good.
    pub fn is_former_voter(&self, highest_role: Role) -> bool {
        highest_role == Role::Voter && self.members.contains_key(&self.me) && !self.voters.contains(&self.me)
    }

    /// Why this node must not exit yet; `None` if it may.
    pub fn reason_to_stay(&self) -> Option<ReasonToStay> {
        let may_be_voter = self.voters.contains(&self.me) || self.committed_voters.contains(&self.me);
        if !self.can_move_votes || !may_be_voter {
            return None;
        }
        let mut learners = self.members.iter().filter(|(id, _)| !self.voters.contains(id)).map(|(_, learner)| learner);
        if self.is_changing {
            Some(ReasonToStay::UnfinishedChange)
        } else if learners.clone().any(LocalMember::is_spare) {
            Some(ReasonToStay::Spare)
        } else if self.exit_ends_quorum() && learners.any(LocalMember::may_become_spare) {
            Some(ReasonToStay::LearnerCatchingUp)
        } else {
            None
        }
    }

    fn exit_ends_quorum(&self) -> bool {
        let staying = self.other_voters().filter(|voter| voter.is_staying()).count();
        self.voters.contains(&self.me) && staying < majority(self.voters.len())
    }

    /// If this node's exit would break the quorum, names the voters that are down, stalled or leaving.
    pub fn voters_missing_for_stop(&self) -> Vec<String> {
        if !self.exit_ends_quorum() {
            return Vec::new();
        }
        self.other_voters().filter(|voter| !voter.is_staying()).map(|voter| voter.name.clone()).collect()
    }

    /// True if this node reaches every voter that the cluster counts on.
    pub fn reaches_live_voters(&self) -> bool {
        self.other_voters().filter(|voter| voter.started && !voter.is_leaving()).all(|voter| voter.is_reachable)
    }

    fn other_voters(&self) -> impl Iterator<Item = &LocalMember> {
        self.members.iter().filter(|(id, _)| **id != self.me && self.voters.contains(id)).map(|(_, voter)| voter)
    }

    /// Why the cluster cannot yet afford to lose a voter, even with this new node running; `None` if it can.
    pub fn unready_reason(&self, takes_votes: bool) -> Option<String> {
        let me = self.members.get(&self.me)?;
        if takes_votes { self.unready_reason_of_vote_taker(me) } else { self.unready_reason_of_plain_node(me) }
    }

    fn unready_reason_of_vote_taker(&self, me: &LocalMember) -> Option<String> {
        let voters = self.voters.len();
        if voters < TRANSFER_VOTERS_MIN {
            return Some(format!(
                "node.take-votes needs {TRANSFER_VOTERS_MIN} voters, and the cluster has {voters}: start more nodes"
            ));
        }
        if self.is_changing {
            return Some("a change of the voters is under way".to_owned());
        }
        if self.voters.contains(&self.me) {
            return None;
        }
        if !self.can_move_votes {
            let older =
                self.members.values().filter(|member| !member.can_move_votes).map(|member| member.name.as_str());
            return Some(format!(
                "this node cannot take a vote until all nodes run a version that has node.take-votes: upgrade or \
                 remove {}",
                older.collect::<Vec<_>>().join(", ")
            ));
        }
        if me.availability != Some(Availability::Spare) {
            return Some(
                "this node can take a vote once it is healthy, has kept up for a few seconds, and reaches all voters"
                    .to_owned(),
            );
        }
        self.outgoing_voter(me)
            .map(|voter| format!("the voter {} is down or stopping, and a spare is about to take its vote", voter.name))
    }

    fn unready_reason_of_plain_node(&self, me: &LocalMember) -> Option<String> {
        if self.voters.contains(&self.me) {
            return None;
        }
        // If no voter is on its way out, an ordinary learner is ready.
        let outgoing = self.outgoing_voter(me)?;
        let voters = self.voters.len();
        let running = self.other_voters().filter(|voter| voter.started && voter.is_staying()).count();
        let is_replacement = outgoing.name == me.name;
        let can_lose_another = running > majority(voters);
        if can_lose_another && !is_replacement {
            return None;
        }
        let by = if is_replacement { String::new() } else { format!(" --by {}", me.name) };
        Some(format!(
            "this new node is not a voter yet, and {running} of {voters} voters are running: if one more is stopped \
             now, the cluster becomes unavailable. Start {old} again, or if it is lost, run \"moim node replace \
             {old}{by}\"",
            old = outgoing.name
        ))
    }

    /// The voter whose name this node has taken (after a lost disk), or else one that is down or leaving.
    fn outgoing_voter(&self, me: &LocalMember) -> Option<&LocalMember> {
        let namesake = self.other_voters().find(|voter| voter.name == me.name);
        namesake.or_else(|| self.other_voters().find(|voter| !voter.started || !voter.is_staying()))
    }
}
