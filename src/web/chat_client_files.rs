//! Serves moim's files for front ends: the TypeScript types of chat events, and the client module and the client store
//! with their types.

use axum::{Router, http::header, routing::get};

pub(super) const CLIENT_MODULE: &str = include_str!("../chat/moim-client.mjs");
pub const CLIENT_STORE: &str = include_str!("../chat/moim-store.mjs");

/// Path, media type and text of each file.
const CHAT_CLIENT_FILES: [(&str, &str, &str); 5] = [
    ("/socket.io/moim.d.ts", "text/plain; charset=utf-8", include_str!("../chat/moim.d.ts")),
    ("/socket.io/moim-client.d.mts", "text/plain; charset=utf-8", include_str!("../chat/moim-client.d.mts")),
    ("/socket.io/moim-client.mjs", "text/javascript; charset=utf-8", CLIENT_MODULE),
    ("/socket.io/moim-store.d.mts", "text/plain; charset=utf-8", include_str!("../chat/moim-store.d.mts")),
    ("/socket.io/moim-store.mjs", "text/javascript; charset=utf-8", CLIENT_STORE),
];

/// Browsers must revalidate these files on each use, because they change with moim's version.
pub fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    CHAT_CLIENT_FILES.into_iter().fold(Router::new(), |router, (path, media_type, text)| {
        let headers = [
            (header::CONTENT_TYPE, media_type),
            (header::CACHE_CONTROL, "no-cache"),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        router.route(path, get((headers, text)))
    })
}
