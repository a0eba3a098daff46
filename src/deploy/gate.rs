//! The gate of a deploy: compares the cluster with its state at the beginning, and says whether the deploy may continue.
//!
//! The rule: a deploy touches the next node only when the restarted ones serve as well as the old ones.
//!
//! ```text
//! status now ─┐
//! history ────┼─▶ objections ─▶ each has a grace period ─▶ continue, wait or stop
//! step ───────┘
//! ```
//!
//! The scripts in `tests/scripts/gate` are its specification.
//!
//! | file | purpose |
//! | --- | --- |
//! | `cluster` | the status, reduced to what the gate needs |
//! | `history` | what the gate remembers: the beginning, the old processes, the nodes that were restarted |
//! | `node_objections` | the quorum, readiness, unplanned restarts and new problems |
//! | `client_objections` | refusals, nodes that clients do not reach, and clients that do not return |

mod client_objections;
pub mod cluster;
mod history;
mod node_objections;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use self::{
    cluster::{Cluster, Member},
    history::History,
};

/// Timeout for the gate to open. It outlasts every grace period, and ends a series of objections that each pass.
pub const GATE_TIMEOUT: Duration = Duration::from_secs(30);

/// The point of a deploy at which the gate is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// No node has been touched.
    Begin,
    BeforeDrain,
    Draining,
    /// The node is drained, and is stopped next.
    BeforeStop,
    BeforeUpgrade,
    /// The node is back.
    Watch,
    /// The last node is back, or somebody else restarts the nodes.
    End,
}

#[derive(Clone, Copy, Debug)]
pub struct Step<'a> {
    pub phase: Phase,
    /// Id of the node whose turn it is.
    pub node: Option<&'a str>,
    pub moves: StepMoves,
}

/// The clients that one step has moved.
#[derive(Clone, Copy, Debug, Default)]
pub struct StepMoves {
    pub moved: u64,
    pub returned: u64,
    /// Number of clients that have returned in earlier steps.
    pub returned_earlier: u64,
    /// Time since the step began.
    pub elapsed: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    Continue,
    /// Something may be wrong, or may pass. The deploy does nothing, and asks again.
    Wait(String),
    Stop {
        why: String,
        /// True if `--allow-refusals` would continue.
        may_be_intended: bool,
    },
}

/// A reason not to continue.
struct Objection {
    /// Identifies the objection from one status to the next.
    key: String,
    why: String,
    /// Time for which the deploy waits for the objection to end.
    grace: Duration,
    kind: ObjectionKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ObjectionKind {
    /// The deploy stops after the grace period.
    Fault,
    /// The same, unless the operator has allowed refusals.
    Refusal,
    /// There is too little evidence. The deploy waits for more once, and continues after the grace period.
    Doubt,
}

pub struct Gate {
    history: History,
    allows_refusals: bool,
    /// Id of the only node that is judged. `None` if the whole cluster is.
    only_node: Option<String>,
    /// Time since which each objection has held.
    held_since: BTreeMap<String, Duration>,
    /// Time at which each doubt first arose.
    doubted_at: BTreeMap<String, Duration>,
}

impl Step<'_> {
    /// A step that concerns no single node.
    pub fn of_cluster(phase: Phase) -> Self {
        Self { phase, node: None, moves: StepMoves::default() }
    }
}

impl Gate {
    /// A gate for a deploy that begins in the state `before`. Without one, every problem counts as new, and nothing is waited for.
    pub fn new(before: Option<Cluster>, allows_refusals: bool) -> Self {
        let history = History::new(before);
        Self { history, allows_refusals, only_node: None, held_since: BTreeMap::new(), doubted_at: BTreeMap::new() }
    }

    /// A gate for the upgrade of the node with this id. The other nodes may be down.
    pub fn for_one_node(before: Cluster, id: &str, allows_refusals: bool) -> Self {
        Self { only_node: Some(id.to_owned()), ..Self::new(Some(before), allows_refusals) }
    }

    /// Records that the deploy has restarted a node, which now has this status.
    pub fn record_restart(&mut self, node: &Member) {
        self.history.record_restart(node);
    }

    /// Counts one start of each node as planned. This is for a deploy that somebody else carries out.
    pub fn assume_planned_restarts(&mut self, now: &Cluster) {
        self.history.assume_planned_restarts(now);
    }

    /// Judges the status `now`. `at` is the time since any fixed moment.
    pub fn judge(&mut self, now: &Cluster, step: Step, at: Duration) -> Decision {
        let now = &self.without_down_learners(now, step);
        self.history.observe(now);
        let mut objections = match &self.only_node {
            // The node itself refuses an upgrade that the cluster cannot afford.
            Some(_) if step.phase == Phase::BeforeUpgrade => Vec::new(),
            Some(id) => node_objections::find_for_node(&self.history, now, id, step),
            None => node_objections::find(&self.history, now, step),
        };
        if !self.allows_refusals {
            objections.extend(match &self.only_node {
                Some(id) => client_objections::find_for_node(&self.history, now, id, step),
                None => client_objections::find(&self.history, now, step),
            });
        }
        self.held_since.retain(|key, _| objections.iter().any(|objection| objection.key == *key));
        let mut stopping = Vec::new();
        let mut waiting = Vec::new();
        for objection in &objections {
            let is_doubt = objection.kind == ObjectionKind::Doubt;
            let times = if is_doubt { &mut self.doubted_at } else { &mut self.held_since };
            let since = *times.entry(objection.key.clone()).or_insert(at);
            if self.history.before.is_some() && at.saturating_sub(since) < objection.grace {
                waiting.push(objection);
            } else if !is_doubt {
                stopping.push(objection);
            }
        }
        let describe = |objections: &[&Objection]| {
            objections.iter().map(|objection| objection.why.as_str()).collect::<Vec<_>>().join("; ")
        };
        if !stopping.is_empty() {
            let may_be_intended = stopping.iter().all(|objection| objection.kind == ObjectionKind::Refusal);
            Decision::Stop { why: describe(&stopping), may_be_intended }
        } else if !waiting.is_empty() {
            Decision::Wait(describe(&waiting))
        } else {
            Decision::Continue
        }
    }

    /// Leaves out the learners that are down, unless this deploy may be the cause.
    fn without_down_learners(&mut self, now: &Cluster, step: Step) -> Cluster {
        let is_ignored = |node: &Member| node.is_down_learner() && !self.history.is_touched(node, step);
        let (ignored, nodes): (Vec<_>, Vec<_>) = now.nodes.iter().cloned().partition(is_ignored);
        for node in ignored {
            self.history.forget(&node.id);
        }
        Cluster { nodes }
    }
}
