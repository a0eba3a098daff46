//! Tests how a node learns the address of a client behind a load balancer, from `X-Forwarded-For` or the PROXY
//! protocol.

use moim::client::{ClientPortLimits, TrustedProxies};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::harness::client_port::*;

const POLLING_HANDSHAKE_PATH: &str = "/socket.io/?EIO=4&transport=polling";
const SAMPLE_CLIENT_ADDRESS: &str = "203.0.113.9:50123";

#[derive(PartialEq)]
enum AddressSource {
    ForwardedHeader,
    ProxyProtocol,
}

async fn start_node_behind_balancer(source: AddressSource) -> ClientPortFixture {
    let proxy_protocol = source == AddressSource::ProxyProtocol;
    let proxies = TrustedProxies::new(&["127.0.0.0/8".parse().unwrap()], "x-forwarded-for", proxy_protocol).unwrap();
    ClientPortFixture::start(ClientPortLimits { proxies, ..ClientPortLimits::default() }).await
}

/// Sends `preamble` and a GET on a new connection, and returns the status and body.
async fn http_get_after_preamble(
    node: &ClientPortFixture,
    preamble: &[u8],
    path: &str,
    headers: &str,
) -> (u16, String) {
    let mut tcp = TcpStream::connect(&node.address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}\r\n");
    tcp.write_all(&[preamble, request.as_bytes()].concat()).await.unwrap();
    read_http_response(&mut tcp).await
}

async fn handshake_status(node: &ClientPortFixture, preamble: &[u8], headers: &str) -> u16 {
    let (status, _) = http_get_after_preamble(node, preamble, POLLING_HANDSHAKE_PATH, headers).await;
    status
}

fn recorded_client_addresses(node: &ClientPortFixture) -> Vec<String> {
    node.transports.all().iter().map(|transport| transport.client_address().to_string()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn client_address_is_taken_from_a_trusted_balancer() {
    let header = "x-forwarded-for: 6.6.6.6, 203.0.113.9:50123\r\n";
    let trusting = start_node_behind_balancer(AddressSource::ForwardedHeader).await;
    assert_eq!(handshake_status(&trusting, b"", header).await, 200);
    assert_eq!(recorded_client_addresses(&trusting), [SAMPLE_CLIENT_ADDRESS]);

    let plain = ClientPortFixture::start_default().await;
    assert_eq!(handshake_status(&plain, b"", header).await, 200);
    assert!(recorded_client_addresses(&plain)[0].starts_with("127.0.0.1:"), "nobody is trusted unless named");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_header_of_either_version_names_the_client() {
    let v1 = b"PROXY TCP4 203.0.113.9 127.0.0.1 50123 3000\r\n".to_vec();
    let v2_addresses = [203, 0, 113, 9, 127, 0, 0, 1];
    let v2_ports = [50123_u16.to_be_bytes(), 3000_u16.to_be_bytes()].concat();
    // The signature, the PROXY command, TCP over IPv4, and the length of the rest.
    let v2_prefix = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c";
    let v2 = [&v2_prefix[..], &v2_addresses[..], &v2_ports[..]].concat();
    for header in [v1, v2] {
        let node = start_node_behind_balancer(AddressSource::ProxyProtocol).await;
        assert_eq!(handshake_status(&node, &header, "x-forwarded-for: 6.6.6.6\r\n").await, 200);
        assert_eq!(recorded_client_addresses(&node), [SAMPLE_CLIENT_ADDRESS], "the client's own header is ignored");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_proxy_header_only_health_probes_are_served() {
    let node = start_node_behind_balancer(AddressSource::ProxyProtocol).await;
    let v2_local = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
    for preamble in [&b""[..], v2_local, b"PROXY UNKNOWN\r\n"] {
        assert_eq!(
            http_get_after_preamble(&node, preamble, "/readyz", "").await,
            (200, "ready".to_owned()),
            "{preamble:?}"
        );
    }

    let (status, why) = http_get_after_preamble(&node, b"", POLLING_HANDSHAKE_PATH, "").await;
    assert!(status == 400 && why.contains("PROXY header"), "{status} {why}");
    let (status, _) = http_get_after_preamble(&node, b"PROXY TCP4 nonsense\r\n", "/readyz", "").await;
    assert_eq!(status, 0, "closed without a response");
    assert!(node.transports.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_header_may_arrive_slowly_and_in_pieces() {
    let node = start_node_behind_balancer(AddressSource::ProxyProtocol).await;
    let mut tcp = TcpStream::connect(&node.address).await.unwrap();
    for piece in ["PROXY TCP4 203.0.113.9 127.0.0.1", " 50123 30", "00\r", "\nGET /livez HTTP/1.1\r\nhost: x\r\n\r\n"] {
        tcp.write_all(piece.as_bytes()).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    let mut status_line = [0; 12];
    tcp.read_exact(&mut status_line).await.unwrap();
    assert_eq!(&status_line, b"HTTP/1.1 200");
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_header_from_an_untrusted_peer_is_rejected() {
    let proxy_protocol = true;
    let proxies = TrustedProxies::new(&["192.0.2.0/24".parse().unwrap()], "x-forwarded-for", proxy_protocol).unwrap();
    let node = ClientPortFixture::start(ClientPortLimits { proxies, ..ClientPortLimits::default() }).await;
    assert_eq!(handshake_status(&node, b"PROXY TCP4 203.0.113.9 127.0.0.1 50123 3000\r\n", "").await, 400);
    assert_eq!(handshake_status(&node, b"", "").await, 200);
    assert!(recorded_client_addresses(&node)[0].starts_with("127.0.0.1:"));
}
