//! Plans the leader's next membership change, and explains why it refuses an operator's change or why a learner has no
//! vote yet. The functions are pure. The steps that swap or forget a node are planned in [`vote_transfer`].
//!
//! Invariants:
//! - Each decision is one step, based on one view. Nothing else happens while Raft's configuration is joint.
//! - After each step, a majority of the remaining voters is up.
//! - A voter is removed only if it is *dead* (silent for `replace_after`), or at an operator's request.

#[cfg(test)]
mod tests;
mod vote_transfer;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    cluster::{
        limits::{CAUGHT_UP_LAG_MAX, DEAD_NODE_TIMEOUT, LEARNER_PROMOTION_DELAY, NODE_UP_TIMEOUT},
        majority,
    },
    command::Availability,
    net::MembershipChange,
    raft::{NodeId, Peer},
};

/// The cluster's nodes as its leader sees them.
#[derive(Clone, Debug)]
pub(super) struct MembershipView {
    pub me: NodeId,
    /// Sets of voters. A joint configuration has two: the old one and the new one.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    pub members: BTreeMap<NodeId, MemberStatus>,
    /// Ids that may never be used again. Any that are still members have to leave.
    pub removed: BTreeSet<NodeId>,
    /// Former members that may join again. Both sets omit a former member, unless an operator's change names it.
    pub forgotten: BTreeSet<NodeId>,
    /// False if forgetting an outdated learner would let the cluster's level rise, and so prevent a rollback.
    pub may_forget: bool,
    /// Learners are promoted automatically until there are this many voters.
    pub expected_voters: Option<u64>,
    /// Node that is being taken out of service. It still votes, but is about to stop.
    pub draining: Option<NodeId>,
    pub replace_after: Duration,
    pub node_timeout: Duration,
}

