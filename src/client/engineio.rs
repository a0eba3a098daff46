//! The request layer in front of socketioxide. It decides which session a request belongs to, whether the request is
//! allowed now, and who responds.
//!
//! ```text
//! no sid                         ─▶ a new session here; a polling client gets a secret id with this node's prefix
//! sid with this node's prefix    ─▶ poll, post or upgrade, under socketioxide's internal id
//! sid with another node's prefix ─▶ forwarded to that node (`proxy`), once
//! ```
//!
//! The request that opens a session carries a [`Transport`] into socketioxide, where later code looks it up. A
//! [`Connection`] cannot identify the client: a session changes connections when it upgrades to a WebSocket, and a
//! balancer may share one connection among unrelated clients.
//!
//! Invariants:
//! - No request can name a session by socketioxide's internal id, which handlers see and may send to others.
//! - Refusals use the same messages as Socket.IO's server (engine.io, `Server.errorMessages`).
//!
//! CORS headers are added later, by `http_connection`, according to the `origins` setting and the application's
//! decision on a handshake (`cross_origin`).

pub(crate) mod cross_origin;
pub(crate) mod handshake_check;
pub(crate) mod inherited_sessions;
mod long_poll;
mod polling_requests;
mod post_body;
mod websocket_handshake;
pub(crate) mod websocket_rejection;
mod websocket_upgrade;

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll},
};

use axum::{Router, body::Body, extract::ConnectInfo};
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use http::{Request, Response, StatusCode, request::Parts};
use http_body_util::{BodyExt, Full};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use socketioxide::socket::Sid;
use tower::Service;

use self::{
    cross_origin::{CorsCheck, is_cross_origin_handshake},
    handshake_check::{HandshakeCheck, HandshakeRefusal},
    post_body::{POST_TIMEOUTS, PostError},
    websocket_rejection::{RejectionHolds, WebSocketRejection},
};
use super::{
    address::ClientAddress,
    admission::OVERLOADED,
    library_quirks::needs_close_frame,
    polling_id, protocol_mismatch_warnings,
    proxy::{NODE_UPGRADING_HTTP_STATUS, ProxiedProbe, Proxy},
    request::{
        BAD_PROTOCOL_VERSION_ERROR, ENGINEIO_BAD_REQUEST_ERROR, EngineIoOperation, EngineIoRequest, OriginalUri,
        ProxiedMarker, RejectedHandshakeMarker, UNKNOWN_SID_ERROR, is_engineio_path, parse_engineio_request,
    },
    transport,
    transport::{
        CloseSessionFn, PollingError, PollingIds, Transport, TransportGuard,
        connection::Connection,
        table::{InitialTransport, Transports},
    },
};
use crate::workarounds::{
    outbound_packet_editor::{PacketSubstitution, rewrite_open_packet},
    request_copy::deep_copy_request_head,
    synthetic_client::{engineio_session_uri, post_close_packet},
    upgrade_probe_replay::ProbeReplayingWebSocket,
};

/// An accepted WebSocket, with the request that opens or names its session for socketioxide. It is boxed, because
/// socketioxide's task reserves memory for several copies of it.
type UpgradedWebSocket = (Box<ProbeReplayingWebSocket<TokioIo<Upgraded>>>, Request<()>);

/// Routes Engine.IO requests to socketioxide's service `S` or to the proxy. All other requests go directly to `pages`,
/// because socketioxide would not pass on those below `/socket.io`.
#[derive(Clone)]
pub struct EngineIoRouter<S> {
    pub(super) inner: S,
    pages: Router,
    pub(super) transports: Transports,
    proxy: Proxy,
    pub(super) max_payload: usize,
    pub(super) close_session: CloseSessionFn,
    cors_check: Option<CorsCheck>,
    handshake_check: Option<HandshakeCheck>,
    rejection_holds: Option<RejectionHolds>,
}

