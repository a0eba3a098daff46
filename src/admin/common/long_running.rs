//! The extractor that makes a request a long-running [operation](crate::node::operations).

use std::sync::Arc;

use axum::extract::FromRequestParts;
use http::request::Parts;

use super::request_response::AdminFailure;
use crate::node::{Node, operations::Operation};

/// Lists the request in `GET /v1/operations` until it is dropped. A stopping node refuses it, as it might not finish.
pub struct LongRunning(pub Arc<Operation>);

impl FromRequestParts<Arc<Node>> for LongRunning {
    type Rejection = AdminFailure;

    async fn from_request_parts(parts: &mut Parts, node: &Arc<Node>) -> Result<Self, AdminFailure> {
        if node.sessions.told_to_stop.is_cancelled() {
            return Err(AdminFailure::node_stopping());
        }
        let target = parts.uri.path_and_query().map_or("", |target| target.as_str());
        Ok(Self(node.operations.begin(format!("{} {target}", parts.method))))
    }
}
