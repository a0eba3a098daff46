//! Sends and handles the requests that nodes exchange on behalf of operators.
//!
//! A request to this node bypasses the network. A late or unreadable response counts as no response.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use moim_raft::NodeId;

use super::{bulk_writes, local_actions, node_reports, removal_barrier, worker_sockets};
use crate::{
    chat::external::emit::EmitRequest,
    node::{Node, upgrade::UPGRADE_START_TIMEOUT},
    peer::{self, PeerRequest, PeerResponse, extension, json_request},
};

/// Timeout for starting or ending a drain. It covers the node's requests to other nodes and its write to the log.
const NODE_ACTION_TIMEOUT: Duration = Duration::from_millis(2500);
/// Timeout for a node to check its new binary and settings.
const SETTINGS_CHECK_TIMEOUT: Duration = Duration::from_secs(9);

pub fn node_action_timeout(request: &PeerRequest) -> Duration {
    match request {
        PeerRequest::Upgrade => UPGRADE_START_TIMEOUT,
        PeerRequest::Check | PeerRequest::Plan { .. } => SETTINGS_CHECK_TIMEOUT,
        _ => NODE_ACTION_TIMEOUT,
    }
}

pub async fn respond_to_peer(node: Arc<Node>, request: Bytes) -> Bytes {
    if let Some(response) = extension::respond(&request, |request| handle_extension_request(&node, request)).await {
        return response;
    }
    if let Some(request) = json_request::decode(&request)
        && let Some(response) = json_request::encode(&worker_sockets::respond_locally(&node, &request).await)
    {
        return response;
    }
    peer::respond_to_peer_request(&request, |request| handle_peer_request(&node, request)).await
}

async fn handle_extension_request(node: &Node, request: extension::Request) -> Option<usize> {
    match request {
        extension::Request::Connects => Some(node.sessions.connects_in_progress()),
        // The count would lack the clients that an upgrade in place has not yet resumed.
        extension::Request::EmitReceivers { .. } if node.upgrade.is_resuming_clients() => None,
        extension::Request::EmitReceivers { ns, targets } => Some(node.chat.seats.emit_receivers(&ns, &targets).len()),
        extension::Request::AwaitBulkWriteCapacity => {
            bulk_writes::wait_for_own_capacity(node).await;
            Some(0)
        }
    }
}

async fn handle_peer_request(node: &Arc<Node>, request: PeerRequest) -> PeerResponse {
    match request {
        PeerRequest::About => node_reports::report_self(node).await,
        PeerRequest::Transport(epoch) => {
            let transport = node.sessions.clients.transport_of_session(&epoch);
            let kind = transport.map(|transport| if transport.is_websocket() { "websocket" } else { "polling" });
            PeerResponse::Transport(kind.map(str::to_owned))
        }
        PeerRequest::Drain { force } => local_actions::drain_self(node, force).await,
        PeerRequest::Undrain => local_actions::undrain_self(node).await,
        PeerRequest::HandOver { to } => local_actions::transfer_own_leadership(node, to).await,
        PeerRequest::Emit(emit) => emit.parse().map_or(PeerResponse::Unknown, |emit| emit_locally(node, emit)),
        PeerRequest::Upgrade => local_actions::upgrade_self(node).await,
        PeerRequest::Check => {
            let in_place = false;
            match local_actions::plan_own_deploy(node, in_place).await {
                PeerResponse::Plan(_) => PeerResponse::Done,
                refused => refused,
            }
        }
        PeerRequest::Plan { in_place } => local_actions::plan_own_deploy(node, in_place).await,
        PeerRequest::Events { scope, upto } => PeerResponse::Events(node.store.events().backfill_page(scope, upto)),
        PeerRequest::WebhookInFlight => PeerResponse::WebhookInFlight(!node.webhook.in_flight.is_idle()),
        PeerRequest::AwaitPlay(position) => removal_barrier::await_play(node, position).await,
        adapter_request => node.sessions.hub.handle_adapter_request(adapter_request).await,
    }
}

/// Emits to this node's sockets. Clients that an upgrade in place has not yet resumed miss the event, so in that case
/// the response omits the count and the sender reports this node as unreachable.
fn emit_locally(node: &Node, emit: EmitRequest) -> PeerResponse {
    let is_incomplete = node.upgrade.is_resuming_clients();
    let sockets = emit.send_locally(&node.chat);
    if is_incomplete { PeerResponse::Done } else { PeerResponse::Emitted { sockets } }
}

/// Sends a request to a node, which may be this one. Returns `None` if no response came in time.
pub async fn send_request_to_node(
    node: &Arc<Node>,
    id: NodeId,
    request: PeerRequest,
    timeout: Duration,
) -> Option<PeerResponse> {
    if id == node.store.node() {
        return Some(handle_peer_request(node, request).await);
    }
    peer::send_peer_request(&node.store, id, &request, timeout).await
}