impl<S, B> EngineIoRouter<S>
where
    S: Service<Request<Full<Bytes>>, Response = Response<B>, Error = Infallible> + Clone + Send + Sync + 'static,
    <S as Service<Request<Full<Bytes>>>>::Future: Send + 'static,
    S: Service<UpgradedWebSocket, Response = ()>,
    <S as Service<UpgradedWebSocket>>::Future: Send,
    <S as Service<UpgradedWebSocket>>::Error: Send,
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    pub fn new(inner: S, pages: Router, transports: Transports, proxy: Proxy, max_payload: usize) -> Self {
        let service = inner.clone();
        let close_session = Arc::new(move |sid| post_close_packet(service.clone(), sid));
        Self {
            inner,
            pages,
            transports,
            proxy,
            max_payload,
            close_session,
            cors_check: None,
            handshake_check: None,
            rejection_holds: None,
        }
    }

    pub(crate) fn with_cors_check(self, cors_check: Option<CorsCheck>) -> Self {
        Self { cors_check, ..self }
    }

    pub(crate) fn with_handshake_check(self, handshake_check: Option<HandshakeCheck>) -> Self {
        Self { handshake_check, ..self }
    }

    pub(crate) fn with_rejection_holds(self, holds: RejectionHolds) -> Self {
        Self { rejection_holds: Some(holds), ..self }
    }

    /// Asks the application whether to accept a handshake. The ticket saves it from repeating the check at the CONNECT.
    async fn check_handshake(&self, parts: &mut Parts, client: SocketAddr) -> Result<(), HandshakeRefusal> {
        let Some(check) = &self.handshake_check else { return Ok(()) };
        if let Some(ticket) = check(parts, client).await? {
            parts.extensions.insert(ticket);
        }
        Ok(())
    }

    async fn respond<R>(mut self, request: Request<R>) -> Response<Body>
    where
        R: http_body::Body<Data = Bytes> + Send + 'static,
        R::Error: Into<axum::BoxError>,
    {
        let (mut parts, body) = request.into_parts();
        // Every request has both values, because `http_connection` adds them.
        let (Some(connection), Some(ClientAddress(client))) =
            (parts.extensions.get::<Connection>().cloned(), parts.extensions.get().copied())
        else {
            return ENGINEIO_BAD_REQUEST_ERROR.response();
        };

        let (polling_id, node, secret, operation) = match parse_engineio_request(&parts) {
            Err(refusal) => {
                if refusal == BAD_PROTOCOL_VERSION_ERROR {
                    protocol_mismatch_warnings::warn_old_engineio_version(client);
                }
                return refusal.response();
            }
            Ok(EngineIoRequest::Open { websocket }) => {
                if let Some(RejectedHandshakeMarker { reason }) = parts.extensions.remove() {
                    return self.reject_websocket(parts, &connection, client, reason);
                }
                // The session keeps this request. Handlers, workers and the process after an upgrade in place must
                // see it as the client sent it.
                if let Some(OriginalUri(uri)) = parts.extensions.remove() {
                    parts.uri = uri;
                }
                deep_copy_request_head(&mut parts);
                return if websocket {
                    self.open_websocket(parts, &connection, client).await
                } else {
                    self.open_polling(parts, client).await
                };
            }
            Ok(EngineIoRequest::Existing { id, node, secret, operation }) => (id.to_owned(), node, secret, operation),
        };

        let proxied = parts.extensions.get::<ProxiedMarker>().is_some();
        if node != self.proxy.node_id() {
            // A request that another node forwarded is never forwarded again.
            if proxied {
                return UNKNOWN_SID_ERROR.response();
            }
            // An upgrade in place cuts a proxied WebSocket only if its TLS ends here.
            if operation == EngineIoOperation::Upgrade && !connection.is_unencrypted() {
                parts.extensions.insert(ProxiedProbe::new(self.transports.begin_websocket_probe()));
            }
            let body = if operation == EngineIoOperation::Post {
                match read_post_to_forward(body, self.max_payload, client).await {
                    Ok(body) => body,
                    Err(why) => return why.response(self.max_payload),
                }
            } else {
                Bytes::new()
            };
            return self.proxy.forward(node, &polling_id, Request::from_parts(parts, Full::new(body)), client).await;
        }

        let session = self.transports.find_polling_session(secret).filter(|(_, transport)| !transport.is_closed());
        let Some((internal_sid, transport)) = session else { return UNKNOWN_SID_ERROR.response() };
        // An upgrade in place pauses a session while it leaves the old process, and while the new one restores it.
        // Every request waits out the second pause. Only `Wait`, which a proxying node sends, also waits out the first.
        if operation == EngineIoOperation::Wait {
            transport.wait_until_unpaused().await;
        } else {
            transport.wait_until_restored().await;
        }

        let is_upgrade = operation == EngineIoOperation::Upgrade;
        if is_upgrade && !transport.is_websocket() {
            transport.outbound_editor().set_needs_close_frame(needs_close_frame(&parts.uri, &parts.headers));
        }
        parts.uri = engineio_session_uri(if is_upgrade { "websocket" } else { "polling" }, internal_sid);
        match operation {
            EngineIoOperation::Poll => {
                self.handle_poll(transport, Request::from_parts(parts, Full::default()), &connection, proxied).await
            }
            EngineIoOperation::Post => {
                let _post_in_progress = match transport.begin_post() {
                    Ok(guard) => guard,
                    Err(why) => return refuse_post(&transport, why, proxied),
                };
                let bytes_max = transport.packet_bytes_max();
                match post_body::read_post_body(body, bytes_max, POST_TIMEOUTS).await {
                    Ok(body) => self.handle_post(transport, parts, body).await,
                    Err(why) => {
                        end_transport_after_failed_post(&transport, &why).await;
                        why.response(bytes_max)
                    }
                }
            }
            EngineIoOperation::Upgrade => self.handle_websocket_upgrade(
                transport,
                Request::from_parts(parts, Full::default()),
                internal_sid,
                connection,
                client,
                proxied,
            ),
            EngineIoOperation::Release => self.proxy.handle_release(transport),
            EngineIoOperation::Wait => empty_response(StatusCode::OK),
        }
    }

    /// Accepts a WebSocket that opens a session. socketioxide gets the WebSocket only after the handshake, because its
    /// task would otherwise reserve memory for two more copies of the request.
    async fn open_websocket(self, mut parts: Parts, connection: &Connection, client: SocketAddr) -> Response<Body> {
        if let Err(refusal) = self.check_handshake(&mut parts, client).await {
            return refusal.into_response();
        }
        let Some((response, upgrade)) = accept_websocket(&mut parts, connection) else {
            return ENGINEIO_BAD_REQUEST_ERROR.response();
        };

        let transport =
            self.transports.open(InitialTransport::WebSocket, client, self.max_payload, self.close_session.clone());
        transport.set_address_slot(parts.extensions.remove());
        transport.outbound_editor().add_substitution(PacketSubstitution::MaxPayload(self.max_payload));
        parts.extensions.insert(TransportGuard::new(transport.clone()));
        transport.outbound_editor().set_needs_close_frame(needs_close_frame(&parts.uri, &parts.headers));
        // Nodes never forward a request that opens a session.
        let proxied = false;
        transport.attach_websocket(connection, client, proxied);

        let mut inner = self.inner;
        // A failure in this task drops the request, whose guard ends the transport.
        self.transports.spawn_websocket_upgrade(async move {
            let Ok(io) = upgrade.await else { return };
            let websocket = Box::new(ProbeReplayingWebSocket::without_probe(TokioIo::new(io)));
            _ = inner.call((websocket, Request::from_parts(parts, ()))).await;
        });
        response
    }

    async fn open_polling(&mut self, mut parts: Parts, client: SocketAddr) -> Response<Body> {
        let Some(pending_session_permit) = self.transports.try_admit_polling(client.ip()) else {
            return empty_response(StatusCode::SERVICE_UNAVAILABLE);
        };

        let cors = match &self.cors_check {
            Some(check) if is_cross_origin_handshake(&parts) => check(&parts, client).await,
            _ => None,
        };
        if let Some(decision) = cors {
            parts.extensions.insert(decision);
        }
        let with_cors = |mut response: Response<Body>| {
            if let Some(decision) = cors {
                response.extensions_mut().insert(decision);
            }
            response
        };
        if let Err(refusal) = self.check_handshake(&mut parts, client).await {
            return with_cors(refusal.into_response());
        }

        let transport =
            self.transports.open(InitialTransport::Polling, client, self.max_payload, self.close_session.clone());
        transport.set_pending_session_permit(pending_session_permit);
        transport.set_handshake_permit(parts.extensions.remove());
        transport.set_address_slot(parts.extensions.remove());
        parts.extensions.insert(TransportGuard::new(transport.clone()));
        let Ok(response) = self.inner.call(Request::from_parts(parts, Full::default())).await;
        let Ok(body) = response.into_body().collect().await.map(|body| body.to_bytes()) else {
            return ENGINEIO_BAD_REQUEST_ERROR.response();
        };

        // Give the client a secret id in place of socketioxide's.
        let secret = Sid::new();
        let id = polling_id::encode_polling_id(self.proxy.node_id(), secret);
        let Some((internal, open_packet)) = rewrite_open_packet(&body, self.max_payload, |_| id.clone()) else {
            return ENGINEIO_BAD_REQUEST_ERROR.response();
        };
        transport.register_polling_ids(PollingIds { secret, internal });
        let length = open_packet.len();
        with_cors(long_poll::uncached_text_response(Body::from(open_packet), length))
    }

    /// Rejects a WebSocket for a transient reason by opening and closing it, which makes the client retry.
    fn reject_websocket(
        &self,
        mut parts: Parts,
        connection: &Connection,
        client: SocketAddr,
        reason: &str,
    ) -> Response<Body> {
        let Some((response, upgrade)) = accept_websocket(&mut parts, connection) else {
            return ENGINEIO_BAD_REQUEST_ERROR.response();
        };
        let rejection = WebSocketRejection {
            upgrade,
            address: client.ip(),
            needs_close_frame: needs_close_frame(&parts.uri, &parts.headers),
            headers: parts.headers,
            // A client that was shed has already waited for admission.
            holds: self.rejection_holds.clone().filter(|_| reason != OVERLOADED),
        };
        self.transports.spawn_websocket_upgrade(rejection.run().map(drop));
        response
    }
}