#[derive(Clone, Debug)]
pub(super) struct MemberStatus {
    pub name: String,
    /// Number of log entries that the node lacks.
    pub lag: Option<u64>,
    /// True if the node has been near the end of the log for [`LEARNER_PROMOTION_DELAY`].
    pub caught_up: bool,
    /// True if the node has recently responded to this leader and has not stalled.
    pub up: bool,
    /// Time since the node's last response, or since this leader was elected if that is shorter.
    pub silent_for: Duration,
    /// How long the node has been down (not `up`) without interruption, as observed by this leader.
    pub down_for: Duration,
    /// How long the node has been failing both this leader's heartbeats and its probes.
    pub unreachable_for: Duration,
    /// True once the log records the node's start, until it is declared down.
    pub started: bool,
    /// `None` unless the node is leaving, or *takes votes*: it offers itself as a *spare* for a voter that goes.
    pub availability: Option<Availability>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MembershipStep {
    /// Finish a change that was interrupted in a joint configuration, perhaps under an earlier leader.
    LeaveJoint,
    SetExpected(u64),
    Promote(NodeId),
    Remove(NodeId),
    /// Promote `new` and remove `old` in one change.
    Replace {
        old: NodeId,
        new: NodeId,
    },
    /// Promote `new` and make `old` a learner in one change.
    Swap {
        old: NodeId,
        new: NodeId,
    },
    /// Take a learner out of the configuration, but let it join again.
    Forget(NodeId),
    UpdatePeer(NodeId, Peer),
    /// The change concerns this leader, so another node has to lead first.
    TransferLeadership,
}

pub(super) fn next_membership_step(view: &MembershipView) -> Option<MembershipStep> {
    if view.is_joint() {
        return Some(MembershipStep::LeaveJoint);
    }
    if view.expected_voters.is_none() {
        return Some(MembershipStep::SetExpected(view.voters().len() as u64));
    }
    view.plan_unfinished_removal()
        .or_else(|| view.plan_dead_voter_replacement())
        .or_else(|| view.plan_dead_learner_removal())
        .or_else(|| view.plan_filling_vacancy())
        .or_else(|| view.plan_swap())
        .or_else(|| view.plan_forgetting())
}

/// The step that an operator's change needs; `None` if it is done already.
///
/// # Errors
/// The reason why the change would not be safe, or is not possible now.
pub(super) fn plan_membership_change(
    view: &MembershipView,
    change: &MembershipChange,
) -> Result<Option<MembershipStep>, String> {
    if view.is_joint() {
        return Err("another change is still being completed; try again when it is done".to_owned());
    }
    match change {
        MembershipChange::Promote { node } => view.plan_promote(*node),
        MembershipChange::Remove { node } => view.plan_remove(*node),
        MembershipChange::Replace { old, new } => view.plan_replace(*old, *new),
    }
}

/// Why a learner has no vote yet; `None` for a voter.
pub(super) fn learner_no_vote_reason(view: &MembershipView, id: NodeId) -> Option<String> {
    let member = view.members.get(&id)?;
    if view.removed.contains(&id) {
        return Some("it is being removed".to_owned());
    }
    if view.is_voter(id) {
        return None;
    }
    if view.is_spare(id) {
        return Some("it is a spare, and takes the vote of the next voter that stops or fails".to_owned());
    }
    let name = &member.name;
    let is_plain_learner = member.availability.is_none();
    if let Some(voter) = view.voter_with_same_name(id)
        && is_plain_learner
        && !view.is_dead(voter)
    {
        return Some(name_conflict_reason(view, name, voter));
    }
    if let Err(why) = view.check_promotable(id) {
        return Some(why);
    }
    let voters = view.voters().len() as u64;
    let expected = view.expected_voters.unwrap_or(0);
    if voters < expected || view.voter_with_same_name(id).is_some() {
        return Some("it is being promoted to voter".to_owned());
    }
    if let Some(down) = view.voters().into_iter().find(|voter| view.members[voter].down_for >= view.node_timeout) {
        let down = view.member_name(down);
        return Some(format!(
            "the voter {down} is down; if it is lost, \"moim node replace {down} --by {name}\" gives its vote to this node"
        ));
    }
    Some(format!(
        "there are {voters} voters and {expected} were expected; \"moim node promote {name}\" adds it as a voter, as \
         does a larger --expect"
    ))
}

fn name_conflict_reason(view: &MembershipView, name: &str, voter: NodeId) -> String {
    if view.is_up(voter) {
        return format!(
            "a running voter is also named {name} (id {voter}): stop one of the two processes, or rename it"
        );
    }
    format!(
        "the name {name} belongs to a voter that is down (id {voter}); this node replaces it when it has been down for \
         {} s (now {} s), or at once with \"moim node replace {name}\". If the disk of {name} was just not mounted, \
         stop this node, mount the disk and start it again",
        view.replace_after.as_secs(),
        view.members[&voter].silent_for.as_secs()
    )
}

/// Checks that no other running node has this name.
///
/// # Errors
/// Names the other node, and says what to do.
pub(super) fn check_node_name_free(view: &MembershipView, id: NodeId, name: &str) -> Result<(), String> {
    // A node that has not had time to respond to a new leader counts as up.
    let has_same_name = |(other, member): &(&NodeId, &MemberStatus)| {
        **other != id && member.name == name && member.silent_for < NODE_UP_TIMEOUT
    };
    match view.members.iter().find(has_same_name) {
        Some((other, _)) => Err(format!(
            "a running node is already named {name} (id {other}): stop one of the two, or give this one another --name"
        )),
        None => Ok(()),
    }
}

pub(super) fn lost_log_entry_remark(index: u64) -> String {
    format!(
        "its log was rolled back: it no longer has entry {index}, which it had acknowledged. Was an old copy of its \
         data directory restored? Stop it, move the directory aside, start with an empty one, and let the new node \
         replace the old one (\"moim node replace\")"
    )
}

impl MembershipView {
    fn is_joint(&self) -> bool {
        self.voter_sets.len() > 1
    }

    pub(super) fn voters(&self) -> BTreeSet<NodeId> {
        self.voter_sets.iter().flatten().copied().collect()
    }

    pub(super) fn is_voter(&self, id: NodeId) -> bool {
        self.voter_sets.iter().any(|config| config.contains(&id))
    }

    fn is_up(&self, id: NodeId) -> bool {
        self.members.get(&id).is_some_and(|member| member.up)
    }

    fn is_up_and_started(&self, id: NodeId) -> bool {
        self.is_up(id) && self.members[&id].started
    }

    pub(super) fn member_name(&self, id: NodeId) -> &str {
        self.members.get(&id).map_or("it", |member| &member.name)
    }

    /// Another voter with the name of `id`. Usually both are the same machine, before and after it lost its disk.
    fn voter_with_same_name(&self, id: NodeId) -> Option<NodeId> {
        let name = self.member_name(id);
        self.voters().into_iter().find(|voter| *voter != id && self.member_name(*voter) == name)
    }

