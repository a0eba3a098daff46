//! Handles the requests of a polling session: its polls, its posts, and the upgrade to a WebSocket.

use std::{convert::Infallible, net::SocketAddr};

use axum::body::Body;
use bytes::Bytes;
use http::{Request, Response, StatusCode, request::Parts};
use http_body_util::Full;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use socketioxide::socket::Sid;
use tokio::time::timeout;
use tower::Service;

use super::{EngineIoRouter, UpgradedWebSocket, empty_response, long_poll, websocket_handshake, websocket_upgrade};
use crate::{
    client::{
        gzip::accepts_gzip,
        protocol_mismatch_warnings::{self, MalformedPacket},
        proxy::NODE_UPGRADING_HTTP_STATUS,
        request::{ENGINEIO_BAD_REQUEST_ERROR, UNKNOWN_SID_ERROR},
        transport::{PollingError, Transport, connection::Connection},
    },
    packet::{
        head::{is_ack_packet, is_foreign_packet},
        polling_body,
    },
    workarounds::{
        connect_tracker::packet_start_for_tracker, event_name_escapes, synthetic_client::engineio_session_uri,
        upgrade_probe_replay::ProbeReplayingWebSocket,
    },
};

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
    pub(super) async fn handle_poll(
        &mut self,
        transport: Transport,
        request: Request<Full<Bytes>>,
        connection: &Connection,
        proxied: bool,
    ) -> Response<Body> {
        let accepts_gzip = accepts_gzip(request.headers());
        match transport.begin_poll() {
            Ok(guard) => {
                long_poll::respond_to_long_poll(guard, connection, accepts_gzip, self.inner.call(request)).await
            }
            Err(PollingError::Ended) => UNKNOWN_SID_ERROR.response(),
            Err(PollingError::Upgraded) => ENGINEIO_BAD_REQUEST_ERROR.response(),
            Err(PollingError::Paused) if proxied => empty_response(NODE_UPGRADING_HTTP_STATUS),
            // The session is paused for an upgrade in place. The connection is closed after this noop, so the client's
            // next poll waits for the new process.
            Err(PollingError::Paused) => long_poll::uncached_text_response(
                Body::from(polling_body::NOOP_PACKET),
                polling_body::NOOP_PACKET.len(),
            ),
            Err(PollingError::Overlapping) => {
                // The poll that is already waiting gets a close packet.
                transport.set_final_poll_packet(polling_body::CLOSE_PACKET);
                transport.cut();
                empty_response(StatusCode::BAD_REQUEST)
            }
        }
    }

    pub(super) async fn handle_post(&mut self, transport: Transport, parts: Parts, body: Bytes) -> Response<Body> {
        // An error would keep the client from polling for its DISCONNECT, so such a post is discarded instead.
        if only_races_with_disconnect(&transport, &body) {
            return post_accepted_response();
        }
        if transport.is_ending() {
            // A client that gets this response never polls again, so a graceful close need not wait for a poll.
            transport.cut();
            return UNKNOWN_SID_ERROR.response();
        }

        report_protocol_mismatches(&transport, &body);
        if !transport.is_websocket() {
            for packet in polling_body::body_packets(&body) {
                let may_stay_open = transport.record_inbound(packet_start_for_tracker(packet));
                if !may_stay_open {
                    transport.cut();
                    return UNKNOWN_SID_ERROR.response();
                }
            }
        }

        let has_close = polling_body::body_packets(&body).any(|packet| packet == polling_body::CLOSE_PACKET);
        let throttle_delay = transport.count_received(polling_body::body_packets(&body).count(), body.len());
        let ack_count = polling_body::body_packets(&body).filter(|packet| is_ack_packet(packet)).count();
        let body = event_name_escapes::rewrite_event_names_in_post(body);
        let Ok(response) = self.inner.call(Request::from_parts(parts, Full::new(body))).await;
        transport.app_work().record_acks(ack_count);
        if has_close {
            transport.set_final_poll_packet(polling_body::NOOP_PACKET);
            transport.mark_ended();
        }

        match response.status() {
            StatusCode::OK => {
                // Backpressure: the client posts again only after this response, so a delay slows it down.
                if let Some(delay) = throttle_delay {
                    _ = timeout(delay, transport.closed()).await;
                }
                post_accepted_response()
            }
            // The session is a WebSocket by now, so this post is not from its client and must not end it.
            _ if transport.is_websocket() => ENGINEIO_BAD_REQUEST_ERROR.response(),
            status => {
                transport.cut();
                empty_response(status)
            }
        }
    }

    /// Accepts a polling client's WebSocket, and hands it to socketioxide once the client has switched to it.
    pub(super) fn handle_websocket_upgrade(
        &self,
        transport: Transport,
        mut request: Request<Full<Bytes>>,
        sid: Sid,
        connection: Connection,
        client: SocketAddr,
        proxied: bool,
    ) -> Response<Body> {
        if transport.is_ending() {
            return UNKNOWN_SID_ERROR.response();
        }
        let upgrade = request.extensions_mut().remove::<OnUpgrade>();
        let response = websocket_handshake::websocket_accept_response(request.headers());
        let upgrade_guard = match transport.begin_websocket_upgrade() {
            Ok(guard) => guard,
            Err(PollingError::Paused) if proxied => return empty_response(NODE_UPGRADING_HTTP_STATUS),
            Err(_) => return ENGINEIO_BAD_REQUEST_ERROR.response(),
        };
        let (Some(response), Some(upgrade)) = (response, upgrade) else { return ENGINEIO_BAD_REQUEST_ERROR.response() };

        let mut inner = self.inner.clone();
        let probe_guard = self.transports.begin_websocket_probe();
        self.transports.spawn_websocket_upgrade(async move {
            let websocket = attach_once_switched(upgrade, &transport, &connection, client, proxied).await;
            drop((upgrade_guard, probe_guard));
            if let Some(websocket) = websocket {
                let mut request = Request::new(());
                *request.uri_mut() = engineio_session_uri("websocket", sid);
                // socketioxide serves the WebSocket in its own task. The result can be ignored, because the stream
                // reports when the WebSocket ends.
                _ = inner.call((Box::new(websocket), request)).await;
            }
        });
        response
    }
}

