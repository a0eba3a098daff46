//! The status routes: `/v1/cluster`, `/v1/gaps`, `/metrics` and the probes. The cluster status combines this node's
//! view with each node's own report.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Extension,
    extract::State,
    response::{IntoResponse, Response},
};
use http::{StatusCode, header};
use moim_raft::{NodeId, Store, StoreStatus, cluster::progress::StallCause, internal, raft::Peer, state};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    chat_summary::ChatSummary,
    deploy_summary::DeploySummary,
    status_types::{ClusterStatus, DivergedStatus, DrainHolder, LastBackupStatus, NodeStart, NodeStatus, StallStatus},
    voter_warnings::add_voter_warnings,
    worker_metrics::encode_worker_metrics,
    worker_warnings::add_worker_warnings,
};
use crate::{
    admin::{
        common::{
            caller::AdminCaller,
            forgotten_nodes::ForgottenNode,
            request_response::{AdminFailure, AdminReadRequest, AdminReadResponse, QueryParams},
            requirement::Requirement,
        },
        peers::node_reports::{self, NodeStatusReport},
    },
    auth::operators::Role,
    node::{
        Node,
        queue_ages::{queue_ages, register_queue_ages},
    },
    observe::{
        health,
        metrics::{GaugeValues, MetricFactory},
        service::{LINK_GRACE, ServiceProblem, problem_kind},
        session_attach_history::SessionAttachRecord,
    },
};

/// This many starts within [`CRASH_LOOP_WINDOW_MS`] trigger a warning. Two upgrades in a row stay below it.
const CRASH_LOOP_STARTS_MIN: usize = 4;
const CRASH_LOOP_WINDOW_MS: u64 = 10 * 60 * 1000;
const LISTED_STARTS_MAX: usize = 10;

#[derive(Serialize, JsonSchema)]
pub struct ClusterReport {
    #[serde(flatten)]
    cluster: ClusterStatus,
    /// The last 10 learners that were forgotten, newest first. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    forgotten: Vec<ForgottenNode>,
}

struct StoredStatus {
    /// The records of the nodes that the status names.
    nodes: Vec<state::Node>,
    drain: Option<state::DrainToken>,
    position: u64,
    deploy: Option<DeploySummary>,
}

/// `GET /v1/cluster`
pub async fn cluster_status(
    Extension(caller): Extension<AdminCaller>,
    read: AdminReadRequest,
) -> AdminReadResponse<ClusterReport> {
    let not_member = Requirement::Membership.unmet_reason(&read.node);
    let status = read.node.store.status();
    let this_node = internal::own_peer(&read.node.store).clone();
    let members = cluster_peers_by_id(&status, this_node);
    let reports = node_reports::fetch_node_reports(&read.node, members.keys().copied()).await;
    // Read the state last, so that it is at least as new as the nodes' reports.
    let response = read.read_state(|state| {
        let drain = state.drain_token();
        let compared = status.diverged.iter().flat_map(|divergence| &divergence.hashes).map(|(id, _)| *id);
        let named = members.keys().copied().chain(drain.as_ref().map(|held| held.node)).chain(compared);
        let nodes = named.filter_map(|id| state.node(id)).filter(|node| !node.removed).collect();
        StoredStatus { nodes, drain, position: state.position().0, deploy: DeploySummary::of(state) }
    });
    // Count only starts since this process began, because repeated rolling restarts are not a crash loop.
    let crash_loop_window = CRASH_LOOP_WINDOW_MS.min(read.node.started_at.elapsed().as_millis() as u64);
    let now = read.node.store.time();
    let start_counts = read.node.store.events().node_starts_since(now.saturating_sub(crash_loop_window));
    let chat = Some(read.node.store.read(|state| ChatSummary::of(state, now)));
    let last_backup = read.node.last_backup.get().map(|at| LastBackupStatus { at, ago: now.saturating_sub(at) });
    let forgotten = ForgottenNode::list(&read.node.store);
    response.map(|stored| {
        let mut cluster = build_cluster_status(&status, caller.role(), members, &reports, stored);
        for row in &mut cluster.nodes {
            add_stall(row, &read.node.store);
            warn_of_wrong_address(row, &read.node.store);
            add_broken_links(row, &status, &reports);
            add_starts(row, &read.node.store, now);
            warn_of_crash_loops(row, &start_counts);
        }
        add_voter_warnings(&mut cluster.nodes);
        add_worker_warnings(&mut cluster.nodes);
        ClusterReport { cluster: ClusterStatus { chat, last_backup, not_member, ..cluster }, forgotten }
    })
}

