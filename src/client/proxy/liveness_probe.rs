//! Probes each node that this one proxies to, to detect a hung or partitioned node or a link that drops large packets.

use std::time::Duration;

use http::Request;
use http_body_util::Full;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Proxy;

const PROXY_PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROXY_PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// A node counts as gone after this many consecutive failed probes. It is two because a busy machine was seen to miss
/// one. A hung node is noticed within four seconds.
const PROXY_FAILED_PROBES_MAX: u32 = 2;
/// The same limit for a node that is merely busy, as in a reconnect storm. It amounts to half a minute.
const PROXY_BUSY_PROBES_MAX: u32 = 8;
/// Pads a probe so that it fills a packet at the usual MTU.
const PROXY_PROBE_PADDING_BYTES: usize = 1500;

enum ProbeResult {
    Alive,
    /// The node's store responds, but its client port does not.
    Busy,
    Failed,
}

impl Proxy {
    /// Sets the function that checks whether a node's store is responding.
    pub(crate) fn with_store_check(self, responds: impl Fn(u64) -> bool + Send + Sync + 'static) -> Self {
        self.0.store_responds.get_or_init(|| Box::new(responds));
        self
    }

    /// Probes a node until `watch_ended` is cancelled, and cancels that token itself if the node does not respond. A
    /// node need not respond during its upgrade in place.
    pub(super) async fn watch_node_liveness(self, node: u64, watch_ended: CancellationToken) {
        let mut failed_probes = 0;
        let mut busy_probes = 0;
        while watch_ended.run_until_cancelled(sleep(PROXY_PROBE_INTERVAL)).await.is_some() {
            let result = self.probe(node).await;
            if self.is_upgrading(node) {
                tracing::debug!("ignoring a liveness probe of a node that is upgrading in place");
                failed_probes = 0;
                busy_probes = 0;
                continue;
            }
            match result {
                ProbeResult::Alive => {
                    failed_probes = 0;
                    busy_probes = 0;
                }
                ProbeResult::Busy => busy_probes += 1,
                ProbeResult::Failed => failed_probes += 1,
            }
            let is_gone =
                failed_probes == PROXY_FAILED_PROBES_MAX || busy_probes == PROXY_BUSY_PROBES_MAX || self.is_down(node);
            let mut watched = self.0.watched.lock();
            if is_gone && !watch_ended.is_cancelled() {
                tracing::info!(
                    node = %format_args!("{node:016x}"),
                    "a node does not respond. Connections that this node proxies to it are closed"
                );
                watched.remove(&node);
                watch_ended.cancel();
                return;
            }
        }
    }

    /// Sends a large request. If that times out although the node's store responds, sends a small and a large one
    /// together, to tell a bad link from high load.
    async fn probe(&self, node: u64) -> ProbeResult {
        let large = || self.is_live(node, PROXY_PROBE_PADDING_BYTES);
        if large().await {
            return ProbeResult::Alive;
        }
        if !self.0.store_responds.get().is_some_and(|responds| responds(node)) {
            return ProbeResult::Failed;
        }
        let small = || self.is_live(node, 0);
        let (large_passed, small_passed) = tokio::join!(large(), small());
        if large_passed {
            ProbeResult::Alive
        } else if small_passed {
            // The link drops large packets.
            ProbeResult::Failed
        } else {
            ProbeResult::Busy
        }
    }

    async fn is_live(&self, node: u64, padding: usize) -> bool {
        let request = Request::get("/livez").header("x-moim-padding", "0".repeat(padding)).body(Full::default());
        let exchange = async { self.send_and_discard_response(node, request?).await };
        matches!(timeout(PROXY_PROBE_TIMEOUT, exchange).await, Ok(Ok(())))
    }
}
