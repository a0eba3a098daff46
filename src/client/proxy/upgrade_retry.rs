//! Retries requests for a node during its upgrade in place. They wait here until their session accepts requests again.
//!
//! Invariant: a request is retried only after its node has responded with [`NODE_UPGRADING_HTTP_STATUS`]. A request that has failed
//! in any other way may have taken effect. So the proxy first waits with an idempotent request, which has no effect.
//!
//! The cluster declares the node down if its successor is slow to start. The proxy waits all the same, because the
//! successor still takes the sessions over.

use std::{net::SocketAddr, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use moim_raft::net::TUNNEL_RESUME_TIMEOUT;
use tokio::time::{sleep, timeout};

use super::{ProxiedRequest, ProxiedTrafficKind, Proxy};

/// Status for another node: the request was not executed, because its session is moving to the successor.
pub(in crate::client) const NODE_UPGRADING_HTTP_STATUS: StatusCode = StatusCode::TOO_EARLY;

/// Delay before a wait request is retried, after the predecessor's exit has ended it.
const SESSION_WAIT_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Largest number of times that one request is sent. It meets one upgrade, or two that follow each other at once.
const FORWARD_ATTEMPTS_MAX: usize = 3;

pub(super) type IsNodeUpgradingFn = Box<dyn Fn(u64) -> bool + Send + Sync>;

impl Proxy {
    /// Sets the function that checks whether a node has just announced its upgrade in place.
    pub(crate) fn with_upgrade_check(self, is_upgrading: impl Fn(u64) -> bool + Send + Sync + 'static) -> Self {
        self.0.is_upgrading.get_or_init(|| Box::new(is_upgrading));
        self
    }

    pub(super) fn is_upgrading(&self, node: u64) -> bool {
        self.0.is_upgrading.get().is_some_and(|is_upgrading| is_upgrading(node))
    }

    /// Forwards a request to the node `to` as soon as the session `id` accepts it, and returns the response.
    pub(super) async fn forward_with_retry(
        &self,
        to: u64,
        id: &str,
        request: Request<Full<Bytes>>,
        client: SocketAddr,
    ) -> Result<Response<Body>, axum::BoxError> {
        let mut has_to_wait = self.is_upgrading(to);
        for _ in 0..FORWARD_ATTEMPTS_MAX {
            let in_flight = self.register_in_flight(ProxiedRequest {
                target_node: to,
                id: id.to_owned(),
                kind: ProxiedTrafficKind::Request,
            });
            if has_to_wait {
                let waited = in_flight
                    .watch_ended
                    .run_until_cancelled(timeout(TUNNEL_RESUME_TIMEOUT, self.wait_for_session(to, id)))
                    .await;
                waited.ok_or("its node does not respond")??;
            }
            let response = self.forward_once(in_flight, request.clone(), client).await?;
            if response.status() != NODE_UPGRADING_HTTP_STATUS {
                return Ok(response);
            }
            has_to_wait = true;
        }
        Err("its node keeps being upgraded".into())
    }

    /// Waits until the session accepts requests, or has ended.
    async fn wait_for_session(&self, to: u64, id: &str) {
        while self.send_control(Method::HEAD, to, id).await.is_err() {
            sleep(SESSION_WAIT_RETRY_DELAY).await;
        }
    }
}
