//! Liveness: every definition of "up" that the cluster uses. They combine four sources.
//!
//! | source | known on | what it proves | where it errs |
//! | --- | --- | --- | --- |
//! | heartbeat acks | the leader | the node follows this leader | a new leader has none yet |
//! | [probes](super::probes) | every node | the process responds | up to one interval old; may fail under load |
//! | frames and disconnects | every node | a killed process closes its connections at once | a frozen one does not |
//! | the node's [progress](super::progress) report | every node | it responds, but has stalled | needs a probe |
//!
//! The definitions differ on purpose, because a mistake has a different cost for each decision. The leader needs proof
//! before it gives a node a vote or the leadership, and proof of the opposite before it gives up on one. Other nodes
//! get no acks, so they assume that a node is up until something contradicts that.
//!
//! The replicated verdict, [`Node::live`](crate::state::Node::live), follows from [`NodeLiveness::fault`].

use std::time::Duration;

use tokio::time::Instant;

use super::{
    limits::{FOLLOWER_LOG_HOLD_TIMEOUT, NODE_UP_TIMEOUT, PROBE_INTERVAL},
    majority,
    probes::ProbedNode,
    raft_handle::RaftHandle,
};
use crate::{
    net::{Liveness, ProgressReport},
    raft::NodeId,
};

/// Shortens `node_timeout` for a node whose connections have closed, because a dead process cannot merely be slow.
/// Its sessions then expire at most 5 s late, even with an election in between.
const KILLED_NODE_TIMEOUT_DIVISOR: u32 = 3;

/// A sample of all sources for one other node.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeLiveness {
    /// Time since the last ack. `None` if this node does not lead, or has had none in its term.
    since_ack: Option<Duration>,
    /// `None` until the first probe has finished.
    probe: Option<ProbedNode>,
    connections: Liveness,
}

/// Predicates that read a single source.
impl NodeLiveness {
    pub fn acks_heartbeats(&self) -> bool {
        self.since_ack.is_some_and(|age| age < NODE_UP_TIMEOUT)
    }

    /// Time since the last ack, but at most `watched_for`: a node is not blamed for the time before that.
    pub fn silent_for(&self, watched_for: Duration) -> Duration {
        self.since_ack.map_or(watched_for, |age| age.min(watched_for))
    }

    /// True if the leader keeps the log entries that the node lacks.
    pub fn holds_log(&self) -> bool {
        self.since_ack.is_some_and(|age| age < FOLLOWER_LOG_HOLD_TIMEOUT)
    }

    /// True if the node responds to probes. It neither passes nor fails until its first probe has finished.
    pub fn passes_probes(&self) -> bool {
        self.probe.as_ref().is_some_and(ProbedNode::responds)
    }

    pub fn fails_probes(&self) -> bool {
        self.probe.is_some() && !self.passes_probes()
    }

    /// Time since the node last sent a request, but at most `watched_for`. A node that reaches this one keeps probing.
    pub fn unheard_for(&self, watched_for: Duration) -> Duration {
        self.connections.heard.map_or(watched_for, |age| age.min(watched_for))
    }

    fn is_heard(&self) -> bool {
        self.connections.heard.is_some_and(|heard| heard < PROBE_INTERVAL * 2)
    }

    pub fn is_disconnected(&self) -> bool {
        self.connections.is_gone()
    }

    fn report(&self) -> Option<&ProgressReport> {
        self.probe.as_ref()?.report()
    }

    fn is_stalled(&self) -> bool {
        self.report().is_some_and(|report| report.stall.is_some())
    }
}

/// Predicates that combine sources.
impl NodeLiveness {
    /// True if the leader may give the node a vote, and count it towards a majority in a membership change.
    pub fn is_proven_up(&self) -> bool {
        self.acks_heartbeats() && !self.is_stalled()
    }

    /// True unless a source says that the node is down. Each node decides its own exit and readiness by this. Frames
    /// outweigh a failed probe, because a node that has just returned sends them before the next probe reaches it.
    pub fn is_presumed_up(&self) -> bool {
        !self.is_disconnected() && (self.is_heard() || !self.fails_probes()) && !self.is_stalled()
    }

