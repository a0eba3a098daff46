//! Tests the limits on clients: one client exceeds a limit, and the tests check how it and the others are affected.
//!
//! In raw packets, `40` is CONNECT, `42` EVENT and `43` ACK. An ack id may follow.

use std::{net::SocketAddr, time::Duration};

use futures_util::SinkExt;
use moim::{
    client::{self, AddressConnectionLimit, TrustedProxies},
    config::Config,
};
use serde_json::Value;
use tokio::{
    io::AsyncWriteExt,
    net::TcpStream,
    time::{Instant, sleep, timeout},
};
use tokio_tungstenite::{WebSocketStream, tungstenite::Message};

use crate::harness::{
    TEST_WAIT_TIMEOUT,
    client_port::{
        self, connect_until_ready, next_non_ping_message, next_websocket_text, read_http_response, send_packet,
    },
    http,
    in_process_node::{self, InProcessNode},
    ports,
};

type WebSocket = WebSocketStream<TcpStream>;

struct NodeWithLimits {
    client_address: SocketAddr,
    admin: SocketAddr,
    _running: InProcessNode,
    _data: tempfile::TempDir,
}

impl NodeWithLimits {
    async fn start(change: impl FnOnce(&mut Config)) -> Self {
        let data = tempfile::tempdir().expect("a directory");
        let [client, admin, peer] = ports::reserve_addresses(3).try_into().expect("three");
        let mut config = in_process_node::single_node_config("node1", data.path().join("data"), [client, admin, peer]);
        change(&mut config);
        let running = InProcessNode::start(config);
        http::wait_for_node_ready(client).await;
        Self { client_address: client, admin, _running: running, _data: data }
    }

    async fn open_websocket(&self) -> WebSocket {
        let url = format!("ws://{}/socket.io/?EIO=4&transport=websocket", self.client_address);
        let tcp = TcpStream::connect(self.client_address).await.expect("accepted");
        let (mut ws, _) = tokio_tungstenite::client_async(url, tcp).await.expect("upgraded");
        assert!(next_websocket_text(&mut ws).await.expect("open").starts_with("0{"));
        ws
    }

    async fn connect_client(&self) -> WebSocket {
        let mut ws = self.open_websocket().await;
        connect_until_ready(&mut ws, "").await;
        ws
    }

