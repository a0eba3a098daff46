//! Tests cross-origin requests from browsers, and the keep-alive connections of load balancers.

use std::time::Duration;

use moim::client::{AllowedOrigins, ClientPortLimits};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{Instant, sleep},
};

use crate::harness::client_port::*;

const POLLING_HANDSHAKE_PATH: &str = "/socket.io/?EIO=4&transport=polling";

/// Sends a request, and returns the response's status line and headers in lower case.
async fn fetch_response_head(node: &ClientPortFixture, method: &str, path: &str, headers: &str) -> String {
    let mut tcp = TcpStream::connect(&node.address).await.unwrap();
    let request = format!("{method} {path} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n{headers}\r\n", node.address);
    tcp.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    // Only the head is read, because a WebSocket stays open after it.
    while !response.ends_with(b"\r\n\r\n") {
        response.push(tcp.read_u8().await.unwrap());
    }
    String::from_utf8(response).unwrap().to_lowercase()
}

#[tokio::test(flavor = "multi_thread")]
async fn cors_headers_are_sent_on_success_and_on_refusal() {
    let node = ClientPortFixture::start_default().await;
    let origin_header = "origin: http://localhost:5173\r\n";
    for (path, status) in [(POLLING_HANDSHAKE_PATH, "200"), ("/socket.io/?EIO=3&transport=polling", "400")] {
        let response = fetch_response_head(&node, "GET", path, origin_header).await;
        assert!(response.starts_with(&format!("http/1.1 {status}")), "{response}");
        assert!(response.contains("access-control-allow-origin: http://localhost:5173"), "{response}");
        assert!(response.contains("allow-credentials: true") && response.contains("vary: origin"), "{response}");
    }

    node.admit.store(false, std::sync::atomic::Ordering::SeqCst);
    let response = fetch_response_head(&node, "GET", POLLING_HANDSHAKE_PATH, origin_header).await;
    assert!(
        response.starts_with("http/1.1 503") && response.contains("allow-origin: http://localhost:5173"),
        "{response}"
    );

    // A browser sends a preflight request first if the page adds custom headers.
    let preflight = format!(
        "{origin_header}access-control-request-method: GET\r\naccess-control-request-headers: authorization\r\n"
    );
    let response = fetch_response_head(&node, "OPTIONS", POLLING_HANDSHAKE_PATH, &preflight).await;
    assert!(response.starts_with("http/1.1 204") && response.contains("allow-headers: authorization"), "{response}");
    assert!(
        !fetch_response_head(&node, "GET", POLLING_HANDSHAKE_PATH, "").await.contains("access-control"),
        "no CORS headers without an origin"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unlisted_origin_is_rejected_on_every_transport() {
    let origins = AllowedOrigins::new(&["https://app.example".to_owned()]).unwrap();
    let node = ClientPortFixture::start(ClientPortLimits { origins, ..ClientPortLimits::default() }).await;
    node.add_namespace("/");
    let upgrade = "upgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    for (origin, allowed) in [("https://app.example", true), ("https://evil.example", false), ("null", false)] {
        let response =
            fetch_response_head(&node, "GET", POLLING_HANDSHAKE_PATH, &format!("origin: {origin}\r\n")).await;
        assert_eq!(response.starts_with("http/1.1 200"), allowed, "{response}");
        assert_eq!(response.contains("access-control-allow-credentials: true"), allowed, "{response}");
        let path = "/socket.io/?EIO=4&transport=websocket";
        let response = fetch_response_head(&node, "GET", path, &format!("{upgrade}origin: {origin}\r\n")).await;
        assert_eq!(response.starts_with("http/1.1 403"), !allowed, "{response}");
    }
    assert!(
        fetch_response_head(&node, "GET", POLLING_HANDSHAKE_PATH, "").await.starts_with("http/1.1 200"),
        "bots have no origin"
    );
}

/// A balancer reuses an idle connection for the next client, so the server must not close it just then.
#[tokio::test(flavor = "multi_thread")]
async fn keep_alive_connection_outlives_the_header_timeout() {
    let header_timeout = Duration::from_millis(200);
    let idle_timeout = Duration::from_millis(1500);
    let node =
        ClientPortFixture::start(ClientPortLimits { header_timeout, idle_timeout, ..ClientPortLimits::default() })
            .await;
    let mut silent = TcpStream::connect(&node.address).await.unwrap();
    let mut kept = TcpStream::connect(&node.address).await.unwrap();
    let request = format!("GET /readyz HTTP/1.1\r\nhost: {}\r\n\r\n", node.address);
    let began = Instant::now();
    for _ in 0..2 {
        kept.write_all(request.as_bytes()).await.unwrap();
        let mut response = vec![0; 1024];
        let length = kept.read(&mut response).await.unwrap();
        assert!(response[..length].starts_with(b"HTTP/1.1 200"), "{length} bytes");
        sleep(header_timeout * 3).await;
    }
    assert_eq!(silent.read(&mut [0; 8]).await.unwrap(), 0, "a connection without a request is closed");
    assert_eq!(kept.read(&mut [0; 8]).await.unwrap(), 0, "the idle connection is eventually closed too");
    assert!(began.elapsed() >= idle_timeout);
    assert!(ClientPortLimits::default().idle_timeout > Duration::from_secs(60), "longer than balancers keep it");
}