fn refuse_post(transport: &Transport, why: PollingError, proxied: bool) -> Response<Body> {
    let is_paused = why == PollingError::Paused;
    // The proxying node retries after this node's upgrade in place.
    if is_paused && proxied {
        return empty_response(NODE_UPGRADING_HTTP_STATUS);
    }
    // A client does not retry a post, so its later packets would arrive without the refused ones.
    transport.cut();
    if is_paused { UNKNOWN_SID_ERROR.response() } else { empty_response(StatusCode::BAD_REQUEST) }
}

async fn read_post_to_forward<R>(body: R, bytes_max: usize, client: SocketAddr) -> Result<Bytes, PostError>
where
    R: http_body::Body<Data = Bytes>,
{
    let result = post_body::read_post_body(body, bytes_max, POST_TIMEOUTS).await;
    if let Err(PostError::TooLong(bytes)) = &result {
        transport::log_oversized_packet("unknown", client, *bytes, bytes_max);
    }
    result
}

/// Ends the transport, because the client's later packets would arrive without those of this post.
async fn end_transport_after_failed_post(transport: &Transport, why: &PostError) {
    match *why {
        PostError::TooLong(bytes) => {
            transport.record_oversized(bytes);
            // Unlike a cut, this lets a poll that is on its way get the reason too, rather than "session unknown".
            transport.close_gracefully().await;
        }
        PostError::TimedOut | PostError::Broken => transport.cut(),
    }
}