/// Adds the stall that a node has announced in node-to-node probes, which may arrive even if its report does not. A
/// report has its own warning about the stall, so one is added here only if the report is missing.
fn add_stall(node: &mut NodeStatus, store: &Store) {
    let Some(stall) = node.id.parse().ok().and_then(|id| store.stall_of(id)) else { return };
    if node.snapshot.is_some() && stall.cause != StallCause::Disk {
        return;
    }
    let has_full_report = node.warnings.is_some();
    if !has_full_report {
        node.warnings = Some(vec![stall.to_string()]);
    }
    node.stall =
        Some(StallStatus { cause: stall.cause.as_str().into(), ms: stall.age.as_millis() as u64, peers: stall.peers });
}

/// A node that nobody reaches cannot report why, and would look as if it had stopped.
fn warn_of_wrong_address(node: &mut NodeStatus, store: &Store) {
    let has_report = node.ready.is_some();
    if !has_report && node.id.parse().is_ok_and(|id| internal::is_link_one_way(store, id)) {
        let warning = format!(
            "it is running, but does not respond at {}: check its --advertise-peer and --peer, and firewalls",
            node.peer
        );
        node.warnings.get_or_insert_default().push(warning);
    }
}

/// Reports each running voter that this voter cannot reach. A broken link between two followers would otherwise go
/// unnoticed until the leader stops.
fn add_broken_links(node: &mut NodeStatus, status: &StoreStatus, reports: &BTreeMap<NodeId, NodeStatusReport>) {
    // A snapshot can saturate the node's link, so that its probes time out.
    if !node.is_voter() || node.snapshot.is_some() {
        return;
    }
    let Some(report) = node.id.parse().ok().and_then(|id| reports.get(&id)) else { return };
    for (id, Peer { name, addr }) in status.peers.iter().filter(|(id, _)| report.unreachable.contains(id)) {
        let Some(other_report) = reports.get(id).filter(|other_report| other_report.ready) else { continue };
        let why = format!("it cannot reach {name} at {addr}: check DNS and the firewall between them");
        let had_time_to_connect = report.uptime.min(other_report.uptime) >= LINK_GRACE.as_secs();
        if had_time_to_connect {
            node.warnings.get_or_insert_default().push(why.clone());
        }
        node.service.get_or_insert_default().problems.push(ServiceProblem::new(problem_kind::LINK, why));
    }
}

fn add_starts(node: &mut NodeStatus, store: &Store, now: u64) {
    let Ok(id) = node.id.parse() else { return };
    let times = store.events().last_node_starts(id, LISTED_STARTS_MAX);
    node.starts = times.into_iter().map(|at| NodeStart { at, ago: now.saturating_sub(at) }).collect();
}

/// In a crash loop, each single start may look healthy.
fn warn_of_crash_loops(node: &mut NodeStatus, starts: &BTreeMap<NodeId, usize>) {
    let Ok(id) = node.id.parse::<NodeId>() else { return };
    let count = starts.get(&id).copied().unwrap_or_default();
    if count >= CRASH_LOOP_STARTS_MIN {
        let warning = format!("it has started {count} times in the last 10 minutes: its log says why it exits");
        node.warnings.get_or_insert_default().push(warning);
    }
}

/// Includes this node even before it is a member.
fn cluster_peers_by_id(status: &StoreStatus, this_node: Peer) -> BTreeMap<NodeId, Peer> {
    let mut members: BTreeMap<_, _> = status.peers.iter().cloned().collect();
    members.entry(status.node).or_insert(this_node);
    members
}

