//! Admission control: responses that the client port gives by itself, to health probes and to clients that the node
//! cannot admit now.

use std::{net::IpAddr, sync::Arc};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, Uri, header::RETRY_AFTER};

use super::balancers::Balancers;
use crate::client::request::{TurnedAway, is_opening, is_upgrade};

/// A check of the node. Its error is the reason in one word.
pub type NodeCheck = Arc<dyn Fn() -> Result<(), &'static str> + Send + Sync>;

/// Checks of the node that the client port needs.
#[derive(Clone)]
pub struct Gate {
    /// Succeeds if a new Engine.IO session may be opened. Fails while the node is starting or has no quorum. A session
    /// that exists already may always be upgraded.
    pub admit: NodeCheck,
    /// `GET /readyz`: succeeds if a balancer should send clients.
    pub ready: NodeCheck,
    /// `GET /livez`: succeeds unless the process should be restarted.
    pub live: NodeCheck,
    /// True for a connection beyond the node's capacity. It is served one request, and only a liveness probe can
    /// succeed.
    pub is_full: bool,
    /// Record of the balancers that probe `/readyz`.
    pub balancers: Balancers,
}

/// True if a request is a liveness or readiness probe.
pub(super) fn is_probe(uri: &Uri) -> bool {
    ["/livez", "/readyz"].contains(&uri.path())
}

impl Gate {
    /// Responds to health probes, and to requests that may not open a session now. `None` means that the request
    /// continues.
    pub(super) fn answer<B>(&self, request: &mut Request<B>, from: IpAddr) -> Option<Response<Body>> {
        match request.uri().path() {
            "/livez" => return Some(word((self.live)(), "live")),
            _ if self.is_full => return Some(word(Err("full"), "")),
            "/readyz" => {
                self.balancers.asks(from);
                return Some(word((self.ready)(), "ready"));
            }
            _ if is_opening(request.uri()) => {}
            _ => return None,
        }
        turned_away(request, (self.admit)().err()?)
    }
}

/// Header of a balancer that retries a request on the next node after status 503. Such a balancer needs no health
/// checks.
const PASSES_ON: &str = "x-moim-passes-on";

/// Rejects a client whose session cannot be opened now. A WebSocket handshake is only marked here, and `engineio`
/// responds to it, unless its balancer retries on the next node.
pub(super) fn turned_away<B>(request: &mut Request<B>, why_not: &'static str) -> Option<Response<Body>> {
    if is_upgrade(request.headers()) && !request.headers().contains_key(PASSES_ON) {
        request.extensions_mut().insert(TurnedAway);
        return None;
    }
    Some(word(Err(why_not), ""))
}

fn word(check: Result<(), &'static str>, yes: &'static str) -> Response<Body> {
    let Err(why_not) = check else { return Response::new(Body::from(Bytes::from_static(yes.as_bytes()))) };
    let mut response = Response::new(Body::from(why_not));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    response
}
