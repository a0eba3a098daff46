//! Tests drains and application handlers as clients see them, and provides the fixtures for the submodules. Most tests
//! use a single node; `cluster_api` uses three.
//!
//! In raw packets, `40` is CONNECT, `41` DISCONNECT, `42` EVENT and `43` ACK. A namespace and an ack id may follow.

mod app_guarantees;
mod cluster_api;
mod first_release_compat;
mod handler_features;
mod handler_guarantees;
mod open_files;
mod protocol_conformance;
mod server_builder;

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use moim::{AckSender, SocketIo, SocketRef, config::Config, handlers::Handlers, server::ExitReason};
use serde_json::Value;
use tokio::{
    net::TcpStream,
    sync::{Notify, Semaphore},
    time::{sleep, timeout},
};
use tokio_tungstenite::WebSocketStream;

use crate::harness::{
    TEST_WAIT_TIMEOUT,
    client_port::{self, connect_until_ready, next_websocket_text, send_packet},
    http,
    in_process_node::{self, InProcessNode},
    ports,
};

/// The time over which a drain spreads its closes. Far longer than any wait in these tests.
const LONG_DRAIN_WINDOW: Duration = Duration::from_secs(3600);
/// Longer than the timeout with which a seat normally waits for its socket.
const SLOW_CONNECT_HANDLER_DELAY: Duration = Duration::from_secs(6);

struct NodeWithAppHandlers {
    client_address: SocketAddr,
    admin: SocketAddr,
    running: InProcessNode,
    _data: tempfile::TempDir,
}

impl NodeWithAppHandlers {
    async fn start(handlers: Handlers) -> Self {
        Self::with_config(handlers, |_| {}).await
    }

    async fn with_config(handlers: Handlers, change: impl FnOnce(&mut Config)) -> Self {
        let data = tempfile::tempdir().expect("a directory");
        let [client, admin, peer] = ports::reserve_addresses(3).try_into().expect("three");
        let mut config: Config =
            in_process_node::single_node_config("node1", data.path().join("data"), [client, admin, peer]);
        config.drain.window = LONG_DRAIN_WINDOW;
        config.drain.deadline = LONG_DRAIN_WINDOW * 2;
        change(&mut config);
        let running = InProcessNode::with_handlers(config, handlers);
        http::wait_for_node_ready(client).await;
        Self { client_address: client, admin, running, _data: data }
    }

    async fn open_websocket(&self) -> WebSocketStream<TcpStream> {
        open_websocket(self.client_address).await
    }

    async fn connect_client(&self) -> WebSocketStream<TcpStream> {
        let mut ws = self.open_websocket().await;
        connect_until_ready(&mut ws, "").await;
        ws
    }
}

async fn open_websocket(address: SocketAddr) -> WebSocketStream<TcpStream> {
    let url = format!("ws://{address}/socket.io/?EIO=4&transport=websocket");
    let tcp = TcpStream::connect(address).await.expect("accepted");
    let (mut ws, _) = tokio_tungstenite::client_async(url, tcp).await.expect("upgraded");
    assert!(next_websocket_text(&mut ws).await.expect("open").starts_with("0{"));
    ws
}

async fn wait_for_websocket_close(ws: &mut WebSocketStream<TcpStream>) {
    while next_websocket_text(ws).await.is_some() {}
}

