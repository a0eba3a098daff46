//! The deploy gate: compares the cluster with its state before the deploy, and decides whether the deploy may continue.
//!
//! A deploy touches the next node only when the restarted nodes serve as well as the old ones.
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
//! | `history` | the initial state, the old processes and the restarted nodes |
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

/// How long to wait for the gate to open. This outlasts every grace period, and cuts off an endless series of
/// short-lived objections.
pub const GATE_TIMEOUT: Duration = Duration::from_secs(30);

/// Where the deploy is when it asks the gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// No node has been touched.
    Begin,
    BeforeDrain,
    Draining,
    /// The node is drained and about to be stopped.
    BeforeStop,
    BeforeUpgrade,
    /// The node is back from its restart.
    Watch,
    /// The last node is back, or someone else is restarting the nodes.
    End,
}

#[derive(Clone, Copy, Debug)]
pub struct Step<'a> {
    pub phase: Phase,
    /// Id of the node that this step acts on.
    pub node: Option<&'a str>,
    pub moves: StepMoves,
}

/// The clients that one step has *moved* (made to reconnect elsewhere).
#[derive(Clone, Copy, Debug, Default)]
pub struct StepMoves {
    pub moved: u64,
    pub returned: u64,
    /// Clients that returned in earlier steps.
    pub returned_earlier: u64,
    /// Time since the step began.
    pub elapsed: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    Continue,
    /// Something may be wrong, but it may be transient. The deploy waits and asks again.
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
    /// How long the deploy waits for the objection to clear.
    grace: Duration,
    kind: ObjectionKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ObjectionKind {
    /// The deploy stops after the grace period.
    Fault,
    /// Like `Fault`, unless the operator has allowed refusals.
    Refusal,
    /// Like `Fault`, but the grace period applies even to a gate without a `before` state.
    BrokenLink,
    /// There is too little evidence. The deploy waits for more once, and continues after the grace period.
    Doubt,
}

pub struct Gate {
    history: History,
    allows_refusals: bool,
    /// If set, only the node with this id is judged, rather than the whole cluster.
    only_node: Option<String>,
    /// When each current objection began, by key. One that clears and returns gets a new grace period.
    objected_since: BTreeMap<String, Duration>,
    /// When each doubt first arose. Entries are never removed, so that the deploy waits for a doubt only once.
    doubted_at: BTreeMap<String, Duration>,
}

impl Step<'_> {
    pub fn of_cluster(phase: Phase) -> Self {
        Self { phase, node: None, moves: StepMoves::default() }
    }
}

impl Gate {
    /// Creates a gate for a deploy that starts from `before`. If that is `None`, every problem counts as new, and only
    /// a broken link between nodes has a grace period.
    pub fn new(before: Option<Cluster>, allows_refusals: bool) -> Self {
        let history = History::new(before);
        Self { history, allows_refusals, only_node: None, objected_since: BTreeMap::new(), doubted_at: BTreeMap::new() }
    }

    /// Creates a gate for upgrading the node with this id. The other nodes may be down.
    pub fn for_one_node(before: Cluster, id: &str, allows_refusals: bool) -> Self {
        Self { only_node: Some(id.to_owned()), ..Self::new(Some(before), allows_refusals) }
    }

    pub fn record_restart(&mut self, node: &Member) {
        self.history.record_restart(node);
    }

    /// Counts one start of each node as planned, for a deploy that someone else carries out.
    pub fn assume_planned_restarts(&mut self, now: &Cluster) {
        self.history.assume_planned_restarts(now);
    }

    /// Judges `now`, the cluster's current status. `time` is measured from any fixed moment.
    pub fn judge(&mut self, now: &Cluster, step: Step, time: Duration) -> Decision {
        let now = &self.forget_down_learners(now, step);
        self.history.observe(now);
        let objections = self.find_objections(now, step);
        self.decide(&objections, time)
    }

    fn find_objections(&self, now: &Cluster, step: Step) -> Vec<Objection> {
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
        objections
    }

    fn decide(&mut self, objections: &[Objection], time: Duration) -> Decision {
        self.objected_since.retain(|key, _| objections.iter().any(|objection| objection.key == *key));

        let mut stopping = Vec::new();
        let mut waiting = Vec::new();
        for objection in objections {
            let is_doubt = objection.kind == ObjectionKind::Doubt;
            let start_times = if is_doubt { &mut self.doubted_at } else { &mut self.objected_since };
            let since = *start_times.entry(objection.key.clone()).or_insert(time);
            let has_grace = self.history.before.is_some() || objection.kind == ObjectionKind::BrokenLink;
            if has_grace && time.saturating_sub(since) < objection.grace {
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

    /// Forgets the learners that are down, and returns `now` without them. A learner is kept if the deploy has touched
    /// it, and so may have brought it down.
    fn forget_down_learners(&mut self, now: &Cluster, step: Step) -> Cluster {
        let is_ignored = |node: &Member| node.is_down_learner() && !self.history.is_touched(node, step);
        let (ignored, nodes): (Vec<_>, Vec<_>) = now.nodes.iter().cloned().partition(is_ignored);
        for node in ignored {
            self.history.forget(&node.id);
        }
        Cluster { nodes }
    }
}