    fn check_promotable(&self, id: NodeId) -> Result<(), String> {
        let member = self.members.get(&id).ok_or("it is not a node of this cluster")?;
        let name = &member.name;
        if self.removed.contains(&id) {
            return Err(format!("{name} was removed"));
        }
        if !self.is_up(id) {
            return Err(match member.silent_for.as_secs() {
                0 => format!("{name} has stalled, or has not responded to this leader yet"),
                seconds => format!("{name} has not been heard from for {seconds} s"),
            });
        }
        if !member.started {
            return Err(format!(
                "{name} has not started in the cluster yet; it can become a voter once it has caught up"
            ));
        }
        match member.availability {
            Some(Availability::Leaving) => return Err(format!("{name} is stopping")),
            Some(Availability::Unfit) => {
                return Err(format!(
                    "{name} can take a vote once it is healthy, has kept up for {} s, and reaches all voters",
                    LEARNER_PROMOTION_DELAY.as_secs()
                ));
            }
            Some(Availability::Spare) | None => {}
        }
        if member.caught_up || self.is_spare(id) {
            return Ok(());
        }
        match member.lag {
            Some(lag) if lag < CAUGHT_UP_LAG_MAX => Err(format!(
                "{name} has caught up; it can become a voter once it has kept up for {} s",
                LEARNER_PROMOTION_DELAY.as_secs()
            )),
            Some(lag) => Err(format!("{name} is catching up, {lag} entries are missing")),
            None => Err(format!("{name} is catching up")),
        }
    }

    /// Checks that a majority of `voters`, the set that remains once `outgoing` has left, is up and not draining.
    fn check_majority_stays_up(&self, voters: &BTreeSet<NodeId>, outgoing: NodeId) -> Result<(), String> {
        let outgoing = self.member_name(outgoing);
        if voters.is_empty() {
            return Err(format!("{outgoing} is the only voter: removing it would destroy the cluster"));
        }
        let stays = |id: &&NodeId| self.is_up(**id) && self.draining != Some(**id);
        let up = voters.iter().filter(stays).count();
        let need = majority(voters.len());
        let is_one_short = up + 1 == need;
        if let Some(draining) = self.draining
            && voters.contains(&draining)
            && self.is_up(draining)
            && is_one_short
        {
            let draining = self.member_name(draining);
            return Err(format!(
                "without {outgoing}, {draining} would be needed, but it is being drained: first restart it, or put it \
                 back into service with \"moim undrain {draining}\""
            ));
        }
        if up < need {
            return Err(format!(
                "without {outgoing}, {up} of {} voters would be up, and {need} are needed: first bring the others \
                 back, or remove the dead ones",
                voters.len()
            ));
        }
        Ok(())
    }

    fn learners(&self) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied().filter(|id| !self.is_voter(*id))
    }

    /// Completes a removal that was logged, perhaps by an earlier leader.
    fn plan_unfinished_removal(&self) -> Option<MembershipStep> {
        self.members.keys().filter(|id| self.removed.contains(id)).find_map(|old| {
            if self.is_voter(*old)
                && let Some(new) = self.replacement_for(*old)
                && let Ok(Some(step)) = self.plan_replace(*old, new)
            {
                return Some(step);
            }
            // A removal that is unsafe now is skipped, and planned again at the next check.
            self.plan_remove(*old).ok().flatten()
        })
    }

    /// The learner that replaces a departing voter: one with the same name, or else the next in line for promotion.
    /// Removing and promoting in one change means the cluster is never a voter short.
    fn replacement_for(&self, old: NodeId) -> Option<NodeId> {
        let namesake = self.promotable_learners().find(|id| self.voter_with_same_name(*id) == Some(old));
        let leaves_vacancy = (self.voters().len() as u64) <= self.expected_voters.unwrap_or(0);
        namesake.or_else(|| if leaves_vacancy { self.next_in_line() } else { None })
    }

    fn promotable_learners(&self) -> impl Iterator<Item = NodeId> {
        self.learners().filter(|id| self.check_promotable(*id).is_ok())
    }

    /// The first learner that can be promoted without sharing a voter's name.
    fn next_in_line(&self) -> Option<NodeId> {
        self.promotable_learners().find(|id| self.voter_with_same_name(*id).is_none())
    }

