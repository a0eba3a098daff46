//! Implements the `path` setting by mapping the path that clients use to [`SOCKET_IO_PATH`].
//!
//! A request is mapped once, on arrival. All later code and all requests between nodes use [`SOCKET_IO_PATH`], so nodes
//! may differ in this setting. Clients may use that path too, so that a balancer that rewrites to it keeps working
//! while the setting is rolled out.

use std::{mem, sync::Arc};

use http::{Request, Uri};

use crate::{
    client::request::{OriginalUri, query_param},
    packet::SOCKET_IO_PATH,
};

/// The path that clients connect to. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClientPath(Arc<str>);

impl Default for ClientPath {
    fn default() -> Self {
        Self::new(SOCKET_IO_PATH)
    }
}

impl ClientPath {
    /// `path` has no trailing slash, like [`FullConfig::path`](crate::FullConfig::path).
    pub fn new(path: &str) -> Self {
        Self(path.into())
    }

    /// True if a request is for Engine.IO or for a file of the client library.
    pub fn matches(&self, uri: &Uri) -> bool {
        self.suffix(uri).is_some()
    }

    /// Rewrites a [matching](Self::matches) request to [`SOCKET_IO_PATH`], and records its [`OriginalUri`].
    pub(super) fn map_request<B>(&self, request: &mut Request<B>) {
        if &*self.0 != SOCKET_IO_PATH
            && let Some(internal) = self.internal_uri(request.uri())
        {
            let original = mem::replace(request.uri_mut(), internal);
            request.extensions_mut().insert(OriginalUri(original));
        }
    }

    fn internal_uri(&self, uri: &Uri) -> Option<Uri> {
        let suffix = self.suffix(uri)?;
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        format!("{SOCKET_IO_PATH}{suffix}{query}").try_into().ok()
    }

    /// Returns the rest of a matching request's path. Not everything below this path matches, because the application
    /// may have pages there: at `/chat` beside `/chat/`, or anywhere if the path is `/`.
    fn suffix<'a>(&self, uri: &'a Uri) -> Option<&'a str> {
        let suffix = uri.path().strip_prefix(&*self.0)?;
        let is_root_path = self.0.is_empty();
        let is_match = match suffix {
            "/" if !is_root_path => true,
            "" | "/" => query_param(uri, "EIO").is_some(),
            // The files of the client library.
            "/moim.d.ts" => true,
            _ => ["/socket.io.", "/moim-client.", "/moim-store."].iter().any(|prefix| suffix.starts_with(prefix)),
        };
        is_match.then_some(suffix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapped(path: &str, uri: &str) -> String {
        let mut request = Request::get(uri).body(()).unwrap();
        ClientPath::new(path).map_request(&mut request);
        request.uri().to_string()
    }

    #[test]
    fn requests_of_clients_are_mapped() {
        for (path, uri, internal) in [
            ("/ws", "/ws/?EIO=4&a=%2F", "/socket.io/?EIO=4&a=%2F"),
            ("/ws", "/ws?EIO=4", "/socket.io?EIO=4"),
            ("/ws", "/ws/", "/socket.io/"),
            ("/ws", "/ws/socket.io.min.js?v=1", "/socket.io/socket.io.min.js?v=1"),
            ("/socket.io/v2", "/socket.io/v2/moim.d.ts", "/socket.io/moim.d.ts"),
            ("", "/?EIO=4", "/socket.io/?EIO=4"),
            ("", "/socket.io.js", "/socket.io/socket.io.js"),
        ] {
            assert_eq!(mapped(path, uri), internal);
        }
    }

    #[test]
    fn pages_and_requests_between_nodes_stay_unchanged() {
        for path in ["/ws", ""] {
            for uri in ["/", "/?room=a", "/ws", "/ws/users", "/wsx/?EIO=4", "/readyz", "/socket.io/?EIO=4&sid=a"] {
                assert_eq!(mapped(path, uri), uri);
            }
        }
    }
}
