//! Manages the cluster's membership: voters, learners, and permanently removed nodes.
//!
//! [`next_step`](mod@next_step) chooses each step, and this module executes it on the leader. It also admits new nodes
//! as learners, lists the members, and tells a learner why it has no vote. Invariants:
//!
//! - Changes are made one at a time. A lock on the leader ensures this, and Raft accepts a change only if the
//!   configuration is still the one that the decision was based on.
//! - A removal is logged as a command ([`Command::Removed`]) before Raft's configuration changes. If the leader stops
//!   in between, the id is still never reused, and the next leader completes the removal. It likewise completes a
//!   change that was interrupted in a joint configuration.
//! - A removed voter keeps voting until Raft no longer needs it. Only then do the others refuse its connections.
//! - A member's new address is recorded only after another voter has reached it there, unless it is the only voter.
//!
//! # Moving votes
//!
//! A node with `node.take-votes` declares itself a *spare* while it is healthy, and every node announces its shutdown
//! (`own_vote`). The leader then swaps a leaving or down voter with a spare, in one joint change
//! (`next_step::vote_transfer`). A stopping voter waits for its swap, and a new spare is ready only once it could take
//! a vote (`local_view`). `model` checks these rules together.
//!
//! The former voter stays on as a learner, and is itself a spare whenever it runs, with or without the setting. So a
//! deploy can be aborted by stopping the new nodes. Only the node knows that it has voted (`disk::role_file`), and a
//! learner that never has, such as a canary, gets no vote.
//!
//! A learner that stays unreachable is *forgotten*: it leaves Raft's configuration, but keeps its id and may join
//! again.
//!
//! [`Command::Removed`]: crate::command::Command::Removed

mod local_view;
#[cfg(test)]
mod model;
mod next_step;
mod own_vote;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use openraft::{ChangeMembers, Precondition};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use self::next_step::{
    MemberStatus, MembershipStep, MembershipView, check_node_name_free, learner_no_vote_reason, lost_log_entry_remark,
    next_membership_step, plan_membership_change,
};
pub(crate) use self::own_vote::OwnVote;
use super::{
    condition_timer::ConditionTimer,
    leader_client::LeaderClient,
    leadership::Leadership,
    limits::{CAUGHT_UP_LAG_MAX, LEARNER_PROMOTION_DELAY, NODE_UP_TIMEOUT},
    raft_handle::{RaftHandle, map_write_error},
};
use crate::{
    command::{Availability, Command, NodeId},
    error::{Error, Result},
    level,
    machine::Replica,
    net::{CallRequest, CallResponse, FollowerAcks, FromLeader, Member, MembershipChange, NODE_REMOVED_MESSAGE},
    propose::{Proposals, Ticket},
    raft::{LogId, Peer},
    state::State,
    tick::next_tick,
};

const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often a learner asks the leader why it has no vote yet.
const LEARNER_REASON_POLL_INTERVAL: Duration = Duration::from_secs(2);
const MEMBER_LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of one step: two log entries, each committed by a quorum.
const MEMBERSHIP_STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an operator's change waits for one that is already in progress.
const MEMBERSHIP_LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const MEMBERSHIP_STEP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The leader's decision on a request. The error says why the request is refused.
type LeaderDecision = Result<(), String>;

/// Changes the membership if this node leads, and otherwise forwards the request to the leader.
pub(crate) struct MembershipManager {
    pub node: NodeId,
    pub consensus: RaftHandle,
    pub leadership: Arc<Leadership>,
    pub replica: Arc<Replica>,
    pub proposals: Arc<Proposals>,
    pub leader: LeaderClient,
    pub acked: Arc<FollowerAcks>,
    /// The `node.replace-after`, `node.timeout` and `node.take-votes` settings.
    pub replace_after: Duration,
    pub node_timeout: Duration,
    pub takes_votes: bool,
    /// Number of voters that this node is configured to expect. `None` if it only joins.
    pub expect: Option<u64>,
    pub state: MembershipChangeState,
}

#[derive(Default)]
pub(crate) struct MembershipChangeState {
    /// Held while a change is made.
    pub lock: tokio::sync::Mutex<()>,
    tracker: Mutex<Option<LeaderTracker>>,
    /// Why this node is still a learner; empty for a voter.
    pub learner_note: watch::Sender<String>,
}

/// What the leader has observed about the members during its term.
struct LeaderTracker {
    term: u64,
    leading_since: Instant,
    near_log_end: ConditionTimer<NodeId>,
    /// Members that are silent or stalled, counted from their admission at the earliest.
    down: ConditionTimer<NodeId>,
    /// Members that fail both heartbeats and probes.
    unreachable: ConditionTimer<NodeId>,
}

