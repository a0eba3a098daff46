//! A cluster of one node, as its clients see it: a drain ends when the last client has gone, and a new client waits for
//! an application handler. `cluster_api` has the tests with three nodes.

mod cluster;
mod face;
mod handlers;
mod protocol;
mod released;
mod server;
mod team;

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use moim::{AckSender, SocketIo, SocketRef, config::Config, handlers::Handlers, node::ExitReason};
use serde_json::Value;
use tokio::{
    net::TcpStream,
    sync::Semaphore,
    time::{sleep, timeout},
};
use tokio_tungstenite::WebSocketStream;

use crate::harness::{
    PATIENCE,
    edge::{self, connect, send, text},
    http,
    inside::{self, Running},
    ports,
};

/// Window of a drain: far longer than any wait.
const WINDOW: Duration = Duration::from_secs(3600);
/// Delay of a slow connect handler: longer than the timeout with which a seat waits for its socket.
const LATE: Duration = Duration::from_secs(6);

struct Node {
    client: SocketAddr,
    admin: SocketAddr,
    running: Running,
    _data: tempfile::TempDir,
}

impl Node {
    async fn start(handlers: Handlers) -> Self {
        Self::with(handlers, |_| {}).await
    }

    async fn with(handlers: Handlers, change: impl FnOnce(&mut Config)) -> Self {
        let data = tempfile::tempdir().expect("a folder");
        let [client, admin, peer] = ports::addresses(3).try_into().expect("three");
        let mut config: Config = inside::config("node1", data.path().join("data"), [client, admin, peer]);
        config.drain.window = WINDOW;
        config.drain.deadline = WINDOW * 2;
        change(&mut config);
        let running = Running::with(config, handlers);
        http::ready(client).await;
        Self { client, admin, running, _data: data }
    }

    async fn websocket(&self) -> WebSocketStream<TcpStream> {
        websocket(self.client).await
    }

    /// Connects a client and waits until it is ready.
    async fn client(&self) -> WebSocketStream<TcpStream> {
        let mut ws = self.websocket().await;
        connect(&mut ws, "").await;
        ws
    }
}

/// Opens an Engine.IO session over a WebSocket.
async fn websocket(address: SocketAddr) -> WebSocketStream<TcpStream> {
    let url = format!("ws://{address}/socket.io/?EIO=4&transport=websocket");
    let tcp = TcpStream::connect(address).await.expect("accepted");
    let (mut ws, _) = tokio_tungstenite::client_async(url, tcp).await.expect("upgraded");
    assert!(text(&mut ws).await.expect("open").starts_with("0{"));
    ws
}

/// Waits until the transport is closed.
async fn closed(ws: &mut WebSocketStream<TcpStream>) {
    while text(ws).await.is_some() {}
}

