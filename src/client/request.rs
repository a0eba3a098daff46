//! Classifies an Engine.IO request by its method, URI and headers.
//!
//! Invariants:
//! - Refusals use the same messages and order of checks as Socket.IO's server (engine.io, `Server.verify` and
//!   `Server.errorMessages`).
//! - Everything that other modules assume about a request's head is checked here.

use axum::body::Body;
use http::{
    HeaderMap, HeaderValue, Method, Response, StatusCode, Uri,
    header::{CONTENT_TYPE, SEC_WEBSOCKET_KEY, UPGRADE},
    request::Parts,
};
use socketioxide::socket::Sid;

use super::polling_id;
use crate::packet::SOCKET_IO_PATH;

/// Marks a request that another node has forwarded.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProxiedMarker;

/// The URI that the client sent, if [`ClientPath`](super::ClientPath) has rewritten it.
#[derive(Clone)]
pub(super) struct OriginalUri(pub Uri);

/// Marks a WebSocket handshake that is not admitted, and that `engineio` has to reject.
#[derive(Clone, Copy)]
pub(super) struct RejectedHandshakeMarker {
    pub reason: &'static str,
}

/// The JSON body of an Engine.IO error response.
#[derive(PartialEq, Eq)]
pub(super) struct EngineIoError(&'static str);

pub(super) const UNKNOWN_TRANSPORT: EngineIoError = EngineIoError(r#"{"code":0,"message":"Transport unknown"}"#);
/// This error makes a stock client open a new session and recover.
pub(super) const UNKNOWN_SID_ERROR: EngineIoError = EngineIoError(r#"{"code":1,"message":"Session ID unknown"}"#);
pub(super) const BAD_HANDSHAKE_METHOD_ERROR: EngineIoError =
    EngineIoError(r#"{"code":2,"message":"Bad handshake method"}"#);
pub(super) const ENGINEIO_BAD_REQUEST_ERROR: EngineIoError = EngineIoError(r#"{"code":3,"message":"Bad request"}"#);
pub(super) const BAD_PROTOCOL_VERSION_ERROR: EngineIoError =
    EngineIoError(r#"{"code":5,"message":"Unsupported protocol version"}"#);

impl EngineIoError {
    pub fn response(self) -> Response<Body> {
        let mut response = Response::new(Body::from(self.0));
        *response.status_mut() = StatusCode::BAD_REQUEST;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }
}

pub(super) enum EngineIoRequest<'a> {
    Open {
        websocket: bool,
    },
    /// `id` is the `sid` parameter, which consists of the session's `node` and its `secret`.
    Existing {
        id: &'a str,
        node: u64,
        secret: Sid,
        operation: EngineIoOperation,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EngineIoOperation {
    Poll,
    Post,
    Upgrade,
    /// Sent by a draining node that proxies this session: see [`Proxy::drain`](super::proxy::Proxy::drain).
    Release,
    /// Sent by another node to wait until the session accepts requests again, after this node's upgrade in place.
    Wait,
}

pub(in crate::client) fn opens_session(uri: &Uri) -> bool {
    is_engineio_path(uri) && query_param(uri, "sid").is_none()
}

/// True if a request would open an Engine.IO session, but has a path that this node does not serve.
pub(in crate::client) fn is_handshake_at_other_path(uri: &Uri) -> bool {
    !is_engineio_path(uri) && query_param(uri, "EIO").is_some() && query_param(uri, "sid").is_none()
}

pub(in crate::client) fn is_poll(method: &Method, uri: &Uri) -> bool {
    let has_session = || is_engineio_path(uri) && query_param(uri, "sid").is_some();
    method == Method::GET && query_param(uri, "transport") == Some("polling") && has_session()
}

pub(super) fn is_engineio_path(uri: &Uri) -> bool {
    uri.path().strip_prefix(SOCKET_IO_PATH).is_some_and(|rest| rest.is_empty() || rest == "/")
}

pub(crate) fn query_param<'a>(uri: &'a Uri, key: &str) -> Option<&'a str> {
    let pairs = uri.query()?.split('&').filter_map(|pair| pair.split_once('='));
    pairs.filter(|(name, _)| *name == key).map(|(_, value)| value).next()
}

/// True if the query has `transport` before `EIO`. The JavaScript client and its ports put `EIO` first.
pub(crate) fn is_transport_param_first(uri: &Uri) -> bool {
    let mut names = uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.split('=').next());
    names.find(|name| ["transport", "EIO"].contains(name)) == Some("transport")
}

pub(super) fn parse_engineio_request(parts: &Parts) -> Result<EngineIoRequest<'_>, EngineIoError> {
    let websocket = match query_param(&parts.uri, "transport") {
        Some("polling") => false,
        Some("websocket") => true,
        _ => return Err(UNKNOWN_TRANSPORT),
    };
    let Some(id) = query_param(&parts.uri, "sid") else { return parse_session_open_request(parts, websocket) };
    let (node, secret) = polling_id::parse_polling_id(id).ok_or(UNKNOWN_SID_ERROR)?;
    let is_proxied = || parts.extensions.get::<ProxiedMarker>().is_some();
    let operation = match (websocket, &parts.method) {
        (_, &Method::DELETE) if is_proxied() => EngineIoOperation::Release,
        (_, &Method::HEAD) if is_proxied() => EngineIoOperation::Wait,
        (false, &Method::GET) => EngineIoOperation::Poll,
        (false, &Method::POST) => EngineIoOperation::Post,
        (true, &Method::GET) if is_websocket_handshake(&parts.headers) => EngineIoOperation::Upgrade,
        _ => return Err(ENGINEIO_BAD_REQUEST_ERROR),
    };
    Ok(EngineIoRequest::Existing { id, node, secret, operation })
}

fn parse_session_open_request(parts: &Parts, websocket: bool) -> Result<EngineIoRequest<'_>, EngineIoError> {
    if parts.method != Method::GET {
        return Err(BAD_HANDSHAKE_METHOD_ERROR);
    }
    if websocket && !is_websocket_handshake(&parts.headers) {
        return Err(ENGINEIO_BAD_REQUEST_ERROR);
    }
    // Stock clients have spoken version 4 since 2020.
    if query_param(&parts.uri, "EIO") != Some("4") {
        return Err(BAD_PROTOCOL_VERSION_ERROR);
    }
    // Nodes only forward requests for existing sessions.
    if parts.extensions.get::<ProxiedMarker>().is_some() {
        return Err(ENGINEIO_BAD_REQUEST_ERROR);
    }
    Ok(EngineIoRequest::Open { websocket })
}

pub(in crate::client) fn is_websocket_handshake(headers: &HeaderMap) -> bool {
    headers.contains_key(UPGRADE) && headers.contains_key(SEC_WEBSOCKET_KEY)
}
