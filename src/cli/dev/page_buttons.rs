//! HTTP handlers for the buttons that the chat page shows under `moim dev`. They restart, kill or upgrade a tab's node,
//! replace all nodes, or open the dashboard.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Path, State},
    http::{HeaderMap, StatusCode, header},
    response::Redirect,
    routing::{get, post},
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::{
    cluster::DevCluster,
    node::{DevNode, READY_POLL_INTERVAL, is_node_ready},
};
use crate::cli::upgrade_at_address;

/// How long a button waits for a previously stopped node to become ready.
const PREVIOUS_NODE_READY_TIMEOUT: Duration = Duration::from_secs(20);
const STOPPED_NODE_UNREADY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct NodeControlButtons {
    cluster: Arc<DevCluster>,
    chat_page_port: u16,
}

enum NodeAction<'a> {
    Stop { trigger: &'a Notify },
    Upgrade,
}

/// The text to show on the page.
type ButtonResult = Result<String, (StatusCode, String)>;

/// Returns the routes for the buttons. The POST routes accept requests only from pages served on `port`.
pub fn dev_node_control_routes(cluster: Arc<DevCluster>, port: u16) -> Router {
    Router::new()
        .route("/dev/nodes/{name}/{action}", post(handle_node_control_button))
        .route("/dev/replace", post(handle_replace_button))
        .route("/dev/dashboard", get(redirect_to_dashboard))
        .with_state(NodeControlButtons { cluster, chat_page_port: port })
}

async fn redirect_to_dashboard(
    State(buttons): State<NodeControlButtons>,
) -> Result<Redirect, (StatusCode, &'static str)> {
    for node in buttons.cluster.nodes() {
        if is_node_ready(node.client_port).await {
            return Ok(Redirect::temporary(&format!("http://127.0.0.1:{}/", node.admin_port)));
        }
    }
    Err((StatusCode::SERVICE_UNAVAILABLE, "no node is ready; reload this page in a moment"))
}

async fn handle_replace_button(State(buttons): State<NodeControlButtons>, headers: HeaderMap) -> ButtonResult {
    check_origin(&headers, buttons.chat_page_port)?;
    buttons.cluster.replace_all_nodes().await.map_err(|why| (StatusCode::CONFLICT, why))
}

async fn handle_node_control_button(
    State(buttons): State<NodeControlButtons>,
    Path((name, action)): Path<(String, String)>,
    headers: HeaderMap,
) -> ButtonResult {
    let error = |status, why: &str| Err((status, why.to_owned()));
    check_origin(&headers, buttons.chat_page_port)?;
    let _guard = buttons.cluster.lock().await;
    let nodes = buttons.cluster.nodes();
    let Some(node) = nodes.iter().find(|node| node.name == name) else {
        return error(StatusCode::NOT_FOUND, "there is no such node");
    };
    let action = match action.as_str() {
        "restart" => NodeAction::Stop { trigger: &node.stop.graceful },
        "kill" => NodeAction::Stop { trigger: &node.stop.kill },
        "upgrade" => NodeAction::Upgrade,
        _ => return error(StatusCode::NOT_FOUND, "restart, kill or upgrade?"),
    };

    let all_ready = async {
        for node in &nodes {
            wait_for_readiness(node, Readiness::Ready).await;
        }
    };
    if timeout(PREVIOUS_NODE_READY_TIMEOUT, all_ready).await.is_err() {
        return error(StatusCode::SERVICE_UNAVAILABLE, "another node is not back yet; its log says why");
    }

    match action {
        NodeAction::Stop { trigger } => {
            trigger.notify_waiters();
            // Keep the lock until the node is unready, so that the next button press waits for it to return.
            _ = timeout(STOPPED_NODE_UNREADY_TIMEOUT, wait_for_readiness(node, Readiness::Unready)).await;
            Ok(String::new())
        }
        NodeAction::Upgrade => {
            let upgraded = upgrade_at_address(format!("127.0.0.1:{}", node.admin_port)).await;
            upgraded.map_err(|failure| (StatusCode::CONFLICT, failure.to_string()))
        }
    }
}

#[derive(PartialEq)]
enum Readiness {
    Ready,
    Unready,
}

async fn wait_for_readiness(node: &DevNode, expected: Readiness) {
    let should_be_ready = expected == Readiness::Ready;
    while is_node_ready(node.client_port).await != should_be_ready {
        sleep(READY_POLL_INTERVAL).await;
    }
}

/// Checks that the request comes from the chat page, using the `Origin` header that browsers send with every POST.
/// Other sites are refused, as are other host names that resolve to this machine.
fn check_origin(headers: &HeaderMap, port: u16) -> Result<(), (StatusCode, String)> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let host = text(header::HOST);
    let is_own_host = ["127.0.0.1", "localhost"].iter().any(|name| host == format!("{name}:{port}"));
    if is_own_host && text(header::ORIGIN).strip_prefix("http://") == Some(host) {
        return Ok(());
    }
    Err((StatusCode::FORBIDDEN, "only the chat page of this moim dev may send this request".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_from_the_chat_page_are_accepted() {
        let is_accepted = |origin: &'static str, host: &'static str| {
            let headers = [(header::ORIGIN, origin), (header::HOST, host)];
            let headers = headers.into_iter().filter(|(_, value)| !value.is_empty());
            check_origin(&headers.map(|(name, value)| (name, value.parse().expect("a value"))).collect(), 3000).is_ok()
        };
        assert!(is_accepted("http://127.0.0.1:3000", "127.0.0.1:3000"));
        assert!(is_accepted("http://localhost:3000", "localhost:3000"));
        for (origin, host) in [
            ("", "127.0.0.1:3000"),
            ("null", "127.0.0.1:3000"),
            ("https://moim.example", "127.0.0.1:3000"),
            ("http://127.0.0.1:8080", "127.0.0.1:3000"),
            ("http://moim.example:3000", "moim.example:3000"),
            ("http://localhost:3000", "127.0.0.1:3000"),
        ] {
            assert!(!is_accepted(origin, host), "{origin} at {host}");
        }
    }
}
