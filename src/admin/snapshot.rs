//! `POST /v1/snapshot`: writes a snapshot of the state on the node that receives the request.

use std::sync::Arc;

use axum::extract::State;
use schemars::JsonSchema;
use serde::Serialize;

use super::{mutation::Done, request_response::AdminFailure};
use crate::node::Node;

#[derive(Serialize, JsonSchema)]
pub struct Snapshot {
    /// Last log index that the snapshot includes.
    index: u64,
    /// Size of its file.
    bytes: u64,
}

pub async fn take_snapshot(State(node): State<Arc<Node>>) -> Result<Done<Snapshot>, AdminFailure> {
    let (index, bytes) = node.store.snapshot().await.map_err(|e| AdminFailure::unavailable(e.why()))?;
    Ok(Done::new(Snapshot { index, bytes }))
}