fn post_accepted_response() -> Response<Body> {
    long_poll::uncached_text_response(Body::from("ok"), "ok".len())
}

fn is_binary(packet: &[u8]) -> bool {
    packet.starts_with(b"b")
}

/// True if the post has nothing but packets that race with a DISCONNECT, and their attachments.
fn only_races_with_disconnect(transport: &Transport, post: &[u8]) -> bool {
    !is_binary(post)
        && !post.is_empty()
        && polling_body::body_packets(post).all(|packet| is_binary(packet) || transport.races_with_disconnect(packet))
}

fn report_protocol_mismatches(transport: &Transport, post: &[u8]) {
    let has_no_namespace = || transport.outbound_editor().connects.is_empty();
    if is_binary(post) && has_no_namespace() {
        protocol_mismatch_warnings::warn_wrong_socketio_parser(transport.client_address());
    }
    if polling_body::body_packets(post).any(|packet| !is_binary(packet) && is_foreign_packet(packet)) {
        transport.report_malformed_packet(MalformedPacket::Protocol);
    }
}

/// Waits for the client to switch to its WebSocket. Returns `None` if the upgrade fails or the transport ends first.
async fn attach_once_switched(
    upgrade: OnUpgrade,
    transport: &Transport,
    connection: &Connection,
    client: SocketAddr,
    proxied: bool,
) -> Option<ProbeReplayingWebSocket<TokioIo<Upgraded>>> {
    let io = tokio::select! {
        biased;
        () = transport.wait_until_ending() => return None,
        io = upgrade => io.ok()?,
    };
    let websocket = websocket_upgrade::wait_for_websocket_upgrade(TokioIo::new(io), transport).await.ok()?;
    if transport.is_ending() {
        transport.cut();
        return None;
    }
    // The transport must know about the WebSocket before socketioxide writes to it.
    let is_attached = transport.attach_websocket(connection, client, proxied);
    is_attached.then_some(websocket)
}
