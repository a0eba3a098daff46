//! The request layer in front of socketioxide. This layer decides to which session a request belongs, whether the
//! request is allowed now, and who responds to it.
//!
//! ```text
//! no sid                         ─▶ a new session here; a polling client gets a secret id with this node's prefix
//! sid with this node's prefix    ─▶ poll, post or upgrade, under socketioxide's internal id
//! sid with another node's prefix ─▶ forwarded to that node (`proxy`), once
//! ```
//!
//! The request that opens a session carries a [`Transport`](transport::Transport) into socketioxide, by which the
//! session's transport is found later. A connection would not do: the session has another one after an upgrade, and the
//! first may belong to a proxy that shares it among unrelated clients.
//!
//! Invariants:
//! - No request can name a session by socketioxide's internal id, which handlers see and may send to others.
//! - Refusals have the messages of Socket.IO's own server (engine.io, `Server.errorMessages`).
//!
//! CORS headers are not added here: `http_connection` adds them to the responses, according to the setting `origins`.

mod handshake;
pub(crate) mod inherited;
mod poll;
mod polling;
mod post;
mod upgrade;

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll},
};

use axum::{Router, body::Body, extract::ConnectInfo};
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use http::{HeaderMap, Request, Response, StatusCode, request::Parts};
use http_body_util::{BodyExt, Full};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use socketioxide::socket::Sid;
use tower::Service;

use self::post::{PATIENCE, Unread};
use super::{
    address::ClientAddress,
    polling_id,
    proxy::{AGAIN, Relay},
    request::{
        BAD_PROTOCOL, BAD_REQUEST, Operation, Relayed, SessionRequest, TurnedAway, UNKNOWN_SID, is_engine, parse,
    },
    transport,
    transport::{
        Hangup, Ids, NotNow, Opened,
        connection::Connection,
        table::{Begins, Transports},
    },
    warnings,
};
use crate::workarounds::{
    outbound::{Substitution, rewrite_open},
    probe_replay::ProbedWebSocket,
    request_copy::copy_out_of_buffer,
    synthetic_client::{close_session, session_uri},
};

/// WebSocket that a polling client has switched to, with the request that names its session for socketioxide.
type WebSocket = (ProbedWebSocket<TokioIo<Upgraded>>, Request<()>);

/// The request layer; see the module. `S` is socketioxide's service. Requests that are not for Engine.IO go to `pages`,
/// even those for paths below `/socket.io`, which socketioxide itself would not forward.
#[derive(Clone)]
pub struct Engine<S> {
    pub(super) inner: S,
    pages: Router,
    pub(super) transports: Transports,
    relay: Relay,
    pub(super) max_payload: usize,
    pub(super) hangup: Hangup,
}

