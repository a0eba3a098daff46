//! Responds to health probes, and rejects clients that the node cannot admit right now.

use std::{net::IpAddr, sync::Arc};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, Uri, header::RETRY_AFTER};

use super::balancer_probes::BalancerProbes;
use crate::client::{
    address::TrustedProxies,
    library_quirks::needs_http_rejection,
    request::{
        ProxiedMarker, RejectedHandshakeMarker, is_engineio_path, is_handshake_at_other_path, is_websocket_handshake,
        opens_session,
    },
};

/// A health check. Its error is a one-word reason.
pub type HealthCheckFn = Arc<dyn Fn() -> Result<(), &'static str> + Send + Sync>;

/// The node's health checks, as used by the client port.
#[derive(Clone)]
pub struct AdmissionGate {
    /// Succeeds if a new Engine.IO session may be opened. Fails while the node is starting or has no quorum. An
    /// existing session may still be upgraded, except through a draining node whose balancer retries.
    pub admit: HealthCheckFn,
    /// `GET /readyz`: succeeds if a balancer should send clients.
    pub ready: HealthCheckFn,
    /// `GET /livez`: succeeds unless the node should be restarted or replaced.
    pub live: HealthCheckFn,
    /// True for a connection beyond the node's capacity. It gets one request, and only a liveness probe can succeed.
    pub is_full: bool,
    pub balancers: BalancerProbes,
}

/// The reason that a draining node gives for rejecting clients.
const DRAINING: &str = "draining";

pub(crate) const HEALTH_PROBE_PATHS: [&str; 2] = ["/livez", "/readyz"];

pub(super) fn is_health_probe(uri: &Uri) -> bool {
    HEALTH_PROBE_PATHS.contains(&uri.path())
}

impl AdmissionGate {
    /// Answers health probes, and requests that may not open a session now. Returns `None` to let the request through.
    pub(super) fn respond_to_probe_or_reject<B>(
        &self,
        request: &mut Request<B>,
        from: IpAddr,
        proxies: &TrustedProxies,
    ) -> Option<Response<Body>> {
        let path = request.uri().path();
        if path == "/livez" {
            return Some(health_response((self.live)(), "live"));
        }
        if self.is_full {
            return Some(unavailable_response("full"));
        }
        if path == "/readyz" {
            self.balancers.record_probe(from);
            return Some(health_response((self.ready)(), "ready"));
        }

        // A draining node also rejects WebSocket upgrades that can be retried. It has the fewest connections, so it
        // would attract those of the clients it has just moved, and have to move them again.
        let needs_admission =
            opens_session(request.uri()) || (is_retryable_upgrade(request) && (self.ready)() == Err(DRAINING));
        if !needs_admission {
            return None;
        }
        let Err(reason) = (self.admit)() else { return None };
        let headers = request.headers();
        if reason == DRAINING && proxies.is_behind_balancer(headers) && !headers.contains_key(BALANCER_RETRY_HEADER) {
            self.balancers.record_rejection();
        }
        session_rejection_response(request, reason)
    }

    /// Rejects a handshake that its balancer should retry on another node. One that `is_refused` here always qualifies.
    pub(super) fn redispatch<B>(&self, request: &Request<B>, is_refused: bool) -> Option<Response<Body>> {
        let redispatches = &self.balancers.redispatches;
        let is_due = request.headers().contains_key(BALANCER_RETRY_HEADER)
            && (opens_session(request.uri()) || is_handshake_at_other_path(request.uri()))
            && if is_refused { redispatches.is_enabled() } else { redispatches.take() };
        is_due.then(|| unavailable_response("cannot_admit"))
    }
}

/// Sent by a balancer that retries on the next node after a 503. Such a balancer needs no health checks.
const BALANCER_RETRY_HEADER: &str = "x-moim-passes-on";

/// True for an Engine.IO WebSocket that comes directly from a balancer that retries.
fn is_retryable_upgrade<B>(request: &Request<B>) -> bool {
    is_engineio_path(request.uri())
        && is_websocket_handshake(request.headers())
        && request.headers().contains_key(BALANCER_RETRY_HEADER)
        && request.extensions().get::<ProxiedMarker>().is_none()
}

/// Rejects a client whose session cannot be opened now. For a WebSocket handshake, it returns `None` and marks the
/// request for `engineio` to reject, unless the balancer or client library needs a 503 in order to retry.
pub(super) fn session_rejection_response<B>(request: &mut Request<B>, reason: &'static str) -> Option<Response<Body>> {
    let headers = request.headers();
    if is_websocket_handshake(headers) && !headers.contains_key(BALANCER_RETRY_HEADER) && !needs_http_rejection(headers)
    {
        request.extensions_mut().insert(RejectedHandshakeMarker { reason });
        return None;
    }
    Some(unavailable_response(reason))
}

fn health_response(check: Result<(), &'static str>, ok_body: &'static str) -> Response<Body> {
    match check {
        Ok(()) => Response::new(Body::from(Bytes::from_static(ok_body.as_bytes()))),
        Err(reason) => unavailable_response(reason),
    }
}

fn unavailable_response(reason: &'static str) -> Response<Body> {
    let mut response = Response::new(Body::from(reason));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    response
}
