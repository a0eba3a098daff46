//! HTTP without a client library, so that tests control exactly which bytes are sent.

use std::{io, net::SocketAddr, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

use super::TEST_WAIT_TIMEOUT;

pub const LOCALHOST_HOST_HEADER: &str = "Host: localhost\r\n";

/// Returns the response's head and body. `headers` must be whole lines; `Content-Length` is added.
pub async fn send_http_request(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> io::Result<(String, String)> {
    let mut tcp = TcpStream::connect(address).await?;
    let length = body.len();
    let head = format!("{method} {path} HTTP/1.1\r\n{headers}Content-Length: {length}\r\nConnection: close\r\n\r\n");
    tcp.write_all(format!("{head}{body}").as_bytes()).await?;
    let mut response = Vec::new();
    tcp.read_to_end(&mut response).await?;
    let response = String::from_utf8_lossy(&response); // A backup is not UTF-8.
    let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((head.to_owned(), body.to_owned()))
}

pub async fn send_http_get(address: SocketAddr, path: &str) -> io::Result<(String, String)> {
    send_http_request(address, "GET", path, LOCALHOST_HOST_HEADER, "").await
}

/// Returns the response's status and body, or `None` if there is no response.
pub async fn try_http_request(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> Option<(u16, String)> {
    let (head, body) = send_http_request(address, method, path, headers, body).await.ok()?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body))
}

/// Waits until a node is ready. `address` may be its client port or its admin port.
pub async fn wait_for_node_ready(address: SocketAddr) {
    let mut last = None;
    let ready = async {
        loop {
            last = try_http_request(address, "GET", "/readyz", LOCALHOST_HOST_HEADER, "").await;
            if last.as_ref().is_some_and(|(status, _)| *status == 200) {
                return;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    let is_ready = timeout(TEST_WAIT_TIMEOUT, ready).await.is_ok();
    assert!(is_ready, "not ready; its last response: {last:?}");
}

/// Retries `connect` while it returns `None`, as stock clients do when a busy or leaderless node closes the connection
/// before serving them.
pub async fn connect_with_retry<T>(connect: impl AsyncFn() -> Option<T>) -> T {
    let connected = async {
        loop {
            if let Some(client) = connect().await {
                return client;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, connected).await.expect("admitted")
}
