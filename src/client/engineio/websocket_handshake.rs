//! Responds to WebSocket handshakes as Socket.IO's server does.

use axum::body::Body;
use http::{
    HeaderMap, HeaderValue, Response, StatusCode,
    header::{CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, UPGRADE},
};
use tungstenite::handshake::derive_accept_key;

/// Builds the 101 response. Returns `None` if the request has no key.
pub(super) fn websocket_accept_response(request: &HeaderMap) -> Option<Response<Body>> {
    let key = derive_accept_key(request.get(SEC_WEBSOCKET_KEY)?.as_bytes());
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, key.try_into().ok()?);
    choose_subprotocol(request, headers);
    Some(response)
}

/// Picks the first subprotocol that the client offers, if any. Browsers close the connection if none is picked.
fn choose_subprotocol(request: &HeaderMap, response: &mut HeaderMap) {
    let offered = request.get(SEC_WEBSOCKET_PROTOCOL).and_then(|names| names.to_str().ok());
    let first = offered.and_then(|names| names.split(',').next()).map(str::trim).filter(|name| !name.is_empty());
    if let Some(Ok(name)) = first.map(HeaderValue::from_str) {
        response.insert(SEC_WEBSOCKET_PROTOCOL, name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_protocol_is_chosen() {
        for (offered, chosen) in [
            (None, None),
            (Some("v1.token"), Some("v1.token")),
            (Some(" a , b"), Some("a")),
            (Some(""), None),
            (Some(",a"), None),
        ] {
            let mut request = HeaderMap::new();
            request.insert(SEC_WEBSOCKET_KEY, HeaderValue::from_static("dGhlIHNhbXBsZSBub25jZQ=="));
            if let Some(offered) = offered {
                request.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(offered));
            }
            let response = websocket_accept_response(&request).unwrap();
            // The example of RFC 6455, section 1.3.
            assert_eq!(response.headers()[SEC_WEBSOCKET_ACCEPT], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
            assert_eq!(
                response.headers().get(SEC_WEBSOCKET_PROTOCOL).map(HeaderValue::as_bytes),
                chosen.map(str::as_bytes)
            );
        }
        assert!(websocket_accept_response(&HeaderMap::new()).is_none());
    }
}
