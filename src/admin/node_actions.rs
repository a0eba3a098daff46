//! Operators' actions on nodes: drain, undrain, upgrade in place, preflight, and leadership transfer.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::extract::State;
use http::StatusCode;
use moim_raft::{NodeId, cluster::majority};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{
    mutation_helpers::{BodyWithExample, EmptyResponseData, JsonBody, MutationResponse, change_refused_error},
    peer_requests::{self, NodeStatusReport},
    request_response::{AdminFailure, PathNameExtractor, QueryParams},
};
use crate::{
    node::{
        Node,
        upgrade::{self, NodePlan, UpgradeRefused},
    },
    observe::health,
    peer::{JsonText, PeerRequest, PeerResponse},
};

/// Timeout for committing a change of the drain token. After it the request gets its response, the work continues, and
/// `/v1/cluster` shows the result.
const DRAIN_TOKEN_COMMIT_TIMEOUT: Duration = Duration::from_millis(1400);
/// Timeout for a restarted node to release its drain token. The node does that soon after it is ready.
const DRAIN_TOKEN_RELEASE_TIMEOUT: Duration = Duration::from_millis(500);
const DRAIN_TOKEN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// `POST /v1/drain?force=`
pub async fn drain_this_node(
    State(node): State<Arc<Node>>,
    params: QueryParams,
) -> Result<MutationResponse, AdminFailure> {
    let me = node.store.node();
    request_node_action(&node, me, PeerRequest::Drain { force: params.is_flag_set("force")? }).await
}

/// `POST /v1/undrain`
pub async fn undrain_this_node(State(node): State<Arc<Node>>) -> Result<MutationResponse, AdminFailure> {
    let me = node.store.node();
    request_node_action(&node, me, PeerRequest::Undrain).await
}

/// `POST /v1/nodes/{name}/drain?force=`
pub async fn drain_node(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    params: QueryParams,
) -> Result<MutationResponse, AdminFailure> {
    let id = node_id_by_name(&node, &name)?;
    request_node_action(&node, id, PeerRequest::Drain { force: params.is_flag_set("force")? }).await
}

/// `POST /v1/nodes/{name}/undrain`
pub async fn undrain_node(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
) -> Result<MutationResponse, AdminFailure> {
    let id = node_id_by_name(&node, &name)?;
    request_node_action(&node, id, PeerRequest::Undrain).await
}

/// `POST /v1/nodes/{name}/upgrade`: responds when the node's process is about to be replaced. `/v1/cluster` shows the
/// result.
pub async fn upgrade_node(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
) -> Result<MutationResponse<NodeUpgradeResponse>, AdminFailure> {
    let id = node_id_by_name(&node, &name)?;
    request_node_action(&node, id, PeerRequest::Upgrade).await?;
    Ok(MutationResponse::new(NodeUpgradeResponse { admin: node.upgrade.next_admin_address() }))
}

