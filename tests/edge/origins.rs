//! Requests from pages of other origins, as browsers send them, and connections that load balancers keep open.

use std::time::Duration;

use moim::client::{AllowedOrigins, PortLimits};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{Instant, sleep},
};

use crate::harness::edge::*;

const HANDSHAKE: &str = "/socket.io/?EIO=4&transport=polling";

/// Sends a request, and returns status line and headers of the response, in lower case.
async fn asked(node: &Node, method: &str, path: &str, headers: &str) -> String {
    let mut tcp = TcpStream::connect(&node.address).await.unwrap();
    let request = format!("{method} {path} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n{headers}\r\n", node.address);
    tcp.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    // Only the head is read, because a WebSocket stays open after it.
    while !answer.ends_with(b"\r\n\r\n") {
        answer.push(tcp.read_u8().await.unwrap());
    }
    String::from_utf8(answer).unwrap().to_lowercase()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_another_port_may_connect_and_may_read_why_not() {
    let node = Node::plain().await;
    let page = "origin: http://localhost:5173\r\n";
    for (path, status) in [(HANDSHAKE, "200"), ("/socket.io/?EIO=3&transport=polling", "400")] {
        let answer = asked(&node, "GET", path, page).await;
        assert!(answer.starts_with(&format!("http/1.1 {status}")), "{answer}");
        assert!(answer.contains("access-control-allow-origin: *"), "{answer}");
        assert!(!answer.contains("allow-credentials"), "{answer}");
    }
    node.admit.store(false, std::sync::atomic::Ordering::SeqCst);
    let answer = asked(&node, "GET", HANDSHAKE, page).await;
    assert!(answer.starts_with("http/1.1 503") && answer.contains("allow-origin: *"), "{answer}");
    // A browser first sends a preflight request if a page adds its own headers.
    let question =
        format!("{page}access-control-request-method: GET\r\naccess-control-request-headers: authorization\r\n");
    let answer = asked(&node, "OPTIONS", HANDSHAKE, &question).await;
    assert!(answer.starts_with("http/1.1 204") && answer.contains("allow-headers: authorization"), "{answer}");
    assert!(!asked(&node, "GET", HANDSHAKE, "").await.contains("access-control"), "no CORS headers without an origin");
}

#[tokio::test(flavor = "multi_thread")]
async fn where_origins_are_listed_no_other_page_gets_in_over_any_transport() {
    let origins = AllowedOrigins::new(&["https://app.example".to_owned()]).unwrap();
    let node = Node::start(PortLimits { origins, ..PortLimits::default() }).await;
    node.namespace("/");
    let upgrade = "upgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    for (origin, allowed) in [("https://app.example", true), ("https://evil.example", false), ("null", false)] {
        let answer = asked(&node, "GET", HANDSHAKE, &format!("origin: {origin}\r\n")).await;
        assert_eq!(answer.starts_with("http/1.1 200"), allowed, "{answer}");
        assert_eq!(answer.contains("access-control-allow-credentials: true"), allowed, "{answer}");
        let path = "/socket.io/?EIO=4&transport=websocket";
        let answer = asked(&node, "GET", path, &format!("{upgrade}origin: {origin}\r\n")).await;
        assert_eq!(answer.starts_with("http/1.1 403"), !allowed, "{answer}");
    }
    assert!(asked(&node, "GET", HANDSHAKE, "").await.starts_with("http/1.1 200"), "bots have no origin");
}

/// A balancer sends the next client's request on a connection that it has kept. The server must not close it at that
/// moment.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_has_spoken_is_kept_for_longer_than_one_that_has_not() {
    let (header_timeout, idle_timeout) = (Duration::from_millis(200), Duration::from_millis(1500));
    let node = Node::start(PortLimits { header_timeout, idle_timeout, ..PortLimits::default() }).await;
    let mut silent = TcpStream::connect(&node.address).await.unwrap();
    let mut kept = TcpStream::connect(&node.address).await.unwrap();
    let request = format!("GET /readyz HTTP/1.1\r\nhost: {}\r\n\r\n", node.address);
    let began = Instant::now();
    for _ in 0..2 {
        kept.write_all(request.as_bytes()).await.unwrap();
        let mut answer = vec![0; 1024];
        let length = kept.read(&mut answer).await.unwrap();
        assert!(answer[..length].starts_with(b"HTTP/1.1 200"), "{length} bytes");
        sleep(header_timeout * 3).await;
    }
    assert_eq!(silent.read(&mut [0; 8]).await.unwrap(), 0, "it is closed");
    assert_eq!(kept.read(&mut [0; 8]).await.unwrap(), 0, "in the end this one, too");
    assert!(began.elapsed() >= idle_timeout);
    assert!(PortLimits::default().idle_timeout > Duration::from_secs(60), "longer than balancers keep it");
}