/// Accepts a new WebSocket's handshake, and holds the response back until the first frame. Returns `None` if the
/// handshake is invalid.
fn accept_websocket(parts: &mut Parts, connection: &Connection) -> Option<(Response<Body>, OnUpgrade)> {
    let response = websocket_handshake::websocket_accept_response(&parts.headers)?;
    let upgrade = parts.extensions.remove()?;
    connection.hold_handshake_response();
    Some((response, upgrade))
}

fn empty_response(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

impl<S, R, B> Service<Request<R>> for EngineIoRouter<S>
where
    S: Service<Request<Full<Bytes>>, Response = Response<B>, Error = Infallible> + Clone + Send + Sync + 'static,
    <S as Service<Request<Full<Bytes>>>>::Future: Send + 'static,
    S: Service<UpgradedWebSocket, Response = ()>,
    <S as Service<UpgradedWebSocket>>::Future: Send,
    <S as Service<UpgradedWebSocket>>::Error: Send,
    R: http_body::Body<Data = Bytes> + Send + 'static,
    R::Error: Into<axum::BoxError>,
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<Request<Full<Bytes>>>::poll_ready(&mut self.inner, cx)
    }

    fn call(&mut self, request: Request<R>) -> Self::Future {
        if !is_engineio_path(request.uri()) {
            let mut request = request.map(Body::new);
            // The application's routes may extract the client's address, as under `axum::serve`.
            if let Some(ClientAddress(client)) = request.extensions().get().copied() {
                request.extensions_mut().insert(ConnectInfo(client));
            }
            return self.pages.call(request).boxed();
        }
        self.clone().respond(request).map(Ok).boxed()
    }
}
