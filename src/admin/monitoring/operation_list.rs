//! `GET /v1/operations`: the progress of this node's long-running [operations](crate::node::operations).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::admin::common::request_response::{AdminReadRequest, AdminReadResponse};

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct OperationList {
    /// Oldest first.
    pub operations: Vec<RunningOperation>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RunningOperation {
    /// The request's method, path and query. Identical requests are listed once.
    pub request: String,
    /// The operation's age, in milliseconds.
    pub ms: u64,
    /// A description for people. Its wording may change.
    pub progress: String,
}

pub async fn list_operations(read: AdminReadRequest) -> AdminReadResponse<OperationList> {
    let operations = read.node.operations.running().into_iter().map(|operation| RunningOperation {
        request: operation.request.clone(),
        ms: operation.began.elapsed().as_millis() as u64,
        progress: operation.progress(),
    });
    read.response_at_current_index(OperationList { operations: operations.collect() })
}
