//! Serves the HTTP requests on one connection. Each request gets its client's address, and must pass the checks of
//! origin, admission and the per-address limit.
//!
//! Paths other than Socket.IO's and the health probes belong to the *application*, which may add its own routes.

use std::{
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use axum::body::Body;
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode,
    header::{CONNECTION, VARY},
};
use hyper::{
    body::Incoming,
    server::conn::http1,
    service::{Service as _, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::task_tracker::TaskTrackerToken;
use tower::Service;

use super::{
    connection_setup::{PeerKind, ReadyConnection},
    health_and_admission::{AdmissionGate, is_health_probe, session_rejection_response},
    idle_connections::ConnectionIdleState,
    listener::ClientPortLimits,
    origins::{self, OriginVerdict, SameOriginCheckContext, preflight_response},
};
use crate::{
    client::{
        address::{ClientAddress, TrustedProxies},
        address_limit::{AddressLimitReached, AddressSlot},
        pending_work_tracker::{JobGuard, JobTracker},
        protocol_mismatch_warnings::BALANCER_LOG_THROTTLE,
        proxy::tunnel,
        request::{ProxiedMarker, is_handshake_at_other_path, is_poll, opens_session},
        transport::connection::Connection,
    },
    limits::{
        address_quota::ip_to_quota_network,
        log_throttle::LogThrottle,
        outcomes::{ClientCause, cause},
        usual_handshake::{HandshakeProperty, origin_of, path_of},
    },
    packet::SOCKET_IO_PATH,
};

static LARGE_HEADER_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));

/// A connection that has served its last HTTP request. It may now be a WebSocket.
pub(super) struct FinishedHttpConnection {
    connection: Connection,
    _address_slot: Option<AddressSlot>,
}

impl FinishedHttpConnection {
    /// Waits until the connection closes. If it was upgraded, socketioxide or the proxy owns its stream.
    pub async fn ended(&self) {
        tokio::select! {
            () = self.connection.closed() => {}
            () = self.connection.close_when_rejected() => {}
        }
    }
}

impl Drop for FinishedHttpConnection {
    fn drop(&mut self) {
        self.connection.cut();
    }
}

/// Serves the requests on one connection. The first request's header must arrive before `deadline`. Dropping this
/// future or its result cuts the connection.
pub(super) async fn serve_http_connection<S>(
    ReadyConnection { stream, peer_kind, address_slot, setup_token }: ReadyConnection,
    deadline: Instant,
    service: S,
    gate: AdmissionGate,
    limits: ClientPortLimits,
    idle_state: ConnectionIdleState,
    app_requests: JobTracker,
) -> FinishedHttpConnection
where
    S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible> + Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
{
    let connection = stream.connection();
    // Created first, so that its drop cuts the connection if this future is cancelled.
    let finished = FinishedHttpConnection { connection: connection.clone(), _address_slot: address_slot };
    let setup_token = Mutex::new(Some(setup_token));
    let idle_state = Arc::new(idle_state);
    let keep_alive = !gate.is_full;
    let handler = RequestHandler {
        connection: &connection,
        peer_kind,
        limits: &limits,
        setup_token: &setup_token,
        idle_state: &idle_state,
        app_request_guard: Mutex::new(None),
        app_requests,
        gate,
        service: TowerToHyperService::new(service),
    };

    let http = http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(keep_alive)
        .header_read_timeout(limits.idle_timeout)
        .max_headers(limits.headers)
        .max_buf_size(limits.header_bytes.max(8 * 1024))
        .serve_connection(TokioIo::new(stream), service_fn(move |request| handler.handle(request)))
        .with_upgrades();

    let mut http = pin!(http);
    let serving = async {
        let result = tokio::select! {
            result = &mut http => result,
            () = idle_state.evicted() => {
                // A request that has arrived in the meantime still gets its response.
                http.as_mut().graceful_shutdown();
                (&mut http).await
            }
        };
        if let Err(error) = result {
            log_connection_error(&error, connection.peer(), &limits);
        }
    };
    tokio::select! {
        () = serving => {}
        () = first_request_timeout(deadline, &setup_token) => connection.cut(),
    }
    finished
}

/// Completes at `deadline` if no request has taken the setup token by then, and otherwise never.
async fn first_request_timeout(deadline: Instant, setup_token: &Mutex<Option<TaskTrackerToken>>) {
    sleep_until(deadline).await;
    let has_had_request = setup_token.lock().is_none();
    if has_had_request {
        std::future::pending::<()>().await;
    }
}

