//! The cluster's nodes: voters, learners, and those that were removed permanently.
//!
//! [`next_step`](mod@next_step) chooses each step, and this module executes it on the leader. Invariants:
//!
//! - Changes are made one at a time. A lock on the leader ensures that, and Raft makes each change only if the
//!   configuration is still the one that the decision was based on.
//! - A removal is written as a command first ([`Command::Removed`]), and Raft's configuration changes after it. So the
//!   id is never used again even if the leader stops in between, and the next leader completes the removal. It also
//!   completes a change that has stopped in a joint configuration.
//! - A removed voter keeps voting until Raft does not need it any more. Only then do the others expel it (see
//!   [`crate::net::Local`]).
//!
//! [`Command::Removed`]: crate::command::Command::Removed

mod decide;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use openraft::{ChangeMembers, Precondition};
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, MissedTickBehavior, interval, timeout},
};

use self::decide::{Seen, Step, View, is_free, judge, next, note, went_back};
use super::{
    consensus::{Consensus, unwritten},
    lasting::{Lasting, silence},
    leader::LeaderClient,
    leadership::Leadership,
    limits::{LAG_MAX, NEAR_FOR, UP_WITHIN},
};
use crate::{
    command::{Command, NodeId},
    error::{Error, Result},
    machine::Replica,
    net::{Acked, CallRequest, CallResponse, Change, FromLeader, Member, REMOVED},
    propose::{Proposals, Ticket},
    raft::{LogId, Peer},
};

/// Interval at which a leader checks the nodes.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Interval at which a learner polls the leader for the reason why it has no vote yet.
const ASK_EVERY: Duration = Duration::from_secs(2);
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// Timeout of one step: two log entries, each committed by a quorum.
const STEP_MAX: Duration = Duration::from_secs(5);
/// Timeout for an operator's change to wait for another one that is being made.
const LOCK_MAX: Duration = Duration::from_secs(2);
/// Delay before a failed step is retried.
const RETRY: Duration = Duration::from_secs(1);

/// Changes the cluster's nodes if this node leads; otherwise sends the request to the leader.
pub(crate) struct Members {
    pub node: NodeId,
    pub consensus: Consensus,
    pub leadership: Arc<Leadership>,
    pub replica: Arc<Replica>,
    pub proposals: Arc<Proposals>,
    pub leader: LeaderClient,
    pub acked: Arc<Acked>,
    pub replace_after: Duration,
    /// Number of voters that this node is configured to expect. `None` if it only joins.
    pub expect: Option<u64>,
    pub state: Progress,
}

/// State that all changes on this node share.
#[derive(Default)]
pub(crate) struct Progress {
    /// Held while a change is made.
    pub lock: tokio::sync::Mutex<()>,
    leading: Mutex<Option<Leading>>,
    /// Reason why this node is still a learner; empty for a voter.
    pub note: watch::Sender<String>,
}

/// State of a leader. It is dropped when the node stops leading.
struct Leading {
    term: u64,
    since: Instant,
    /// Nodes that are near the end of the log.
    near: Lasting<NodeId>,
}

impl Members {
    pub async fn run(self: Arc<Self>) {
        let mut tick = interval(LOOK_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut asked, mut failed) = (None::<Instant>, None::<(Instant, String)>);
        loop {
            let now = tick.tick().await;
            self.look(now);
            let leads = self.consensus.leading_term().is_some();
            if asked.is_none_or(|at| now.duration_since(at) >= ASK_EVERY) {
                self.raise_expected();
                if !leads {
                    self.ask_about_self().await;
                }
                asked = Some(Instant::now());
            }
            if !leads {
                continue;
            }
            self.note("");
            if failed.as_ref().is_some_and(|(at, _)| now.duration_since(*at) < RETRY) {
                continue;
            }
            if let Err(e) = self.step().await {
                let text = e.to_string();
                if failed.as_ref().is_none_or(|(_, before)| *before != text) {
                    tracing::warn!("a change of the cluster's nodes is retried: {text}");
                }
                failed = Some((Instant::now(), text));
            } else {
                failed = None;
            }
        }
    }

    /// Executes the next automatic step, if there is one and no other change is being made.
    async fn step(&self) -> Result<()> {
        let Ok(_one) = self.state.lock.try_lock() else { return Ok(()) };
        let Some((view, config_id)) = self.view() else { return Ok(()) };
        match next(&view) {
            Some(step) => self.carry_out(&view, config_id, step).await,
            None => Ok(()),
        }
    }