async fn wait_for_packet(ws: &mut WebSocketStream<TcpStream>, start: &str) -> String {
    loop {
        let packet = next_websocket_text(ws).await.expect("it is still there");
        if packet.starts_with(start) {
            return packet;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_ends_when_the_only_client_is_gone() {
    let mut node = NodeWithAppHandlers::start(Handlers::default()).await;
    let mut ws = node.connect_client().await;
    node.running.request_stop();
    wait_for_websocket_close(&mut ws).await;
    assert_eq!(node.running.exit_result(TEST_WAIT_TIMEOUT).await.expect("no error"), ExitReason::Shutdown);
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_disconnects_all_clients_at_once() {
    let mut node = NodeWithAppHandlers::start(Handlers::default()).await;
    let clients = [node.connect_client().await, node.connect_client().await, node.connect_client().await];
    node.running.request_stop();
    for mut client in clients {
        timeout(TEST_WAIT_TIMEOUT, wait_for_websocket_close(&mut client))
            .await
            .expect("closed long before the end of the window");
    }
    assert_eq!(node.running.exit_result(TEST_WAIT_TIMEOUT).await.expect("no error"), ExitReason::Shutdown);
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_does_not_wait_for_a_client_that_has_left() {
    let mut peer_address = None;
    let mut node =
        NodeWithAppHandlers::with_config(Handlers::default(), |config| peer_address = Some(config.peer.to_string()))
            .await;
    // Without a second node, the drain would close all clients at once.
    let _other = NodeWithAppHandlers::with_config(Handlers::default(), |config| {
        config.name = "node2".to_owned();
        config.join = peer_address.into_iter().collect();
        config.expect = None;
    })
    .await;
    let mut one = node.connect_client().await;
    let mut two = node.connect_client().await;
    // The drain closes one client now, and would close the other much later. The other leaves by itself instead.
    node.running.request_stop();
    tokio::select! {
        () = wait_for_websocket_close(&mut one) => drop(two),
        () = wait_for_websocket_close(&mut two) => drop(one),
    }
    assert_eq!(node.running.exit_result(TEST_WAIT_TIMEOUT).await.expect("no error"), ExitReason::Shutdown);
}

/// Returns handlers for `/slow`, where each connect waits for a permit from the returned semaphore.
fn gated_connect_handlers() -> (Handlers, Arc<Semaphore>) {
    #[expect(clippy::disallowed_methods, reason = "a test")]
    let gate = Arc::new(Semaphore::new(0));
    let permits = gate.clone();
    let handlers = Handlers::default().on_connect("/slow", move |_: SocketRef| {
        let permits = permits.clone();
        async move { permits.acquire().await.expect("never closed").forget() }
    });
    (handlers, gate)
}

#[tokio::test(flavor = "multi_thread")]
async fn ready_event_arrives_however_long_the_connect_handler_takes() {
    let (handlers, gate) = gated_connect_handlers();
    let node = NodeWithAppHandlers::start(handlers).await;
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, "40/slow,").await;
    assert!(next_websocket_text(&mut ws).await.expect("a CONNECT reply").starts_with("40/slow,{"));
    sleep(SLOW_CONNECT_HANDLER_DELAY).await;
    gate.add_permits(1);
    assert!(next_websocket_text(&mut ws).await.expect("it is still there").starts_with("42/slow,[\"ready\""));
    send_packet(&mut ws, "42/slow,1[\"rooms\"]").await;
    assert_eq!(next_websocket_text(&mut ws).await.expect("an ack"), r#"43/slow,1[{"ok":true,"rooms":[]}]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn disconnecting_a_user_also_ends_its_pending_connect() {
    let (handlers, gate) = gated_connect_handlers();
    let node = NodeWithAppHandlers::start(handlers).await;
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, r#"40/slow,{"user":"ada"}"#).await;
    assert!(next_websocket_text(&mut ws).await.expect("a CONNECT reply").starts_with("40/slow,{"));
    let done =
        http::try_http_request(node.admin, "POST", "/v1/users/ada/disconnect", http::LOCALHOST_HOST_HEADER, "").await;
    assert!(done.as_ref().is_some_and(|(status, body)| *status == 200 && body.contains("\"sessions\":1")), "{done:?}");
    gate.add_permits(1);
    assert_eq!(
        next_websocket_text(&mut ws).await.as_deref(),
        Some("41/slow,"),
        "a stock client does not come back after this"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tiny_text_limit_allows_connects_and_reports_too_large() {
    let node = NodeWithAppHandlers::with_config(Handlers::default(), |config| config.limits.text = 8).await;
    let mut ws = node.open_websocket().await;
    let auth = format!(r#"{{"user":"u","token":"{}"}}"#, "x".repeat(8 << 10));
    connect_until_ready(&mut ws, &auth).await;
    send_packet(&mut ws, r#"421["join","r"]"#).await;
    wait_for_packet(&mut ws, "431[{\"ok\":true").await;

    // The limit applies to the text as JSON, so its two quotes count.
    for (id, length, expected) in
        [(2, 6, r#"{"ok":true"#), (3, 7, r#""code":"too_large""#), (4, 60 << 10, r#""code":"too_large""#)]
    {
        send_packet(&mut ws, &format!(r#"42{id}["message",{{"room":"r","text":"{}"}}]"#, "x".repeat(length))).await;
        let ack = wait_for_packet(&mut ws, &format!("43{id}")).await;
        assert!(ack.contains(expected), "{length}: {ack}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_recovers_messages_that_each_fill_its_queue() {
    const LARGE_MESSAGE_BYTES: usize = 1000 << 10;
    const MESSAGE_COUNT: usize = 12;
    let node = NodeWithAppHandlers::with_config(Handlers::default(), |config| {
        let json_quotes = 2;
        config.limits.text = LARGE_MESSAGE_BYTES + json_quotes;
        config.limits.queue_bytes = 1 << 20;
        config.history.bytes = 32 << 20;
        config.replay.bytes = 32 << 20;
    })
    .await;
    let mut away = node.open_websocket().await;
    send_packet(&mut away, r#"40{"user":"away"}"#).await;
    let connect_packet = next_websocket_text(&mut away).await.expect("a CONNECT reply");
    let reply: Value = serde_json::from_str(&connect_packet["40".len()..]).expect("JSON");
    send_packet(&mut away, r#"421["join","r"]"#).await;
    wait_for_packet(&mut away, "431").await;
    drop(away);

    let mut sender = node.connect_client().await;
    send_packet(&mut sender, r#"421["join","r"]"#).await;
    wait_for_packet(&mut sender, "431").await;
    for _ in 0..MESSAGE_COUNT {
        send_packet(
            &mut sender,
            &format!(r#"422["message",{{"room":"r","text":"{}"}}]"#, "x".repeat(LARGE_MESSAGE_BYTES)),
        )
        .await;
        assert!(wait_for_packet(&mut sender, "432").await.contains(r#""ok":true"#));
    }

    let mut back = node.open_websocket().await;
    // Shrink the receive buffer, so that the bytes wait in the server's queue and not in the kernel.
    socket2::SockRef::from(back.get_ref()).set_recv_buffer_size(64 << 10).expect("it is open");
    send_packet(&mut back, &format!(r#"40{{"user":"away","pid":{}}}"#, reply["pid"])).await;
    assert!(wait_for_packet(&mut back, r#"42["ready""#).await.contains(r#""recovered":true"#));
    for _ in 0..MESSAGE_COUNT {
        wait_for_packet(&mut back, r#"42["message""#).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejoined_socket_stays_listed_when_its_old_socket_is_dropped() {
    let last_socket = Arc::new(Mutex::new(None));
    let handlers = Handlers::default().on_connect("/kept", move |socket: SocketRef| {
        socket.on("who", async |io: SocketIo, ack: AckSender| {
            let all = io.of("/kept").expect("it is served").fetch_sockets().await.expect("fetched");
            ack.send(&all.len()).ok();
        });
        // Keeping a socket until the next one connects makes the old socket drop after the client has rejoined.
        drop(last_socket.lock().expect("no panic").replace(socket));
        std::future::ready(())
    });
    let node = NodeWithAppHandlers::start(handlers).await;
    let mut ws = node.open_websocket().await;
    connect_until_ready(&mut ws, "/kept,").await;
    send_packet(&mut ws, "41/kept,").await;
    connect_until_ready(&mut ws, "/kept,").await;
    send_packet(&mut ws, r#"42/kept,1["who"]"#).await;
    assert_eq!(wait_for_packet(&mut ws, "43/kept,1").await, "43/kept,1[1]", "one socket is listed");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_is_disconnected_when_its_handler_panics() {
    let has_reply = Arc::new(Notify::new());
    let gate = has_reply.clone();
    let handlers = Handlers::default().on_connect("/broken", move |_: SocketRef| {
        let gate = gate.clone();
        async move {
            // Wait until the client has its reply, because the cut discards unwritten data.
            gate.notified().await;
            panic!("a deliberate panic")
        }
    });
    let node = NodeWithAppHandlers::start(handlers).await;
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, "40/broken,").await;
    assert!(next_websocket_text(&mut ws).await.expect("a CONNECT reply").starts_with("40/broken,{"));
    has_reply.notify_one();
    assert_eq!(next_websocket_text(&mut ws).await, None);
}
