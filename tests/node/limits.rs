//! Limits on clients. Each is reached by one client that does too much, while the tests check how other clients are
//! affected.

use std::{net::SocketAddr, time::Duration};

use futures_util::SinkExt;
use moim::{
    client::{self, Places, Proxies},
    config::Config,
};
use serde_json::Value;
use tokio::{
    io::AsyncWriteExt,
    net::TcpStream,
    time::{Instant, sleep, timeout},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message, client::IntoClientRequest},
};

use crate::harness::{
    PATIENCE,
    edge::{self, answer, connect, next, send, text},
    http,
    inside::{self, Running},
    ports,
};

type Client = WebSocketStream<TcpStream>;

/// A whole node with these limits.
struct Node {
    client: SocketAddr,
    admin: SocketAddr,
    _running: Running,
    _data: tempfile::TempDir,
}

impl Node {
    async fn start(change: impl FnOnce(&mut Config)) -> Self {
        let data = tempfile::tempdir().expect("a folder");
        let [client, admin, peer] = ports::addresses(3).try_into().expect("three");
        let mut config = inside::config("node1", data.path().join("data"), [client, admin, peer]);
        change(&mut config);
        let running = Running::start(config);
        http::ready(client).await;
        Self { client, admin, _running: running, _data: data }
    }

    async fn websocket(&self) -> Client {
        let url = format!("ws://{}/socket.io/?EIO=4&transport=websocket", self.client);
        let tcp = TcpStream::connect(self.client).await.expect("accepted");
        let (mut ws, _) = tokio_tungstenite::client_async(url, tcp).await.expect("upgraded");
        assert!(text(&mut ws).await.expect("open").starts_with("0{"));
        ws
    }

    async fn client(&self) -> Client {
        let mut ws = self.websocket().await;
        connect(&mut ws, "").await;
        ws
    }

    /// Number of times that a limit was reached.
    async fn reached(&self, limit: &str) -> u64 {
        let (_, metrics) = http::ask(self.admin, "GET", "/metrics", http::LOCAL, "").await.expect("metrics");
        let line = format!("moim_limits_reached_total{{limit=\"{limit}\"}} ");
        metrics.lines().find_map(|found| found.strip_prefix(&line)).expect("it is there").parse().expect("a number")
    }
}

/// Sends the same event `count` times at once, and returns the acks.
async fn flood(ws: &mut Client, count: usize) -> Vec<Value> {
    for n in 0..count {
        ws.feed(Message::text(format!("42{n}[\"rooms\"]"))).await.unwrap();
    }
    ws.flush().await.unwrap();
    let mut answers = Vec::new();
    while answers.len() < count {
        let packet = text(ws).await.expect("it stays connected");
        if let Some(ack) = packet.strip_prefix("43") {
            let (_, answer) = ack.split_at(ack.find('[').expect("an ack has arguments"));
            answers.push(serde_json::from_str::<Value>(answer).unwrap()[0].take());
        }
    }
    answers
}

