//! Long-polling: waits for packets, and builds the response to a poll.
//!
//! Invariants:
//! * A poll ends with packets, with a noop, or, when the transport ends, with "session unknown". If a post that was too
//!   long has ended the transport, the poll gets the same response as the post.
//! * Packets that socketioxide gave for a poll reach the client's connection, or the transport ends ([`PollGuard`]).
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
    header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE},
};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;

use super::post::Unread;
use crate::{
    client::{
        request::{BAD_REQUEST, UNKNOWN_SID},
        transport::{PollTurn, Transport, connection::Connection},
    },
    packet::body,
    workarounds::outbound::without_close,
};

/// Responds to a poll with the response of `inner`, unless something else ends the wait first.
pub(super) async fn poll<B>(
    mut turn: PollTurn,
    connection: &Connection,
    inner: impl Future<Output = Result<Response<B>, Infallible>>,
) -> Response<Body>
where
    B: http_body::Body<Data = Bytes>,
{
    let transport = turn.transport().clone();
    if let Some(body) = transport.take_later() {
        return packets(turn, body);
    }
    tokio::select! {
        biased;
        () = transport.closed() => closed(turn),
        // The client has gone. hyper drops this future then, but not if it learned of the end too early.
        () = connection.closed() => closed(turn),
        response = inner => {
            let (parts, body) = response.unwrap_or_else(|never| match never {}).into_parts();
            let Ok(body) = body.collect().await.map(|body| body.to_bytes()) else { return closed(turn) };
            if parts.status != StatusCode::OK {
                turn.done();
                return refused(&transport);
            }
            if !transport.work().commits.is_idle() {
                transport.work().commits.so_far().await;
                if transport.is_closed() {
                    return closed(turn);
                }
            }
            // socketioxide ends a session with a close packet, or with an empty body for the poll.
            match without_close(body).filter(|body| !body.is_empty()) {
                Some(body) => packets(turn, body),
                None => closed(turn),
            }
        }
        // No packets are lost in the cases below: `inner` is still waiting, and has taken none from socketioxide.
        () = transport.is_closing() => closed(turn),
        () = transport.released() => whole(turn, Bytes::from_static(body::NOOP)),
    }
}

fn packets(turn: PollTurn, body: Bytes) -> Response<Body> {
    let body = turn.transport().share(body);
    let transport = turn.transport().clone();
    let count = body::counted(&body);
    let edited = transport.edit_body(&body);
    let response = whole(turn, edited.map_or(body, Bytes::from));
    transport.unqueued(count);
    response
}

/// Cuts the transport, and returns the response that notifies the client.
fn closed(mut turn: PollTurn) -> Response<Body> {
    turn.done();
    let transport = turn.transport();
    transport.cut();
    match (transport.too_long(), transport.last_word()) {
        // The post and the poll get their responses at the same moment, and a client reports the first one.
        (Some(bytes), _) => Unread::TooLong(bytes).response(transport.packet_max()),
        (None, Some(word)) => text(Body::from(word), word.len()),
        (None, None) => UNKNOWN_SID.response(),
    }
}

/// The response to a poll that socketioxide rejected, because the session has become a WebSocket or has just ended.
fn refused(transport: &Transport) -> Response<Body> {
    match transport.is_websocket() {
        true => BAD_REQUEST.response(),
        false => UNKNOWN_SID.response(),
    }
}

fn whole(turn: PollTurn, body: Bytes) -> Response<Body> {
    let length = body.len();
    text(Body::new(PollBody { body: Some(body), turn }), length)
}

/// A response with the same headers as socketioxide's, which no cache may store.
pub(super) fn text(body: Body, length: usize) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=UTF-8"));
    headers.insert(CONTENT_LENGTH, length.into());
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// The body of the response to a poll. The poll is done when hyper has taken the body.
struct PollBody {
    body: Option<Bytes>,
    turn: PollTurn,
}

impl http_body::Body for PollBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let body = self.body.take();
        self.turn.done();
        Poll::Ready(body.map(|body| Ok(Frame::data(body))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.body.as_ref().map_or(0, |body| body.len() as u64))
    }
}
