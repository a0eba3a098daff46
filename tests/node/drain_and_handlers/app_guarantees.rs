//! Tests guarantees to applications that have no counterpart on Node.js. The tests use a [`TestCluster`], as an
//! application would.

use moim::{Auth, Data, Namespace, Server, State, TestCluster};
use serde_json::json;
use socketioxide::{adapter::Adapter, extract};
use tokio::sync::mpsc;

use super::*;

type WebSocket = WebSocketStream<TcpStream>;

/// Connects a client, and returns it with the `auth` that resumes its session.
async fn connect_resumable_client(nodes: &TestCluster, node: usize, auth: &Value) -> (WebSocket, Value) {
    let mut ws = open_websocket(nodes.addresses(node).client).await;
    send_packet(&mut ws, &format!("40{auth}")).await;
    let reply: Value = serde_json::from_str(&wait_for_packet(&mut ws, "40").await[2..]).expect("JSON");
    wait_for_packet(&mut ws, r#"42["ready""#).await;
    (ws, json!({ "pid": reply["pid"] }))
}

async fn emit_with_ack(ws: &mut WebSocket, event: Value) -> Value {
    send_packet(ws, &format!("421{event}")).await;
    serde_json::from_str::<Value>(&wait_for_packet(ws, "431").await[3..]).expect("JSON")[0].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disconnect_handler_returns_before_the_same_id_connects_on_any_node() {
    type HandlerCallLog = Arc<Mutex<Vec<&'static str>>>;
    let calls = HandlerCallLog::default();
    let connected = async |socket: SocketRef, State(calls): State<HandlerCallLog>| {
        calls.lock().expect("no panic").push("connect");
        socket.on_disconnect(async move |socket: SocketRef, chat: Namespace| {
            // Simulates calls to a database.
            for _ in 0..3 {
                chat.publish("door", socket.user()).await.ok();
            }
            calls.lock().expect("no panic").push("disconnect");
        });
    };
    let nodes = TestCluster::start(3, |server| server.state(calls.clone()).on("/", connected)).await.expect("started");
    // Each resume takes the session from a connection that is still open.
    let (first, resume_auth) = connect_resumable_client(&nodes, 0, &json!({})).await;
    let mut connections = vec![first];
    for node in [0, 1, 2, 2, 0] {
        let (ws, _) = connect_resumable_client(&nodes, node, &resume_auth).await;
        connections.push(ws);
    }
    let connection_count = connections.len();
    drop(connections);
    nodes.stop().await.expect("no failure");
    assert_eq!(*calls.lock().expect("no panic"), ["connect", "disconnect"].repeat(connection_count));
}

/// The chat's `join` event and a handler's `socket.join` fill separate rooms, and `emit` reaches only the latter.
#[tokio::test(flavor = "multi_thread")]
async fn emit_to_a_chat_room_fails_and_suggests_send_to_room() {
    let sit = async |socket: SocketRef, ack: AckSender| {
        socket.join("lobby");
        ack.send(&true).ok();
    };
    // The client sends no pongs, and encoding the large event below may take long on a busy machine.
    let mut config = Config::default();
    config.ping.timeout = TEST_WAIT_TIMEOUT;
    let nodes = TestCluster::start_with(config, 2, |server| server.event("/", "sit", sit)).await.expect("started");
    let (mut member, _) = connect_resumable_client(&nodes, 1, &json!({})).await;
    assert_eq!(emit_with_ack(&mut member, json!(["join", "lobby"])).await["ok"], true);
    assert_eq!(nodes.cluster(0).namespace("/").send_to_room("lobby", "poll", &(1, 2)).await, Ok(1));
    assert_eq!(wait_for_packet(&mut member, r#"42["poll""#).await, r#"42["poll",1,2]"#);

    let io = nodes.cluster(1).io().await.expect("it runs");
    let why = io.to("lobby").emit("poll", &3).await.expect_err("only the chat room has a member").to_string();
    assert!(why.contains("send_to_room"), "{why}");
    io.to("empty").emit("poll", &4).await.expect("an empty room is not an error");

    let too_large_for_peers = "x".repeat(25 << 20);
    io.emit("poll", &too_large_for_peers).await.expect_err("it cannot reach the other node");

    emit_with_ack(&mut member, json!(["sit"])).await;
    io.to("lobby").emit("poll", &5).await.expect("a handler has put a socket there");
    let next_poll = wait_for_packet(&mut member, r#"42["poll""#).await;
    assert_eq!(next_poll, r#"42["poll",5]"#, "none of the earlier emits reached the member");
}

#[tokio::test(flavor = "multi_thread")]
async fn all_handlers_of_a_namespace_and_of_a_node_are_called_in_order() {
    let (calls_tx, mut calls_rx) = mpsc::unbounded_channel();
    let handlers_named = |name: &'static str| {
        let calls_tx = calls_tx.clone();
        let record_call = move || {
            _ = calls_tx.send(name);
            std::future::ready(())
        };
        let record_session_end = record_call.clone();
        let record_server_side = record_call.clone();
        Handlers::default()
            .event("/", "hello", record_call)
            .on_session_end("/", move |_| record_session_end())
            .on_server_side("hello", move |(): ()| record_server_side())
    };
    let nodes =
        TestCluster::start(2, |server| server.handlers(handlers_named("first")).handlers(handlers_named("second")))
            .await
            .expect("started");
    let mut expect_both_calls =
        async || assert_eq!([calls_rx.recv().await, calls_rx.recv().await], [Some("first"), Some("second")]);

    let (mut ws, _) = connect_resumable_client(&nodes, 0, &json!({})).await;
    let disconnect = "41";
    for packet in [r#"42["hello"]"#, disconnect] {
        send_packet(&mut ws, packet).await;
        timeout(TEST_WAIT_TIMEOUT, expect_both_calls()).await.expect("called");
    }
    nodes.cluster(0).server_side_emit::<()>("hello", &()).await.expect("sent");
    timeout(TEST_WAIT_TIMEOUT, expect_both_calls()).await.expect("called");
}

#[tokio::test(flavor = "multi_thread")]
async fn rooms_joined_through_a_socketioxide_socket_are_recovered() {
    fn join_socket_to_room<A: Adapter>(socket: &extract::SocketRef<A>, room: String) {
        socket.join(room);
    }
    let connected = async |socket: SocketRef| {
        socket.on("sit", async |socket: SocketRef, Data(room)| join_socket_to_room(&socket, room));
        socket.on("is_in_oak", async |socket: SocketRef, ack: AckSender| {
            _ = ack.send(&socket.rooms().contains(&"oak".into()))
        });
        socket.on_disconnect(async |socket: SocketRef| socket.leave_all());
    };
    let mut nodes = TestCluster::start(3, |server| server.on("/", connected)).await.expect("started");

    let (mut ws, auth) = connect_resumable_client(&nodes, 0, &json!({})).await;
    send_packet(&mut ws, r#"42["sit","oak"]"#).await;
    assert_eq!(emit_with_ack(&mut ws, json!(["is_in_oak"])).await, true);

    drop(ws);
    nodes.stop_node(0).await.expect("no failure");
    let (mut resumed, _) = connect_resumable_client(&nodes, 1, &auth).await;
    let is_in_oak = emit_with_ack(&mut resumed, json!(["is_in_oak"])).await;
    assert_eq!(is_in_oak, true, "the room is recovered, despite `leave_all` in the disconnect handler");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_for_a_node_that_has_failed_ends_with_the_reason() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let data = file.path().join("data");
    let config = Config { data, client: any, admin: any, peer: any, auth: Some(Auth::Open), ..Config::default() };
    let server = Server::builder(config).build().expect("nothing is missing");
    let cluster = server.cluster();
    let waiter = server.cluster();
    let waiting = tokio::spawn(async move { waiter.started().await });

    let why = server.run().await.expect_err("a file is not a directory").to_string();
    let waited = timeout(TEST_WAIT_TIMEOUT, waiting).await.expect("it ends");
    assert!(waited.is_err_and(|ended| ended.is_panic()), "`started` panics if the node has failed");
    assert!(cluster.try_started().await.is_err_and(|error| error.message.ends_with(&why)));
}