    /// True if the node is running and reaches this one, but does not respond at its own address.
    pub fn is_one_way(&self) -> bool {
        self.is_heard() && !self.is_disconnected() && self.fails_probes()
    }

    /// True if the node fails both heartbeats and probes, so that it may be forgotten. A learner that receives a long
    /// snapshot sends no acks, but passes probes.
    pub fn is_unreachable(&self) -> bool {
        !self.acks_heartbeats() && self.fails_probes()
    }

    /// True if the node disconnected after its last ack. It was then killed or is restarting, rather than merely slow.
    pub fn seems_killed(&self) -> bool {
        self.is_disconnected() && self.since_ack.is_none_or(|age| self.connections.gone <= Some(age))
    }

    /// True if the node may receive the leadership. A transfer to a killed node would stall all writes.
    pub fn can_take_over(&self) -> bool {
        self.acks_heartbeats() && !self.seems_killed()
    }

    /// Why the leader declares the node's incarnation down, which it has watched for `watched_for`.
    pub fn fault(&self, node_timeout: Duration, watched_for: Duration) -> Option<&'static str> {
        // A stalled node still acks heartbeats, but cannot commit the loss of the clients that it released.
        let has_given_up = self.report().is_some_and(|report| {
            report.has_released_clients && report.stall.as_ref().is_some_and(|stall| stall.age >= node_timeout)
        });
        if has_given_up {
            return Some("has stalled");
        }
        let timeout = if self.seems_killed() { node_timeout / KILLED_NODE_TIMEOUT_DIVISOR } else { node_timeout };
        (self.silent_for(watched_for) >= timeout).then_some("does not respond")
    }
}

impl RaftHandle {
    pub fn liveness(&self, node: NodeId) -> NodeLiveness {
        self.liveness_with_ack(node, self.last_response_of(node))
    }

    /// Like [`Self::liveness`], or `None` if this node no longer leads in `term`. A leader forgets all acks when it
    /// steps down, which can happen at any moment and must not be mistaken for silence.
    pub fn liveness_in_term(&self, term: u64) -> Option<impl Fn(NodeId) -> NodeLiveness> {
        let responses = self.last_responses(term)?;
        Some(move |node| self.liveness_with_ack(node, responses.get(&node).copied()))
    }

    fn liveness_with_ack(&self, node: NodeId, ack: Option<Instant>) -> NodeLiveness {
        let connections = self.connections.get(node);
        NodeLiveness { since_ack: ack.map(|at| at.elapsed()), probe: self.probes.of(node), connections }
    }
}

/// The liveness of the quorum. Failed probes alone do not prove that it is lost, because this node may be cut off. That
/// takes a witness: another node that reports a wait for its link.
impl RaftHandle {
    /// When a leader was last known to have a quorum. A leader without one keeps sending heartbeats, so on other nodes
    /// this may be earlier than [`Self::last_cluster_contact`].
    pub fn last_quorum_contact(&self) -> Option<Instant> {
        let contact = self.last_cluster_contact()?;
        if self.may_reach_majority() {
            return Some(contact);
        }
        let leader_wait = self.newest_leader().and_then(|(leader, term)| {
            let report = self.probes.of(leader)?.last_report?;
            (report.term == term).then_some(report.ages.link)
        });
        let waiting_since = leader_wait.and_then(|wait| Instant::now().checked_sub(wait));
        Some(waiting_since.map_or(contact, |since| since.min(contact)))
    }

    /// True if too few voters respond, and the members that do respond are waiting as well.
    pub fn is_quorum_lost(&self) -> bool {
        if self.may_reach_majority() {
            return false;
        }
        let probed = self.probes.all();
        let witnesses = probed.values().filter_map(ProbedNode::report).filter(|report| report.has_started);
        witnesses.map(|report| report.ages.link).min().is_some_and(|wait| wait >= NODE_UP_TIMEOUT)
    }

    fn may_reach_majority(&self) -> bool {
        let voters = self.voters();
        voters.iter().filter(|(id, _)| !self.liveness(*id).fails_probes()).count() >= majority(voters.len())
    }
}

#[cfg(test)]
mod tests;
