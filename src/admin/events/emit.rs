//! `POST /v1/emit`: sends an event to sockets on all nodes.

use std::sync::Arc;

use axum::extract::State;
use moim_raft::{command::Command, level};

use crate::{
    admin::{
        common::{
            mutation_helpers::{BodyWithExample, JsonBody, MutationResponse, propose_and_await_play},
            request_response::{AdminFailure, require_chat_namespace},
        },
        peers::{removal_barrier::wait_for_other_nodes, worker_sockets::Routers},
    },
    chat::external::emit::{EmitRequest, EmitResponse},
    node::Node,
    workers::operator_request::{OperatorRequest, WorkerEmit},
};

/// Maximum size of the request body. A socket's queue could not hold more anyway.
pub const EMIT_BODY_BYTES_MAX: usize = 1 << 20;

impl BodyWithExample for EmitRequest {
    const EXAMPLE: &'static str = r#"{ "rooms": ["lobby"], "event": "notice", "args": [{ "in": 60 }] }"#;
}

/// `POST /v1/emit`: returns how many sockets the event was sent to, and which nodes did not respond.
pub async fn emit_event(
    State(node): State<Arc<Node>>,
    JsonBody(emit): JsonBody<EmitRequest>,
) -> Result<MutationResponse<EmitResponse>, AdminFailure> {
    if let Some(routers) = Routers::of_namespace(&node, emit.ns()) {
        return Ok(MutationResponse::new(emit_to_workers_sockets(&node, routers, emit.for_workers()?).await?));
    }
    emit.check()?;
    require_chat_namespace(&node, emit.ns())?;
    Ok(MutationResponse::new(emit.send(&node.chat).await?))
}

/// With recovery, the event passes through the log like a worker's broadcast.
async fn emit_to_workers_sockets(
    node: &Node,
    mut routers: Routers,
    emit: WorkerEmit,
) -> Result<EmitResponse, AdminFailure> {
    let is_stored =
        !emit.volatile && node.store.cluster_supports(level::STORED_EMITS) && node.workers.has_recovery(&emit.ns);
    let command = is_stored.then(|| Command::Broadcast {
        ns: emit.ns.clone(),
        broadcast: Box::new(emit.to_broadcast()),
        keep_ms: node.sessions.hub.retention_ms(),
    });
    // Either request first waits for the workers' earlier joins.
    let request = if is_stored { OperatorRequest::CountReceivers(emit) } else { OperatorRequest::Emit(emit) };
    let sockets = routers.request::<usize>(&request).await.iter().sum();
    if let Some(command) = command {
        wait_for_other_nodes(node, propose_and_await_play(node, command).await?.position).await;
    }
    Ok(EmitResponse { sockets, unreachable: routers.unreachable() })
}
