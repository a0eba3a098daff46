//! `/v1/compact`: makes every node remove deleted data from its files, and reports each node's progress.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::extract::State;
use moim_raft::{
    StoreStatus,
    command::{Command, Position},
};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::{
    admin::{
        common::{
            forgotten_nodes::ForgottenNode,
            mutation_helpers::{MutationResponse, propose_and_await_play},
            request_response::{AdminFailure, AdminReadRequest, AdminReadResponse},
        },
        peers::node_reports::fetch_node_reports,
    },
    node::Node,
};

/// How long the request waits for the nodes. They keep compacting afterwards.
const COMPACTION_RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node counts as away after this many unanswered requests. One that is compacting may miss a single short timeout.
const REPORT_ATTEMPTS: usize = 4;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Compaction")]
pub struct CompactionReport {
    /// Position of the last compaction request, or 0 if there was none.
    position: u64,
    /// True if all data deleted before that request is gone from all nodes, except as noted in `warning`.
    done: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'static str>,
    nodes: Vec<NodeCompaction>,
    /// The last 10 forgotten learners. Their disks keep deleted data until they return. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    forgotten: Vec<ForgottenNode>,
}

#[derive(Serialize, JsonSchema)]
struct NodeCompaction {
    name: String,
    state: CompactionState,
    /// Why the last attempt failed.
    why: Option<String>,
    /// The node's progress. Omitted unless it is compacting.
    #[serde(skip_serializing_if = "Option::is_none")]
    percent: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum CompactionState {
    Done,
    Running,
    /// The last attempt failed, and the node will retry.
    Failed,
    /// The node is not responding, and will compact when it returns.
    Away,
}

/// `POST /v1/compact`
pub async fn compact(State(node): State<Arc<Node>>) -> Result<MutationResponse<CompactionReport>, AdminFailure> {
    let deadline = Instant::now() + COMPACTION_RESPONSE_TIMEOUT;
    let position = propose_and_await_play(&node, Command::Compact).await?.position;
    loop {
        let report = fetch_compaction_report(&node, position).await;
        // Keep waiting after a failure, because it may be from an earlier attempt.
        let is_settled = |row: &NodeCompaction| matches!(row.state, CompactionState::Done | CompactionState::Away);
        if report.nodes.iter().all(is_settled) || Instant::now() >= deadline {
            return Ok(MutationResponse::new(report));
        }
        sleep(COMPACTION_POLL_INTERVAL).await;
    }
}

/// `GET /v1/compact`
pub async fn get_compaction(read: AdminReadRequest) -> AdminReadResponse<CompactionReport> {
    let position = read.read_state(|state| state.requested_compaction());
    let report = fetch_compaction_report(&read.node, position.data).await;
    position.map(|_| report)
}

async fn fetch_compaction_report(node: &Arc<Node>, Position(position): Position) -> CompactionReport {
    let StoreStatus { mut peers, .. } = node.store.status();
    peers.sort_by(|(_, a), (_, b)| a.name.cmp(&b.name));
    let mut reports = BTreeMap::new();
    for _ in 0..REPORT_ATTEMPTS {
        let missing: Vec<_> = peers.iter().map(|(id, _)| *id).filter(|id| !reports.contains_key(id)).collect();
        reports.extend(fetch_node_reports(node, missing).await);
    }

    let nodes = peers.into_iter().map(|(id, peer)| {
        let percent = reports.get(&id).and_then(|report| report.compaction_percent);
        let (state, why) = match reports.remove(&id) {
            None => (CompactionState::Away, None),
            Some(report) if report.compacted >= position => (CompactionState::Done, None),
            Some(report) if report.compaction_failure.is_some() => (CompactionState::Failed, report.compaction_failure),
            Some(_) => (CompactionState::Running, None),
        };
        NodeCompaction { name: peer.name, state, why, percent }
    });
    let nodes: Vec<_> = nodes.collect();
    let done = nodes.iter().all(|node| node.state == CompactionState::Done);
    let has_deferred_compaction = node.store.read(|state| state.outbox().has_deferred_compaction);
    let warning = has_deferred_compaction.then_some(
        "deleted texts may remain, in events that the webhook had not received; compact again after their delivery",
    );
    CompactionReport { position, warning, done, nodes, forgotten: ForgottenNode::list(&node.store) }
}