/// Logs why a connection failed. The cause is always the client, which disconnected or did not speak HTTP in time.
fn log_connection_error(error: &hyper::Error, peer: SocketAddr, limits: &ClientPortLimits) {
    if !error.is_parse_too_large() {
        tracing::debug!(%peer, %error, "client connection ended");
    } else if LARGE_HEADER_LOG_THROTTLE.is_due(&ip_to_quota_network(peer.ip()).to_string()) {
        tracing::warn!(
            %peer, max = limits.header_bytes,
            "a request got status 431, because its header is too large. Many cookies are the usual cause"
        );
    }
}

/// Checks the requests of one connection, and passes those that it admits to `service`.
struct RequestHandler<'a, S> {
    connection: &'a Connection,
    peer_kind: PeerKind,
    limits: &'a ClientPortLimits,
    /// Counts the connection as new, until the first request takes this token and gets its response.
    setup_token: &'a Mutex<Option<TaskTrackerToken>>,
    idle_state: &'a Arc<ConnectionIdleState>,
    /// Set if the latest request was for the application, so that a planned stop waits for its response. Held until
    /// the next request arrives or hyper drops this handler.
    app_request_guard: Mutex<Option<JobGuard>>,
    app_requests: JobTracker,
    gate: AdmissionGate,
    service: TowerToHyperService<S>,
}

impl<S> RequestHandler<'_, S>
where
    S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible> + Clone,
{
    /// Checks a request immediately, and returns a future for its response.
    fn handle(
        &self,
        mut request: Request<Incoming>,
    ) -> impl Future<Output = Result<Response<Body>, Infallible>> + use<S> {
        self.limits.path.map_request(&mut request);
        if is_handshake_at_other_path(request.uri()) {
            self.limits.outcomes.count_unserved_clients(cause::PATH, 1);
            self.limits.outcomes.handshakes().count_refusal(&HandshakeProperty::Path(path_of(request.uri())));
        }

        let setup_token = self.take_setup_token(&request);
        self.idle_state.mark_busy();
        let client = self.identify_client(&mut request);
        *self.app_request_guard.lock() = is_for_application(&request).then(|| self.app_requests.begin());
        let origin_verdict = self.check_origin(&request);
        let early_response = self.respond_early(&mut request, client, &origin_verdict);

        let service = self.service.clone();
        let idle_state = self.idle_state.clone();
        let is_from_node = self.peer_kind == PeerKind::Node;
        async move {
            let mut response = match early_response {
                Some(response) => response,
                None => service.call(request).await?,
            };
            drop(setup_token);
            if let OriginVerdict::Allowed(headers) = origin_verdict {
                add_cors_headers(&mut response, headers);
            }
            if !is_from_node && response.status() != StatusCode::SWITCHING_PROTOCOLS {
                mark_idle_after(&mut response, &idle_state);
            }
            Ok(response)
        }
    }

    /// Returns the token to hold until the response, if this is the connection's first request. For a poll the token is
    /// dropped immediately, because a poll may wait a long time and its client is not new.
    fn take_setup_token(&self, request: &Request<Incoming>) -> Option<TaskTrackerToken> {
        let token = self.setup_token.lock().take()?;
        if is_poll(request.method(), request.uri()) { None } else { Some(token) }
    }

    /// Records in the request's extensions where it comes from. Returns the client's address.
    fn identify_client(&self, request: &mut Request<Incoming>) -> SocketAddr {
        request.extensions_mut().insert(self.connection.clone());
        let client =
            client_address(self.peer_kind, self.connection.peer(), &self.limits.proxies, request.headers_mut());
        request.extensions_mut().insert(ClientAddress(client));
        if self.peer_kind == PeerKind::Node {
            request.extensions_mut().insert(ProxiedMarker);
        }
        client
    }

    fn check_origin(&self, request: &Request<Incoming>) -> OriginVerdict {
        // The other node has already checked a proxied request, and the application's routes set their own policy.
        if self.peer_kind == PeerKind::Node || is_for_application(request) {
            return OriginVerdict::Allowed(HeaderMap::new());
        }
        let context = SameOriginCheckContext {
            via_balancer: self.limits.proxies.trusts(self.connection.peer().ip()),
            is_tls: self.limits.tls.is_some(),
        };
        self.limits.origins.check(request.headers(), context)
    }

    /// Responds to a request that must not reach the service: a CORS preflight, a health probe or a refused request.
    /// Any other request acquires its per-address slot here, if it needs one.
    fn respond_early(
        &self,
        request: &mut Request<Incoming>,
        client: SocketAddr,
        origin_verdict: &OriginVerdict,
    ) -> Option<Response<Body>> {
        let peer = self.connection.peer().ip();
        if self.peer_kind == PeerKind::HeaderlessBalancer && !is_health_probe(request.uri()) {
            self.report_missing_proxy_header(peer);
            return Some(error_response(StatusCode::BAD_REQUEST, NO_PROXY_HEADER_MESSAGE));
        }
        if matches!(origin_verdict, OriginVerdict::Refused) && request.uri().path().starts_with(SOCKET_IO_PATH) {
            self.report_refused_origin(request.headers());
            let redispatch = self.gate.redispatch(request, true);
            return redispatch.or_else(|| Some(error_response(StatusCode::FORBIDDEN, ORIGIN_REFUSED_MESSAGE)));
        }
        if let Some(response) = self.gate.redispatch(request, is_handshake_at_other_path(request.uri())) {
            return Some(response);
        }
        if !is_for_application(request)
            && let Some(response) = preflight_response(request)
        {
            return Some(response);
        }
        if let Some(response) = self.gate.respond_to_probe_or_reject(request, peer, &self.limits.proxies) {
            return Some(response);
        }
        if self.acquire_address_slot(request, client).is_err() {
            self.limits.outcomes.count_refused_client(ClientCause::AddressLimit);
            // For a WebSocket, this may mark the request and return `None`, leaving the rejection to the service.
            return session_rejection_response(request, "full");
        }
        None
    }

    fn report_missing_proxy_header(&self, peer: IpAddr) {
        if BALANCER_LOG_THROTTLE.is_due("no header") {
            tracing::warn!("{peer} is refused: {NO_PROXY_HEADER_MESSAGE}");
        }
        self.limits.outcomes.count_refused_client(ClientCause::ProxyHeader);
        self.limits.outcomes.handshakes().count_refusal(&HandshakeProperty::NoProxyHeader);
    }

    fn report_refused_origin(&self, headers: &HeaderMap) {
        origins::log_refused_origin(headers);
        self.limits.outcomes.count_refused_client(ClientCause::Origin);
        if let Some(origin) = origin_of(headers) {
            self.limits.outcomes.handshakes().count_refusal(&HandshakeProperty::Origin(origin));
        }
    }

    /// Acquires a per-address slot for a session opened through a balancer. Direct clients got theirs on connecting.
    fn acquire_address_slot(
        &self,
        request: &mut Request<Incoming>,
        client: SocketAddr,
    ) -> Result<(), AddressLimitReached> {
        let is_forwarded = client.ip() != self.connection.peer().ip().to_canonical();
        if is_forwarded && opens_session(request.uri()) {
            let slot = self.limits.address_limit.try_acquire(client.ip(), &self.limits.proxies)?;
            request.extensions_mut().insert(slot);
        }
        Ok(())
    }
}

