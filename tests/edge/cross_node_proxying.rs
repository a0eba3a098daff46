//! Tests how a node proxies requests for another node's polling session, and what happens when either node goes away.
//! Both client ports run in this process: `a` proxies, over TCP connections called tunnels, and `b` holds the session.
//!
//! In raw packets, `3` is pong, `5` upgrade, `6` noop, `40` CONNECT, `41` DISCONNECT and `42` EVENT.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::FutureExt;
use moim::{
    client::{
        ClientPortLimits, Proxy, TrustedProxies,
        proxy::{DialPeerFn, ProxyCallbacks},
    },
    limits::capacity::ConnectionCapacity,
    socketio::{EncodedEvent, SocketRef, SocketSink, service},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    time::timeout,
};
use tokio_tungstenite::{WebSocketStream, tungstenite::client::IntoClientRequest};

use crate::harness::client_port::*;

const NODE_A: u64 = 1;
const NODE_B: u64 = 2;

/// The nodes that are up, by id.
type Peers = Arc<Mutex<HashMap<u64, TunnelEndpoint>>>;

struct TunnelEndpoint {
    address: SocketAddr,
    dial_count: usize,
}

impl TunnelEndpoint {
    fn new(listener: &TcpListener) -> Self {
        Self { address: listener.local_addr().unwrap(), dial_count: 0 }
    }
}

fn new_tunnel_proxy(node_id: u64, peers: &Peers) -> Proxy {
    let peers_for_dial = peers.clone();
    let peers_for_is_up = peers.clone();
    let dial: DialPeerFn = Arc::new(move |to| {
        let address = peers_for_dial.lock().unwrap().get_mut(&to).map(|endpoint| {
            endpoint.dial_count += 1;
            endpoint.address
        });
        async move { TcpStream::connect(address.expect("only nodes that are up are dialed")).await }.boxed()
    });
    Proxy::new(ProxyCallbacks {
        node_id,
        dial,
        is_up: Arc::new(move |node| peers_for_is_up.lock().unwrap().contains_key(&node)),
        close_transport: Arc::new(|transport| async move { transport.close_gracefully().await }.boxed()),
    })
}

async fn start_proxying_node(node_id: u64, peers: &Peers, limits: ClientPortLimits) -> (ClientPortFixture, Proxy) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    peers.lock().unwrap().insert(node_id, TunnelEndpoint::new(&listener));
    let (tunnel_tx, tunnels) = mpsc::channel(16);
    tokio::spawn(async move {
        loop {
            let (tunnel, _) = listener.accept().await.unwrap();
            if tunnel_tx.send(tunnel).await.is_err() {
                break;
            }
        }
    });
    let proxy = new_tunnel_proxy(node_id, peers);
    let node =
        ClientPortFixture::with_proxy(limits, service::SocketIoSettings::default(), proxy.clone(), tunnels).await;
    node.add_namespace("/");
    (node, proxy)
}

struct NodePair {
    a: ClientPortFixture,
    a_proxy: Proxy,
    b: ClientPortFixture,
    peers: Peers,
}

async fn start_proxying_node_pair() -> NodePair {
    let peers = Peers::default();
    let (a, a_proxy) = start_proxying_node(NODE_A, &peers, ClientPortLimits::default()).await;
    let (b, _) = start_proxying_node(NODE_B, &peers, ClientPortLimits::default()).await;
    NodePair { a, a_proxy, b, peers }
}

/// Sends a GET to node `to` through a tunnel, as another node would.
async fn get_through_tunnel(peers: &Peers, to: u64, path: &str) -> (u16, String) {
    let address = peers.lock().unwrap()[&to].address;
    let mut tunnel = TcpStream::connect(address).await.unwrap();
    let head = format!("GET {path} HTTP/1.1\r\nhost: x\r\nmoim-client: 192.0.2.7:99\r\nconnection: close\r\n\r\n");
    tunnel.write_all(head.as_bytes()).await.unwrap();
    read_http_response(&mut tunnel).await
}

async fn upgrade_through(node: &ClientPortFixture, path: &str) -> WebSocketStream<TcpStream> {
    let mut ws = node.try_upgrade(path).await.expect("upgraded");
    probe_and_complete_upgrade(&mut ws).await;
    ws
}