    async fn limit_hit_count(&self, limit: &str) -> u64 {
        let (_, metrics) = http::try_http_request(self.admin, "GET", "/metrics", http::LOCALHOST_HOST_HEADER, "")
            .await
            .expect("metrics");
        let prefix = format!("moim_limits_reached_total{{limit=\"{limit}\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&prefix)).expect("it is there").parse().expect("a number")
    }
}

/// Sends the same event `count` times without waiting, and returns the acks.
async fn flood_events(ws: &mut WebSocket, count: usize) -> Vec<Value> {
    for n in 0..count {
        ws.feed(Message::text(format!("42{n}[\"rooms\"]"))).await.unwrap();
    }
    ws.flush().await.unwrap();
    let mut acks = Vec::new();
    while acks.len() < count {
        let packet = next_websocket_text(ws).await.expect("it stays connected");
        if let Some(ack) = packet.strip_prefix("43") {
            let (_, response) = ack.split_at(ack.find('[').expect("an ack has arguments"));
            acks.push(serde_json::from_str::<Value>(response).unwrap()[0].take());
        }
    }
    acks
}

async fn wait_for_packet_containing(ws: &mut WebSocket, word: &str) {
    while !next_websocket_text(ws).await.expect("it stays connected").contains(word) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn event_flood_is_throttled_and_then_rate_limited() {
    let node = NodeWithLimits::start(|config| config.limits.events = 100).await;
    let mut loud = node.connect_client().await;
    let mut quiet = node.connect_client().await;

    let began = Instant::now();
    let acks = flood_events(&mut loud, 1800).await;
    assert!(
        began.elapsed() > Duration::from_secs(2),
        "the node reads 500 events at once, and then 400 per second: {:?}",
        began.elapsed()
    );
    let (ok, refused): (Vec<Value>, Vec<Value>) = acks.into_iter().partition(|response| response["ok"] == true);
    assert!(ok.len() >= 1000, "the burst of 1000 events is accepted, but only {} were", ok.len());
    assert!(!refused.is_empty(), "all {} events were accepted", ok.len());
    assert!(
        refused
            .iter()
            .all(|response| response["error"]["code"] == "rate_limited" && response["error"]["retry"] == true)
    );
    assert!(node.limit_hit_count("events").await > 0);

    let send_slowly_until_accepted = async {
        while flood_events(&mut loud, 1).await[0]["ok"] != true {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, send_slowly_until_accepted).await.expect("it is served again once it has slowed down");

    let endless_flood = async {
        loop {
            flood_events(&mut loud, 100).await;
        }
    };
    tokio::select! {
        () = endless_flood => {}
        acks = flood_events(&mut quiet, 1) => assert_eq!(acks[0]["ok"], true, "its neighbour is served meanwhile"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn burst_of_events_buffered_offline_is_accepted() {
    let node = NodeWithLimits::start(|_| {}).await;
    let acks = flood_events(&mut node.connect_client().await, 3000).await;
    assert!(acks.iter().all(|response| response["ok"] == true));
    assert_eq!(node.limit_hit_count("events").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_sends_too_many_bytes_is_read_more_slowly() {
    let node = NodeWithLimits::start(|config| config.limits.bytes = 200 << 10).await;
    let mut ws = node.connect_client().await;
    send_packet(&mut ws, r#"421["join","a"]"#).await;
    while !next_websocket_text(&mut ws).await.unwrap().starts_with("431") {}

    let began = Instant::now();
    let text = "x".repeat(50 << 10);
    let last_ack_id = 111;
    for ack_id in 100..=last_ack_id {
        let packet = format!(r#"42{ack_id}["message",{{"room":"a","text":"{text}"}}]"#);
        ws.feed(Message::text(packet)).await.unwrap();
    }
    ws.flush().await.unwrap();
    let last_ack = format!(r#"43{last_ack_id}[{{"ok":true"#);
    while !next_websocket_text(&mut ws).await.expect("nothing is refused").starts_with(&last_ack) {}
    assert!(
        began.elapsed() > Duration::from_millis(1900),
        "of 600 KiB, 200 are read at once and the other 400 take two seconds: {:?}",
        began.elapsed()
    );
    assert!(node.limit_hit_count("bytes").await > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn history_quota_limits_a_user_except_in_rooms_with_full_history() {
    let node = NodeWithLimits::start(|config| {
        config.limits.history_per_user = 64 << 10;
        config.history.size = 20;
    })
    .await;
    let mut ws = node.connect_client().await;
    let text = "x".repeat(1 << 10);
    for room in ["a", "b", "c", "d"] {
        send_packet(&mut ws, &format!("420[\"join\",\"{room}\"]")).await;
        wait_for_packet_containing(&mut ws, "430").await;
    }
    let mut try_send_message = async |room: &str| {
        send_packet(&mut ws, &format!("421[\"message\",{{\"room\":\"{room}\",\"text\":\"{text}\"}}]")).await;
        loop {
            let packet = next_websocket_text(&mut ws).await.expect("connected");
            if let Some(response) = packet.strip_prefix("431") {
                return response.contains("\"ok\":true");
            }
        }
    };

    // Each room keeps 20 messages of 1 KiB, so the user's 64 KiB run out before the fourth room is full.
    let mut accepted = Vec::new();
    for room in ["a", "b", "c", "d"] {
        let mut count = 0;
        for _ in 0..30 {
            if try_send_message(room).await {
                count += 1;
            }
        }
        accepted.push(count);
    }
    assert_eq!(accepted[..2], [30, 30], "these rooms fill up, and then evict older messages");
    assert!(accepted[3] < 20, "{accepted:?}");
    assert!(try_send_message("a").await, "a full room still accepts messages, because each replaces an old one");
    assert!(node.limit_hit_count("history-per-user").await > 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ipv6"]
async fn localhost_is_served_on_ipv6_too() {
    let node = NodeWithLimits::start(|_| {}).await;
    let (status, body) = http::try_http_request(
        (std::net::Ipv6Addr::LOCALHOST, node.client_address.port()).into(),
        "GET",
        "/livez",
        http::LOCALHOST_HOST_HEADER,
        "",
    )
    .await
    .expect("a response");
    assert_eq!((status, body.as_str()), (200, "live"));
}

#[tokio::test(flavor = "multi_thread")]
async fn connect_rate_limit_admits_returning_clients_first() {
    let node = NodeWithLimits::start(|config| config.limits.handshakes = 5).await;
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, "40").await;
    let reply: Value = serde_json::from_str(&next_websocket_text(&mut ws).await.unwrap()[2..]).unwrap();
    // Wait for `ready`, because a client that leaves earlier has its session closed immediately.
    assert!(next_websocket_text(&mut ws).await.unwrap().contains("ready"));
    drop(ws);

    let began = Instant::now();
    let mut new_clients = Vec::new();
    for _ in 0..20 {
        let mut ws = node.open_websocket().await;
        send_packet(&mut ws, "40").await;
        new_clients.push(ws);
    }
    let mut returning = node.open_websocket().await;
    send_packet(&mut returning, &format!("40{{\"pid\":{}}}", reply["pid"])).await;
    let last_new_client = new_clients.last_mut().expect("somebody waits");
    tokio::select! {
        biased;
        () = wait_for_packet_containing(&mut returning, "\"recovered\":true") => {}
        () = wait_for_packet_containing(last_new_client, "ready") => panic!("all new clients were admitted first"),
    }
    for ws in &mut new_clients {
        wait_for_packet_containing(ws, "ready").await;
    }
    assert!(began.elapsed() > Duration::from_secs(2), "20 clients at 5 per second took only {:?}", began.elapsed());
    assert!(node.limit_hit_count("handshakes").await >= 10);
}

/// Balancers and operators must notice a full node, but a supervisor must not restart it.
#[tokio::test(flavor = "multi_thread")]
async fn full_node_is_not_ready_but_live() {
    let node = NodeWithLimits::start(|config| config.limits.connections = 2).await;
    let clients = [node.connect_client().await, node.connect_client().await];
    let get = async |address: SocketAddr, path: &str| {
        http::try_http_request(address, "GET", path, http::LOCALHOST_HOST_HEADER, "").await.expect("a response")
    };
    let reports_full = async |address| get(address, "/readyz").await == (503, "full".to_owned());
    let both = async { while !(reports_full(node.client_address).await && reports_full(node.admin).await) {} };
    timeout(TEST_WAIT_TIMEOUT, both).await.expect("both ports report it");
    assert_eq!(get(node.client_address, "/livez").await, (200, "live".to_owned()));

    let cluster: Value = serde_json::from_str(&get(node.admin, "/v1/cluster").await.1).expect("JSON");
    let status = &cluster["nodes"][0];
    assert_eq!(status["ready"], true, "the cluster's status reports fullness only as a warning: {cluster}");
    assert!(status["warnings"][0].as_str().is_some_and(|why| why.contains("limits.connections")), "{cluster}");
    assert!(node.limit_hit_count("connections").await >= 1);
    drop(clients);
    http::wait_for_node_ready(node.client_address).await;
}

const POLLING_HANDSHAKE_PATH: &str = "/socket.io/?EIO=4&transport=polling";

#[derive(PartialEq)]
enum AddressSource {
    ForwardedHeader,
    ProxyProtocol,
}

/// Starts a client port behind a local balancer, with a limit of two sessions per client address.
async fn start_address_limited_port(source: AddressSource) -> client_port::ClientPortFixture {
    let proxy_protocol = source == AddressSource::ProxyProtocol;
    let proxies = TrustedProxies::new(&["127.0.0.0/8".parse().unwrap()], "x-forwarded-for", proxy_protocol).unwrap();
    client_port::ClientPortFixture::start(client::ClientPortLimits {
        proxies,
        address_limit: AddressConnectionLimit::new(2, Default::default()),
        ..Default::default()
    })
    .await
}

async fn send_polling_handshake(
    node: &client_port::ClientPortFixture,
    proxy_header: &str,
    forwarded_for: &str,
) -> TcpStream {
    let mut tcp = TcpStream::connect(&node.address).await.unwrap();
    let request = format!(
        "{proxy_header}GET {POLLING_HANDSHAKE_PATH} HTTP/1.1\r\nhost: x\r\nx-forwarded-for: {forwarded_for}\r\n\r\n"
    );
    tcp.write_all(request.as_bytes()).await.unwrap();
    tcp
}

/// Reads a response's status without closing the connection.
async fn read_http_status(tcp: &mut TcpStream) -> String {
    let mut status_line = [0; "HTTP/1.1 200".len()];
    tokio::io::AsyncReadExt::read_exact(tcp, &mut status_line).await.unwrap();
    String::from_utf8(status_line["HTTP/1.1 ".len()..].to_vec()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_are_limited_per_forwarded_address() {
    let node = start_address_limited_port(AddressSource::ForwardedHeader).await;
    for (address, wanted) in
        [("203.0.113.9", "200"), ("203.0.113.9", "200"), ("203.0.113.9", "503"), ("203.0.113.8", "200")]
    {
        assert_eq!(read_http_status(&mut send_polling_handshake(&node, "", address).await).await, wanted, "{address}");
    }

    // A browser's WebSocket over the limit is accepted and then closed, because after a refused handshake the client
    // would stay on long-polling.
    let request = node.browser_handshake().with_header("x-forwarded-for", "203.0.113.9");
    let tcp = TcpStream::connect(&node.address).await.unwrap();
    let (mut ws, _) = tokio_tungstenite::client_async(request, tcp).await.expect("upgraded");
    assert!(next_websocket_text(&mut ws).await.unwrap().starts_with("0{"));
    let message = next_non_ping_message(&mut ws).await;
    let service_restart_code = 1012;
    assert!(matches!(message, Some(Ok(Message::Close(Some(frame)))) if u16::from(frame.code) == service_restart_code));

    node.transports.all().iter().for_each(|transport| transport.cut());
    let again = async {
        while read_http_status(&mut send_polling_handshake(&node, "", "203.0.113.9").await).await != "200" {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, again).await.expect("a slot becomes free when its session ends");
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_are_limited_per_proxy_protocol_address() {
    let node = start_address_limited_port(AddressSource::ProxyProtocol).await;
    let header = "PROXY TCP4 203.0.113.9 127.0.0.1 50123 3000\r\n";
    let mut one = send_polling_handshake(&node, header, "").await;
    let mut two = send_polling_handshake(&node, header, "").await;
    assert_eq!([read_http_status(&mut one).await, read_http_status(&mut two).await], ["200", "200"]);
    assert_eq!(
        read_http_response(&mut send_polling_handshake(&node, header, "").await).await,
        (503, "full".to_owned())
    );
    drop(one);
    let again = async {
        while read_http_status(&mut send_polling_handshake(&node, header, "").await).await != "200" {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, again).await.expect("a slot becomes free when its connection closes");
}

#[tokio::test(flavor = "multi_thread")]
async fn unconfigured_balancer_is_not_limited_as_one_client() {
    let limit = AddressConnectionLimit::new(2, Default::default());
    let node =
        client_port::ClientPortFixture::start(client::ClientPortLimits { address_limit: limit, ..Default::default() })
            .await;
    let mut connections = Vec::new();
    for _ in 0..10 {
        let mut tcp = send_polling_handshake(&node, "", "203.0.113.9").await;
        assert_eq!(read_http_status(&mut tcp).await, "200");
        connections.push(tcp);
    }
}
