//! Copies the request that opens a session, so that hyper's read buffer can be freed.

use http::{HeaderValue, Uri, request::Parts};

/// Copies a request's headers and URI into their own allocations. hyper provides them as slices of the connection's 8
/// KiB read buffer, and socketioxide keeps the request that opened a session for as long as the session lasts.
pub fn deep_copy_request_head(parts: &mut Parts) {
    // Cloning drops the spare capacity, which is up to half of the map that hyper built.
    parts.headers = parts.headers.clone();
    for value in parts.headers.values_mut() {
        // The copy cannot fail, because the bytes come from a valid header value.
        let Ok(copy) = HeaderValue::from_bytes(value.as_bytes()) else { continue };
        *value = copy;
    }
    if let Ok(copy) = Uri::try_from(parts.uri.to_string()) {
        parts.uri = copy;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::Request;

    use super::*;

    #[test]
    fn copied_request_releases_the_read_buffer() {
        let buffer = Bytes::from(b"/socket.io/?EIO=4&transport=websocket user-agent: moim".repeat(100));
        let uri = buffer.slice(..37);
        let value = buffer.slice(50..54);
        let mut request = Request::new(());
        *request.uri_mut() = Uri::from_maybe_shared(uri).unwrap();
        request.headers_mut().insert("x-name", HeaderValue::from_maybe_shared(value).unwrap());
        let (mut parts, ()) = request.into_parts();
        assert!(!buffer.is_unique());
        deep_copy_request_head(&mut parts);
        assert!(buffer.is_unique());
        assert_eq!(parts.uri, "/socket.io/?EIO=4&transport=websocket");
        assert_eq!(parts.headers["x-name"], "moim");
    }
}