fn build_cluster_status(
    status: &StoreStatus,
    caller_role: Role,
    members: BTreeMap<NodeId, Peer>,
    reports: &BTreeMap<NodeId, NodeStatusReport>,
    stored: StoredStatus,
) -> ClusterStatus {
    let StoredStatus { nodes: stored_nodes, drain, position, deploy } = stored;
    let leader = health::recently_seen_leader(status);
    let committed = reports.values().map(|report| report.committed).fold(status.committed, u64::max);
    let row = |(id, peer): (NodeId, Peer)| {
        let report = reports.get(&id);
        let stored_node = stored_nodes.iter().find(|node| node.id == id);
        let info = stored_node.map(|node| &node.info);
        NodeStatus {
            id: id.to_string(),
            name: info.map_or(peer.name, |info| info.name.clone()),
            client: info.map(|info| info.client.clone()),
            admin: info.map(|info| info.admin.clone()),
            peer: peer.addr,
            role: node_role(status, id).into(),
            leader: leader == Some(id),
            version: report.map(|report| report.version.clone()).or_else(|| info.map(|info| info.version.clone())),
            max_level: info.map(|info| info.levels.max),
            incarnation: report.map(|report| report.incarnation).or_else(|| stored_node.map(|node| node.incarnation)),
            applied: report.map(|report| report.applied),
            lag: report.map(|report| committed.saturating_sub(report.applied)),
            sockets: report.map(|report| report.sockets),
            relayed: report.map(|report| report.relayed),
            uptime: report.map(|report| report.uptime),
            draining: report.map(|report| report.draining),
            ready: report.map(NodeStatusReport::is_ready_for_clients),
            live: stored_node.map(|node| node.live),
            why: report.map(|report| report.why.clone()),
            note: report.map(|report| report.note.clone()).filter(|note| !note.is_empty()),
            vitals: report.and_then(|report| report.vitals.clone()),
            warnings: report.map(|report| report.warnings.clone()),
            upgraded: report.and_then(|report| report.upgraded.clone()),
            starts: Vec::new(),
            stall: None,
            snapshot: report.and_then(|report| report.snapshot),
            service: report.and_then(|report| report.service.clone()),
            workers: report.and_then(|report| report.workers.clone()),
        }
    };
    let mut rows: Vec<NodeStatus> = members.into_iter().map(row).collect();
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    let name = |id: &NodeId| node_name(&stored_nodes, *id).unwrap_or_else(|| id.to_string());
    let drain = drain.map(|held| DrainHolder { node: name(&held.node), incarnation: held.incarnation });
    let diverged = status.diverged.as_ref().map(|divergence| DivergedStatus {
        index: divergence.index,
        wrong: divergence.wrong.iter().map(name).collect(),
        hashes: divergence.hashes.iter().map(|(id, hash)| (name(id), format!("{hash:032x}"))).collect(),
    });
    ClusterStatus {
        node: rows.iter().find(|row| row.id == status.node.to_string()).map(|row| row.name.clone()).unwrap_or_default(),
        cluster: status.cluster.as_ref().map(ToString::to_string),
        leader: rows.iter().find(|row| row.leader).map(|row| row.name.clone()),
        term: status.term,
        committed,
        position,
        drain,
        role: caller_role.as_str().into(),
        level: status.level,
        diverged,
        deploy,
        nodes: rows,
        ..ClusterStatus::default()
    }
}

fn node_role(status: &StoreStatus, id: NodeId) -> &'static str {
    let is_member = status.peers.iter().any(|(member, _)| *member == id);
    if !is_member {
        "joining"
    } else if status.voters.contains(&id) {
        "voter"
    } else {
        "learner"
    }
}