    /// Executes an operator's change if this node leads.
    ///
    /// # Errors
    /// `Unavailable` when the change did not finish in time. It may still finish.
    pub async fn change(&self, change: &Change) -> Result<FromLeader<std::result::Result<(), String>>> {
        let Ok(_one) = timeout(LOCK_MAX, self.state.lock.lock()).await else {
            return Ok(FromLeader::Leader(Err("another change is under way; try again when it is done".to_owned())));
        };
        self.look(Instant::now());
        let Some(since) = self.leading_since() else { return Ok(FromLeader::nobody()) };
        // A new leader has no responses of the other nodes yet, nor has it seen whether a learner keeps up.
        let gives_a_vote = !matches!(change, Change::Remove { .. });
        let knows_after = if gives_a_vote { NEAR_FOR + UP_WITHIN } else { UP_WITHIN };
        tokio::time::sleep_until(since + knows_after).await;
        self.look(Instant::now());
        let Some((view, config_id)) = self.view() else { return Ok(FromLeader::nobody()) };
        if view.expected.is_none() {
            // The expected number must be stored before the first change, which could alter it.
            self.carry_out(&view, config_id, Step::SetExpected(view.voters().len() as u64)).await?;
        }
        let step = match judge(&view, change) {
            Ok(Some(step)) => step,
            Ok(None) => return Ok(FromLeader::Leader(Ok(()))),
            Err(why) => return Ok(FromLeader::Leader(Err(why))),
        };
        tracing::info!(?step, "an operator changes the cluster's nodes");
        self.carry_out(&view, config_id, step.clone()).await?;
        match step {
            Step::HandOver if self.consensus.leading_term().is_some() => {
                Ok(FromLeader::Leader(Err(self.leadership.why_no_successor())))
            }
            Step::HandOver => Ok(FromLeader::nobody()),
            _ => Ok(FromLeader::Leader(Ok(()))),
        }
    }

    /// Adds an empty node as a learner if this node leads. A node that is a member already keeps its role, and gets the
    /// name and address that it now has.
    pub async fn take_in(&self, id: NodeId, peer: Peer) -> FromLeader<std::result::Result<(), String>> {
        if self.consensus.leading_term().is_none() {
            return FromLeader::nobody();
        }
        if self.replica.read(|state| state.is_removed(id)) {
            return FromLeader::Leader(Err(REMOVED.to_owned()));
        }
        let Ok(_one) = timeout(LOCK_MAX, self.state.lock.lock()).await else {
            return FromLeader::Leader(Err("another change is under way".to_owned()));
        };
        self.look(Instant::now());
        let Some((view, config_id)) = self.view() else {
            return FromLeader::nobody();
        };
        let known = self.consensus.peer(id);
        if known.as_ref() == Some(&peer) {
            return FromLeader::Leader(Ok(()));
        }
        if known.as_ref().is_none_or(|known| known.name != peer.name)
            && let Err(why) = is_free(&view, id, &peer.name)
        {
            return FromLeader::Leader(Err(why));
        }
        let taken = match known {
            Some(_) => self.carry_out(&view, config_id, Step::Move(id, peer.clone())).await,
            None => self.consensus.raft.add_learner(id, peer.clone(), false).await.map(|_| ()).map_err(unwritten),
        };
        if taken.is_ok() {
            tracing::info!(node = %peer, id, "is a node of this cluster");
        }
        FromLeader::Leader(taken.map_err(|e| e.why().to_owned()))
    }

    /// Like [`Members::change`], whichever node leads.
    pub async fn ask_to_change(&self, change: &Change, within: Duration) -> Result<std::result::Result<(), String>> {
        let read = |response| match response {
            CallResponse::Changed(changed) => Some(changed),
            _ => None,
        };
        self.leader.ask(within, self.change(change), || Ok(CallRequest::Change(change.clone())), read).await
    }

    /// Like [`Members::list`], whichever node leads.
    pub async fn ask_for_list(&self, within: Duration) -> Result<Vec<Member>> {
        let read = |response| match response {
            CallResponse::Members(members) => Some(members),
            _ => None,
        };
        self.leader.ask(within, async { Ok(self.list()) }, || Ok(CallRequest::Members), read).await
    }

    /// Lists all members. Only the leader can do that.
    pub fn list(&self) -> FromLeader<Vec<Member>> {
        self.look(Instant::now());
        let Some((view, _)) = self.view() else {
            return FromLeader::nobody();
        };
        let member = |(node, peer): (NodeId, Peer)| {
            let seen = view.members.get(&node)?;
            Some(Member {
                node,
                peer,
                voter: view.is_voter(node),
                lag: seen.lag,
                silent_ms: seen.silent.as_millis().try_into().unwrap_or(u64::MAX),
                note: self.acked.denies(node).map(went_back).or_else(|| note(&view, node)),
            })
        };
        FromLeader::Leader(self.consensus.members().into_iter().filter_map(member).collect())
    }

    /// Updates which nodes are near the end of the log, if this node leads.
    fn look(&self, now: Instant) {
        let mut leading = self.state.leading.lock();
        let Some(term) = self.consensus.leading_term() else {
            *leading = None;
            return;
        };
        let before = leading.take().filter(|leading| leading.term == term);
        let now_leading = leading.insert(before.unwrap_or(Leading { term, since: now, near: Lasting::default() }));
        let near = self.consensus.lags().into_iter().filter(|(_, lag)| *lag < LAG_MAX);
        now_leading.near.note(near.map(|(id, _)| id), now);
    }