async fn probe_and_complete_upgrade(ws: &mut WebSocketStream<TcpStream>) {
    send_packet(ws, "2probe").await;
    assert_eq!(next_websocket_text(ws).await.unwrap(), "3probe");
    send_packet(ws, "5").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn polls_posts_and_upgrades_are_proxied_to_the_sessions_node() {
    let NodePair { a, a_proxy, b, peers } = start_proxying_node_pair().await;
    let path = b.open_polling_session().await;
    a.post(&path, "40").await;
    // On a busy machine, `ready` arrives in a later poll than the CONNECT reply.
    let mut packets = a.poll_packets(&path).await;
    while !packets.iter().any(|packet| packet.starts_with("42")) {
        packets.extend(a.poll_packets(&path).await);
    }
    assert_eq!(packets[0], r#"40{"sid":"ours","pid":"secret"}"#);
    assert_eq!((a.transports.len(), b.transports.len()), (0, 1));

    for _ in 0..50 {
        a.post(&path, "3").await;
    }
    assert!(peers.lock().unwrap()[&NODE_B].dial_count < 10, "tunnels are reused");

    let mut ws = upgrade_through(&a, &path).await;
    send_packet(&mut ws, "41").await;
    connect_until_ready(&mut ws, "").await;
    let transport = b.transports.all().pop().unwrap();
    assert!(transport.is_proxied() && transport.is_websocket());
    assert_eq!(transport.client_address(), ws.get_ref().local_addr().unwrap(), "the client's address is forwarded");
    assert_eq!((a_proxy.websocket_count(), b.transports.proxied_count()), (1, 1));

    drop(ws);
    timeout(TEST_WAIT_TIMEOUT, transport.closed()).await.expect("it closes when its client does");
    wait_until("no longer counted", || a_proxy.is_empty()).await;
    a_proxy.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_address_from_a_balancer_is_forwarded() {
    let peers = Peers::default();
    let proxy_protocol = false;
    let proxies = TrustedProxies::new(&["127.0.0.1/32".parse().unwrap()], "x-forwarded-for", proxy_protocol).unwrap();
    let (a, _) = start_proxying_node(NODE_A, &peers, ClientPortLimits { proxies, ..ClientPortLimits::default() }).await;
    let (b, _) = start_proxying_node(NODE_B, &peers, ClientPortLimits::default()).await;
    let path = b.open_polling_session().await;
    let url = format!("ws://{}{}", a.address, path.replace("polling", "websocket"));
    let mut request = url.into_client_request().unwrap();
    request.headers_mut().insert("x-forwarded-for", "203.0.113.9:50123".parse().unwrap());
    let tcp = TcpStream::connect(&a.address).await.unwrap();
    let (mut ws, _) = tokio_tungstenite::client_async(request, tcp).await.expect("upgraded");
    probe_and_complete_upgrade(&mut ws).await;
    let transport = b.transports.all().pop().unwrap();
    wait_until("upgraded", || transport.is_websocket()).await;
    assert_eq!(transport.client_address().to_string(), "203.0.113.9:50123");
}

#[tokio::test(flavor = "multi_thread")]
async fn second_connect_in_a_proxied_post_ends_the_session() {
    let NodePair { a, b, .. } = start_proxying_node_pair().await;
    let path = b.open_ready_polling_session().await;
    let leave_and_rejoin = "41\x1e40";
    a.post(&path, leave_and_rejoin).await;
    poll_for_packet(&a, &path, "42").await;
    assert_eq!(a.request("POST", &path, "40").await, unknown_sid_response());
    wait_until("no transport is left", || b.transports.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn second_connect_on_a_proxied_websocket_ends_the_session() {
    let NodePair { a, b, .. } = start_proxying_node_pair().await;
    let path = b.open_ready_polling_session().await;
    let mut ws = upgrade_through(&a, &path).await;
    send_packet(&mut ws, "41").await;
    send_packet(&mut ws, "40").await;
    assert!(next_websocket_text(&mut ws).await.unwrap().starts_with("40{"), "a CONNECT after leaving is accepted");
    send_packet(&mut ws, "40").await;
    while next_websocket_text(&mut ws).await.is_some() {}
    wait_until("no transport is left", || b.transports.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tunnels_neither_proxy_again_nor_open_sessions_and_clients_cannot_release_one() {
    let NodePair { a: _a, b, peers, .. } = start_proxying_node_pair().await;
    let path = b.open_ready_polling_session().await;
    assert_eq!(
        get_through_tunnel(&peers, NODE_A, &path).await,
        unknown_sid_response(),
        "for a session of another node"
    );
    assert_eq!(peers.lock().unwrap()[&NODE_B].dial_count, 0, "no tunnel was opened");
    let open = get_through_tunnel(&peers, NODE_A, "/socket.io/?EIO=4&transport=polling").await;
    assert_eq!(open, (400, r#"{"code":3,"message":"Bad request"}"#.to_owned()), "no session is opened either");
    assert_eq!(b.request("DELETE", &path, "").await.0, 400, "only a node may release a proxied session");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_address_header_is_trusted_only_from_a_tunnel() {
    let NodePair { a, .. } = start_proxying_node_pair().await;
    let (address_tx, mut address_rx) = mpsc::unbounded_channel();
    a.io.ns("/peer", async move |socket: SocketRef| {
        address_tx.send(service::transport_of_socket(&socket).unwrap().client_address()).ok();
    });

    let mut tcp = TcpStream::connect(&a.address).await.unwrap();
    let head = "GET /socket.io/?EIO=4&transport=polling HTTP/1.1\r\nhost: x\r\nmoim-client: 192.0.2.7:99\r\n";
    tcp.write_all(format!("{head}connection: close\r\n\r\n").as_bytes()).await.unwrap();
    let real_address = tcp.local_addr().unwrap();
    let (_, open_packet) = read_http_response(&mut tcp).await;
    let open: serde_json::Value = serde_json::from_str(&open_packet[1..]).unwrap();
    let path = format!("/socket.io/?EIO=4&transport=polling&sid={}", open["sid"].as_str().unwrap());
    a.post(&path, "40/peer,").await;
    assert_eq!(timeout(TEST_WAIT_TIMEOUT, address_rx.recv()).await.unwrap(), Some(real_address));
}

#[tokio::test(flavor = "multi_thread")]
async fn client_disconnect_cancels_its_proxied_poll() {
    let NodePair { a, a_proxy, b, .. } = start_proxying_node_pair().await;
    let path = b.open_ready_polling_session().await;
    let waiting = a.start_request("GET", &path, "").await;
    wait_until("proxied", || a_proxy.len() == 1).await;
    wait_for_pending_poll(&b).await;
    drop(waiting);
    wait_until("the session's node detects the loss", || b.transports.is_empty()).await;
    wait_until("nothing is left", || a_proxy.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaving_node_releases_its_proxied_clients() {
    let NodePair { a, a_proxy, b, .. } = start_proxying_node_pair().await;
    let polling_path = b.open_ready_polling_session().await;
    let mut waiting = a.start_request("GET", &polling_path, "").await;
    let upgraded_path = b.open_ready_polling_session().await;
    let mut ws = upgrade_through(&a, &upgraded_path).await;
    wait_until("the poll and the WebSocket are proxied", || a_proxy.len() == 2 && b.transports.proxied_count() == 1)
        .await;

    let release_all = async {
        while !a_proxy.is_empty() {
            let close_times = std::iter::repeat(tokio::time::Instant::now());
            a_proxy.drain(close_times).await;
        }
    };
    let (_, poll_response, websocket_text) =
        tokio::join!(release_all, read_http_response(&mut waiting), next_websocket_text(&mut ws));
    assert_eq!(poll_response, (200, "6".to_owned()), "a noop makes the client poll again, elsewhere");
    assert_eq!(websocket_text, None, "the session's node closes the WebSocket");
    wait_until("only the polling session is left", || b.transports.len() == 1).await;
    assert_eq!(b.request("POST", &polling_path, "3").await, (200, "ok".to_owned()), "the polling session still works");
}

#[tokio::test(flavor = "multi_thread")]
async fn session_on_a_dead_or_unresponsive_node_is_unknown() {
    let NodePair { a, b, peers, .. } = start_proxying_node_pair().await;
    let path = b.open_ready_polling_session().await;
    // Replace `b` with a listener that accepts tunnels and never responds.
    let unresponsive = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let real_endpoint = peers.lock().unwrap().insert(NODE_B, TunnelEndpoint::new(&unresponsive)).unwrap();
    let acceptor = tokio::spawn(async move {
        let mut tunnels = Vec::new();
        loop {
            tunnels.push(unresponsive.accept().await.unwrap());
        }
    });
    assert_eq!(a.get(&path).await, unknown_sid_response(), "the node does not respond");
    acceptor.abort();
    assert_eq!(a.get(&path).await, unknown_sid_response(), "the node's port is closed");
    peers.lock().unwrap().remove(&NODE_B);
    assert_eq!(a.get(&path).await, unknown_sid_response(), "the node is known to be down");

    // The session works again once `b` is reachable, until `b` shuts down during a poll.
    peers.lock().unwrap().insert(NODE_B, real_endpoint);
    a.post(&path, "3").await;
    let mut waiting = a.start_request("GET", &path, "").await;
    wait_for_pending_poll(&b).await;
    b.shutdown.cancel();
    assert_eq!(read_http_response(&mut waiting).await, unknown_sid_response());
}

/// The client does not read, so backpressure keeps the proxying node from noticing that the session's node has closed
/// the connection.
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
#[tokio::test(flavor = "multi_thread")]
async fn stalled_client_is_disconnected_by_the_proxying_node_too() {
    let peers = Peers::default();
    let (a, proxy) = start_proxying_node(
        NODE_A,
        &peers,
        ClientPortLimits { stall_timeout: Duration::from_secs(1), ..ClientPortLimits::default() },
    )
    .await;
    let (b, _) = start_proxying_node(NODE_B, &peers, ClientPortLimits::default()).await;
    let hub = b.hub.clone();
    b.io.ns("/flood", async move |socket: SocketRef| {
        let transport = service::transport_of_socket(&socket).unwrap();
        let sink = SocketSink::new(&hub, socket, transport).unwrap().with_limit(200_000);
        let filler = EncodedEvent::from_json("message", format!("\"{}\"", "x".repeat(10_000))).unwrap();
        // Keep pace with the writer until TCP blocks it, then overflow the queue.
        let mut is_writer_stuck = false;
        while sink.send_event(&filler).is_ok() {
            if !is_writer_stuck {
                let half_drained = sink.transport().wait_until_drained(100_000);
                is_writer_stuck = timeout(Duration::from_millis(300), half_drained).await.is_err();
            }
        }
    });

    let path = b.open_polling_session().await;
    let mut ws = upgrade_through(&a, &path).await;
    send_packet(&mut ws, "40/flood,").await;
    wait_until("the session's node disconnects it", || b.transports.is_empty()).await;
    wait_until("the proxying node too", || proxy.is_empty()).await;
    drop(ws);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_node_still_serves_the_clients_that_other_nodes_proxy() {
    const CAPACITY: usize = 4;
    let peers = Peers::default();
    let (a, _) = start_proxying_node(NODE_A, &peers, ClientPortLimits::default()).await;
    let (b, _) = start_proxying_node(
        NODE_B,
        &peers,
        ClientPortLimits {
            capacity: ConnectionCapacity::new(CAPACITY, Default::default()),
            ..ClientPortLimits::default()
        },
    )
    .await;
    let path = b.open_ready_polling_session().await;
    let mut slot_holders = Vec::new();
    let fill_all_slots = async {
        while slot_holders.len() < CAPACITY {
            let mut tcp = TcpStream::connect(&b.address).await.unwrap();
            tcp.write_all(b"GET /readyz HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
            let mut status = [0; "HTTP/1.1 200".len()];
            // Retry a refusal, because the requests that opened the session may still hold their slots.
            if tcp.read_exact(&mut status).await.is_ok() && status.ends_with(b"200") {
                slot_holders.push(tcp);
            }
        }
    };
    timeout(TEST_WAIT_TIMEOUT, fill_all_slots).await.expect("capacity for all of them");
    assert_eq!(a.request("POST", &path, "3").await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_post_is_rejected_before_proxying() {
    let NodePair { a, b, peers, .. } = start_proxying_node_pair().await;
    let path = b.open_ready_polling_session().await;
    let large = "x".repeat(service::SocketIoSettings::default().max_payload + 1);
    assert_eq!(a.request("POST", &path, &large).await.0, 413);
    assert_eq!(peers.lock().unwrap()[&NODE_B].dial_count, 0);
}
