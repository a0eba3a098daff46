//! Address of a client behind a balancer, from the `X-Forwarded-For` header or the PROXY protocol to the transport.

use moim::client::{PortLimits, Proxies};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::harness::edge::*;

const HANDSHAKE: &str = "/socket.io/?EIO=4&transport=polling";
const CLIENT: &str = "203.0.113.9:50123";

/// Starts a node that trusts balancers on this machine.
async fn node(speaks_proxy: bool) -> Node {
    let proxies = Proxies::new(&["127.0.0.0/8".parse().unwrap()], "x-forwarded-for", speaks_proxy).unwrap();
    Node::start(PortLimits { proxies, ..PortLimits::default() }).await
}

/// Sends a GET on a new connection that begins with `before`, and returns status and body.
async fn ask(node: &Node, before: &[u8], path: &str, headers: &str) -> (u16, String) {
    let mut tcp = TcpStream::connect(&node.address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}\r\n");
    tcp.write_all(&[before, request.as_bytes()].concat()).await.unwrap();
    answer(&mut tcp).await
}

/// Returns the addresses of all clients, as the node has recorded them.
fn clients(node: &Node) -> Vec<String> {
    node.transports.all().iter().map(|transport| transport.peer().to_string()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_address_that_a_trusted_balancer_adds_is_the_clients() {
    let header = "x-forwarded-for: 6.6.6.6, 203.0.113.9:50123\r\n";
    let trusting = node(false).await;
    assert_eq!(ask(&trusting, b"", HANDSHAKE, header).await.0, 200);
    assert_eq!(clients(&trusting), [CLIENT]);
    let plain = Node::plain().await;
    assert_eq!(ask(&plain, b"", HANDSHAKE, header).await.0, 200);
    assert!(clients(&plain)[0].starts_with("127.0.0.1:"), "nobody is trusted unless named");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_header_of_either_version_names_the_client() {
    let v1 = b"PROXY TCP4 203.0.113.9 127.0.0.1 50123 3000\r\n".to_vec();
    let v2 =
        [b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c", &[203, 0, 113, 9, 127, 0, 0, 1, 0xc3, 0xcb, 0x0b, 0xb8][..]].concat();
    for header in [v1, v2] {
        let node = node(true).await;
        assert_eq!(ask(&node, &header, HANDSHAKE, "x-forwarded-for: 6.6.6.6\r\n").await.0, 200);
        assert_eq!(clients(&node), [CLIENT], "the client's own header is ignored");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_proxy_header_a_balancer_may_ask_for_health_alone() {
    let node = node(true).await;
    let local = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
    for before in [&b""[..], local, b"PROXY UNKNOWN\r\n"] {
        assert_eq!(ask(&node, before, "/readyz", "").await, (200, "ready".to_owned()), "{before:?}");
    }
    let (status, why) = ask(&node, b"", HANDSHAKE, "").await;
    assert!(status == 400 && why.contains("PROXY header"), "{status} {why}");
    assert_eq!(ask(&node, b"PROXY TCP4 nonsense\r\n", "/readyz", "").await.0, 0, "closed without a response");
    assert!(node.transports.is_empty());
    // The header arrives slowly and in pieces.
    let mut tcp = TcpStream::connect(&node.address).await.unwrap();
    for piece in ["PROXY TCP4 203.0.113.9 127.0.0.1", " 50123 30", "00\r", "\nGET /livez HTTP/1.1\r\nhost: x\r\n\r\n"] {
        tcp.write_all(piece.as_bytes()).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    let mut start = [0; 12];
    tcp.read_exact(&mut start).await.unwrap();
    assert_eq!(&start, b"HTTP/1.1 200");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_not_trusted_speaks_no_proxy_protocol() {
    let proxies = Proxies::new(&["192.0.2.0/24".parse().unwrap()], "x-forwarded-for", true).unwrap();
    let node = Node::start(PortLimits { proxies, ..PortLimits::default() }).await;
    assert_eq!(ask(&node, b"PROXY TCP4 203.0.113.9 127.0.0.1 50123 3000\r\n", HANDSHAKE, "").await.0, 400);
    assert_eq!(ask(&node, b"", HANDSHAKE, "").await.0, 200);
    assert!(clients(&node)[0].starts_with("127.0.0.1:"));
}