    fn leading_since(&self) -> Option<Instant> {
        self.state.leading.lock().as_ref().map(|leading| leading.since)
    }

    /// Input for a decision, and the id of the configuration that it describes. `None` if this node does not lead.
    fn view(&self) -> Option<(View, Option<LogId>)> {
        let leading = self.state.leading.lock();
        let (leading, now) = (leading.as_ref()?, Instant::now());
        let (configs, config_id) = self.consensus.configs();
        let (live, removed, expected, draining) = self.replica.read(|state| {
            let live: BTreeSet<NodeId> = state.nodes().iter().filter(|node| node.live).map(|node| node.id).collect();
            (live, state.removed_nodes(), state.expected_voters(), state.drain().map(|held| held.node))
        });
        let lags = self.consensus.lags();
        let seen = |(id, peer): (NodeId, Peer)| {
            let me = id == self.node;
            let heard = self.consensus.heard_of(id);
            let seen = Seen {
                name: peer.name,
                lag: if me { Some(0) } else { lags.get(&id).copied() },
                caught_up: me || leading.near.has_lasted(&id, NEAR_FOR, now),
                // A node that has not responded to this leader yet may have been dead for long.
                up: me || heard.is_some_and(|at| now.saturating_duration_since(at) < UP_WITHIN),
                silent: if me { Duration::ZERO } else { silence(heard, leading.since, now) },
                started: live.contains(&id),
            };
            (id, seen)
        };
        let members = self.consensus.members().into_iter().map(seen).collect();
        let replace_after = self.replace_after;
        Some((View { me: self.node, configs, members, removed, expected, draining, replace_after }, config_id))
    }

    async fn carry_out(&self, view: &View, config_id: Option<LogId>, step: Step) -> Result<()> {
        let one = |id| BTreeSet::from([id]);
        let change = match step {
            Step::SetExpected(voters) => return self.command(Command::SetExpected { voters }).await,
            Step::HandOver => {
                self.leadership.hand_over().await;
                return Ok(());
            }
            // Adding no voter makes openraft leave the joint configuration.
            Step::LeaveJoint => ChangeMembers::AddVoterIds(BTreeSet::new()),
            // A wrong address does no harm: every connection proves which node it has reached.
            Step::Move(id, ref peer) => ChangeMembers::SetNodes([(id, peer.clone())].into()),
            Step::Promote(id) => ChangeMembers::AddVoterIds(one(id)),
            Step::Remove(id) if view.is_voter(id) => ChangeMembers::RemoveVoters(one(id)),
            Step::Remove(id) => ChangeMembers::RemoveNodes(one(id)),
            Step::Replace { old, new } => {
                ChangeMembers::Batch(vec![ChangeMembers::RemoveVoters(one(old)), ChangeMembers::AddVoterIds(one(new))])
            }
        };
        if let Step::Remove(id) | Step::Replace { old: id, .. } = step
            && !view.removed.contains(&id)
        {
            self.command(Command::Removed { node: id }).await?;
        }
        tracing::info!(?step, "changing the cluster's nodes");
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: config_id };
        // `false`: a voter that is removed also leaves the cluster. Learners are not affected.
        let changed = self.consensus.raft.change_membership_if(change, false, [unchanged]);
        match timeout(STEP_MAX, changed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(e)) => Err(unwritten(e)),
            Err(_) => Err(Error::unavailable("no quorum committed the change in time; it may still")),
        }
    }

    async fn command(&self, command: Command) -> Result<()> {
        let (tell, told) = oneshot::channel();
        self.proposals.push(command, Ticket::new(move |outcome| _ = tell.send(outcome.map(|_| ()))));
        told.await.unwrap_or_else(|_| Err(Error::unavailable("the store is closing")))
    }

    /// Raises the cluster's expected number of voters if this node expects more, so that an operator can grow the
    /// cluster. The number is never lowered, because that would take away votes. It is proposed again until the state
    /// has it.
    fn raise_expected(&self) {
        let known = self.replica.read(|state| state.expected_voters());
        if let (Some(known), Some(voters)) = (known, self.expect)
            && voters > known
        {
            tracing::info!(known, voters, "this node expects more voters than the cluster does; raising the number");
            self.proposals.push(Command::SetExpected { voters }, Ticket::nobody());
        }
    }

    /// Fetches from the leader the reason why this node has no vote yet.
    async fn ask_about_self(&self) {
        if self.consensus.voters().iter().any(|(id, _)| *id == self.node) {
            return self.note("");
        }
        if let Ok(members) = self.ask_for_list(ANSWER_MAX).await {
            let me = members.into_iter().find(|member| member.node == self.node);
            self.note(&me.and_then(|me| me.note).unwrap_or_default());
        }
    }

    fn note(&self, text: &str) {
        self.state.note.send_if_modified(|now| {
            let new = now != text;
            if new {
                *now = text.to_owned();
                if !text.is_empty() {
                    tracing::info!("this node is a learner: {text}");
                }
            }
            new
        });
    }
}
