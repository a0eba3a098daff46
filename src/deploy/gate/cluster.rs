//! The cluster as the gate sees it.

use crate::observe::service::{ServiceProblem, ServiceStatus};

#[derive(Clone)]
pub struct Cluster {
    pub nodes: Vec<Member>,
}

/// One node. The facts that only the node itself knows are missing if it does not respond.
#[derive(Clone)]
pub struct Member {
    pub id: String,
    pub name: String,
    pub is_voter: bool,
    pub is_leader: bool,
    pub version: Option<String>,
    pub client_address: Option<String>,
    pub incarnation: Option<u64>,
    pub uptime_seconds: Option<u64>,
    pub condition: Condition,
    /// `None` if its version reports nothing.
    pub service: Option<ServiceStatus>,
    /// The problems of `service`, or those that an earlier version names in its warnings.
    pub problems: Vec<ServiceProblem>,
    /// The reason why it has withdrawn. An earlier version passes on nothing else.
    pub withdrawal: Option<String>,
    pub has_worker: bool,
    pub has_clients_waiting_for_worker: bool,
}

/// A node's ability to take over the work of another one. The texts are its own reasons.
#[derive(Clone, PartialEq, Eq)]
pub enum Condition {
    /// The node is ready, or has only withdrawn.
    Operational,
    /// The node is operational, but has not applied the latest entries.
    Behind,
    Stalled(String),
    Unready(String),
    Draining(String),
    Unresponsive,
    /// The node does not respond, and the cluster has declared it down.
    Down,
}

impl Cluster {
    pub fn node_by_id(&self, id: &str) -> Option<&Member> {
        self.nodes.iter().find(|node| node.id == id)
    }
}

impl Member {
    pub fn is_operational(&self) -> bool {
        matches!(self.condition, Condition::Operational | Condition::Behind)
    }

    /// True for a learner that the cluster has declared down. It has neither a vote nor clients.
    pub fn is_down_learner(&self) -> bool {
        !self.is_voter && self.condition == Condition::Down
    }

    /// True if the node would serve a client that another one has refused.
    pub fn is_serving(&self) -> bool {
        self.is_operational() && self.service.as_ref().is_none_or(ServiceStatus::can_admit)
    }

    /// Fingerprint of the node's rules, if it reports one.
    pub fn rules(&self) -> Option<&str> {
        self.service.as_ref().map(|service| service.rules.as_str())
    }

    pub fn problem(&self, kind: &str) -> Option<&ServiceProblem> {
        self.problems.iter().find(|problem| problem.kind == kind)
    }
}
