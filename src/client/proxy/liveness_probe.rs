//! Liveness probes of the nodes to which something is in flight. They detect a node that hangs or is cut off.

use std::time::Duration;

use http::Request;
use http_body_util::Full;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Proxy;

/// Interval between two probes of a node while something is in flight to it.
const PROXY_PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of one probe.
const PROXY_PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// Number of failed probes in a row after which a node counts as gone. Two, because a busy machine was seen to miss
/// one. A node that hangs is noticed within four seconds.
const PROXY_FAILED_PROBES_MAX: u32 = 2;

impl Proxy {
    /// Probes a node until `watch_ended` is cancelled, and cancels that token itself if the node does not respond. A
    /// node need not respond during its upgrade in place.
    pub(super) async fn watch_node_liveness(self, node: u64, watch_ended: CancellationToken) {
        let mut misses = 0;
        while watch_ended.run_until_cancelled(sleep(PROXY_PROBE_INTERVAL)).await.is_some() {
            let is_alive = matches!(timeout(PROXY_PROBE_TIMEOUT, self.probe(node)).await, Ok(Ok(())));
            if self.is_upgrading(node) {
                misses = 0;
                continue;
            }
            misses = if is_alive { 0 } else { misses + 1 };
            let gone = misses == PROXY_FAILED_PROBES_MAX || !(self.0.callbacks.is_up)(node);
            let mut watched = self.0.watched.lock();
            if gone && !watch_ended.is_cancelled() {
                tracing::info!(
                    node = %format_args!("{node:016x}"),
                    "a node does not respond. Connections that this node proxies to it are closed"
                );
                watched.remove(&node);
                return watch_ended.cancel();
            }
        }
    }

    async fn probe(&self, node: u64) -> Result<(), axum::BoxError> {
        self.send_and_discard_response(node, Request::get("/livez").body(Full::default())?).await
    }
}
