//! A draining node releases the clients that it proxies. The nodes of their sessions close them as in a drain.

use std::iter;

use axum::body::Body;
use futures_util::stream::{self, StreamExt};
use http::{Method, Response};
use tokio::time::{Instant, sleep_until, timeout};

use super::{ProxiedRequest, ProxiedTrafficKind, Proxy};
use crate::client::{Transport, transport::connection::GRACEFUL_CLOSE_TIMEOUT};

/// Largest number of proxied polls that a draining node releases at the same time.
const CONCURRENT_POLL_RELEASES_MAX: usize = 16;

impl Proxy {
    /// Releases everything that this node proxies, because this node is draining. Polls end with a noop, and the
    /// clients poll again through another node. WebSockets are closed by the nodes of their sessions as in a drain, one
    /// at each of the `close_times`.
    pub async fn drain(&self, close_times: impl Iterator<Item = Instant>) {
        self.release_matching_clients(|_| true, close_times).await;
    }

    /// The same as [`drain`](Self::drain), at once, for all but the WebSockets that an upgrade in place can keep.
    pub(crate) async fn drain_non_inheritable(&self) {
        self.release_matching_clients(
            |kind| kind != ProxiedTrafficKind::PlainWebSocket,
            iter::repeat_with(Instant::now),
        )
        .await;
    }

    async fn release_matching_clients(
        &self,
        matches: impl Fn(ProxiedTrafficKind) -> bool,
        close_times: impl Iterator<Item = Instant>,
    ) {
        let all: Vec<ProxiedRequest> =
            self.0.in_flight.lock().values().filter(|each| matches(each.kind)).cloned().collect();
        let (polls, websockets): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|each| each.kind == ProxiedTrafficKind::Request);
        stream::iter(polls)
            .for_each_concurrent(CONCURRENT_POLL_RELEASES_MAX, |in_flight| async move {
                self.request_client_release(in_flight.target_node, &in_flight.id).await
            })
            .await;
        for (in_flight, close_time) in websockets.into_iter().zip(close_times) {
            sleep_until(close_time).await;
            let proxy = self.clone();
            self.0.tasks.spawn(async move { proxy.request_client_release(in_flight.target_node, &in_flight.id).await });
        }
    }

    /// Requests that the node `to` releases the client of its session `id`.
    pub(crate) async fn request_client_release(&self, to: u64, id: &str) {
        let request = self.send_control(Method::DELETE, to, id);
        // A client that is not released is cut when this node stops, and recovers then.
        if let Ok(Err(why)) = timeout(GRACEFUL_CLOSE_TIMEOUT * 2, request).await {
            tracing::debug!("a proxied connection could not be closed: {why}");
        }
    }

    /// Releases a client at the request of the node that proxies it: see [`drain`](Self::drain).
    pub(in crate::client) async fn handle_release(&self, transport: Transport) -> Response<Body> {
        match transport.is_websocket() {
            // The draining node repeats its request until it proxies nothing any more, but a client is closed only
            // once.
            true if transport.begin_proxy_drain() => {
                // This is a task, because the client's handlers may take longer than the other node waits for the
                // response.
                let close =
                    self.0.stop.clone().run_until_cancelled_owned((self.0.callbacks.close_transport)(transport));
                _ = self.0.tasks.spawn(close).await;
            }
            true => {}
            false => transport.end_poll_with_noop(),
        }
        Response::new(Body::empty())
    }
}
