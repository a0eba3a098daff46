//! JSON types for the status of the cluster and its nodes. The admin port writes them, and the CLI reads them.
//!
//! A node running another version may omit fields, which then take their default values.

use std::{borrow::Cow, collections::BTreeMap};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::chat_summary::ChatSummary;
pub use super::deploy_summary::DeploySummary;
use crate::{
    admin::peers::node_reports::{NodeVitals, SnapshotStatus},
    node::upgrade::UpgradeClientImpact,
    observe::service::{ServiceStatus, WITHDRAWAL_TEXT},
    workers::status::WorkersStatus,
};

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, rename = "Cluster")]
pub struct ClusterStatus {
    /// Name of the responding node.
    pub node: String,
    /// The cluster's id. `null` until the cluster is formed.
    pub cluster: Option<String>,
    /// Name of the leader. `null` if this node has had no recent contact with one.
    pub leader: Option<String>,
    pub term: u64,
    /// Highest committed index known to any responding node.
    pub committed: u64,
    /// Position of the last command. It skips ahead when all nodes start at once. Message ids are positions.
    pub position: u64,
    pub drain: Option<DrainHolder>,
    /// The caller's role. The dashboard offers only the actions that it allows.
    pub role: Cow<'static, str>,
    /// The cluster's format level: the lowest `max_level` of its nodes, but never decreasing. `null` until first set.
    pub level: Option<u16>,
    /// Set if the nodes' states differ, which is an alarm. Otherwise `null`.
    pub diverged: Option<DivergedStatus>,
    /// How the last planned restarts affected clients. `null` before the first one.
    pub deploy: Option<DeploySummary>,
    pub chat: Option<ChatSummary>,
    /// The last backup that was stored. `null` before the first one.
    pub last_backup: Option<LastBackupStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    /// Why the responding node does not meet the `membership` requirement, so another knows more. Omitted for a member.
    pub not_member: Option<String>,
    pub nodes: Vec<NodeStatus>,
    /// Index of the enclosing response. Not serialized, because that response has the field itself.
    #[serde(skip_serializing)]
    #[schemars(skip)]
    pub applied: u64,
}

impl ClusterStatus {
    pub fn node_by_id(&self, id: &str) -> Option<&NodeStatus> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub fn has_leader(&self) -> bool {
        self.nodes.iter().any(|node| node.leader)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, rename = "Diverged")]
pub struct DivergedStatus {
    /// Log index where the states were compared.
    pub index: u64,
    /// Names of the nodes whose state differs from that of the majority. Empty if there is no majority.
    pub wrong: Vec<String>,
    /// State hash of each node, by name.
    pub hashes: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct DrainHolder {
    pub node: String,
    pub incarnation: u64,
}

/// A node's status. Fields that only the node itself knows are `null` if it does not respond.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, rename = "Node")]
pub struct NodeStatus {
    /// A 64-bit number, as text because JavaScript cannot represent it exactly.
    pub id: String,
    pub name: String,
    pub client: Option<String>,
    pub admin: Option<String>,
    pub peer: String,
    /// `voter`, `learner`, or `joining` while this node is not a member yet.
    pub role: Cow<'static, str>,
    pub leader: bool,
    pub version: Option<String>,
    /// Highest format level that its version understands, as announced at its last start.
    pub max_level: Option<u16>,
    /// Number of times the node has started.
    pub incarnation: Option<u64>,
    pub applied: Option<u64>,
    /// Committed log entries that the node has not applied yet.
    pub lag: Option<u64>,
    /// Sockets connected to the node.
    pub sockets: Option<usize>,
    /// WebSockets that the node proxies to other nodes.
    pub relayed: Option<usize>,
    pub uptime: Option<u64>,
    /// The last ten times the node started or returned after being declared down, newest first. After a crash of all
    /// nodes, earlier times may be missing, and the first new one may be too early.
    pub starts: Vec<NodeStart>,
    pub draining: Option<bool>,
    pub ready: Option<bool>,
    /// False if the cluster has declared the node down.
    pub live: Option<bool>,
    /// Why the node is not ready, one sentence per reason.
    pub why: Option<Vec<String>>,
    /// Why the node is still a learner.
    pub note: Option<String>,
    pub vitals: Option<NodeVitals>,
    /// Problems that do not stop the node from working.
    pub warnings: Option<Vec<String>>,
    /// How many connections were kept and closed by the upgrade in place that started this process.
    pub upgraded: Option<UpgradeClientImpact>,
    /// The stage where the node is stalled. `why` or `warnings` explains it.
    pub stall: Option<StallStatus>,
    /// Missing unless the node is catching up by snapshot. `why` describes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotStatus>,
    /// The node's problems, and what it has accepted and refused. `null` or missing for versions before 0.3.0.
    pub service: Option<ServiceStatus>,
    /// Missing if the node has no `workers.namespaces`, or does not respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workers: Option<WorkersStatus>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Start")]
pub struct NodeStart {
    /// Time in milliseconds since the Unix epoch.
    pub at: u64,
    /// Age in milliseconds, for callers whose clock differs.
    pub ago: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LastBackup")]
pub struct LastBackupStatus {
    /// Time in milliseconds since the Unix epoch.
    pub at: u64,
    /// Age in milliseconds, for callers whose clock differs.
    pub ago: u64,
}

impl NodeStatus {
    pub fn is_voter(&self) -> bool {
        self.role == "voter"
    }

    /// The name, or the id if one of `nodes` shares that name. Older versions accept only names in node actions.
    pub(crate) fn name_or_id(&self, nodes: &[Self]) -> &str {
        let is_shared = nodes.iter().any(|other| other.name == self.name && other.id != self.id);
        if is_shared { &self.id } else { &self.name }
    }

    /// True if the node is ready, or has withdrawn: it runs, but leaves new clients to other nodes.
    pub fn is_operational(&self) -> bool {
        self.ready == Some(true) || self.service.as_ref().is_some_and(|service| service.withdrawn)
    }

    pub fn withdrawal_reason(&self) -> Option<&String> {
        self.why.iter().flatten().find(|why| why.starts_with(WITHDRAWAL_TEXT))
    }

    /// True if the node does not respond, and the cluster has declared it down.
    pub fn is_down(&self) -> bool {
        self.ready.is_none() && self.live == Some(false)
    }

    /// Fingerprint of the node's rules, if reported.
    pub fn rules(&self) -> Option<&str> {
        self.service.as_ref().map(|service| service.rules.as_str())
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, rename = "Stall")]
pub struct StallStatus {
    /// `disk`, `link` or `apply`.
    pub cause: Cow<'static, str>,
    /// Names of the nodes at the other end of the link.
    pub peers: Vec<String>,
    /// Age of the oldest entry waiting at this stage, in milliseconds.
    pub ms: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, rename = "Nodes")]
pub struct NodeList {
    /// Number of voters the cluster was formed with. Learners are promoted automatically up to this number.
    pub expected: Option<u64>,
    pub voters: usize,
    pub nodes: Vec<ListedNode>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, rename = "Member")]
pub struct ListedNode {
    /// A 64-bit number, as text because JavaScript cannot represent it exactly.
    pub id: String,
    pub name: String,
    pub peer: String,
    pub role: Cow<'static, str>,
    pub leader: bool,
    /// True if the leader has had recent contact with it. Like `silent_ms` and `lag`, it is `null` without a leader.
    pub up: Option<bool>,
    /// True while the node is being taken out of service.
    pub draining: bool,
    pub silent_ms: Option<u64>,
    pub lag: Option<u64>,
    /// Why the node is still a learner.
    pub note: Option<String>,
}
