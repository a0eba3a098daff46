//! Long-polling: waits for packets, and builds the response to a poll.
//!
//! Invariants:
//! * A poll returns packets, a noop or, once the transport has ended, "session unknown". If an oversized post ended the
//!   transport, the poll gets the same response as the post.
//! * Packets taken from socketioxide for a poll reach the client's connection, or the transport ends ([`PollGuard`]).
//!
//! Engine.IO's close packet would also end a session, but python-socketio never reconnects after one. "Session unknown"
//! makes every client open a new session, and recover if it can.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
};

use axum::body::Body;
use bytes::Bytes;
use http::{
    HeaderValue, Response, StatusCode,
    header::{CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE},
};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;

use super::post_body::PostError;
use crate::{
    client::{
        gzip,
        request::{ENGINEIO_BAD_REQUEST_ERROR, UNKNOWN_SID_ERROR},
        transport::{PollGuard, Transport, connection::Connection},
    },
    packet::polling_body,
    workarounds::outbound_packet_editor::strip_close_packet,
};

/// Responds to a poll with socketioxide's response, unless something else ends the wait first.
pub(super) async fn respond_to_long_poll<B>(
    mut guard: PollGuard,
    connection: &Connection,
    accepts_gzip: bool,
    socketioxide_poll: impl Future<Output = Result<Response<B>, Infallible>>,
) -> Response<Body>
where
    B: http_body::Body<Data = Bytes>,
{
    let transport = guard.transport().clone();
    if let Some(body) = transport.take_backlog() {
        return poll_response_with_packets(guard, body, accepts_gzip);
    }
    tokio::select! {
        biased;
        () = transport.closed() => cut_transport_and_respond(guard),
        // The client is gone. hyper usually drops this future then, but not if it saw the close too early.
        () = connection.closed() => cut_transport_and_respond(guard),
        response = socketioxide_poll => {
            let Ok(response) = response;
            let (parts, body) = response.into_parts();
            let Ok(body) = body.collect().await.map(|body| body.to_bytes()) else {
                return cut_transport_and_respond(guard);
            };
            if parts.status != StatusCode::OK {
                guard.done();
                return rejected_poll_response(&transport);
            }
            // Packets must not overtake changes to the client's sockets that are not in the log yet.
            if !transport.app_work().commits.is_idle() {
                transport.app_work().commits.wait_for_current_jobs().await;
                if transport.is_closed() {
                    return cut_transport_and_respond(guard);
                }
            }
            match packets_unless_session_ended(body, &transport) {
                Some(body) => poll_response_with_packets(guard, body, accepts_gzip),
                None => cut_transport_and_respond(guard),
            }
        }
        // No packets are lost in the cases below, because `socketioxide_poll` is still waiting and has taken none.
        () = transport.wait_until_closing() => cut_transport_and_respond(guard),
        () = transport.wait_for_poll_release() => {
            guarded_poll_response(guard, Bytes::from_static(polling_body::NOOP_PACKET))
        }
    }
}

/// Returns the packets to deliver, without any close packet, or `None` if the session has ended and there are none.
///
/// socketioxide ends a session with a close packet or an empty body. If another thread cuts the transport just after
/// the caller has checked it, socketioxide responds with a noop instead.
fn packets_unless_session_ended(body: Bytes, transport: &Transport) -> Option<Bytes> {
    let body = strip_close_packet(body)?;
    let has_ended = body.is_empty() || (body == polling_body::NOOP_PACKET && transport.is_closed());
    (!has_ended).then_some(body)
}

fn poll_response_with_packets(guard: PollGuard, body: Bytes, accepts_gzip: bool) -> Response<Body> {
    let body = guard.transport().defer_excess_packets(body);
    let transport = guard.transport().clone();
    let queued_bytes = polling_body::body_size_as_frames(&body);
    let body = transport.edit_poll_response_body(&body).map_or(body, Bytes::from);
    let compressed = if accepts_gzip { gzip::compress(&body) } else { None };
    let response = match compressed {
        Some(compressed) => {
            let mut response = guarded_poll_response(guard, compressed.into());
            response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            response
        }
        None => guarded_poll_response(guard, body),
    };
    transport.subtract_queued_bytes(queued_bytes);
    response
}

fn cut_transport_and_respond(mut guard: PollGuard) -> Response<Body> {
    guard.done();
    let transport = guard.transport();
    transport.cut();
    match (transport.oversized_packet_bytes(), transport.final_poll_packet()) {
        // The oversized post is answered at the same moment, and the client reports whichever response comes first.
        (Some(bytes), _) => PostError::TooLong(bytes).response(transport.packet_bytes_max()),
        (None, Some(packet)) => uncached_text_response(Body::from(packet), packet.len()),
        (None, None) => UNKNOWN_SID_ERROR.response(),
    }
}

/// The response to a poll that socketioxide rejected, because the session has become a WebSocket or has just ended.
fn rejected_poll_response(transport: &Transport) -> Response<Body> {
    if transport.is_websocket() { ENGINEIO_BAD_REQUEST_ERROR.response() } else { UNKNOWN_SID_ERROR.response() }
}

fn guarded_poll_response(guard: PollGuard, body: Bytes) -> Response<Body> {
    let length = body.len();
    uncached_text_response(Body::new(PollBody { body: Some(body), guard }), length)
}

/// Builds an uncacheable response with the same headers as socketioxide's.
pub(super) fn uncached_text_response(body: Body, length: usize) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=UTF-8"));
    headers.insert(CONTENT_LENGTH, length.into());
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// A poll's response body, which marks the poll as done once hyper has taken it.
struct PollBody {
    body: Option<Bytes>,
    guard: PollGuard,
}

impl http_body::Body for PollBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let body = self.body.take();
        self.guard.done();
        Poll::Ready(body.map(|body| Ok(Frame::data(body))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.body.as_ref().map_or(0, |body| body.len() as u64))
    }
}
