//! Serves the HTTP requests of one connection. Each is checked before it is handled: the client's address is
//! determined, and the origin of its page must be allowed.

use std::{convert::Infallible, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use axum::body::Body;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header::CONNECTION};
use hyper::{body::Incoming, server::conn::http1, service::Service as _};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tower::Service;

use super::{
    arrival::{Arrived, From},
    gate::{Gate, is_probe, turned_away},
    idle::Wait,
    listener::PortLimits,
    origins,
    origins::{Judged, Way, preflight},
};
use crate::{
    client::{
        address::{ClientAddress, Proxies},
        address_limit::{Full, Place, Places},
        proxy::tunnel,
        request::{Relayed, is_opening, is_poll},
        transport::connection::Connection,
        warnings::BALANCERS,
        work::Work,
    },
    limits::{seldom::Seldom, shares::network},
    packet::PATH,
};

/// Throttle for log lines about headers that are too large.
static TOO_LARGE: Seldom = Seldom::new(Duration::from_secs(60));

/// A connection whose last request has its response. It may be a WebSocket now.
pub(super) struct Served {
    connection: Connection,
    _place: Option<Place>,
}

impl Served {
    /// Waits until the connection has ended. socketioxide or the proxy has its stream if it was upgraded.
    pub async fn ended(&self) {
        tokio::select! {
            () = self.connection.closed() => {}
            () = self.connection.refused() => {}
        }
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        self.connection.cut();
    }
}

/// Serves the requests of one connection. The header of the first one must arrive before `deadline`. The connection is
/// cut when this future or its result is dropped.
pub(super) async fn serve<S>(
    Arrived { stream, from, place, arriving }: Arrived,
    until: Instant,
    service: S,
    gate: Gate,
    limits: PortLimits,
    (wait, own_requests): (Wait, Work),
) -> Served
where
    S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible> + Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
{
    let connection = stream.connection();
    let served = Served { connection: connection.clone(), _place: place };
    let service = TowerToHyperService::new(service);
    let of = connection.clone();
    // Empty once the client has sent its first request. A poll drops the token at once: it may wait for long, and its
    // client is not new.
    let arriving = Arc::new(Mutex::new(Some(arriving)));
    let PortLimits { origins, proxies, places, tls, .. } = limits.clone();
    let (is_tls, is_full) = (tls.is_some(), gate.is_full);
    let (silent, wait) = (arriving.clone(), Arc::new(wait));
    let waits = wait.clone();
    // The service below owns this job, so it ends with the last request of the connection at the latest.
    let own_request = Mutex::new(None);
    let answer = hyper::service::service_fn(move |mut request: Request<Incoming>| {
        let arriving = silent.lock().take().filter(|_| !is_poll(request.method(), request.uri()));
        waits.end();
        request.extensions_mut().insert(of.clone());
        let address = client(from, of.peer(), &proxies, request.headers_mut());
        request.extensions_mut().insert(ClientAddress(address));
        if from == From::Node {
            request.extensions_mut().insert(Relayed);
        }
        // Requests from another node had their origin checked there. The other paths belong to the application, which
        // decides what pages of other origins may do.
        let is_ours = request.uri().path().starts_with(PATH) || is_probe(request.uri());
        *own_request.lock() = (!is_ours).then(|| own_requests.begin());
        let judged = match from {
            _ if !is_ours => Judged::Allowed(HeaderMap::new()),
            From::Node => Judged::Allowed(HeaderMap::new()),
            From::Client | From::Unnamed => {
                let is_proxied = proxies.trusts(of.peer().ip());
                origins.judge(request.headers(), Way { is_proxied, is_tls })
            }
        };
        let early = match judged {
            _ if from == From::Unnamed && !is_probe(request.uri()) => {
                if BALANCERS.is_due("no header") {
                    tracing::warn!("{} is refused: {UNNAMED}", of.peer().ip());
                }
                Some(refused(StatusCode::BAD_REQUEST, UNNAMED))
            }
            Judged::Refused if request.uri().path().starts_with(PATH) => {
                origins::report(request.headers());
                Some(refused(StatusCode::FORBIDDEN, ORIGIN))
            }
            _ => is_ours
                .then(|| preflight(&request))
                .flatten()
                .or_else(|| gate.answer(&mut request, of.peer().ip()))
                .or_else(|| take_place(&mut request, address, of.peer(), &places, &proxies)),
        };
        let (service, waits) = (service.clone(), waits.clone());
        async move {
            let mut response = match early {
                Some(response) => response,
                None => service.call(request).await?,
            };
            drop(arriving);
            if let Judged::Allowed(headers) = judged {
                response.headers_mut().extend(headers);
            }
            if from != From::Node && response.status() != StatusCode::SWITCHING_PROTOCOLS {
                waits.begin();
                // The header is needed, because the client would otherwise send its next poll on this connection at
                // once.
                if waits.closes_soon() {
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
        .serve_connection(TokioIo::new(stream), answer)
        .with_upgrades();
    let mut http = pin!(http);
    let says_nothing = async {
        sleep_until(until).await;
        if arriving.lock().is_none() {
            std::future::pending::<()>().await;
        }
    };
    let whole = async {
        // Errors are caused by the client: it has gone, or did not speak HTTP in time.
        let ended = tokio::select! {
            ended = &mut http => ended,
            () = wait.is_over() => {
                // A request that has arrived in the meantime still gets its response.
                http.as_mut().graceful_shutdown();
                (&mut http).await
            }
        };
        match ended {
            Err(error) if error.is_parse_too_large() => {
                if TOO_LARGE.is_due(&network(connection.peer().ip()).to_string()) {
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
        () = whole => {}
        () = says_nothing => connection.cut(),
    }
    served
}

/// Acquires a slot of the client's address for a session that is opened through a balancer. Any other client already
/// has a slot for its connection.
fn take_place(
    request: &mut Request<Incoming>,
    client: SocketAddr,
    peer: SocketAddr,
    places: &Places,
    proxies: &Proxies,
) -> Option<Response<Body>> {
    if client.ip() == peer.ip().to_canonical() || !is_opening(request.uri()) {
        return None;
    }
    match places.take(client.ip(), proxies) {
        Ok(place) => {
            request.extensions_mut().insert(place);
            None
        }
        Err(Full) => turned_away(request, "full"),
    }
}

/// Determines the address from which a request comes. No other code does this. Another node sends the client's address
/// in a header with each request that it forwards. The header is ignored and removed when anybody else sends it.
fn client(from: From, peer: SocketAddr, proxies: &Proxies, headers: &mut HeaderMap) -> SocketAddr {
    let told = headers.remove(tunnel::CLIENT);
    match from {
        From::Node => told.and_then(|told| told.to_str().ok()?.parse().ok()).unwrap_or(peer),
        From::Client | From::Unnamed => proxies.client(peer, headers),
    }
}

const ORIGIN: &str = "pages of this origin may not connect: see the setting `origins`";
const UNNAMED: &str = "a connection from a trusted balancer has to begin with a PROXY header: switch it on there (HAProxy: \
                       `send-proxy-v2`), or set `proxy-protocol` to false";

fn refused(status: StatusCode, why: &'static str) -> Response<Body> {
    let mut response = Response::new(Body::from(why));
    *response.status_mut() = status;
    response
}