/// `POST /v1/nodes/{name}/check`, with `{ in_place? }`: runs the node's preflight.
pub async fn check_node_settings(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    JsonBody(PreflightRequest { in_place }): JsonBody<PreflightRequest>,
) -> Result<MutationResponse<PreflightResponse>, AdminFailure> {
    let id = node_id_by_name(&node, &name)?;
    let plan = match send_node_action(&node, id, PeerRequest::Plan { in_place }).await? {
        PeerResponse::Plan(plan) => plan.parse(),
        // An earlier version only checks its settings, and a still earlier one is restarted without a check.
        _ => send_node_action(&node, id, PeerRequest::Check).await.map(|_| None)?,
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
    plan: Option<NodePlan>,
}

/// Response when a node's process is about to be replaced.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "UpgradeBegun")]
pub struct NodeUpgradeResponse {
    /// New admin address of the responding node, if its new settings change it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    admin: Option<SocketAddr>,
}

/// Body of a request to transfer leadership. The most caught-up voter becomes leader if `node` is missing.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Leader")]
pub struct LeaderTransferRequest {
    node: Option<String>,
}

impl BodyWithExample for LeaderTransferRequest {
    const EXAMPLE: &'static str = r#"{ "node": "node2" }"#;
}

/// `POST /v1/cluster/leader`, with `{ node? }`: transfers leadership to that node, or to the most caught-up voter.
pub async fn transfer_leadership(
    State(node): State<Arc<Node>>,
    JsonBody(body): JsonBody<LeaderTransferRequest>,
) -> Result<MutationResponse, AdminFailure> {
    let to = body.node.map(|name| node_id_by_name(&node, &name)).transpose()?;
    let leader = health::recently_seen_leader(&node.store.status()).ok_or_else(AdminFailure::no_leader)?;
    request_node_action(&node, leader, PeerRequest::HandOver { to }).await
}

fn node_id_by_name(node: &Node, name: &str) -> Result<NodeId, AdminFailure> {
    let members = node.store.status().peers;
    let known = members.iter().find(|(_, peer)| peer.name == name).map(|(id, _)| *id);
    known.ok_or_else(|| AdminFailure::not_found(format!("there is no node {name:?} in this cluster")))
}

async fn request_node_action(
    node: &Arc<Node>,
    id: NodeId,
    request: PeerRequest,
) -> Result<MutationResponse, AdminFailure> {
    let unknown = match request {
        PeerRequest::Upgrade => needs_restart_error("its version cannot be upgraded in place"),
        _ => AdminFailure::service_unavailable("that node does not know this request; it may run another version"),
    };
    match send_node_action(node, id, request).await? {
        PeerResponse::Done => Ok(MutationResponse::new(EmptyResponseData {})),
        _ => Err(unknown),
    }
}

/// Sends a request to a node. A refusal and a missing response are errors.
async fn send_node_action(node: &Arc<Node>, id: NodeId, request: PeerRequest) -> Result<PeerResponse, AdminFailure> {
    let timeout = peer_requests::node_action_timeout(&request);
    match peer_requests::send_request_to_node(node, id, request, timeout).await {
        Some(PeerResponse::Refused(why)) => Err(change_refused_error(why)),
        Some(PeerResponse::NeedsRestart(why)) => Err(needs_restart_error(why)),
        Some(PeerResponse::Unavailable(why)) => Err(AdminFailure::service_unavailable(why)),
        Some(response) => Ok(response),
        None => Err(AdminFailure::service_unavailable(
            "that node does not respond; GET /v1/cluster shows whether it has done it",
        )),
    }
}

/// Refuses an upgrade in place permanently: a retry would fail too.
fn needs_restart_error(why: impl Into<String>) -> AdminFailure {
    AdminFailure::new(StatusCode::CONFLICT, "needs_restart", why)
}

/// Starts the drain of this node, if that is safe.
pub async fn drain_self(node: &Arc<Node>, force: bool) -> PeerResponse {
    let me = node.store.node();
    let others = node.store.status().voters.into_iter().filter(|id| *id != me);
    let others = peer_requests::fetch_node_reports(node, others).await;
    await_drain_token_release(node, &others).await;
    let ready = others.values().filter(|about| about.ready).count();
    let drain = node.drain.clone();
    run_drain_task(node, async move { drain.start(ready, force).await }).await
}

/// Waits briefly if the drain token belongs to a node that has restarted and is ready again. Such a node no longer
/// needs the token, but releases it only a moment after it reports ready.
async fn await_drain_token_release(node: &Node, others: &BTreeMap<NodeId, NodeStatusReport>) {
    let is_token_stale = || {
        let held = node.store.read(|state| state.drain_token());
        held.is_some_and(|held| {
            others.get(&held.node).is_some_and(|about| about.ready && about.incarnation > held.incarnation)
        })
    };
    let deadline = Instant::now() + DRAIN_TOKEN_RELEASE_TIMEOUT;
    while is_token_stale() && Instant::now() < deadline {
        sleep(DRAIN_TOKEN_POLL_INTERVAL).await;
    }
}

/// Upgrades this node in place, if enough other voters are ready to cover its short absence.
pub async fn upgrade_self(node: &Arc<Node>) -> PeerResponse {
    let (me, status) = (node.store.node(), node.store.status());
    let voters = || status.voters.iter().copied().filter(|id| *id != me);
    let others = peer_requests::fetch_node_reports(node, voters()).await;
    await_drain_token_release(node, &others).await;
    let is_ready = |id: &NodeId| others.get(id).is_some_and(|about| about.ready);
    if voters().filter(is_ready).count() < majority(status.voters.len()).min(voters().count()) {
        let away = status.peers.iter().filter(|(id, _)| voters().any(|voter| voter == *id) && !is_ready(id));
        let names: Vec<&str> = away.map(|(_, peer)| peer.name.as_str()).collect();
        return PeerResponse::Refused(format!("{} must be ready first", names.join(" and ")));
    }
    match node.upgrade.request().await {
        Ok(()) => PeerResponse::Done,
        Err(UpgradeRefused::Settings(why) | UpgradeRefused::NotNow(why)) => PeerResponse::Refused(why),
        Err(UpgradeRefused::NeedsRestart(why)) => PeerResponse::NeedsRestart(why),
    }
}

/// Runs this node's preflight, and responds with its plan.
pub async fn plan_own_deploy(node: &Node, in_place: bool) -> PeerResponse {
    match upgrade::plan_deploy(node, in_place).await {
        Ok(plan) => PeerResponse::Plan(JsonText::of(&plan)),
        Err(refused) => PeerResponse::Refused(refused.to_string()),
    }
}

/// Takes this node back into service.
pub async fn undrain_self(node: &Arc<Node>) -> PeerResponse {
    let drain = node.drain.clone();
    run_drain_task(node, async move { drain.undrain().await }).await
}

/// Runs the work as a task of the drain, and waits for it up to [`DRAIN_TOKEN_COMMIT_TIMEOUT`]. The task continues after
/// that, because it must not be cancelled half-way: a token taken for a drain that never starts would block every other
/// drain.
async fn run_drain_task(
    node: &Node,
    work: impl Future<Output = Result<(), crate::node::drain::DrainRefused>> + Send + 'static,
) -> PeerResponse {
    match timeout(DRAIN_TOKEN_COMMIT_TIMEOUT, node.drain.spawn_tracked_task(work)).await {
        Ok(Ok(Some(Ok(())))) => PeerResponse::Done,
        Ok(Ok(Some(Err(refused)))) => PeerResponse::Refused(refused.0),
        Ok(Ok(None)) => PeerResponse::Unavailable("this node is stopping".to_owned()),
        Ok(Err(_)) => PeerResponse::Unavailable("the upgrade has failed; see the node's log".to_owned()),
        Err(_) => {
            PeerResponse::Unavailable("the log accepts nothing now; it is done as soon as there is a quorum".to_owned())
        }
    }
}

/// Transfers leadership to the given voter, or else to the most caught-up one. Only the leader can do this.
pub async fn transfer_own_leadership(node: &Node, to: Option<NodeId>) -> PeerResponse {
    let me = node.store.node();
    if node.store.status().leader != Some(me) {
        return PeerResponse::Unavailable("the leader has changed; try again".to_owned());
    }
    match to {
        Some(to) if to == me => return PeerResponse::Refused("that node is the leader".to_owned()),
        Some(to) if !node.store.status().voters.contains(&to) => {
            return PeerResponse::Refused("that node has no vote, so it cannot lead".to_owned());
        }
        Some(to) => match node.store.check_may_lead(to) {
            Ok(()) => node.store.transfer_leadership_to(to).await,
            Err(why) => return PeerResponse::Refused(why.why().to_owned()),
        },
        None => node.store.transfer_leadership().await,
    }
    match node.store.status().leader {
        leader if to.is_some() && leader != to => {
            PeerResponse::Refused("that node did not take over: it may be down or stalled. See moim status".to_owned())
        }
        Some(leader) if leader == me => PeerResponse::Refused("no other voter could take over".to_owned()),
        _ => PeerResponse::Done,
    }
}
