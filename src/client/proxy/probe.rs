//! Probes of the nodes to which something is on its way. They find a node that hangs or is cut off.

use std::time::Duration;

use http::Request;
use http_body_util::Full;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Relay;

/// Pause between two probes of a node while something is on its way to it.
const PROBE_EVERY: Duration = Duration::from_millis(500);
/// Time limit of one probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// Number of failed probes in a row after which a node counts as gone. Two, because a busy machine was seen to miss
/// one. A node that hangs is noticed within four seconds.
const MISSES_MAX: u32 = 2;

impl Relay {
    /// Probes a node until `over` is cancelled. Cancels `over` itself if the node does not answer. A node whose process is
    /// being replaced need not answer.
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
                    "a node does not answer. Connections that pass through this node to it are closed"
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
