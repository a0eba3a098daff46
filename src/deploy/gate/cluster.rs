//! The cluster status, reduced to what the deploy gate needs.

use crate::observe::service::{ServiceProblem, ServiceStatus};

#[derive(Clone)]
pub struct Cluster {
    pub nodes: Vec<Member>,
}

/// A node. Facts that only the node itself knows are missing if it does not respond.
#[derive(Clone)]
pub struct Member {
    pub id: String,
    pub name: String,
    pub is_voter: bool,
    pub is_leader: bool,
    pub version: Option<String>,
    pub client_address: Option<String>,
    /// The node's start count.
    pub incarnation: Option<u64>,
    pub uptime_seconds: Option<u64>,
    pub condition: Condition,
    /// `None` if the node's version does not report it.
    pub service: Option<ServiceStatus>,
    /// The problems in `service` or, for an earlier version, those named in its warnings.
    pub problems: Vec<ServiceProblem>,
    /// Why the node has withdrawn, i.e. leaves new clients to others. An earlier version relays only this reason.
    pub withdrawal: Option<String>,
    pub has_worker: bool,
    pub has_clients_waiting_for_worker: bool,
}

/// Whether a node can take over another node's work. The strings are the reasons that it reports.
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

    /// True if the node would serve a client that another node has refused.
    pub fn is_serving(&self) -> bool {
        self.is_operational() && self.service.as_ref().is_none_or(ServiceStatus::can_admit)
    }

    /// Fingerprint of the node's rules (the keys and settings that admit clients), if reported.
    pub fn rules(&self) -> Option<&str> {
        self.service.as_ref().map(|service| service.rules.as_str())
    }

    pub fn problem(&self, kind: &str) -> Option<&ServiceProblem> {
        self.problems.iter().find(|problem| problem.kind == kind)
    }
}