fn is_for_application(request: &Request<Incoming>) -> bool {
    !request.uri().path().starts_with(SOCKET_IO_PATH) && !is_health_probe(request.uri())
}

fn add_cors_headers(response: &mut Response<Body>, mut headers: HeaderMap) {
    origins::apply_worker_decision(response, &mut headers);
    // `Vary` is a list, and the response may have one already.
    if let Some(vary) = headers.remove(VARY) {
        response.headers_mut().append(VARY, vary);
    }
    response.headers_mut().extend(headers);
}

/// Marks the connection as idle. If idle connections are being closed, adds `Connection: close`, because the client
/// would otherwise send its next poll on this connection.
fn mark_idle_after(response: &mut Response<Body>, idle_state: &ConnectionIdleState) {
    idle_state.mark_idle();
    if idle_state.closes_when_idle() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
}

/// Determines a request's client address; no other code does this. A node that forwards a request passes the address in
/// a header, which is stripped and ignored if anyone else sends it.
fn client_address(
    peer_kind: PeerKind,
    peer: SocketAddr,
    proxies: &TrustedProxies,
    headers: &mut HeaderMap,
) -> SocketAddr {
    let reported = headers.remove(tunnel::CLIENT_ADDRESS_HEADER);
    match peer_kind {
        PeerKind::Node => reported.and_then(|reported| reported.to_str().ok()?.parse().ok()).unwrap_or(peer),
        PeerKind::Client | PeerKind::HeaderlessBalancer => proxies.client_address(peer, headers),
    }
}

const ORIGIN_REFUSED_MESSAGE: &str = "pages of this origin may not connect: see the setting `origins`";
const NO_PROXY_HEADER_MESSAGE: &str = "a connection from a trusted balancer has to begin with a PROXY header: switch it on there (HAProxy: \
                       `send-proxy-v2`), or set `proxy-protocol` to false";

fn error_response(status: StatusCode, why: &'static str) -> Response<Body> {
    let mut response = Response::new(Body::from(why));
    *response.status_mut() = status;
    response
}
