//! Serves the HTTP requests of one connection. Each is checked before it is handled: the client's address is
//! determined, and the origin of its page must be allowed.

use std::{convert::Infallible, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use axum::body::Body;
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode,
    header::{CONNECTION, VARY},
};
use hyper::{body::Incoming, server::conn::http1, service::Service as _};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tower::Service;

use super::{
    connection_setup::{ConnectionOpenerKind, ReadyConnection},
    health_and_admission::{AdmissionGate, is_health_probe, session_rejection_response},
    idle_connections::ConnectionIdleState,
    listener::ClientPortLimits,
    origins,
    origins::{OriginVerdict, SameOriginCheckContext, preflight_response},
};
use crate::{
    client::{
        address::{ClientAddress, TrustedProxies},
        address_limit::{AddressConnectionLimit, AddressLimitReached, AddressSlot},
        pending_work_tracker::JobTracker,
        protocol_mismatch_warnings::BALANCER_LOG_THROTTLE,
        proxy::tunnel,
        request::{ProxiedMarker, is_handshake_at_other_path, is_poll, opens_session},
        transport::connection::Connection,
    },
    limits::{
        address_quota::ip_to_quota_network,
        log_throttle::LogThrottle,
        outcomes::{ClientCause, OutcomeCounters, cause},
    },
    packet::SOCKET_IO_PATH,
};

/// Throttle for log lines about headers that are too large.
static LARGE_HEADER_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));

/// A connection whose last request has its response. It may be a WebSocket now.
pub(super) struct FinishedHttpConnection {
    connection: Connection,
    _address_slot: Option<AddressSlot>,
}