fn node_name(nodes: &[state::Node], id: NodeId) -> Option<String> {
    nodes.iter().find(|node| node.id == id).map(|node| node.info.name.clone())
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Gaps")]
pub struct ReconnectGapReport {
    position: u64,
    /// Number of resumed sessions.
    resumed: usize,
    /// Number of new sessions.
    fresh: usize,
    gaps: Vec<ReconnectGap>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Gap")]
struct ReconnectGap {
    sid: moim_raft::command::Sid,
    ms: u64,
}

/// `GET /v1/gaps?after=`: sessions opened or resumed after a position, as far as this node has applied the log.
pub async fn list_reconnect_gaps(
    read: AdminReadRequest,
) -> Result<AdminReadResponse<ReconnectGapReport>, AdminFailure> {
    let after = read.params.parse_value("after", "a number", |text| text.parse().ok())?.unwrap_or(0);
    let response = read.read_state(|state| state.position().0);
    let attachments = read.node.observers.report.attachments_after(moim_raft::command::Position(after));
    Ok(response.map(|position| {
        let resumed = attachments.iter().filter(|attachment| attachment.resumed).count();
        let fresh = attachments.len() - resumed;
        let gap = |attachment: SessionAttachRecord| Some(ReconnectGap { sid: attachment.sid, ms: attachment.gap_ms? });
        ReconnectGapReport { position, resumed, fresh, gaps: attachments.into_iter().filter_map(gap).collect() }
    }))
}

/// `GET /metrics`
pub async fn serve_metrics(State(node): State<Arc<Node>>) -> Response {
    let store_gauges = node.disk_usage.read(&node.store, &node.config.data).await.gauges;
    node.store.read(|state| {
        node.sessions.metrics.record_totals(state);
        node.sessions.metrics.record_pending_fall(state);
    });
    // Record the backlog here too, because the periodic report begins only after startup.
    let (outbox, age) = node.webhook_backlog();
    let newly_dropped = 0;
    node.sessions.metrics.backend.record_backlog(&outbox, age, newly_dropped);
    let status = node.store.status();
    node.sessions.metrics.live_voters.set(count_live_voters(&node.store, &status) as i64);
    let mut text = node.sessions.metrics.encode_text(&GaugeValues {
        status,
        stall: node.store.progress().stall,
        sockets: node.sessions.clients.seat_count(),
        ready: node.health.check_ready().is_ok(),
        bus_dropped: node.store.bus_dropped(),
        clients: node.sessions.transports.counts(),
        store_gauges,
        starts: node.store.incarnation(),
        last_backup_at: node.last_backup.get(),
        certificates: node.certificates.clone(),
        problems: node.service_problems(),
    });
    let factory = MetricFactory::default();
    let namespaces = factory.gauge("moim_dynamic_namespaces", "Namespaces of a pattern that are in use on this node.");
    namespaces.set(node.sessions.transports.dynamic_namespaces.count() as i64);
    register_queue_ages(&factory, &queue_ages(&node));
    text.push_str(&factory.encode_text());
    if let Some(workers) = node.workers.status() {
        text.push_str(&encode_worker_metrics(&workers, &node.workers.event_ages()));
    }
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}

/// Counts the voters that respond to this node and have not been declared down. Both are checked, because without a
/// quorum no voter can be declared down.
fn count_live_voters(store: &Store, status: &StoreStatus) -> usize {
    let responding = status.voters.iter().filter(|id| **id == status.node || store.responds(**id));
    let is_live = |id: NodeId| store.read(|state| state.node(id)).is_some_and(|node| node.live);
    responding.filter(|id| is_live(**id)).count()
}

/// `GET /livez`: responds with one word.
pub async fn livez(State(node): State<Arc<Node>>) -> Response {
    match node.health.check_live() {
        Ok(()) => "live".into_response(),
        Err(word) => (StatusCode::SERVICE_UNAVAILABLE, word).into_response(),
    }
}

/// `GET /readyz`: responds with one word. `?verbose` lists every reason, one per line, and explains why a learner has
/// no vote. It needs the `monitor` role, because reasons contain paths and addresses.
pub async fn readyz(
    State(node): State<Arc<Node>>,
    Extension(caller): Extension<AdminCaller>,
    params: QueryParams,
) -> Result<Response, AdminFailure> {
    let reasons = node.health.balancer_unready_reasons();
    let verbose = params.is_flag_set("verbose")?;
    if verbose {
        caller.require_role(Role::Monitor)?;
    }
    let why_learner = node.store.status().learner;
    let learner_line = (verbose && !why_learner.is_empty()).then(|| format!("learner: {why_learner}\n"));
    let Some(first_reason) = reasons.first() else {
        return Ok(match learner_line {
            Some(learner_line) => format!("ready\n{learner_line}").into_response(),
            None => "ready".into_response(),
        });
    };
    let body: String = if verbose {
        reasons.iter().map(|reason| format!("{}: {}\n", reason.word, reason.why)).chain(learner_line).collect()
    } else {
        first_reason.word.to_owned()
    };
    Ok((StatusCode::SERVICE_UNAVAILABLE, body).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crash_looping_node_gets_a_warning() {
        let warnings = |starts| {
            let node = serde_json::json!({ "id": "7", "name": "b", "warnings": [] });
            let mut node: NodeStatus = serde_json::from_value(node).expect("a node");
            warn_of_crash_loops(&mut node, &BTreeMap::from([(7, starts)]));
            node.warnings.unwrap_or_default()
        };
        assert!(warnings(CRASH_LOOP_STARTS_MIN - 1).is_empty());
        assert!(warnings(CRASH_LOOP_STARTS_MIN)[0].contains("has started 4 times"));
    }
}