impl LeaderTracker {
    fn new(term: u64, leading_since: Instant) -> Self {
        Self {
            term,
            leading_since,
            near_log_end: ConditionTimer::default(),
            down: ConditionTimer::default(),
            unreachable: ConditionTimer::default(),
        }
    }
}

#[derive(Default)]
struct StepFailures {
    last_at: Option<Instant>,
    logged_error: String,
}

impl StepFailures {
    fn is_backing_off(&self, now: Instant) -> bool {
        self.last_at.is_some_and(|at| now.duration_since(at) < MEMBERSHIP_STEP_RETRY_DELAY)
    }

    fn record_and_log(&mut self, error: &Error) {
        let text = error.to_string();
        // The first attempt may come before the node has started, so its failure is not logged.
        if self.last_at.is_some() && text != self.logged_error {
            tracing::warn!("retrying a membership change: {text}");
            self.logged_error = text;
        }
        self.last_at = Some(Instant::now());
    }
}

impl MembershipManager {
    /// On the leader, makes the automatic changes. On a learner, keeps `learner_note` current. Any node may also raise
    /// the expected number of voters.
    pub async fn run(self: Arc<Self>) {
        let mut last_poll_at = None::<Instant>;
        let mut failures = StepFailures::default();
        loop {
            next_tick(MEMBERSHIP_CHECK_INTERVAL).await;
            let now = Instant::now();
            self.track_members(now);
            let leads = self.consensus.leading_term().is_some();
            if last_poll_at.is_none_or(|at| now.duration_since(at) >= LEARNER_REASON_POLL_INTERVAL) {
                self.raise_expected_voters();
                if !leads {
                    self.refresh_learner_note().await;
                }
                last_poll_at = Some(Instant::now());
            }

            if !leads {
                continue;
            }
            self.clear_learner_note();
            if failures.is_backing_off(now) {
                continue;
            }
            match self.run_next_step().await {
                Ok(()) => failures = StepFailures::default(),
                Err(e) => failures.record_and_log(&e),
            }
        }
    }

    /// Executes the next automatic step, if there is one and no other change is being made.
    async fn run_next_step(&self) -> Result<()> {
        let Ok(_guard) = self.state.lock.try_lock() else { return Ok(()) };
        let Some((view, config_id)) = self.view_if_leader() else { return Ok(()) };
        match next_membership_step(&view) {
            Some(step) => self.execute_step(&view, config_id, step).await,
            None => Ok(()),
        }
    }

    /// Executes an operator's change if this node leads.
    ///
    /// # Errors
    /// `Unavailable` when the change did not finish in time. It may still finish.
    pub async fn execute_change(&self, change: &MembershipChange) -> Result<FromLeader<LeaderDecision>> {
        let Ok(_guard) = timeout(MEMBERSHIP_LOCK_TIMEOUT, self.state.lock.lock()).await else {
            return Ok(FromLeader::Leader(Err("another change is under way; try again when it is done".to_owned())));
        };
        self.track_members(Instant::now());
        let Some(since) = self.leading_since() else { return Ok(FromLeader::not_leader()) };
        // A new leader needs time to hear from the other nodes, and to see whether a learner keeps up.
        let gives_a_vote = !matches!(change, MembershipChange::Remove { .. });
        let warm_up = if gives_a_vote { LEARNER_PROMOTION_DELAY + NODE_UP_TIMEOUT } else { NODE_UP_TIMEOUT };
        tokio::time::sleep_until(since + warm_up).await;

        self.track_members(Instant::now());
        let Some((mut view, config_id)) = self.view_if_leader() else { return Ok(FromLeader::not_leader()) };
        if let MembershipChange::Remove { node: id } | MembershipChange::Replace { old: id, .. } = *change
            && !view.members.contains_key(&id)
            && let Some(former_member) = self.replica.read(|state| state.node(id))
        {
            let ids = if former_member.removed { &mut view.removed } else { &mut view.forgotten };
            ids.insert(id);
        }
        if view.expected_voters.is_none() {
            // The expected number of voters defaults to the current one, so store it before a change alters that.
            self.execute_step(&view, config_id, MembershipStep::SetExpected(view.voters().len() as u64)).await?;
        }
        let step = match plan_membership_change(&view, change) {
            Ok(Some(step)) => step,
            Ok(None) => return Ok(FromLeader::Leader(Ok(()))),
            Err(why) => return Ok(FromLeader::Leader(Err(why))),
        };
        tracing::info!(?step, "an operator requested a membership change");
        self.execute_step(&view, config_id, step.clone()).await?;
        if step != MembershipStep::TransferLeadership {
            return Ok(FromLeader::Leader(Ok(())));
        }
        if self.consensus.leading_term().is_some() {
            return Ok(FromLeader::Leader(Err(self.leadership.why_no_successor())));
        }
        // The transfer was only the first step. This response makes the caller repeat its request at the new leader.
        Ok(FromLeader::not_leader())
    }

