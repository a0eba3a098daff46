//! `POST /v1/snapshot`: writes a snapshot of the state on the node that receives the request.

use std::sync::Arc;

use axum::extract::State;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    admin::common::{long_running::LongRunning, mutation_helpers::MutationResponse, request_response::AdminFailure},
    node::Node,
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Snapshot")]
pub struct TakeSnapshotResponse {
    /// Last log index that the snapshot includes.
    index: u64,
    /// Size of the snapshot file.
    bytes: u64,
}

pub async fn take_snapshot(
    State(node): State<Arc<Node>>,
    LongRunning(operation): LongRunning,
) -> Result<MutationResponse<TakeSnapshotResponse>, AdminFailure> {
    operation.set_progress("writing a snapshot");
    let (index, bytes) = node.store.snapshot().await.map_err(|e| AdminFailure::service_unavailable(e.why()))?;
    Ok(MutationResponse::new(TakeSnapshotResponse { index, bytes }))
}
