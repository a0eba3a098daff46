//! Proxying of requests for sessions of another node, between two client ports in one process: which node gets them,
//! how often, and what remains when one of the two is gone.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::FutureExt;
use moim::{
    client::{
        PortLimits, Proxies, Relay,
        proxy::{Dial, Others},
    },
    limits::room::Room,
    socketio::{Encoded, Outlet, SocketRef, service},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    time::timeout,
};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use crate::harness::edge::*;

/// For each node: the address at which it accepts tunnels, and the number of tunnels that were opened to it.
type Peers = Arc<Mutex<HashMap<u64, (SocketAddr, usize)>>>;

fn relay(me: u64, peers: &Peers) -> Relay {
    let (dialed, asked) = (peers.clone(), peers.clone());
    let dial: Dial = Arc::new(move |to| {
        let address = dialed.lock().unwrap().get_mut(&to).map(|(address, count)| {
            *count += 1;
            *address
        });
        async move { TcpStream::connect(address.expect("only nodes that are up are dialed")).await }.boxed()
    });
    Relay::new(Others {
        me,
        dial,
        is_up: Arc::new(move |node| asked.lock().unwrap().contains_key(&node)),
        let_go: Arc::new(|transport| async move { transport.close_gently().await }.boxed()),
    })
}

async fn node(tag: u64, peers: &Peers, limits: PortLimits) -> (Node, Relay) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    peers.lock().unwrap().insert(tag, (listener.local_addr().unwrap(), 0));
    let (feed, tunnels) = mpsc::channel(16);
    tokio::spawn(async move { while feed.send(listener.accept().await.unwrap().0).await.is_ok() {} });
    let relay = relay(tag, peers);
    let node = Node::among(limits, service::SocketIoSettings::default(), relay.clone(), tunnels).await;
    node.namespace("/");
    (node, relay)
}

async fn pair() -> (Node, Relay, Node, Peers) {
    let peers = Peers::default();
    let (a, relay) = node(1, &peers, PortLimits::default()).await;
    let (b, _) = node(2, &peers, PortLimits::default()).await;
    (a, relay, b, peers)
}

/// Opens a session of `node`, waits for its `ready`, and returns the path of its requests.
async fn session(node: &Node) -> String {
    let path = node.polling().await;
    node.post(&path, "40").await;
    polled(node, &path, "42").await;
    path
}

fn unknown() -> (u16, String) {
    (400, UNKNOWN.to_owned())
}

/// Sends a GET to node `to` through a tunnel, as another node would.
async fn through_tunnel(peers: &Peers, to: u64, path: &str) -> (u16, String) {
    let address = peers.lock().unwrap()[&to].0;
    let mut tunnel = TcpStream::connect(address).await.unwrap();
    let head = format!("GET {path} HTTP/1.1\r\nhost: x\r\nmoim-client: 192.0.2.7:99\r\nconnection: close\r\n\r\n");
    tunnel.write_all(head.as_bytes()).await.unwrap();
    answer(&mut tunnel).await
}