    /// Adds an empty node as a learner if this node leads. For an existing member, updates only its name and address.
    ///
    /// `sender` is the node itself, or the member that forwards its request. This leader cannot check its own new
    /// address, so it accepts that only from another voter, which forwards it only after reaching it.
    pub async fn admit_learner(&self, id: NodeId, peer: Peer, sender: NodeId) -> FromLeader<LeaderDecision> {
        if self.consensus.leading_term().is_none() {
            return FromLeader::not_leader();
        }
        if self.replica.read(|state| state.is_removed(id)) {
            return FromLeader::Leader(Err(NODE_REMOVED_MESSAGE.to_owned()));
        }
        let has_moved = self.consensus.has_other_address(id, &peer.addr);
        if has_moved && id == self.node {
            let is_confirmed = sender != id && self.consensus.is_voter(sender);
            if !is_confirmed && !self.consensus.is_only_voter() {
                return FromLeader::not_leader();
            }
        } else if has_moved && let Err(why) = self.check_new_address(id, &peer.addr).await {
            return FromLeader::Leader(Err(why));
        }

        let Ok(_guard) = timeout(MEMBERSHIP_LOCK_TIMEOUT, self.state.lock.lock()).await else {
            return FromLeader::Leader(Err("another change is under way".to_owned()));
        };
        self.track_members(Instant::now());
        let Some((view, config_id)) = self.view_if_leader() else {
            return FromLeader::not_leader();
        };
        let existing = self.consensus.member_by_id(id);
        if existing.as_ref() == Some(&peer) {
            return FromLeader::Leader(Ok(()));
        }
        let has_new_name = existing.as_ref().is_none_or(|existing| existing.name != peer.name);
        if has_new_name && let Err(why) = check_node_name_free(&view, id, &peer.name) {
            return FromLeader::Leader(Err(why));
        }
        let admitted = match existing {
            Some(_) => self.execute_step(&view, config_id, MembershipStep::UpdatePeer(id, peer.clone())).await,
            None => {
                let wait_for_catch_up = false;
                let added = self.consensus.raft.add_learner(id, peer.clone(), wait_for_catch_up).await;
                added.map(drop).map_err(map_write_error)
            }
        };
        if admitted.is_ok() {
            tracing::info!(node = %peer, id, "cluster member");
        }
        FromLeader::Leader(admitted.map_err(|e| e.why().to_owned()))
    }

    /// Checks that a member that has moved responds at its new address, so that a typo cannot replace a working one.
    pub async fn check_new_address(&self, id: NodeId, addr: &str) -> LeaderDecision {
        self.leader.peers.check_address(id, addr).await.map_err(|error| {
            format!(
                "another node cannot reach this one at its new address ({}): check --advertise-peer and --peer",
                error.why()
            )
        })
    }

    /// Like [`MembershipManager::execute_change`], whichever node leads.
    pub async fn change_via_leader(&self, change: &MembershipChange, within: Duration) -> Result<LeaderDecision> {
        let remote_request = || Ok(CallRequest::Change(change.clone()));
        let parse_response = |response| match response {
            CallResponse::Changed(changed) => Some(changed),
            _ => None,
        };
        self.leader.request(within, self.execute_change(change), remote_request, parse_response).await
    }

    pub async fn list_via_leader(&self, within: Duration) -> Result<Vec<Member>> {
        let list_locally = async { Ok(self.list()) };
        let remote_request = || Ok(CallRequest::Members);
        let parse_response = |response| match response {
            CallResponse::Members(members) => Some(members),
            _ => None,
        };
        self.leader.request(within, list_locally, remote_request, parse_response).await
    }

    pub fn list(&self) -> FromLeader<Vec<Member>> {
        self.track_members(Instant::now());
        let Some((view, _)) = self.view_if_leader() else {
            return FromLeader::not_leader();
        };
        let member = |(node, peer): (NodeId, Peer)| {
            let status = view.members.get(&node)?;
            let lost_entry_note = self.acked.lost_index(node).map(lost_log_entry_remark);
            Some(Member {
                node,
                peer,
                voter: view.is_voter(node),
                lag: status.lag,
                silent_ms: status.silent_for.as_millis().try_into().unwrap_or(u64::MAX),
                note: lost_entry_note.or_else(|| learner_no_vote_reason(&view, node)),
            })
        };
        FromLeader::Leader(self.consensus.members().into_iter().filter_map(member).collect())
    }

