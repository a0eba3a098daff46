//! Builds this node's status report, and collects the reports of other nodes.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use futures_util::future::join_all;
use moim_raft::{
    NodeId, StoreStatus,
    cluster::progress::SnapshotStage,
    command::{Incarnation, Stamp},
    resolver,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    deploy::{
        other_node::{Baseline, OtherNode},
        withdrawal::WithdrawalReport,
    },
    node::{
        Node,
        queue_ages::{QueueAge, age_warnings, queue_ages},
        settings_check::limits_warning,
        upgrade::UpgradeClientImpact,
    },
    observe::{
        data_growth::DataGrowth, health::Cause, metrics::PortCertificateExpiry, process_usage::process_usage,
        recent_messages::MessageTraffic, service::ServiceStatus,
    },
    peer::{self, JsonText, PEER_QUERY_TIMEOUT, PeerRequest, PeerResponse},
    tls::PortTls,
    workers::{WorkerEventAge, status::WorkersStatus},
};

/// The facts that only the reporting node knows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeStatusReport {
    pub committed: u64,
    pub applied: u64,
    pub incarnation: Incarnation,
    pub sockets: usize,
    /// Number of WebSockets that this node proxies to other nodes.
    #[serde(default)]
    pub relayed: usize,
    pub version: String,
    /// Uptime in seconds.
    pub uptime: u64,
    pub draining: bool,
    /// Stays true while the node has withdrawn, because its vote still counts when another node wants to drain.
    pub ready: bool,
    /// Why the node is not ready, or has withdrawn.
    pub why: Vec<String>,
    /// Why the node is still a learner. Empty for a voter.
    #[serde(default)]
    pub note: String,
    /// `None` if the node's version does not report them.
    #[serde(default)]
    pub vitals: Option<NodeVitals>,
    /// Problems that do not stop the node from working.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Outcome of the upgrade in place that started the node's process.
    #[serde(default)]
    pub upgraded: Option<UpgradeClientImpact>,
    /// The node has erased deleted data up to this position.
    #[serde(default)]
    pub compacted: u64,
    /// Why the last compaction failed.
    #[serde(default)]
    pub compaction_failure: Option<String>,
    /// Progress of the running compaction.
    #[serde(default)]
    pub compaction_percent: Option<u64>,
    /// `None` from a node without `workers.namespaces`.
    #[serde(default)]
    pub workers: Option<WorkersStatus>,
    /// `None` if the node's version does not report it.
    #[serde(default)]
    pub service: Option<ServiceStatus>,
    #[serde(default)]
    pub last_backup: Option<Stamp>,
    /// `None` if the node's version does not report it.
    #[serde(default)]
    baseline: Option<Baseline>,
    /// `None` if the node's version does not report it.
    #[serde(default)]
    withdrawal: Option<WithdrawalReport>,
    /// The voters that did not respond to this node's last probe.
    #[serde(default)]
    pub unreachable: Vec<NodeId>,
    #[serde(default)]
    pub snapshot: Option<SnapshotStatus>,
}

/// The snapshot that a node needs to catch up.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SnapshotTransfer")]
pub struct SnapshotStatus {
    /// The percentage that has arrived. `null` while the node's disk has no space for the snapshot.
    pub percent: Option<u64>,
}

/// Key indicators of a node's health.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Vitals")]
pub struct NodeVitals {
    /// Usage of the disk that holds the data directory, in percent.
    disk: Option<u8>,
    /// `null` if the node's version does not report it.
    pub(crate) data: Option<DataGrowth>,
    /// Slowest commit and slowest disk sync in the last 15 to 30 seconds, in milliseconds.
    commit_ms: u64,
    sync_ms: u64,
    /// Sessions that could not be recovered, and connections cut because the client was slow, since the node started.
    replays_refused: u64,
    slow_clients: u64,
    /// Worker sockets without recovery that deploys have closed since the node started.
    #[serde(default)]
    moved_without_recovery: u64,
    /// Resident memory in bytes. `null` if the system or the node's version does not report it.
    memory: Option<u64>,
    /// `null` if the node's version does not report them.
    messages: Option<MessageTraffic>,
    /// Age of the oldest waiting item in milliseconds, by queue. Empty if the node's version does not report it.
    #[serde(default)]
    queue_age_ms: BTreeMap<String, u64>,
    /// Age of the oldest client event that each worker has not handled, in milliseconds, by the worker's `id`.
    /// Omitted without workers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    worker_event_age_ms: BTreeMap<String, u64>,
}