/// Waits for a packet that begins with `start`, and drops those before it.
async fn heard(ws: &mut WebSocketStream<TcpStream>, start: &str) -> String {
    loop {
        let packet = text(ws).await.expect("it is still there");
        if packet.starts_with(start) {
            return packet;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_stops_when_its_only_client_is_gone() {
    let mut node = Node::start(Handlers::default()).await;
    let mut ws = node.client().await;
    node.running.tell_to_stop();
    closed(&mut ws).await;
    assert_eq!(node.running.ended(PATIENCE).await.expect("no error"), ExitReason::Shutdown);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_alone_lets_all_clients_go_at_once() {
    let mut node = Node::start(Handlers::default()).await;
    let clients = [node.client().await, node.client().await, node.client().await];
    node.running.tell_to_stop();
    for mut client in clients {
        timeout(PATIENCE, closed(&mut client)).await.expect("closed long before the end of the window");
    }
    assert_eq!(node.running.ended(PATIENCE).await.expect("no error"), ExitReason::Shutdown);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_leaves_before_its_turn_is_not_waited_for() {
    let mut peer = None;
    let mut node = Node::with(Handlers::default(), |config| peer = Some(config.peer.to_string())).await;
    let _other = Node::with(Handlers::default(), |config| {
        config.name = "node2".to_owned();
        (config.join, config.expect) = (peer.into_iter().collect(), None);
    })
    .await;
    let (mut one, mut two) = (node.client().await, node.client().await);
    node.running.tell_to_stop();
    tokio::select! {
        () = closed(&mut one) => drop(two),
        () = closed(&mut two) => drop(one),
    }
    assert_eq!(node.running.ended(PATIENCE).await.expect("no error"), ExitReason::Shutdown);
}

/// Handlers of a namespace `/slow`, where each connect takes one permit of this semaphore.
fn slow() -> (Handlers, Arc<Semaphore>) {
    let gate = Arc::new(Semaphore::new(0));
    let opens = gate.clone();
    let handlers = Handlers::default().on_connect("/slow", move |_: SocketRef| {
        let opens = opens.clone();
        async move { opens.acquire().await.expect("never closed").forget() }
    });
    (handlers, gate)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_gets_its_ready_however_long_the_handler_takes() {
    let (handlers, gate) = slow();
    let node = Node::start(handlers).await;
    let mut ws = node.websocket().await;
    send(&mut ws, "40/slow,").await;
    assert!(text(&mut ws).await.expect("a CONNECT reply").starts_with("40/slow,{"));
    sleep(LATE).await;
    gate.add_permits(1);
    assert!(text(&mut ws).await.expect("it is still there").starts_with("42/slow,[\"ready\""));
    send(&mut ws, "42/slow,1[\"rooms\"]").await;
    assert_eq!(text(&mut ws).await.expect("an ack"), r#"43/slow,1[{"ok":true,"rooms":[]}]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_whose_user_is_disconnected_while_it_connects_stays_away() {
    let (handlers, gate) = slow();
    let node = Node::start(handlers).await;
    let mut ws = node.websocket().await;
    send(&mut ws, r#"40/slow,{"user":"ada"}"#).await;
    assert!(text(&mut ws).await.expect("a CONNECT reply").starts_with("40/slow,{"));
    let done = http::ask(node.admin, "POST", "/v1/users/ada/disconnect", http::LOCAL, "").await;
    assert!(done.as_ref().is_some_and(|(status, body)| *status == 200 && body.contains("\"sessions\":1")), "{done:?}");
    gate.add_permits(1);
    assert_eq!(text(&mut ws).await.as_deref(), Some("41/slow,"), "a stock client does not come back after this");
}

#[tokio::test(flavor = "multi_thread")]
async fn however_small_a_text_may_be_clients_can_connect_and_are_told_what_is_too_large() {
    let node = Node::with(Handlers::default(), |config| config.limits.text = 8).await;
    let mut ws = node.websocket().await;
    let auth = format!(r#"{{"user":"u","token":"{}"}}"#, "x".repeat(8 << 10));
    connect(&mut ws, &auth).await;
    send(&mut ws, r#"421["join","r"]"#).await;
    heard(&mut ws, "431[{\"ok\":true").await;
    for (id, length, answer) in
        [(2, 6, r#"{"ok":true"#), (3, 7, r#""code":"too_large""#), (4, 60 << 10, r#""code":"too_large""#)]
    {
        send(&mut ws, &format!(r#"42{id}["message",{{"room":"r","text":"{}"}}]"#, "x".repeat(length))).await;
        let ack = heard(&mut ws, &format!("43{id}")).await;
        assert!(ack.contains(answer), "{length}: {ack}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_recovers_messages_of_which_its_queue_holds_no_two() {
    const TEXT: usize = 1000 << 10;
    let node = Node::with(Handlers::default(), |config| {
        (config.limits.text, config.limits.queue_bytes) = (TEXT + 2, 1 << 20);
        (config.history.bytes, config.replay.bytes) = (32 << 20, 32 << 20);
    })
    .await;
    let mut away = node.websocket().await;
    send(&mut away, r#"40{"user":"away"}"#).await;
    let reply: Value = serde_json::from_str(&text(&mut away).await.expect("a CONNECT reply")[2..]).expect("JSON");
    send(&mut away, r#"421["join","r"]"#).await;
    heard(&mut away, "431").await;
    drop(away);

    let mut says = node.client().await;
    send(&mut says, r#"421["join","r"]"#).await;
    heard(&mut says, "431").await;
    for _ in 0..12 {
        send(&mut says, &format!(r#"422["message",{{"room":"r","text":"{}"}}]"#, "x".repeat(TEXT))).await;
        assert!(heard(&mut says, "432").await.contains(r#""ok":true"#));
    }

    let mut back = node.websocket().await;
    // A small receive buffer, because bytes that the kernel takes at once do not wait in the queue.
    socket2::SockRef::from(back.get_ref()).set_recv_buffer_size(64 << 10).expect("it is open");
    send(&mut back, &format!(r#"40{{"user":"away","pid":{}}}"#, reply["pid"])).await;
    assert!(heard(&mut back, r#"42["ready""#).await.contains(r#""recovered":true"#));
    for _ in 0..12 {
        heard(&mut back, r#"42["message""#).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_comes_back_to_a_namespace_is_known_there_when_its_old_socket_ends() {
    let kept = Arc::new(Mutex::new(None));
    let handlers = Handlers::default().on_connect("/kept", move |socket: SocketRef| {
        socket.on("who", async |io: SocketIo, ack: AckSender| {
            let all = io.of("/kept").expect("it is served").fetch_sockets().await.expect("fetched");
            ack.send(&all.len()).ok();
        });
        drop(kept.lock().expect("no panic").replace(socket));
        std::future::ready(())
    });
    let node = Node::start(handlers).await;
    let mut ws = node.websocket().await;
    connect(&mut ws, "/kept,").await;
    send(&mut ws, "41/kept,").await;
    connect(&mut ws, "/kept,").await;
    send(&mut ws, r#"42/kept,1["who"]"#).await;
    assert_eq!(heard(&mut ws, "43/kept,1").await, "43/kept,1[1]");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_whose_handler_panics_is_let_go() {
    let handlers = Handlers::default().on_connect("/broken", |_: SocketRef| async { panic!("as the test wants it") });
    let node = Node::start(handlers).await;
    let mut ws = node.websocket().await;
    send(&mut ws, "40/broken,").await;
    assert!(text(&mut ws).await.expect("a CONNECT reply").starts_with("40/broken,{"));
    assert_eq!(text(&mut ws).await, None);
}