    fn track_members(&self, now: Instant) {
        let mut slot = self.state.tracker.lock();
        let Some(term) = self.consensus.leading_term() else {
            *slot = None;
            return;
        };
        // Discard the observations of an earlier term.
        slot.take_if(|tracker| tracker.term != term);
        let tracker = slot.get_or_insert_with(|| LeaderTracker::new(term, now));

        let near = self.consensus.replication_lags().into_iter().filter(|(_, lag)| *lag < CAUGHT_UP_LAG_MAX);
        tracker.near_log_end.set_holding(near.map(|(id, _)| id), now);
        let members = self.consensus.members();
        let others = members.iter().map(|(id, _)| *id).filter(|id| *id != self.node);
        tracker.down.set_holding(others.clone().filter(|id| !self.consensus.liveness(*id).is_proven_up()), now);
        tracker.unreachable.set_holding(others.filter(|id| self.consensus.liveness(*id).is_unreachable()), now);
    }

    fn leading_since(&self) -> Option<Instant> {
        self.state.tracker.lock().as_ref().map(|tracker| tracker.leading_since)
    }

    /// The input for a decision, and the id of the configuration that it describes. `None` if this node does not lead.
    fn view_if_leader(&self) -> Option<(MembershipView, Option<LogId>)> {
        let tracker = self.state.tracker.lock();
        let tracker = tracker.as_ref()?;
        let now = Instant::now();
        let liveness_of = self.consensus.liveness_in_term(tracker.term)?;
        let (voter_sets, config_id) = self.consensus.voter_sets();
        let lags = self.consensus.replication_lags();
        let members = self.consensus.members();
        let view = self.replica.read(|state| {
            let availabilities = state.availabilities();
            let status_of = |(id, peer): (NodeId, Peer)| {
                let is_me = id == self.node;
                let liveness = liveness_of(id);
                let availability = match availabilities.get(&id).copied() {
                    // The leader may notice a divergence before the spare has withdrawn its offer.
                    Some(Availability::Spare) if self.leadership.divergence.has_node_diverged(id) => {
                        Some(Availability::Unfit)
                    }
                    declared => declared,
                };
                let status = MemberStatus {
                    name: peer.name,
                    lag: if is_me { Some(0) } else { lags.get(&id).copied() },
                    caught_up: is_me || tracker.near_log_end.has_held_for(&id, LEARNER_PROMOTION_DELAY, now),
                    up: is_me || liveness.is_proven_up(),
                    silent_for: if is_me { Duration::ZERO } else { liveness.silent_for(now - tracker.leading_since) },
                    down_for: tracker.down.held_for(&id, now),
                    unreachable_for: tracker.unreachable.held_for(&id, now),
                    started: state.node(id).is_some_and(|node| node.live),
                    availability,
                };
                (id, status)
            };
            let members: BTreeMap<_, _> = members.into_iter().map(status_of).collect();
            MembershipView {
                me: self.node,
                may_forget: self.may_forget(state, voter_sets.iter().flatten().copied()),
                voter_sets,
                forgotten: BTreeSet::new(),
                removed: members.keys().copied().filter(|id| state.is_removed(*id)).collect(),
                members,
                expected_voters: state.expected_voters(),
                draining: state.drain_token().map(|held| held.node),
                replace_after: self.replace_after,
                node_timeout: self.node_timeout,
            }
        });
        Some((view, config_id))
    }

    /// True if learners may be forgotten. The cluster's [`level`] is the newest feature set that all members support,
    /// so forgetting an outdated learner may raise it and prevent a rollback. That is allowed only if the cluster has
    /// opted in, by setting `node.take-votes` on a node.
    fn may_forget(&self, state: &State, voters: impl Iterator<Item = NodeId>) -> bool {
        let level_of_voters = level::common(voters.map(|id| state.node(id).map(|node| node.info.levels)));
        let has_opted_in = self.takes_votes || state.has_node_that_takes_votes();
        let is_supported = level_of_voters.is_some_and(|common| level::supports(common, level::VOTE_TRANSFER));
        let leaves_level_unchanged = level_of_voters == state.level();
        is_supported && (has_opted_in || leaves_level_unchanged)
    }