impl NodeVitals {
    async fn of(node: &Node) -> Self {
        let metrics = &node.sessions.metrics;
        let (commit, sync) = metrics.slowest_commit_and_sync();
        let queue_entry = |QueueAge { queue, age, .. }| (queue.to_owned(), age.as_millis() as u64);
        let worker_entry = |WorkerEventAge { id, age, .. }| (id.to_string(), age.as_millis() as u64);
        let usage = node.disk_usage.read(&node.store, &node.config.data).await;
        Self {
            disk: usage.used_percent,
            data: Some(usage.gauges.growth.into()),
            commit_ms: commit.as_millis() as u64,
            sync_ms: sync.as_millis() as u64,
            replays_refused: metrics.refused_replay_count(),
            slow_clients: metrics.slow_consumers_counter().get(),
            moved_without_recovery: node.sessions.moved_without_session.load(Relaxed),
            memory: process_usage().map(|usage| usage.resident_bytes),
            messages: Some(metrics.message_traffic()),
            queue_age_ms: queue_ages(node).into_iter().map(queue_entry).collect(),
            worker_event_age_ms: node.workers.event_ages().into_iter().map(worker_entry).collect(),
        }
    }
}

impl NodeStatusReport {
    pub fn is_ready_for_clients(&self) -> bool {
        self.ready && !self.service.as_ref().is_some_and(|service| service.withdrawn)
    }

    /// Converts the report of node `id` into the facts against which `this_node` judges its own service.
    pub fn as_other_node(&self, id: NodeId, this_node: &Node) -> OtherNode {
        // A version that does not say why it has withdrawn is assumed to have a verdict.
        let is_by_verdict = self.service.as_ref().is_some_and(|service| service.withdrawn);
        let assumed_withdrawal = WithdrawalReport { is_by_verdict, ..WithdrawalReport::default() };
        OtherNode {
            id,
            is_ready: self.ready,
            is_older: self.uptime > this_node.started_at.elapsed().as_secs(),
            sockets: self.sockets,
            has_worker: self.workers.as_ref().is_some_and(WorkersStatus::has_ready_worker),
            service: self.service.clone(),
            baseline: self.baseline.clone(),
            withdrawal: self.withdrawal.clone().unwrap_or(assumed_withdrawal),
        }
    }

    async fn of(node: &Node) -> Self {
        let vitals = NodeVitals::of(node).await;
        let status = node.store.status();
        let unready_reasons = node.health.not_ready_causes();

        let is_stall_among_reasons = unready_reasons.iter().any(|reason| reason.cause == Cause::Stalled);
        let is_explained_elsewhere = |stall| is_stall_among_reasons || node.is_caused_by_name_resolution(stall);
        let progress = node.store.progress();
        let stall_warning = match &progress.stall {
            Some(stall) if !is_explained_elsewhere(stall) => Some(stall.to_string()),
            _ => None,
        };

        let is_full = node.store.is_cluster_full() || status.disk_full.is_some();
        let growth_warning = vitals.data.filter(|_| !is_full).and_then(|data| data.warning());

        let ready = unready_reasons.is_empty();
        let withdrawal = node.health.withdrawal();
        let is_unready_only_by_withdrawal = ready && withdrawal.is_some();
        let service = ServiceStatus { withdrawn: is_unready_only_by_withdrawal, ..node.service_status() };
        let withdrawal_reason = withdrawal.map(|reason| reason.why);
        let why = unready_reasons.into_iter().map(|reason| reason.why).chain(withdrawal_reason).collect();

        let is_unreachable = |id: &NodeId| *id != status.node && !node.store.responds(*id);
        Self {
            committed: status.committed,
            applied: status.applied,
            incarnation: node.store.incarnation(),
            sockets: node.sessions.clients.seat_count(),
            relayed: node.proxy.websocket_count(),
            version: crate::VERSION.to_owned(),
            uptime: node.started_at.elapsed().as_secs(),
            draining: node.health.is_draining(),
            ready,
            why,
            warnings: stall_warning.into_iter().chain(growth_warning).chain(node_warnings(node, &status)).collect(),
            note: status.learner,
            vitals: Some(vitals),
            upgraded: node.upgrade.client_impact(),
            compacted: node.store.events().erased_position().0,
            compaction_failure: compaction_failure(node),
            compaction_percent: node.store.compaction_percent(),
            workers: node.workers.status(),
            service: Some(service),
            last_backup: node.last_backup.get(),
            baseline: Some(node.baseline()),
            withdrawal: Some(node.service.withdrawal_report()),
            unreachable: status.voters.iter().copied().filter(is_unreachable).collect(),
            snapshot: progress.snapshot.map(SnapshotStage::percent).map(|percent| SnapshotStatus { percent }),
        }
    }
}

