//! The leader's steps that let machines come and go: swapping a voter with a *spare* (a learner that offers to take a
//! vote), and *forgetting* a silent learner, which drops it from the configuration but lets it join again.
//!
//! Invariants:
//! - A swap changes neither the number of voters nor the set of members.
//! - Only a voter that is down or leaving loses its vote, so a former voter's return alone swaps nothing back.
//! - A leaving voter counts as up, because it keeps running until the swap is committed (see `local_view`).

use std::collections::BTreeSet;

use super::{MembershipStep, MembershipView};
use crate::{
    cluster::{
        limits::{CAUGHT_UP_LAG_MAX, DEAD_NODE_TIMEOUT, TRANSFER_VOTERS_MIN},
        majority,
    },
    command::Availability,
    raft::NodeId,
};

impl MembershipView {
    /// Gives the vote of a voter that is down or leaving to a spare. Down voters go first, because the quorum depends
    /// on the others. The leader goes last, so that its successor is a voter that stays.
    pub(super) fn plan_swap(&self) -> Option<MembershipStep> {
        let voters = self.voters();
        if voters.len() < TRANSFER_VOTERS_MIN || !self.is_majority_up(&voters) {
            return None;
        }
        let is_outgoing = |id: &NodeId| self.is_leaving(*id) || self.members[id].down_for >= self.node_timeout;
        let mut outgoing: Vec<NodeId> = voters.iter().copied().filter(is_outgoing).collect();
        outgoing.sort_by_key(|id| {
            let is_leader = *id == self.me;
            (self.is_up(*id), is_leader)
        });
        let (old, new) = outgoing.into_iter().find_map(|old| Some((old, self.spare_for(old)?)))?;
        Some(if old == self.me { MembershipStep::TransferLeadership } else { MembershipStep::Swap { old, new } })
    }

    /// A spare that can take this vote: one with the name of `old`, or else one with a name that no voter has.
    fn spare_for(&self, old: NodeId) -> Option<NodeId> {
        let spares = || self.learners().filter(|id| self.is_spare(*id));
        let namesake = spares().find(|id| self.voter_with_same_name(*id) == Some(old));
        namesake.or_else(|| spares().find(|id| self.voter_with_same_name(*id).is_none()))
    }

    /// True if a learner can take a vote now. It declares `Spare` only after keeping up for a while, so no wait is
    /// needed.
    pub(super) fn is_spare(&self, id: NodeId) -> bool {
        let member = &self.members[&id];
        member.availability == Some(Availability::Spare)
            && self.is_up_and_started(id)
            && member.lag.is_some_and(|lag| lag < CAUGHT_UP_LAG_MAX)
            && !self.removed.contains(&id)
    }

    fn is_leaving(&self, id: NodeId) -> bool {
        self.members[&id].availability == Some(Availability::Leaving)
    }

    fn is_majority_up(&self, voters: &BTreeSet<NodeId>) -> bool {
        voters.iter().filter(|id| self.is_up(**id)).count() >= majority(voters.len())
    }

    pub(super) fn takes_votes(&self, id: NodeId) -> bool {
        matches!(self.members[&id].availability, Some(Availability::Spare | Availability::Unfit))
    }

    /// Forgets a learner that has been unreachable for `replace_after`. If a running node has taken its name, it goes
    /// sooner, so that the name is unambiguous in commands.
    pub(super) fn plan_forgetting(&self) -> Option<MembershipStep> {
        if !self.may_forget {
            return None;
        }
        let is_due = |id: &NodeId| {
            let unreachable_for = self.members[id].unreachable_for;
            unreachable_for >= self.replace_after
                || (unreachable_for >= DEAD_NODE_TIMEOUT && self.has_running_namesake(*id))
        };
        self.learners().find(is_due).map(MembershipStep::Forget)
    }

    fn has_running_namesake(&self, id: NodeId) -> bool {
        let name = self.member_name(id);
        self.members
            .keys()
            .any(|other| *other != id && self.member_name(*other) == name && self.is_up_and_started(*other))
    }
}
