//! Guesses the client library from a request's head, in order to disconnect or reject it in a way that it notices.
//!
//! No single way to end a WebSocket makes every library reconnect:
//!
//! | library | close frame | TCP close without a frame |
//! | --- | --- | --- |
//! | Java on OkHttp 4.1 or later | ignored until the ping timeout | noticed |
//! | C# 4 | ignored forever | noticed |
//! | browsers | noticed | noticed, but some report an error |
//! | Swift with `useCustomEngine(false)` | noticed | ignored until the ping timeout |
//! | all others | noticed | noticed |
//!
//! `tests/clients/harness/profiles.mjs` lists each library's requests, and the tests run all of them.

use http::{
    HeaderMap, Uri,
    header::{ORIGIN, SEC_WEBSOCKET_EXTENSIONS, USER_AGENT},
};

use super::request::is_transport_param_first;

/// True if this client needs a close frame before its WebSocket is closed. That applies to browsers and the Swift
/// client, whose query string looks like the Python client's.
pub(super) fn needs_close_frame(uri: &Uri, headers: &HeaderMap) -> bool {
    // An Android app may send the `User-Agent` of its web view, but it sends no `Origin`.
    let is_browser = headers.contains_key(ORIGIN)
        && headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
    is_browser || is_transport_param_first(uri)
}

/// True if this client must be rejected with an HTTP status rather than a WebSocket that closes immediately.
///
/// C# never retries if a WebSocket closes before its CONNECT is answered. Its handshake has neither an `Origin` nor
/// extensions, whereas the JavaScript client sends one of the two on every runtime.
pub(super) fn needs_http_rejection(headers: &HeaderMap) -> bool {
    !headers.contains_key(ORIGIN) && !headers.contains_key(SEC_WEBSOCKET_EXTENSIONS)
}
