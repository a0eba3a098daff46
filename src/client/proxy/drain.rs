//! Releases the clients that a draining node proxies, by asking their sessions' nodes to close them as in a drain.

use axum::body::Body;
use futures_util::stream::{self, StreamExt};
use http::{Method, Response};
use tokio::time::{Instant, sleep_until, timeout};

use super::{ProxiedRequest, ProxiedTrafficKind, Proxy};
use crate::client::{Transport, transport::connection::GRACEFUL_CLOSE_TIMEOUT};

/// How many proxied polls a draining node releases concurrently.
const CONCURRENT_POLL_RELEASES_MAX: usize = 16;

/// A WebSocket that this node proxies, or has proxied.
pub(crate) struct ProxiedWebSocket {
    proxy: Proxy,
    key: u64,
    request: ProxiedRequest,
}

impl ProxiedWebSocket {
    pub fn is_closed(&self) -> bool {
        !self.proxy.0.in_flight.lock().contains_key(&self.key)
    }

    /// Asks the session's node to close this WebSocket as in a drain.
    pub fn release(self) {
        let Self { proxy, request, .. } = self;
        let tasks = proxy.0.tasks.clone();
        tasks.spawn(async move { proxy.request_client_release(request.target_node, &request.id).await });
    }
}

impl Proxy {
    /// Releases all that this draining node proxies: polls immediately, and one WebSocket at each of the `close_times`.
    pub async fn drain(&self, close_times: impl Iterator<Item = Instant>) {
        self.release_polls().await;
        for (websocket, close_time) in self.websockets().into_iter().zip(close_times) {
            sleep_until(close_time).await;
            websocket.release();
        }
    }

    /// Like [`drain`](Self::drain), but immediate, and spares the WebSockets that can survive an upgrade in place.
    pub(crate) async fn drain_non_inheritable(&self) {
        self.release_polls().await;
        for websocket in self.websockets() {
            if websocket.request.kind == ProxiedTrafficKind::TlsWebSocket {
                websocket.release();
            }
        }
    }

    pub(crate) fn websockets(&self) -> Vec<ProxiedWebSocket> {
        let in_flight = self.0.in_flight.lock();
        let websockets = in_flight.iter().filter(|(_, request)| request.kind != ProxiedTrafficKind::Request);
        websockets
            .map(|(key, request)| ProxiedWebSocket { proxy: self.clone(), key: *key, request: request.clone() })
            .collect()
    }

    /// Ends each proxied poll with a noop. Its client polls again through another node.
    pub(crate) async fn release_polls(&self) {
        let is_poll = |request: &&ProxiedRequest| request.kind == ProxiedTrafficKind::Request;
        let polls: Vec<_> = self.0.in_flight.lock().values().filter(is_poll).cloned().collect();
        stream::iter(polls)
            .for_each_concurrent(CONCURRENT_POLL_RELEASES_MAX, |poll| async move {
                self.request_client_release(poll.target_node, &poll.id).await
            })
            .await;
    }

    /// Asks node `to` to release the client of session `id`.
    pub(crate) async fn request_client_release(&self, to: u64, id: &str) {
        let request = self.send_control(Method::DELETE, to, id);
        // A client that is not released is cut when this node stops, and recovers then.
        if let Ok(Err(why)) = timeout(GRACEFUL_CLOSE_TIMEOUT * 2, request).await {
            tracing::debug!("a proxied connection could not be closed: {why}");
        }
    }

    /// Releases a client at the request of the node that proxies it: see [`drain`](Self::drain).
    pub(in crate::client) fn handle_release(&self, transport: Transport) -> Response<Body> {
        if !transport.is_websocket() {
            transport.end_poll_with_noop();
            return Response::new(Body::empty());
        }
        // The draining node repeats its request until it proxies nothing, but a client is closed only once.
        if transport.begin_proxy_drain() {
            // The response does not wait for the close, because each request in flight occupies a tunnel.
            let close = self.0.stop.clone().run_until_cancelled_owned((self.0.close_transport)(transport));
            self.0.tasks.spawn(close);
        }
        Response::new(Body::empty())
    }
}