    async fn execute_step(&self, view: &MembershipView, config_id: Option<LogId>, step: MembershipStep) -> Result<()> {
        let one = |id| BTreeSet::from([id]);
        let change = match step {
            MembershipStep::SetExpected(voters) => return self.propose_and_wait(Command::SetExpected { voters }).await,
            MembershipStep::TransferLeadership => {
                self.leadership.transfer_leadership().await;
                return Ok(());
            }
            // An empty change makes openraft leave the joint configuration.
            MembershipStep::LeaveJoint => ChangeMembers::AddVoterIds(BTreeSet::new()),
            // A wrong address does no harm: every connection proves which node it has reached.
            MembershipStep::UpdatePeer(id, ref peer) => ChangeMembers::SetNodes([(id, peer.clone())].into()),
            MembershipStep::Promote(id) => ChangeMembers::AddVoterIds(one(id)),
            MembershipStep::Remove(id) if view.is_voter(id) => ChangeMembers::RemoveVoters(one(id)),
            MembershipStep::Remove(id) | MembershipStep::Forget(id) => ChangeMembers::RemoveNodes(one(id)),
            MembershipStep::Replace { old, new } | MembershipStep::Swap { old, new } => {
                ChangeMembers::Batch(vec![ChangeMembers::RemoveVoters(one(old)), ChangeMembers::AddVoterIds(one(new))])
            }
        };
        if let MembershipStep::Remove(id) | MembershipStep::Replace { old: id, .. } = step
            && !view.removed.contains(&id)
        {
            self.propose_and_wait(Command::Removed { node: id }).await?;
        }
        log_step(view, &step);
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: config_id };
        // `LeaveJoint` cannot tell whether it completes a swap or a removal, so it keeps the outgoing voter as a
        // learner. If that node was removed, a later step takes it out.
        let keeps_outgoing_voter = matches!(step, MembershipStep::Swap { .. } | MembershipStep::LeaveJoint);
        let changed = self.consensus.raft.change_membership_if(change, keeps_outgoing_voter, [unchanged]);
        match timeout(MEMBERSHIP_STEP_TIMEOUT, changed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(e)) => Err(map_write_error(e)),
            Err(_) => Err(Error::unavailable("no quorum committed the change in time; it may still take effect")),
        }
    }

    async fn propose_and_wait(&self, command: Command) -> Result<()> {
        self.proposals.push_and_wait(command).await.map(drop)
    }

    /// Proposes more voters if this node expects more than the cluster, so that an operator can grow it. The number is
    /// never lowered, because that would take away votes.
    fn raise_expected_voters(&self) {
        let known = self.replica.read(|state| state.expected_voters());
        if let (Some(known), Some(voters)) = (known, self.expect)
            && voters > known
        {
            tracing::info!(known, voters, "this node expects more voters than the cluster does; raising the number");
            self.proposals.push(Command::SetExpected { voters }, Ticket::fire_and_forget());
        }
    }

    async fn refresh_learner_note(&self) {
        // Until this node has declared that it takes votes, the leader would advise it like an ordinary learner.
        let is_undeclared =
            self.takes_votes && !self.replica.read(|state| state.availabilities().contains_key(&self.node));
        // A leader without a quorum pauses its heartbeats, and would blame the silence on this node.
        if self.consensus.is_voter(self.node) || is_undeclared || self.consensus.is_quorum_lost() {
            return self.clear_learner_note();
        }
        if let Ok(members) = self.list_via_leader(MEMBER_LIST_TIMEOUT).await {
            let me = members.into_iter().find(|member| member.node == self.node);
            self.set_learner_note(&me.and_then(|me| me.note).unwrap_or_default());
        }
    }

    fn clear_learner_note(&self) {
        self.set_learner_note("");
    }

    fn set_learner_note(&self, text: &str) {
        self.state.learner_note.send_if_modified(|note| {
            let has_changed = note != text;
            if has_changed {
                *note = text.to_owned();
                if !text.is_empty() {
                    tracing::info!("this node is a learner: {text}");
                }
            }
            has_changed
        });
    }
}

fn log_step(view: &MembershipView, step: &MembershipStep) {
    match *step {
        MembershipStep::Swap { old, new } => {
            tracing::info!("moving the vote of {} to {}", view.member_name(old), view.member_name(new));
        }
        MembershipStep::Forget(id) => {
            let name = view.member_name(id);
            tracing::info!("forgetting the learner {name}, which has been unreachable for node.replace-after");
        }
        _ => tracing::info!(?step, "changing the cluster membership"),
    }
}
