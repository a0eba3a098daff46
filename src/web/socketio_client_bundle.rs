//! Serves the official Socket.IO client, just as Socket.IO's own server does.
//!
//! The files are `dist/` of the npm package `socket.io-client` 4.8.4, unchanged (MIT, © Guillermo Rauch; see
//! `LICENSE-socket.io-client`). All files except the one that the chat page needs are stored compressed (`gzip -9n`),
//! which makes the binary a megabyte smaller. A test checks that they are those of that version.

use std::io::Read;

use axum::{
    Router,
    extract::{Path, Request},
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use flate2::read::GzDecoder;

use crate::client::gzip::accepts_gzip;

/// The `ETag`s of a file's plain and compressed forms.
const PLAIN_ETAG: &str = "\"4.8.4\"";
const GZIP_ETAG: &str = "\"4.8.4-gzip\"";

enum ClientLibraryFile {
    Plain(&'static [u8]),
    Gzipped(&'static [u8]),
}

/// Also serves `chat_client_files`. All paths lie under Socket.IO's own path, so requests must be routed here first.
pub fn client_library_routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    super::chat_client_files::routes().route("/socket.io/{file}", get(serve_client_library_file))
}

fn find_client_library_file(name: &str) -> Option<ClientLibraryFile> {
    use ClientLibraryFile::{Gzipped, Plain};

    Some(match name {
        "socket.io.js" => Gzipped(include_bytes!("client/socket.io.js.gz")),
        "socket.io.js.map" => Gzipped(include_bytes!("client/socket.io.js.map.gz")),
        "socket.io.min.js" => Plain(include_bytes!("socket.io.min.js")),
        "socket.io.min.js.map" => Gzipped(include_bytes!("client/socket.io.min.js.map.gz")),
        "socket.io.esm.min.js" => Gzipped(include_bytes!("client/socket.io.esm.min.js.gz")),
        "socket.io.esm.min.js.map" => Gzipped(include_bytes!("client/socket.io.esm.min.js.map.gz")),
        "socket.io.msgpack.min.js" => Gzipped(include_bytes!("client/socket.io.msgpack.min.js.gz")),
        "socket.io.msgpack.min.js.map" => Gzipped(include_bytes!("client/socket.io.msgpack.min.js.map.gz")),
        _ => return None,
    })
}

/// Browsers revalidate their cached copy on each use.
async fn serve_client_library_file(Path(name): Path<String>, request: Request) -> Response {
    let Some(file) = find_client_library_file(&name) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let sends_gzip = matches!(file, ClientLibraryFile::Gzipped(_)) && accepts_gzip(request.headers());
    let etag = if sends_gzip { GZIP_ETAG } else { PLAIN_ETAG };
    let media_type = if name.ends_with(".map") { "application/json" } else { "application/javascript" };
    let headers = [
        (header::CONTENT_TYPE, format!("{media_type}; charset=utf-8")),
        (header::CACHE_CONTROL, "public, max-age=0".to_owned()),
        (header::ETAG, etag.to_owned()),
        (header::VARY, "Accept-Encoding".to_owned()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
    ];
    if etag_matches(request.headers()) {
        return (StatusCode::NOT_MODIFIED, headers).into_response();
    }
    match file {
        ClientLibraryFile::Plain(bytes) => (headers, bytes).into_response(),
        ClientLibraryFile::Gzipped(bytes) if sends_gzip => {
            ([(header::CONTENT_ENCODING, "gzip")], headers, bytes).into_response()
        }
        ClientLibraryFile::Gzipped(bytes) => (headers, gunzip(bytes)).into_response(),
    }
}

fn gunzip(bytes: &[u8]) -> Vec<u8> {
    let mut text = Vec::new();
    GzDecoder::new(bytes).read_to_end(&mut text).expect("a test reads each of these files");
    text
}

/// True if `If-None-Match` names this version. A weak validator counts too, because a proxy that compresses a response
/// makes its validator weak.
fn etag_matches(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|tags| tags.to_str().ok());
    let mut tags = values.flat_map(|tags| tags.split(',')).map(str::trim);
    tags.any(|tag| tag == "*" || [PLAIN_ETAG, GZIP_ETAG].contains(&tag.strip_prefix("W/").unwrap_or(tag)))
}

#[cfg(test)]
mod tests {
    use axum::{body::Body, http::Method};
    use http_body_util::BodyExt;
    use sha2::{Digest, Sha256};
    use tower::ServiceExt;

    use super::*;

    const PUBLISHED_SHA256S: [(&str, &str); 8] = [
        ("socket.io.js", "e135466dffd976ef028000a211a6dfd4dda0f5a91af760f122585131f4ee9936"),
        ("socket.io.js.map", "cfce7ead20857eec01b8174c8428fe5cb57e767afdd23f0b880e0ca2ff37424c"),
        ("socket.io.min.js", "d5d79a35039e860b32bdef4795528b05c2f788d4b2d9dacc913120e2878f7b3f"),
        ("socket.io.min.js.map", "f3bb40c9acac4071f1875bb9f09f113b0ccbc14bed1d1c46963bf64b41a3d6fe"),
        ("socket.io.esm.min.js", "771c3872e7d9bf81020615fda67ef0fd2aa61fcaf1990100714a46fa2c39f8a1"),
        ("socket.io.esm.min.js.map", "c9d398fa2ec6a2154406f992a9fe32dfbbe8fda8b4804ee2d292d131362d731f"),
        ("socket.io.msgpack.min.js", "6b70101fcbb8a33e4d1a784f35f0aab2eee0d4fb84a374613019753ba998ce67"),
        ("socket.io.msgpack.min.js.map", "77165466ad50ee0f502d4a123d2d6fdabf82ec21529533abef5a1a64326b98d5"),
    ];

    async fn request_client_library_file(
        method: Method,
        name: &str,
        headers: &[(header::HeaderName, &str)],
    ) -> (StatusCode, HeaderMap, Vec<u8>) {
        let mut request = Request::builder().method(method).uri(format!("/socket.io/{name}"));
        for (name, value) in headers {
            request = request.header(name, *value);
        }
        let response = client_library_routes::<()>().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        let (parts, body) = response.into_parts();
        (parts.status, parts.headers, body.collect().await.unwrap().to_bytes().to_vec())
    }

    #[tokio::test]
    async fn socket_io_client_files_are_served_as_published() {
        for (name, digest) in PUBLISHED_SHA256S {
            let (status, headers, plain) = request_client_library_file(Method::GET, name, &[]).await;
            assert_eq!(status, StatusCode::OK);
            let media_type = if name.ends_with("map") { "application/json" } else { "application/javascript" };
            assert_eq!(headers[header::CONTENT_TYPE], format!("{media_type}; charset=utf-8"));
            assert_eq!(
                Sha256::digest(&plain).iter().map(|byte| format!("{byte:02x}")).collect::<String>(),
                digest,
                "{name}"
            );
        }
    }

    #[tokio::test]
    async fn client_that_accepts_gzip_gets_the_compressed_file() {
        for (name, _) in PUBLISHED_SHA256S {
            let (_, _, plain) = request_client_library_file(Method::GET, name, &[]).await;
            let (_, headers, body) =
                request_client_library_file(Method::GET, name, &[(header::ACCEPT_ENCODING, "br, gzip;q=0.8")]).await;
            match headers.get(header::CONTENT_ENCODING) {
                Some(encoding) => {
                    assert!(encoding == "gzip" && gunzip(&body) == plain && body.len() < plain.len() / 2);
                    assert_eq!(headers[header::ETAG], GZIP_ETAG);
                }
                None => assert!(name == "socket.io.min.js" && body == plain, "only one file is stored uncompressed"),
            }
        }
    }

    #[tokio::test]
    async fn head_response_has_the_length_but_no_body() {
        for (name, _) in PUBLISHED_SHA256S {
            let (_, _, plain) = request_client_library_file(Method::GET, name, &[]).await;
            let (status, headers, body) = request_client_library_file(Method::HEAD, name, &[]).await;
            assert_eq!((status, body.len()), (StatusCode::OK, 0));
            assert_eq!(headers[header::CONTENT_LENGTH], plain.len().to_string());
        }
    }

    #[tokio::test]
    async fn unknown_file_is_not_found() {
        let (status, ..) = request_client_library_file(Method::GET, "socket.io.css", &[]).await;
        assert_eq!(status, StatusCode::NOT_FOUND);
    }

    #[tokio::test]
    async fn client_that_refuses_gzip_gets_the_plain_file() {
        let refuses_gzip = [(header::ACCEPT_ENCODING, "gzip;q=0, deflate")];
        let (_, headers, _) = request_client_library_file(Method::GET, "socket.io.js", &refuses_gzip).await;
        assert!(!headers.contains_key(header::CONTENT_ENCODING));
    }

    #[tokio::test]
    async fn matching_etag_gets_not_modified() {
        for (if_none_match, status) in [
            ("\"4.8.4\"", 304),
            ("W/\"4.8.4\"", 304),
            ("\"4.7.0\", W/\"4.8.4\"", 304),
            ("\"4.8.4-gzip\"", 304),
            ("*", 304),
            ("\"4.8.3\"", 200),
            ("4.8.4", 200),
        ] {
            let (actual, headers, body) =
                request_client_library_file(Method::GET, "socket.io.js", &[(header::IF_NONE_MATCH, if_none_match)])
                    .await;
            assert_eq!(actual, status, "{if_none_match}");
            assert_eq!(body.is_empty(), status == 304);
            assert_eq!(headers[header::ETAG], PLAIN_ETAG);
        }
    }
}
