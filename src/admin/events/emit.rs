//! `POST /v1/emit`: sends an event to sockets on all nodes. The event is not stored.

use std::sync::Arc;

use axum::extract::State;

use crate::{
    admin::{
        common::{
            mutation_helpers::{BodyWithExample, JsonBody, MutationResponse},
            request_response::{AdminFailure, require_chat_namespace},
        },
        peers::worker_sockets::Routers,
    },
    chat::external::emit::{EmitRequest, EmitResponse},
    node::Node,
    workers::operator_request::OperatorRequest,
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
    if let Some(mut worker_routers) = Routers::of_namespace(&node, emit.ns()) {
        let sockets_per_node = worker_routers.request::<usize>(&OperatorRequest::Emit(emit.for_workers()?)).await;
        let sockets = sockets_per_node.iter().sum();
        return Ok(MutationResponse::new(EmitResponse { sockets, unreachable: worker_routers.unreachable() }));
    }
    // `send` checks too, but an invalid request must be refused before its namespace is checked.
    emit.check()?;
    require_chat_namespace(&node, emit.ns())?;
    Ok(MutationResponse::new(emit.send(&node.chat).await?))
}
