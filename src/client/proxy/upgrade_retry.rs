//! Holds and retries requests for a node that is upgrading in place, until their session accepts requests again.
//!
//! Invariant: a request is retried only if its node responded with [`NODE_UPGRADING_HTTP_STATUS`], because after any
//! other failure it may have taken effect. The proxy therefore waits with a separate request that has no effect, and
//! then sends the real one.
//!
//! The cluster declares the node down if its successor is slow to start. The proxy keeps waiting, because the successor
//! will still take the sessions over.

use std::{net::SocketAddr, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use moim_raft::net::TUNNEL_RESUME_TIMEOUT;
use tokio::time::{sleep, timeout};

use super::{ProxiedRequest, ProxiedTrafficKind, Proxy};

/// Tells the proxying node that a request was not executed, because its session is moving to the successor.
pub(in crate::client) const NODE_UPGRADING_HTTP_STATUS: StatusCode = StatusCode::TOO_EARLY;

/// Delay before retrying a wait request that the predecessor's exit interrupted.
const SESSION_WAIT_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Enough for a request that runs into two upgrades in quick succession.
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
                let session_ready = timeout(TUNNEL_RESUME_TIMEOUT, self.wait_for_session(to, id));
                let Some(in_time) = in_flight.watch_ended.run_until_cancelled(session_ready).await else {
                    return Err("its node does not respond".into());
                };
                in_time?;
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
