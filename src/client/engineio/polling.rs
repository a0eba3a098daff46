//! Handles the requests of a polling session: its polls, its posts, and the upgrade to a WebSocket.

use std::{convert::Infallible, net::SocketAddr};

use axum::body::Body;
use bytes::Bytes;
use http::{Request, Response, StatusCode, request::Parts};
use http_body_util::Full;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use socketioxide::socket::Sid;
use tokio::time::timeout;
use tower::Service;

use super::{Engine, WebSocket, empty, handshake, poll, upgrade};
use crate::{
    client::{
        proxy::AGAIN,
        request::{BAD_REQUEST, UNKNOWN_SID},
        transport::{NotNow, Transport, connection::Connection},
        warnings,
    },
    packet::{body, head::is_ack},
    workarounds::{connect_tracker::head, event_name, synthetic_client::session_uri},
};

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
    pub(super) async fn poll(
        &mut self,
        transport: Transport,
        request: Request<Full<Bytes>>,
        connection: &Connection,
        relayed: bool,
    ) -> Response<Body> {
        match transport.begin_poll() {
            Ok(turn) => poll::poll(turn, connection, self.inner.call(request)).await,
            Err(NotNow::Unknown) => UNKNOWN_SID.response(),
            Err(NotNow::Upgraded) => BAD_REQUEST.response(),
            Err(NotNow::Resting) if relayed => empty(AGAIN),
            // The connection is closed after this response, so the client's next poll waits for the successor.
            Err(NotNow::Resting) => poll::text(Body::from(body::NOOP), body::NOOP.len()),
            Err(NotNow::Second) => {
                transport.part_with(body::CLOSE);
                transport.cut();
                empty(StatusCode::BAD_REQUEST)
            }
        }
    }

    pub(super) async fn post(&mut self, transport: Transport, parts: Parts, body: Bytes) -> Response<Body> {
        if transport.hears_nothing() {
            // A client that gets this response never polls again, so the transport does not wait for another poll.
            transport.cut();
            return UNKNOWN_SID.response();
        }
        let asked = &transport.editor().connects;
        if body.starts_with(b"b") && asked.is_empty() {
            warnings::report_parser(transport.peer());
        }
        if !transport.is_websocket() && !body::packets(&body).all(|packet| asked.hear(head(packet))) {
            transport.cut();
            return UNKNOWN_SID.response();
        }
        let says_close = body::packets(&body).any(|packet| packet == body::CLOSE);
        let pause = transport.count_received(body::packets(&body).count(), body.len());
        let acks = body::packets(&body).filter(|packet| is_ack(packet)).count();
        let body = event_name::rewrite_body(body);
        let Ok(response) = self.inner.call(Request::from_parts(parts, Full::new(body))).await;
        transport.work().got_acks(acks);
        if says_close {
            transport.part_with(body::NOOP);
            transport.ended();
        }
        match response.status() {
            StatusCode::OK => {
                // Backpressure: the client posts again only after this response, so a delay slows it down.
                if let Some(pause) = pause {
                    _ = timeout(pause, transport.closed()).await;
                }
                poll::text(Body::from("ok"), 2)
            }
            // The session is a WebSocket by now, so this post is not from its client and must not end it.
            _ if transport.is_websocket() => BAD_REQUEST.response(),
            status => {
                transport.cut();
                empty(status)
            }
        }
    }

    /// Accepts the WebSocket of a client that polls, and hands it to socketioxide once the client has switched to it.
    pub(super) fn offer(
        &self,
        transport: Transport,
        mut request: Request<Full<Bytes>>,
        sid: Sid,
        connection: Connection,
        client: SocketAddr,
        relayed: bool,
    ) -> Response<Body> {
        if transport.hears_nothing() {
            return UNKNOWN_SID.response();
        }
        let upgrade = request.extensions_mut().remove::<OnUpgrade>();
        let (response, upgrade, offer) = match (handshake::accept(request.headers()), upgrade, transport.offer()) {
            (Some(response), Some(upgrade), Ok(offer)) => (response, upgrade, offer),
            (_, _, Err(NotNow::Resting)) if relayed => return empty(AGAIN),
            _ => return BAD_REQUEST.response(),
        };
        let mut inner = self.inner.clone();
        self.transports.spawn(async move {
            let chosen = async {
                let io = tokio::select! {
                    biased;
                    () = transport.ends() => return None,
                    io = upgrade => io.ok()?,
                };
                let probed = upgrade::probe(TokioIo::new(io), &transport).await.ok()?;
                if transport.hears_nothing() {
                    transport.cut();
                    return None;
                }
                // The transport must know the WebSocket before socketioxide writes to it.
                transport.upgraded(&connection, client, relayed).then_some(probed)
            }
            .await;
            drop(offer);
            if let Some(chosen) = chosen {
                let mut request = Request::new(());
                *request.uri_mut() = session_uri("websocket", sid);
                // socketioxide serves the WebSocket in a task of its own. The result is not needed, because the stream
                // shows when the WebSocket ends.
                _ = inner.call((chosen, request)).await;
            }
        });
        response
    }
}