fn node_warnings(node: &Node, status: &StoreStatus) -> Vec<String> {
    let certificates = node.certificates.iter().filter_map(PortCertificateExpiry::warning);
    let compaction = compaction_failure(node).map(|why| format!("a compaction failed and will be retried: {why}"));
    let store_warnings = [&status.disk_low, &status.clock_leap, &status.newcomer].into_iter().flatten().cloned();
    let limits = if status.started { limits_warning(node) } else { None };
    // Once the node has withdrawn, the verdict is reported in `why` instead.
    let verdict = node
        .verdict()
        .filter(|_| node.health.withdrawal().is_none())
        .map(|problem| format!("{}. If that is intended, run \"moim undrain {}\"", problem.why, node.config.name));
    store_warnings
        .chain(resolver::problems().iter().map(ToString::to_string))
        .chain(node.capacity.full_reason())
        .chain(node.admission.warning())
        .chain(age_warnings(&queue_ages(node), &node.workers.event_ages()))
        .chain(node.drain.balancers.warning())
        .chain(certificates)
        .chain(node.client_tls.as_ref().and_then(PortTls::renewal_warning))
        .chain(compaction)
        .chain(limits)
        .chain(node.access_check.warnings())
        .chain(node.webhook.warning())
        .chain(node.chat.hooks.iter().filter_map(|hooks| hooks.warning()))
        .chain(node.authentication_warning())
        .chain(verdict)
        .chain(node.chat.auth.key_file_warnings())
        .chain(node.credentials.warnings())
        .chain(node.chat.user_pattern_room_warnings())
        .chain(missing_join_warning(&node.config.join, status))
        .collect()
}

fn missing_join_warning(join: &[String], status: &StoreStatus) -> Option<String> {
    let is_own_address = |addr: &String| status.peers.iter().any(|(id, peer)| *id == status.node && peer.addr == *addr);
    let is_alone = status.peers.len() <= 1;
    let names_other_node = !join.iter().all(is_own_address);
    if is_alone || names_other_node {
        return None;
    }
    let addresses: Vec<&str> = status.peers.iter().map(|(_, peer)| peer.addr.as_str()).collect();
    Some(format!(
        "join names no other node, so this node would not find its cluster after losing its data directory: start it \
         with --join {}",
        addresses.join(",")
    ))
}

fn compaction_failure(node: &Node) -> Option<String> {
    node.store.compaction_status().borrow().failure.clone()
}

pub(super) async fn report_self(node: &Node) -> PeerResponse {
    PeerResponse::About(JsonText::of(&NodeStatusReport::of(node).await))
}

/// Fetches these nodes' reports concurrently, omitting nodes that do not respond. Also updates this node's last backup
/// time if a report has a later one.
pub async fn fetch_node_reports(
    node: &Node,
    ids: impl IntoIterator<Item = NodeId>,
) -> BTreeMap<NodeId, NodeStatusReport> {
    let requests = ids.into_iter().map(|id| async move {
        let response = if id == node.store.node() {
            Some(report_self(node).await)
        } else {
            peer::send_peer_request(&node.store, id, &PeerRequest::About, PEER_QUERY_TIMEOUT).await
        };
        match response {
            Some(PeerResponse::About(report)) => Some((id, report.parse()?)),
            _ => None,
        }
    });
    let reports: BTreeMap<_, NodeStatusReport> = join_all(requests).await.into_iter().flatten().collect();
    node.last_backup.merge(reports.values().filter_map(|report| report.last_backup), node.store.time());
    reports
}