impl FinishedHttpConnection {
    /// Waits until the connection has ended. socketioxide or the proxy has its stream if it was upgraded.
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

/// Serves the requests of one connection. The header of the first one must arrive before `deadline`. The connection is
/// cut when this future or its result is dropped.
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
    let served = FinishedHttpConnection { connection: connection.clone(), _address_slot: address_slot };
    let service = TowerToHyperService::new(service);
    let conn = connection.clone();
    // Empty once the client has sent its first request. A poll drops the token at once: it may wait for long, and its
    // client is not new.
    let setup_token = Arc::new(Mutex::new(Some(setup_token)));
    let ClientPortLimits { path, origins, proxies, address_limit, tls, outcomes, .. } = limits.clone();
    let (is_tls, is_full) = (tls.is_some(), gate.is_full);
    let (shared_token, idle_state) = (setup_token.clone(), Arc::new(idle_state));
    let idle = idle_state.clone();
    // The service below owns this job, so it ends with the last request of the connection at the latest.
    let app_request = Mutex::new(None);
    let handler = hyper::service::service_fn(move |mut request: Request<Incoming>| {
        path.map_request(&mut request);
        if is_handshake_at_other_path(request.uri()) {
            outcomes.count_unserved_clients(cause::PATH, 1);
        }
        let setup_token = shared_token.lock().take().filter(|_| !is_poll(request.method(), request.uri()));
        idle.mark_busy();
        request.extensions_mut().insert(conn.clone());
        let address = client_address(peer_kind, conn.peer(), &proxies, request.headers_mut());
        request.extensions_mut().insert(ClientAddress(address));
        if peer_kind == ConnectionOpenerKind::Node {
            request.extensions_mut().insert(ProxiedMarker);
        }
        // Requests from another node had their origin checked there. The other paths belong to the application, which
        // decides what pages of other origins may do.
        let is_ours = request.uri().path().starts_with(SOCKET_IO_PATH) || is_health_probe(request.uri());
        *app_request.lock() = (!is_ours).then(|| app_requests.begin());
        let verdict = match peer_kind {
            _ if !is_ours => OriginVerdict::Allowed(HeaderMap::new()),
            ConnectionOpenerKind::Node => OriginVerdict::Allowed(HeaderMap::new()),
            ConnectionOpenerKind::Client | ConnectionOpenerKind::HeaderlessBalancer => {
                let via_balancer = proxies.trusts(conn.peer().ip());
                origins.check(request.headers(), SameOriginCheckContext { via_balancer, is_tls })
            }
        };
        let early = match verdict {
            _ if peer_kind == ConnectionOpenerKind::HeaderlessBalancer && !is_health_probe(request.uri()) => {
                if BALANCER_LOG_THROTTLE.is_due("no header") {
                    tracing::warn!("{} is refused: {NO_PROXY_HEADER_MESSAGE}", conn.peer().ip());
                }
                outcomes.count_refused_client(ClientCause::ProxyHeader);
                Some(error_response(StatusCode::BAD_REQUEST, NO_PROXY_HEADER_MESSAGE))
            }
            OriginVerdict::Refused if request.uri().path().starts_with(SOCKET_IO_PATH) => {
                origins::log_refused_origin(request.headers());
                outcomes.count_refused_client(ClientCause::Origin);
                Some(error_response(StatusCode::FORBIDDEN, ORIGIN_REFUSED_MESSAGE))
            }
            _ => is_ours
                .then(|| preflight_response(&request))
                .flatten()
                .or_else(|| gate.respond_to_probe_or_reject(&mut request, conn.peer().ip(), &proxies))
                .or_else(|| {
                    acquire_address_slot(&mut request, address, conn.peer(), &address_limit, &proxies, &outcomes)
                }),
        };
        let (service, idle) = (service.clone(), idle.clone());
        async move {
            let mut response = match early {
                Some(response) => response,
                None => service.call(request).await?,
            };
            drop(setup_token);
            if let OriginVerdict::Allowed(mut headers) = verdict {
                origins::apply_program_decision(&response, &mut headers);
                // `Vary` is a list, and the response may have one already.
                if let Some(vary) = headers.remove(VARY) {
                    response.headers_mut().append(VARY, vary);
                }
                response.headers_mut().extend(headers);
            }
            if peer_kind != ConnectionOpenerKind::Node && response.status() != StatusCode::SWITCHING_PROTOCOLS {
                idle.mark_idle();
                // The header is needed, because the client would otherwise send its next poll on this connection at
                // once.
                if idle.closes_when_idle() {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
            }
            Ok::<_, Infallible>(response)
        }
    });
    let http = http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(!is_full)
        .header_read_timeout(limits.idle_timeout)
        .max_headers(limits.headers)
        .max_buf_size(limits.header_bytes.max(8 * 1024))
        .serve_connection(TokioIo::new(stream), handler)
        .with_upgrades();
    let mut http = pin!(http);
    let first_request_timeout = async {
        sleep_until(deadline).await;
        if setup_token.lock().is_none() {
            std::future::pending::<()>().await;
        }
    };
    let serving = async {
        // Errors are caused by the client: it has gone, or did not speak HTTP in time.
        let ended = tokio::select! {
            ended = &mut http => ended,
            () = idle_state.evicted() => {
                // A request that has arrived in the meantime still gets its response.
                http.as_mut().graceful_shutdown();
                (&mut http).await
            }
        };
        match ended {
            Err(error) if error.is_parse_too_large() => {
                if LARGE_HEADER_LOG_THROTTLE.is_due(&ip_to_quota_network(connection.peer().ip()).to_string()) {
                    tracing::warn!(
                        peer = %connection.peer(), max = limits.header_bytes,
                        "a request got status 431, because its header is too large. Many cookies are the usual cause"
                    );
                }
            }
            Err(error) => tracing::debug!(peer = %connection.peer(), %error, "client connection ended"),
            Ok(()) => {}
        }
    };
    tokio::select! {
        () = serving => {}
        () = first_request_timeout => connection.cut(),
    }
    served
}

/// Acquires a slot of the client's address for a session that is opened through a balancer. Any other client already
/// has a slot for its connection.
fn acquire_address_slot(
    request: &mut Request<Incoming>,
    client: SocketAddr,
    peer: SocketAddr,
    address_limit: &AddressConnectionLimit,
    proxies: &TrustedProxies,
    outcomes: &OutcomeCounters,
) -> Option<Response<Body>> {
    if client.ip() == peer.ip().to_canonical() || !opens_session(request.uri()) {
        return None;
    }
    match address_limit.try_acquire(client.ip(), proxies) {
        Ok(address_slot) => {
            request.extensions_mut().insert(address_slot);
            None
        }
        Err(AddressLimitReached) => {
            outcomes.count_refused_client(ClientCause::AddressLimit);
            session_rejection_response(request, "full")
        }
    }
}

/// Determines the address from which a request comes. No other code does this. Another node sends the client's address
/// in a header with each request that it forwards. The header is ignored and removed when anybody else sends it.
fn client_address(
    peer_kind: ConnectionOpenerKind,
    peer: SocketAddr,
    proxies: &TrustedProxies,
    headers: &mut HeaderMap,
) -> SocketAddr {
    let reported = headers.remove(tunnel::CLIENT_ADDRESS_HEADER);
    match peer_kind {
        ConnectionOpenerKind::Node => {
            reported.and_then(|reported| reported.to_str().ok()?.parse().ok()).unwrap_or(peer)
        }
        ConnectionOpenerKind::Client | ConnectionOpenerKind::HeaderlessBalancer => {
            proxies.client_address(peer, headers)
        }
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
