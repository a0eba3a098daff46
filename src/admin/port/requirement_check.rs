//! Responds with 503 if the node does not meet the route's [requirement](crate::admin::common::requirement).

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{MatchedPath, Request, State},
    middleware::Next,
    response::Response,
};
use tokio::time::sleep;

use crate::{
    admin::{
        api_description::route::Route,
        common::{request_response::AdminFailure, requirement::Requirement},
        routes,
    },
    auth::operators::Role,
    node::Node,
};

/// Until the process is this old, a request waits for its requirement, because most starts take only a moment. This is
/// shorter than the CLI's timeout. After an upgrade in place, a request also waits until the clients are resumed.
const STARTUP_GRACE: Duration = Duration::from_secs(2);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub async fn enforce_requirement(
    State(node): State<Arc<Node>>,
    path: MatchedPath,
    request: Request,
    next: Next,
) -> Result<Response, AdminFailure> {
    if let Some(route) = routes::find_admin_route(request.method(), path.as_str()) {
        while let Err(unmet) = current_requirement(route, &node).check(&node) {
            let is_starting = node.started_at.elapsed() < STARTUP_GRACE || node.upgrade.is_resuming_clients();
            if !is_starting || node.sessions.stopping.is_cancelled() {
                return Err(unmet);
            }
            sleep(STARTUP_POLL_INTERVAL).await;
        }
    }
    Ok(next.run(request).await)
}

/// A backend's change also waits for the node to start. Before that, it would either fail without saying that it is
/// safe to retry, or be committed before the node has declared its webhook. These routes do not always need
/// [`Requirement::Service`], because that would refuse them while an upgrade in place resumes its clients.
fn current_requirement(route: &Route, node: &Node) -> Requirement {
    let is_early_change = route.role == Some(Role::Backend) && !node.health.was_ever_ready();
    if is_early_change { route.requirement.max(Requirement::Service) } else { route.requirement }
}
