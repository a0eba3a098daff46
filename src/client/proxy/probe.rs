//! Liveness probes of the nodes to which something is in flight. They detect a node that hangs or is cut off.

use std::time::Duration;

use http::Request;
use http_body_util::Full;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Relay;

/// Interval between two probes of a node while something is in flight to it.
const PROBE_EVERY: Duration = Duration::from_millis(500);
/// Timeout of one probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// Number of failed probes in a row after which a node counts as gone. Two, because a busy machine was seen to miss
/// one. A node that hangs is noticed within four seconds.
const MISSES_MAX: u32 = 2;

impl Relay {
    /// Probes a node until `watch_ended` is cancelled, and cancels that token itself if the node does not respond. A
    /// node need not respond during its upgrade in place.
    pub(super) async fn watch(self, node: u64, over: CancellationToken) {
        let mut misses = 0;
        while over.run_until_cancelled(sleep(PROBE_EVERY)).await.is_some() {
            let lives = matches!(timeout(PROBE_TIMEOUT, self.probe(node)).await, Ok(Ok(())));
            if self.is_replaced(node) {
                misses = 0;
                continue;
            }
            misses = if lives { 0 } else { misses + 1 };
            let gone = misses == MISSES_MAX || !(self.0.others.is_up)(node);
            let mut watched = self.0.watched.lock();
            if gone && !over.is_cancelled() {
                tracing::info!(
                    node = %format_args!("{node:016x}"),
                    "a node does not respond. Connections that this node proxies to it are closed"
                );
                watched.remove(&node);
                return over.cancel();
            }
        }
    }

    async fn probe(&self, node: u64) -> Result<(), axum::BoxError> {
        self.send(node, Request::get("/livez").body(Full::default())?).await
    }
}
