//! Routes that act on a node: drain, undrain, upgrade in place, preflight and leadership transfer.

use std::{net::SocketAddr, sync::Arc};

use axum::extract::State;
use http::StatusCode;
use moim_raft::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::cluster_membership::find_action_target;
use crate::{
    admin::{
        common::{
            mutation_helpers::{BodyWithExample, EmptyResponseData, JsonBody, MutationResponse, change_refused_error},
            request_response::{AdminFailure, PathNameExtractor, QueryParams},
        },
        peers::peer_requests,
    },
    node::{Node, upgrade::FullNodePlan},
    observe::health,
    peer::{PeerRequest, PeerResponse},
};

/// `POST /v1/drain?force=`
pub async fn drain_this_node(
    State(node): State<Arc<Node>>,
    params: QueryParams,
) -> Result<MutationResponse, AdminFailure> {
    let me = node.store.node();
    perform_node_action(&node, me, PeerRequest::Drain { force: params.is_flag_set("force")? }).await
}

/// `POST /v1/undrain`
pub async fn undrain_this_node(State(node): State<Arc<Node>>) -> Result<MutationResponse, AdminFailure> {
    let me = node.store.node();
    perform_node_action(&node, me, PeerRequest::Undrain).await
}

/// `POST /v1/nodes/{name}/drain?force=`
pub async fn drain_node(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    params: QueryParams,
) -> Result<MutationResponse, AdminFailure> {
    let id = find_action_target(&node, &name)?;
    perform_node_action(&node, id, PeerRequest::Drain { force: params.is_flag_set("force")? }).await
}

/// `POST /v1/nodes/{name}/undrain`
pub async fn undrain_node(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
) -> Result<MutationResponse, AdminFailure> {
    let id = find_action_target(&node, &name)?;
    perform_node_action(&node, id, PeerRequest::Undrain).await
}

/// `POST /v1/nodes/{name}/upgrade`: responds just before the process is replaced. `/v1/cluster` shows the result.
pub async fn upgrade_node(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
) -> Result<MutationResponse<NodeUpgradeResponse>, AdminFailure> {
    let id = find_action_target(&node, &name)?;
    perform_node_action(&node, id, PeerRequest::Upgrade).await?;
    Ok(MutationResponse::new(NodeUpgradeResponse { admin: node.upgrade.next_admin_address() }))
}

/// `POST /v1/nodes/{name}/check`: runs the node's *preflight*, which checks its next start and returns a plan for it.
pub async fn check_node_settings(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    JsonBody(PreflightRequest { in_place }): JsonBody<PreflightRequest>,
) -> Result<MutationResponse<PreflightResponse>, AdminFailure> {
    let id = find_action_target(&node, &name)?;
    let plan = match send_peer_request(&node, id, PeerRequest::Plan { in_place }).await? {
        PeerResponse::Plan(plan) => plan.parse(),
        // An older version makes no plans, so ask it only to check its settings. If it lacks that too, it passes.
        _ => {
            send_peer_request(&node, id, PeerRequest::Check).await?;
            None
        }
    };
    Ok(MutationResponse::new(PreflightResponse { plan }))
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Check")]
pub struct PreflightRequest {
    /// True for an upgrade in place, false for a restart.
    #[serde(default)]
    in_place: bool,
}

impl BodyWithExample for PreflightRequest {
    const EXAMPLE: &'static str = r#"{ "in_place": true }"#;
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Checked")]
pub struct PreflightResponse {
    /// `null` if the node's version cannot tell.
    plan: Option<FullNodePlan>,
}

/// Returned just before a node's process is replaced.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "UpgradeBegun")]
pub struct NodeUpgradeResponse {
    /// New admin address of the responding node, if its new settings change it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    admin: Option<SocketAddr>,
}

/// A request to transfer leadership. Without `node`, the most caught-up voter becomes leader.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Leader")]
pub struct LeaderTransferRequest {
    node: Option<String>,
}

impl BodyWithExample for LeaderTransferRequest {
    const EXAMPLE: &'static str = r#"{ "node": "node2" }"#;
}

/// `POST /v1/cluster/leader`
pub async fn transfer_leadership(
    State(node): State<Arc<Node>>,
    JsonBody(body): JsonBody<LeaderTransferRequest>,
) -> Result<MutationResponse, AdminFailure> {
    let to = body.node.map(|name| find_action_target(&node, &name)).transpose()?;
    let leader = health::recently_seen_leader(&node.store.status()).ok_or_else(AdminFailure::no_leader)?;
    perform_node_action(&node, leader, PeerRequest::HandOver { to }).await
}

/// Expects the response `Done`. Any other successful response means that the node's version lacks the action.
async fn perform_node_action(
    node: &Arc<Node>,
    id: NodeId,
    request: PeerRequest,
) -> Result<MutationResponse, AdminFailure> {
    let unsupported = match request {
        PeerRequest::Upgrade => needs_restart_error("its version cannot be upgraded in place"),
        _ => AdminFailure::not_executed("that node does not support this request; it may be running another version"),
    };
    match send_peer_request(node, id, request).await? {
        PeerResponse::Done => Ok(MutationResponse::new(EmptyResponseData {})),
        _ => Err(unsupported),
    }
}

async fn send_peer_request(node: &Arc<Node>, id: NodeId, request: PeerRequest) -> Result<PeerResponse, AdminFailure> {
    let timeout = peer_requests::node_action_timeout(&request);
    let is_read_only = matches!(request, PeerRequest::Check | PeerRequest::Plan { .. });
    let is_transfer = matches!(request, PeerRequest::HandOver { .. });
    match peer_requests::send_request_to_node(node, id, request, timeout).await {
        Some(PeerResponse::Refused(why)) => Err(change_refused_error(why)),
        Some(PeerResponse::NeedsRestart(why)) => Err(needs_restart_error(why)),
        // A node gives this response to a transfer only if it no longer leads.
        Some(PeerResponse::Unavailable(why)) if is_transfer => Err(AdminFailure::not_executed(why)),
        Some(PeerResponse::Unavailable(why)) => Err(AdminFailure::service_unavailable(why)),
        Some(response) => Ok(response),
        None if is_read_only => Err(AdminFailure::not_executed("that node is not responding")),
        None => Err(AdminFailure::service_unavailable(
            "that node is not responding; GET /v1/cluster shows whether the request took effect",
        )),
    }
}

/// Refuses an upgrade in place permanently: a retry would fail too.
fn needs_restart_error(why: impl Into<String>) -> AdminFailure {
    AdminFailure::new(StatusCode::CONFLICT, "needs_restart", why)
}
