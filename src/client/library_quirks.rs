//! Differences between client libraries in what they notice, as far as the head of a request shows the library.
//!
//! No single way to end a WebSocket makes every library reconnect:
//!
//! | library | close frame | end of the TCP connection alone |
//! | --- | --- | --- |
//! | Java on OkHttp 4.1 or later | ignored until the ping timeout | noticed |
//! | C# 4 | ignored for ever | noticed |
//! | browsers | noticed | noticed, but some report an error |
//! | Swift with `useCustomEngine(false)` | noticed | ignored until the ping timeout |
//! | all others | noticed | noticed |
//!
//! `tests/clients/harness/profiles.mjs` has the requests of each library, and tests run all of them.

use http::{
    HeaderMap, Uri,
    header::{ORIGIN, SEC_WEBSOCKET_EXTENSIONS, USER_AGENT},
};

use super::request::is_transport_param_first;

/// True if a close frame has to precede the end of this client's WebSocket. It is true for browsers, and for Swift's
/// client, which has the query of Python's.
pub(super) fn needs_close_frame(uri: &Uri, headers: &HeaderMap) -> bool {
    // An Android app may send the `User-Agent` of its web view, but it sends no `Origin`.
    let is_browser = headers.contains_key(ORIGIN)
        && headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
    is_browser || is_transport_param_first(uri)
}

/// True if this client has to be rejected with an HTTP status, and not with a WebSocket that is closed at once.
///
/// C# never retries after a WebSocket that ends before the reply to its CONNECT. Its handshake has neither an
/// `Origin` nor extensions. Each runtime of the JavaScript client sends one of the two.
pub(super) fn needs_http_rejection(headers: &HeaderMap) -> bool {
    !headers.contains_key(ORIGIN) && !headers.contains_key(SEC_WEBSOCKET_EXTENSIONS)
}