/// Waits for a packet that contains `word`.
async fn hears(ws: &mut Client, word: &str) {
    while !text(ws).await.expect("admitted after waiting").contains(word) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_sends_too_many_events_is_slowed_and_then_told() {
    let node = Node::start(|config| config.limits.events = 100).await;
    let (mut loud, mut quiet) = (node.client().await, node.client().await);
    let began = Instant::now();
    let answers = flood(&mut loud, 1800).await;
    assert!(began.elapsed() > Duration::from_secs(2), "500 at once, then 400 a second: {:?}", began.elapsed());
    let (ok, refused): (Vec<Value>, Vec<Value>) = answers.into_iter().partition(|answer| answer["ok"] == true);
    assert!(ok.len() >= 1000 && !refused.is_empty(), "{} and {}", ok.len(), refused.len());
    assert!(refused.iter().all(|answer| answer["error"]["code"] == "rate_limited" && answer["error"]["retry"] == true));
    assert!(node.reached("events").await > 0);
    let calm = async {
        while flood(&mut loud, 1).await[0]["ok"] != true {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, calm).await.expect("it is served again once it has slowed down");
    let without_end = async {
        loop {
            flood(&mut loud, 100).await;
        }
    };
    tokio::select! {
        () = without_end => {}
        answers = flood(&mut quiet, 1) => assert_eq!(answers[0]["ok"], true, "its neighbour is served meanwhile"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_client_buffered_offline_is_all_taken() {
    let node = Node::start(|_| {}).await;
    let answers = flood(&mut node.client().await, 3000).await;
    assert!(answers.iter().all(|answer| answer["ok"] == true));
    assert_eq!(node.reached("events").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_sends_too_many_bytes_is_read_more_slowly() {
    let node = Node::start(|config| config.limits.bytes = 200 << 10).await;
    let mut ws = node.client().await;
    send(&mut ws, r#"421["join","a"]"#).await;
    while !text(&mut ws).await.unwrap().starts_with("431") {}
    let (began, long) = (Instant::now(), "x".repeat(50 << 10));
    for n in 0..12 {
        ws.feed(Message::text(format!("4210{n}[\"message\",{{\"room\":\"a\",\"text\":\"{long}\"}}]"))).await.unwrap();
    }
    ws.flush().await.unwrap();
    while !text(&mut ws).await.expect("nothing is refused").starts_with("431011[{\"ok\":true") {}
    assert!(
        began.elapsed() > Duration::from_millis(1900),
        "200 KiB at once, 400 in two seconds: {:?}",
        began.elapsed()
    );
    assert!(node.reached("bytes").await > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_has_a_share_of_the_history_and_a_full_room_costs_nothing() {
    let node = Node::start(|config| {
        config.limits.history_per_user = 64 << 10;
        config.history.size = 20;
    })
    .await;
    let mut ws = node.client().await;
    let text_of = "x".repeat(1 << 10);
    for room in ["a", "b", "c", "d"] {
        send(&mut ws, &format!("420[\"join\",\"{room}\"]")).await;
        hears(&mut ws, "430").await;
    }
    let mut say = async |room: &str| {
        send(&mut ws, &format!("421[\"message\",{{\"room\":\"{room}\",\"text\":\"{text_of}\"}}]")).await;
        loop {
            let packet = text(&mut ws).await.expect("connected");
            if let Some(answer) = packet.strip_prefix("431") {
                return answer.contains("\"ok\":true");
            }
        }
    };
    let mut taken = Vec::new();
    for room in ["a", "b", "c", "d"] {
        let mut count = 0;
        for _ in 0..30 {
            count += usize::from(say(room).await);
        }
        taken.push(count);
    }
    assert_eq!(taken[..2], [30, 30], "older messages are evicted there");
    assert!(taken[3] < 20, "{taken:?}");
    assert!(say("a").await, "a full room");
    assert!(node.reached("history-per-user").await > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn localhost_answers_on_both_of_its_addresses() {
    if std::net::TcpListener::bind("[::1]:0").is_err() {
        return eprintln!("this machine has no IPv6");
    }
    let node = Node::start(|_| {}).await;
    let (status, body) =
        http::ask(([0, 0, 0, 0, 0, 0, 0, 1], node.client.port()).into(), "GET", "/livez", http::LOCAL, "")
            .await
            .expect("a response");
    assert_eq!((status, body.as_str()), (200, "live"));
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_wait_for_their_turn_and_those_that_return_go_first() {
    let node = Node::start(|config| config.limits.handshakes = 5).await;
    let mut ws = node.websocket().await;
    send(&mut ws, "40").await;
    let reply: Value = serde_json::from_str(&text(&mut ws).await.unwrap()[2..]).unwrap();
    // The session of a client that leaves before its `ready` is closed at once.
    assert!(text(&mut ws).await.unwrap().contains("ready"));
    drop(ws);
    let began = Instant::now();
    let mut crowd = Vec::new();
    for _ in 0..20 {
        let mut ws = node.websocket().await;
        send(&mut ws, "40").await;
        crowd.push(ws);
    }
    let mut returning = node.websocket().await;
    send(&mut returning, &format!("40{{\"pid\":{}}}", reply["pid"])).await;
    let last = crowd.last_mut().expect("somebody waits");
    tokio::select! {
        biased;
        () = hears(&mut returning, "\"recovered\":true") => {}
        () = hears(last, "ready") => panic!("a new client came before the one that returns"),
    }
    for ws in &mut crowd {
        hears(ws, "ready").await;
    }
    assert!(began.elapsed() > Duration::from_secs(2), "{:?}", began.elapsed());
    assert!(node.reached("handshakes").await >= 10);
}

/// Balancers and operators notice a full node, and a supervisor does not restart it.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_node_says_so_and_lives() {
    let node = Node::start(|config| config.limits.connections = 2).await;
    let clients = [node.client().await, node.client().await];
    let get = async |at: SocketAddr, path: &str| http::ask(at, "GET", path, http::LOCAL, "").await.expect("a response");
    let full = async |at| get(at, "/readyz").await == (503, "full".to_owned());
    let both = async { while !(full(node.client).await && full(node.admin).await) {} };
    timeout(PATIENCE, both).await.expect("both ports report it");
    assert_eq!(get(node.client, "/livez").await, (200, "live".to_owned()));
    let cluster: Value = serde_json::from_str(&get(node.admin, "/v1/cluster").await.1).expect("JSON");
    let [of, ready] = ["warnings", "ready"].map(|field| &cluster["nodes"][0][field]);
    assert!(ready == true && of[0].as_str().is_some_and(|why| why.contains("limits.connections")), "{cluster}");
    assert!(node.reached("connections").await >= 1);
    drop(clients);
    http::ready(node.client).await;
}

const HANDSHAKE: &str = "/socket.io/?EIO=4&transport=polling";

/// Starts a client port behind a balancer of this machine. Each client address may have two sessions.
async fn port(speaks_proxy: bool) -> edge::Node {
    let proxies = Proxies::new(&["127.0.0.0/8".parse().unwrap()], "x-forwarded-for", speaks_proxy).unwrap();
    edge::Node::start(client::PortLimits { proxies, places: Places::new(2, Default::default()), ..Default::default() })
        .await
}

async fn ask(node: &edge::Node, before: &str, address: &str) -> TcpStream {
    let mut tcp = TcpStream::connect(&node.address).await.unwrap();
    let request = format!("{before}GET {HANDSHAKE} HTTP/1.1\r\nhost: x\r\nx-forwarded-for: {address}\r\n\r\n");
    tcp.write_all(request.as_bytes()).await.unwrap();
    tcp
}

/// Reads the status of a response. The connection stays open.
async fn status(tcp: &mut TcpStream) -> String {
    let mut start = [0; 12];
    tokio::io::AsyncReadExt::read_exact(tcp, &mut start).await.unwrap();
    String::from_utf8(start[9..].to_vec()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_behind_a_balancer_has_so_many_sessions() {
    let node = port(false).await;
    for (address, wanted) in
        [("203.0.113.9", "200"), ("203.0.113.9", "200"), ("203.0.113.9", "503"), ("203.0.113.8", "200")]
    {
        assert_eq!(status(&mut ask(&node, "", address).await).await, wanted, "{address}");
    }
    // The server accepts the WebSocket and then closes it. A refused upgrade would make the client use long-polling
    // permanently.
    let mut request =
        format!("ws://{}/socket.io/?EIO=4&transport=websocket", node.address).into_client_request().unwrap();
    request.headers_mut().insert("x-forwarded-for", "203.0.113.9".parse().unwrap());
    let tcp = TcpStream::connect(&node.address).await.unwrap();
    let (mut ws, _) = tokio_tungstenite::client_async(request, tcp).await.expect("upgraded");
    assert!(text(&mut ws).await.unwrap().starts_with("0{"));
    assert!(matches!(next(&mut ws).await, Some(Ok(Message::Close(Some(frame)))) if u16::from(frame.code) == 1012));
    // A slot becomes free when its session ends.
    node.transports.all().iter().for_each(|transport| transport.cut());
    let again = async {
        while status(&mut ask(&node, "", "203.0.113.9").await).await != "200" {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, again).await.expect("free again");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_the_proxy_protocol_names_has_so_many_connections() {
    let node = port(true).await;
    let header = "PROXY TCP4 203.0.113.9 127.0.0.1 50123 3000\r\n";
    let (mut one, mut two) = (ask(&node, header, "").await, ask(&node, header, "").await);
    assert_eq!([status(&mut one).await, status(&mut two).await], ["200", "200"]);
    assert_eq!(answer(&mut ask(&node, header, "").await).await, (503, "full".to_owned()));
    drop(one);
    let again = async {
        while status(&mut ask(&node, header, "").await).await != "200" {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, again).await.expect("free again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_balancer_that_nobody_has_named_is_not_one_client() {
    let places = Places::new(2, Default::default());
    let node = edge::Node::start(client::PortLimits { places, ..Default::default() }).await;
    let mut all = Vec::new();
    for _ in 0..10 {
        let mut tcp = ask(&node, "", "203.0.113.9").await;
        assert_eq!(status(&mut tcp).await, "200");
        all.push(tcp);
    }
}
