//! `POST /v1/sids/{sid}/disconnect`: disconnects a worker's socket, or cuts the connection of any session.

use std::sync::Arc;

use axum::extract::State;
use moim_raft::{
    command::{Command, Sid},
    state::Session,
};

use super::user_actions::DisconnectUserRequest;
use crate::{
    admin::{
        common::{
            mutation_helpers::{EmptyResponseData, JsonBody, MutationResponse, change_refused_error},
            request_response::{AdminFailure, PathNameExtractor},
        },
        peers::{removal_barrier::propose_removal, worker_sockets::Routers},
    },
    node::Node,
    session::owner::Owner,
    workers::operator_request::OperatorRequest,
};

/// By default, disconnects the socket for good, like `socket.disconnect()`; only worker sockets allow this. With
/// `reconnect: true`, only cuts the connection, so that the client reconnects.
pub async fn disconnect_socket(
    State(node): State<Arc<Node>>,
    PathNameExtractor(text): PathNameExtractor,
    JsonBody(DisconnectUserRequest { reconnect }): JsonBody<DisconnectUserRequest>,
) -> Result<MutationResponse, AdminFailure> {
    let not_found = || AdminFailure::not_found("there is no such sid");
    let sid = Sid::parse(&text).ok_or_else(not_found)?;
    let session = node.store.read(|state| state.session(&sid));
    let is_chat_session = |session: &Session| !node.workers.serves(session.ns.as_str());
    if !reconnect && session.as_ref().is_some_and(is_chat_session) {
        return Err(change_refused_error(
            "this session belongs to a user of the chat; set \"reconnect\": true, or disconnect the user",
        ));
    }

    let by_routers = disconnect_worker_socket(&node, sid, reconnect).await;
    let was_found = by_routers.as_ref().is_ok_and(|count| *count > 0);
    if !was_found {
        let Some(session) = session else { return Err(by_routers.err().unwrap_or_else(not_found)) };
        // No worker router had the socket: the client is away, on an unreachable node, or a chat client. The log
        // reaches all of these. A worker socket's user is its sid, so disconnecting that user affects only this socket.
        let command =
            if reconnect { Command::Lost(vec![session.epoch()]) } else { Command::Disconnect { user: session.user } };
        propose_removal(&node, command).await?;
    }
    Ok(MutationResponse::new(EmptyResponseData {}).with_audit_detail(format!("reconnect: {reconnect}")))
}

/// Asks every node to disconnect this socket, and returns how many were found. Fails if none was found and a node did
/// not respond.
pub(super) async fn disconnect_worker_socket(
    node: &Arc<Node>,
    sid: Sid,
    reconnect: bool,
) -> Result<usize, AdminFailure> {
    let mut routers = Routers::all(node);
    let disconnected: usize =
        routers.request::<usize>(&OperatorRequest::Disconnect { sid, reconnect }).await.iter().sum();
    let unreachable = routers.unreachable().join(", ");
    if disconnected > 0 || unreachable.is_empty() {
        return Ok(disconnected);
    }
    Err(AdminFailure::service_unavailable(format!("the socket may be on a node that did not respond: {unreachable}")))
}
