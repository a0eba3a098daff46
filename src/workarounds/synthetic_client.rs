//! Requests and packets that moim sends to socketioxide on behalf of a client.
//!
//! socketioxide has no functions to end a single Engine.IO session, take its queued packets, or put a socket into a
//! namespace. moim therefore does what the client would do: it posts a close packet, polls, or sends a CONNECT.

use std::{convert::Infallible, io};

use bytes::Bytes;
use futures_util::FutureExt;
use http::{Method, Request, Response, Uri};
use http_body_util::{BodyExt, Full};
use socketioxide::socket::Sid;
use tower::Service;

use crate::packet::{SOCKET_IO_PATH, head::NamespacePrefix, polling_body::CLOSE_PACKET};

/// The URI that addresses a session inside socketioxide. `transport` is `polling` or `websocket`.
pub fn engineio_session_uri(transport: &str, sid: Sid) -> Uri {
    let uri = format!("{SOCKET_IO_PATH}/?EIO=4&transport={transport}&sid={sid}");
    uri.try_into().expect("all parts consist of valid URI characters")
}

pub fn synthetic_polling_request(method: Method, sid: Sid, body: Bytes) -> Request<Full<Bytes>> {
    let mut request = Request::new(Full::new(body));
    *request.method_mut() = method;
    *request.uri_mut() = engineio_session_uri("polling", sid);
    request
}

pub fn connect_packet(ns: &str) -> Vec<u8> {
    format!("40{}", NamespacePrefix(ns)).into_bytes()
}

/// Ends a session by posting a close packet. The call completes immediately, because the whole body is available.
pub fn post_close_packet<S, B>(mut service: S, sid: Sid)
where
    S: Service<Request<Full<Bytes>>, Response = Response<B>, Error = Infallible>,
{
    let request = synthetic_polling_request(Method::POST, sid, Bytes::from_static(CLOSE_PACKET));
    let response = service.call(request).now_or_never();
    if response.is_none() {
        tracing::error!("a closed session could not be removed at once. It ends when its next ping times out");
    }
}

/// Sends a request to socketioxide, and returns the body of its response.
///
/// # Errors
/// If the session has ended.
pub async fn send_to_socketioxide<S, B>(service: &mut S, request: Request<Full<Bytes>>) -> io::Result<Bytes>
where
    S: Service<Request<Full<Bytes>>, Response = Response<B>, Error = Infallible>,
    B: http_body::Body<Data = Bytes>,
{
    let Ok(response) = service.call(request).await;
    if !response.status().is_success() {
        return Err(session_ended_error());
    }
    response.into_body().collect().await.map(|body| body.to_bytes()).map_err(|_| session_ended_error())
}

pub fn session_ended_error() -> io::Error {
    io::Error::other("the session has ended")
}