#[tokio::test(flavor = "multi_thread")]
async fn polls_posts_and_upgrades_go_to_the_node_of_the_tag() {
    let (a, relay, b, peers) = pair().await;
    let path = b.polling().await;
    a.post(&path, "40").await;
    // On a busy machine `ready` comes in a later poll than the reply.
    let mut packets = a.poll(&path).await;
    while !packets.iter().any(|packet| packet.starts_with("42")) {
        packets.extend(a.poll(&path).await);
    }
    assert_eq!(packets[0], r#"40{"sid":"ours","pid":"secret"}"#);
    assert_eq!((a.transports.len(), b.transports.len()), (0, 1));
    for _ in 0..50 {
        a.post(&path, "3").await;
    }
    assert!(peers.lock().unwrap()[&2].1 < 10, "tunnels are used again");
    let mut ws = a.upgrade(&path.replace("/socket.io/?EIO=4&transport=polling", "")).await.expect("upgraded");
    send(&mut ws, "2probe").await;
    assert_eq!(text(&mut ws).await.unwrap(), "3probe");
    send(&mut ws, "5").await;
    send(&mut ws, "41").await;
    connect(&mut ws, "").await;
    let transport = b.transports.all().pop().unwrap();
    assert!(transport.is_relayed() && transport.is_websocket());
    assert_eq!(transport.peer(), ws.get_ref().local_addr().unwrap(), "the client's address came along");
    assert_eq!((relay.websockets(), b.transports.relayed()), (1, 1));
    drop(ws);
    timeout(PATIENCE, transport.closed()).await.expect("it closes when its client does");
    until("no longer counted", || relay.is_empty()).await;
    relay.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_address_that_a_balancer_names_is_passed_on_too() {
    let peers = Peers::default();
    let proxies = Proxies::new(&["127.0.0.1/32".parse().unwrap()], "x-forwarded-for", false).unwrap();
    let (a, _) = node(1, &peers, PortLimits { proxies, ..PortLimits::default() }).await;
    let (b, _) = node(2, &peers, PortLimits::default()).await;
    let path = b.polling().await;
    let url = format!("ws://{}{}", a.address, path.replace("polling", "websocket"));
    let mut request = url.into_client_request().unwrap();
    request.headers_mut().insert("x-forwarded-for", "203.0.113.9:50123".parse().unwrap());
    let tcp = TcpStream::connect(&a.address).await.unwrap();
    let (mut ws, _) = tokio_tungstenite::client_async(request, tcp).await.expect("upgraded");
    send(&mut ws, "2probe").await;
    assert_eq!(text(&mut ws).await.unwrap(), "3probe");
    send(&mut ws, "5").await;
    let transport = b.transports.all().pop().unwrap();
    until("upgraded", || transport.is_websocket()).await;
    assert_eq!(transport.peer().to_string(), "203.0.113.9:50123");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connect_that_would_be_ignored_is_noticed_where_the_session_is() {
    let (a, _, b, _) = pair().await;
    let path = session(&b).await;
    a.post(&path, "41\x1e40").await;
    polled(&a, &path, "42").await;
    assert_eq!(a.request("POST", &path, "40").await, unknown());
    until("no transport is left", || b.transports.is_empty()).await;
    let path = session(&b).await;
    let mut ws = a.upgrade(&path.replace("/socket.io/?EIO=4&transport=polling", "")).await.expect("upgraded");
    send(&mut ws, "2probe").await;
    assert_eq!(text(&mut ws).await.unwrap(), "3probe");
    for packet in ["5", "41", "40"] {
        send(&mut ws, packet).await;
    }
    assert!(text(&mut ws).await.unwrap().starts_with("40{"));
    send(&mut ws, "40").await;
    while text(&mut ws).await.is_some() {}
    until("no transport is left", || b.transports.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_passed_on_is_not_passed_on_again() {
    let (_a, _, b, peers) = pair().await;
    let path = session(&b).await;
    assert_eq!(through_tunnel(&peers, 1, &path).await, unknown(), "for a session of another node");
    assert_eq!(peers.lock().unwrap()[&2].1, 0, "no tunnel was opened");
    let open = through_tunnel(&peers, 1, "/socket.io/?EIO=4&transport=polling").await;
    assert_eq!(open, (400, r#"{"code":3,"message":"Bad request"}"#.to_owned()), "no session is opened either");
    assert_eq!(b.request("DELETE", &path, "").await.0, 400, "only a node may release a proxied session");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_tunnel_is_believed_about_an_address() {
    let (a, ..) = pair().await;
    let (sent, mut seen) = mpsc::unbounded_channel();
    a.io.ns("/peer", async move |socket: SocketRef| {
        sent.send(service::transport(&socket).unwrap().peer()).ok();
    });
    let mut tcp = TcpStream::connect(&a.address).await.unwrap();
    let head = "GET /socket.io/?EIO=4&transport=polling HTTP/1.1\r\nhost: x\r\nmoim-client: 192.0.2.7:99\r\n";
    tcp.write_all(format!("{head}connection: close\r\n\r\n").as_bytes()).await.unwrap();
    let me = tcp.local_addr().unwrap();
    let open: serde_json::Value = serde_json::from_str(&answer(&mut tcp).await.1[1..]).unwrap();
    let path = format!("/socket.io/?EIO=4&transport=polling&sid={}", open["sid"].as_str().unwrap());
    a.post(&path, "40/peer,").await;
    assert_eq!(timeout(PATIENCE, seen.recv()).await.unwrap(), Some(me));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_goes_takes_its_relayed_poll_along() {
    let (a, relay, b, _) = pair().await;
    let path = session(&b).await;
    let waiting = a.ask("GET", &path, "").await;
    until("proxied", || relay.len() == 1).await;
    poll_waits(&b).await;
    drop(waiting);
    until("the session's node detects the loss", || b.transports.is_empty()).await;
    until("nothing is left", || relay.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_leaves_lets_its_relayed_clients_go() {
    let (a, relay, b, _) = pair().await;
    let path = session(&b).await;
    let mut waiting = a.ask("GET", &path, "").await;
    let websocket = session(&b).await;
    let mut ws = a.upgrade(&websocket.replace("/socket.io/?EIO=4&transport=polling", "")).await.unwrap();
    send(&mut ws, "2probe").await;
    text(&mut ws).await.unwrap();
    send(&mut ws, "5").await;
    until("both", || relay.len() == 2 && b.transports.relayed() == 1).await;
    let let_go = async {
        while !relay.is_empty() {
            relay.leave(std::iter::repeat(tokio::time::Instant::now())).await;
        }
    };
    let (_, poll, last) = tokio::join!(let_go, answer(&mut waiting), text(&mut ws));
    assert_eq!(poll, (200, "6".to_owned()), "polls again, elsewhere");
    assert_eq!(last, None, "closed by its own node");
    until("only the one that polls lives", || b.transports.len() == 1).await;
    b.post(&path, "3").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_gone_or_does_not_answer_is_an_unknown_session() {
    let (a, _, b, peers) = pair().await;
    let path = session(&b).await;
    // This node accepts tunnels and never responds.
    let deaf = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let real = peers.lock().unwrap().insert(2, (deaf.local_addr().unwrap(), 0)).unwrap();
    let held = tokio::spawn(async move {
        let mut all = Vec::new();
        loop {
            all.push(deaf.accept().await.unwrap());
        }
    });
    assert_eq!(a.get(&path).await, unknown());
    held.abort();
    // Now the node is not there at all.
    assert_eq!(a.get(&path).await, unknown());
    peers.lock().unwrap().remove(&2);
    assert_eq!(a.get(&path).await, unknown());
    // The node is back.
    peers.lock().unwrap().insert(2, real);
    a.post(&path, "3").await;
    // The node dies while a poll waits.
    let mut waiting = a.ask("GET", &path, "").await;
    poll_waits(&b).await;
    b.token.cancel();
    assert_eq!(answer(&mut waiting).await, unknown());
}

/// The proxying node is blocked by backpressure, because the client does not read. So it does not notice that the
/// session's node has closed the connection.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_does_not_read_is_let_go_by_the_node_between_too() {
    let peers = Peers::default();
    let (a, relay) =
        node(1, &peers, PortLimits { stall_timeout: Duration::from_secs(1), ..PortLimits::default() }).await;
    let (b, _) = node(2, &peers, PortLimits::default()).await;
    let hub = b.hub.clone();
    b.io.ns("/flood", async move |socket: SocketRef| {
        let transport = service::transport(&socket).unwrap();
        let outlet = Outlet::new(&hub, socket, transport).unwrap().with_limit(200_000);
        let filler = Encoded::from_json("message", format!("\"{}\"", "x".repeat(10_000))).unwrap();
        let mut stuck = false;
        while outlet.event(&filler).is_ok() {
            stuck = stuck || timeout(Duration::from_millis(300), outlet.transport().drained(100_000)).await.is_err();
        }
    });
    let path = b.polling().await;
    let mut ws = a.upgrade(&path.replace("/socket.io/?EIO=4&transport=polling", "")).await.expect("upgraded");
    send(&mut ws, "2probe").await;
    assert_eq!(text(&mut ws).await.unwrap(), "3probe");
    send(&mut ws, "5").await;
    send(&mut ws, "40/flood,").await;
    until("the session's node disconnects it", || b.transports.is_empty()).await;
    until("the proxying node too", || relay.is_empty()).await;
    drop(ws);
}

#[tokio::test(flavor = "multi_thread")]
async fn tunnels_count_among_a_nodes_connections() {
    let peers = Peers::default();
    let (a, _) = node(1, &peers, PortLimits::default()).await;
    let (b, _) = node(2, &peers, PortLimits { room: Room::new(4, Default::default()), ..PortLimits::default() }).await;
    let path = session(&b).await;
    let mut others = Vec::new();
    let fill = async {
        while others.len() < 4 {
            let mut tcp = TcpStream::connect(&b.address).await.unwrap();
            tcp.write_all(b"GET /readyz HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
            let mut status = [0; 12];
            // A slot becomes free a moment after the response.
            if tcp.read_exact(&mut status).await.is_ok() && status.ends_with(b"200") {
                others.push(tcp);
            }
        }
    };
    timeout(PATIENCE, fill).await.expect("capacity for all of them");
    // The response is "full", or "unknown" if the refusal came before the request was written. Either makes the client
    // reconnect.
    assert!([400, 503].contains(&a.get(&path).await.0));
    drop(others);
    let again = async { while a.request("POST", &path, "3").await.0 != 200 {} };
    timeout(PATIENCE, again).await.expect("slots become free");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_post_over_the_bound_ends_at_the_first_node() {
    let (a, _, b, peers) = pair().await;
    let path = session(&b).await;
    let large = "x".repeat(service::SocketIoSettings::default().max_payload + 1);
    assert_eq!(a.request("POST", &path, &large).await.0, 413);
    assert_eq!(peers.lock().unwrap()[&2].1, 0);
}