impl<S, B> Engine<S>
where
    S: Service<Request<Full<Bytes>>, Response = Response<B>, Error = Infallible> + Clone + Send + Sync + 'static,
    <S as Service<Request<Full<Bytes>>>>::Future: Send + 'static,
    S: Service<WebSocket, Response = ()>,
    <S as Service<WebSocket>>::Future: Send,
    <S as Service<WebSocket>>::Error: Send,
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    pub fn new(inner: S, pages: Router, transports: Transports, relay: Relay, max_payload: usize) -> Self {
        let closing = inner.clone();
        let hangup = Arc::new(move |sid| close_session(closing.clone(), sid));
        Self { inner, pages, transports, relay, max_payload, hangup }
    }

    async fn answer<R>(mut self, request: Request<R>) -> Response<Body>
    where
        R: http_body::Body<Data = Bytes> + Send + 'static,
        R::Error: Into<axum::BoxError>,
    {
        let (mut parts, body) = request.into_parts();
        // Every request has both values, because `http_connection` adds them.
        let (Some(connection), Some(ClientAddress(client))) =
            (parts.extensions.get::<Connection>().cloned(), parts.extensions.get().copied())
        else {
            return BAD_REQUEST.response();
        };
        let (id, node, secret, what) = match parse(&parts) {
            Err(refusal) => {
                if refusal == BAD_PROTOCOL {
                    warnings::report_version(client);
                }
                return refusal.response();
            }
            Ok(SessionRequest::Open { .. }) if parts.extensions.get::<TurnedAway>().is_some() => {
                return self.turn_away(parts, &connection);
            }
            Ok(SessionRequest::Open { websocket }) => {
                copy_out_of_buffer(&mut parts);
                return match websocket {
                    true => self.open_websocket(parts, &connection, client).await,
                    false => self.open_polling(parts, client).await,
                };
            }
            Ok(SessionRequest::Of { id, node, sid, what }) => (id.to_owned(), node, sid, what),
        };
        let relayed = parts.extensions.get::<Relayed>().is_some();
        let elsewhere = node != self.relay.me();
        let found = self.transports.get(secret).filter(|(_, transport)| !elsewhere && !transport.is_closed());
        // A request that another node forwarded is never forwarded again.
        if found.is_none() && (!elsewhere || relayed) {
            return UNKNOWN_SID.response();
        }
        if let Some((_, transport)) = &found {
            transport.takes_requests(what == Operation::Wait).await;
        }
        // This guard marks the session as busy with a post until the request has its response.
        let _posting = match found.as_ref().filter(|_| what == Operation::Post) {
            None => None,
            Some((_, transport)) => match transport.begin_post() {
                Ok(posting) => Some(posting),
                Err(NotNow::Resting) if relayed => return empty(AGAIN),
                // A client does not retry a post, and later packets would follow a gap.
                Err(why) => {
                    transport.cut();
                    return if why == NotNow::Resting {
                        UNKNOWN_SID.response()
                    } else {
                        empty(StatusCode::BAD_REQUEST)
                    };
                }
            },
        };
        let may_send = found.as_ref().map_or(self.max_payload, |(_, transport)| transport.packet_max());
        let body = match what {
            Operation::Post => match post::read(body, may_send, PATIENCE).await {
                Ok(body) => body,
                Err(why) => {
                    // The packets of this post are lost, so the transport ends: later packets would follow a gap.
                    match (&why, found) {
                        (&Unread::TooLong(bytes), Some((_, transport))) => {
                            transport.said_too_much(bytes);
                            // A poll may still be on its way. It must get the reason too, not "session unknown".
                            transport.close_gently().await;
                        }
                        (&Unread::TooLong(bytes), None) => transport::said_too_much("unknown", client, bytes, may_send),
                        (_, found) => _ = found.inspect(|(_, transport)| transport.cut()),
                    }
                    return why.response(may_send);
                }
            },
            Operation::Poll | Operation::Upgrade | Operation::Release | Operation::Wait => Bytes::new(),
        };
        let Some((sid, transport)) = found else {
            return self.relay.pass_on(node, &id, Request::from_parts(parts, Full::new(body)), client).await;
        };
        parts.uri = session_uri(if what == Operation::Upgrade { "websocket" } else { "polling" }, sid);
        match what {
            Operation::Poll => {
                self.poll(transport, Request::from_parts(parts, Full::default()), &connection, relayed).await
            }
            Operation::Post => self.post(transport, parts, body).await,
            Operation::Upgrade => {
                self.offer(transport, Request::from_parts(parts, Full::default()), sid, connection, client, relayed)
            }
            Operation::Release => self.relay.release(transport).await,
            Operation::Wait => empty(StatusCode::OK),
        }
    }

    async fn open_websocket(
        &mut self,
        mut parts: Parts,
        connection: &Connection,
        client: SocketAddr,
    ) -> Response<Body> {
        let transport = self.transports.open(Begins::WebSocket, client, self.max_payload, self.hangup.clone());
        transport.has_place(parts.extensions.remove());
        transport.editor().substitute(Substitution::MaxPayload(self.max_payload));
        parts.extensions.insert(Opened::new(transport.clone()));
        transport.upgraded(connection, client, false);
        let mut protocol = HeaderMap::new();
        handshake::choose_protocol(&parts.headers, &mut protocol);
        let Ok(mut response) = self.inner.call(Request::from_parts(parts, Full::default())).await;
        match response.status() {
            StatusCode::SWITCHING_PROTOCOLS => connection.answers_handshake(),
            _ => transport.cut(),
        }
        response.headers_mut().extend(protocol);
        response.map(Body::new)
    }

    async fn open_polling(&mut self, mut parts: Parts, client: SocketAddr) -> Response<Body> {
        let Some(newcomer) = self.transports.newcomer(client.ip()) else {
            return empty(StatusCode::SERVICE_UNAVAILABLE);
        };
        let transport = self.transports.open(Begins::Polling, client, self.max_payload, self.hangup.clone());
        transport.has_begun(newcomer);
        transport.has_place(parts.extensions.remove());
        parts.extensions.insert(Opened::new(transport.clone()));
        let Ok(response) = self.inner.call(Request::from_parts(parts, Full::default())).await;
        let Ok(body) = response.into_body().collect().await.map(|body| body.to_bytes()) else {
            return BAD_REQUEST.response();
        };
        let secret = Sid::new();
        let id = polling_id::tagged(self.relay.me(), secret);
        let Some((own, open)) = rewrite_open(&body, self.max_payload, |_| id.clone()) else {
            return BAD_REQUEST.response();
        };
        transport.name(Ids { secret, own });
        let length = open.len();
        poll::text(Body::from(open), length)
    }

    /// Rejects a WebSocket for a transient reason, in a way that makes the client retry.
    fn turn_away(&self, mut parts: Parts, connection: &Connection) -> Response<Body> {
        let upgrade = parts.extensions.remove::<OnUpgrade>();
        let (Some(response), Some(upgrade)) = (handshake::accept(&parts.headers), upgrade) else {
            return BAD_REQUEST.response();
        };
        connection.answers_handshake();
        self.transports.spawn(handshake::turn_away(upgrade));
        response
    }
}

fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

impl<S, R, B> Service<Request<R>> for Engine<S>
where
    S: Service<Request<Full<Bytes>>, Response = Response<B>, Error = Infallible> + Clone + Send + Sync + 'static,
    <S as Service<Request<Full<Bytes>>>>::Future: Send + 'static,
    S: Service<WebSocket, Response = ()>,
    <S as Service<WebSocket>>::Future: Send,
    <S as Service<WebSocket>>::Error: Send,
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
        if !is_engine(request.uri()) {
            let mut request = request.map(Body::new);
            // The application's routes may extract the client's address, as under `axum::serve`.
            if let Some(ClientAddress(client)) = request.extensions().get().copied() {
                request.extensions_mut().insert(ConnectInfo(client));
            }
            return self.pages.call(request).boxed();
        }
        self.clone().answer(request).map(Ok).boxed()
    }
}
