//! Responds with 503 if the node does not meet the route's [requirement](crate::admin::common::requirement).

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{MatchedPath, Request, State},
    middleware::Next,
    response::Response,
};
use tokio::time::sleep;

use crate::{
    admin::{common::request_response::AdminFailure, routes},
    node::Node,
};

/// Until the process is this old, a request waits for its requirement, because most starts take only a moment. This is
/// shorter than the CLI's timeout.
const STARTUP_GRACE: Duration = Duration::from_secs(2);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub async fn enforce_requirement(
    State(node): State<Arc<Node>>,
    path: MatchedPath,
    request: Request,
    next: Next,
) -> Result<Response, AdminFailure> {
    if let Some(route) = routes::find_admin_route(request.method(), path.as_str()) {
        while let Err(unmet) = route.requirement.check(&node) {
            if node.started_at.elapsed() >= STARTUP_GRACE {
                return Err(unmet);
            }
            sleep(STARTUP_POLL_INTERVAL).await;
        }
    }
    Ok(next.run(request).await)
}