    fn is_dead(&self, id: NodeId) -> bool {
        self.members[&id].silent_for >= self.replace_after
    }

    fn plan_dead_voter_replacement(&self) -> Option<MembershipStep> {
        self.promotable_learners().find_map(|new| {
            let old = self.voter_with_same_name(new).filter(|old| self.is_dead(*old))?;
            self.plan_replace(old, new).ok().flatten()
        })
    }

    /// Removes a learner that is orphaned, or that is dead and whose name another node has taken after a lost disk.
    fn plan_dead_learner_removal(&self) -> Option<MembershipStep> {
        let has_replacement = |old: NodeId| {
            let name = self.member_name(old);
            self.members.keys().any(|id| *id != old && self.member_name(*id) == name && self.is_up(*id))
        };
        let is_obsolete =
            |old: &NodeId| (self.is_dead(*old) && has_replacement(*old)) || self.is_orphaned_learner(*old);
        self.learners().find(is_obsolete).map(MembershipStep::Remove)
    }

    /// True for a learner that will never return. A voter was started before its disk was mounted, so it joined as this
    /// learner, and it is now back on its disk. If either node takes votes, the two may instead have swapped roles, and
    /// the learner may return.
    fn is_orphaned_learner(&self, learner: NodeId) -> bool {
        let Some(voter) = self.voter_with_same_name(learner) else { return false };
        let is_silent = !self.is_up(learner) && self.members[&learner].silent_for >= DEAD_NODE_TIMEOUT;
        is_silent && self.is_up_and_started(voter) && !self.takes_votes(voter) && !self.takes_votes(learner)
    }

    fn plan_filling_vacancy(&self) -> Option<MembershipStep> {
        if self.voters().len() as u64 >= self.expected_voters.unwrap_or(0) {
            return None;
        }
        self.next_in_line().map(MembershipStep::Promote)
    }

    fn plan_promote(&self, id: NodeId) -> Result<Option<MembershipStep>, String> {
        if self.is_voter(id) && !self.removed.contains(&id) {
            return Ok(None);
        }
        self.check_promotable(id)?;
        if let Some(voter) = self.voter_with_same_name(id) {
            let name = self.member_name(id);
            return Err(format!(
                "a voter is also named {name} (id {voter}): \"moim node replace {name}\" replaces it with this node"
            ));
        }
        Ok(Some(MembershipStep::Promote(id)))
    }

    fn plan_remove(&self, id: NodeId) -> Result<Option<MembershipStep>, String> {
        let is_known = self.members.contains_key(&id) || self.forgotten.contains(&id);
        if !is_known {
            let is_done = self.removed.contains(&id);
            return if is_done { Ok(None) } else { Err("there is no such node".to_owned()) };
        }
        if self.is_voter(id) {
            let mut rest = self.voters();
            rest.remove(&id);
            self.check_majority_stays_up(&rest, id)?;
        }
        Ok(Some(if id == self.me { MembershipStep::TransferLeadership } else { MembershipStep::Remove(id) }))
    }

    fn plan_replace(&self, old: NodeId, new: NodeId) -> Result<Option<MembershipStep>, String> {
        let is_done = !self.members.contains_key(&old) && self.removed.contains(&old) && self.is_voter(new);
        if is_done {
            return Ok(None);
        }
        if !self.members.contains_key(&old) {
            return Err("there is no such node to replace".to_owned());
        }
        if self.is_voter(new) {
            return Err(format!(
                "{} is already a voter: remove {} instead",
                self.member_name(new),
                self.member_name(old)
            ));
        }
        self.check_promotable(new)?;
        if !self.is_voter(old) {
            return Err(format!("{} is not a voter: remove it instead", self.member_name(old)));
        }
        let same_name = self.member_name(old) == self.member_name(new);
        if same_name && self.is_up(old) && !self.removed.contains(&old) {
            return Err(format!(
                "{} (id {old}) is up: stop one of the two processes with this name first",
                self.member_name(old)
            ));
        }
        let mut voters = self.voters();
        voters.remove(&old);
        voters.insert(new);
        self.check_majority_stays_up(&voters, old)?;
        Ok(Some(if old == self.me { MembershipStep::TransferLeadership } else { MembershipStep::Replace { old, new } }))
    }
}
