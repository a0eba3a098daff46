//! Tests the features of application handlers: state, events, middleware, rights, ids, and namespaces without the chat.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use moim::{AckSender, Event, Handlers, SocketIo, SocketRef, State, Verdict};
use serde_json::{Value, json};
use socketioxide::{adapter::Adapter, extract::Data, socket::DisconnectReason};
use tokio::sync::{Semaphore, mpsc};

use super::{handler_guarantees::list_sessions, *};

/// Connects to a namespace, and returns the CONNECT reply.
async fn connect_namespace(ws: &mut WebSocketStream<TcpStream>, ns: &str, auth: &str) -> Value {
    send_packet(ws, &format!("40{ns},{auth}")).await;
    let reply = wait_for_packet(ws, &format!("40{ns},")).await;
    serde_json::from_str(&reply["40,".len() + ns.len()..]).expect("JSON")
}

/// Sends an event with the ack id 7, and returns the ack.
async fn emit_with_ack(ws: &mut WebSocketStream<TcpStream>, ns: &str, event: Value) -> Value {
    send_packet(ws, &format!("42{ns},7{event}")).await;
    let ack = wait_for_packet(ws, &format!("43{ns},7")).await;
    serde_json::from_str::<Value>(&ack["43,7".len() + ns.len()..]).expect("JSON")[0].clone()
}

const UNLUCKY_NUMBER: u32 = 13;

/// Each connect waits for a permit from `gate`. The `team` event counts its calls, and a disconnect reports the total.
fn team_handlers(gate: Arc<Semaphore>, total_calls: mpsc::UnboundedSender<u32>) -> Handlers {
    #[derive(serde::Deserialize)]
    struct TeamAuth {
        team: String,
    }
    #[derive(Clone)]
    struct TeamName(String);
    type CallCounter = Arc<AtomicU32>;

    Handlers::default()
        .state(CallCounter::default())
        .state(gate)
        .on("/game", async move |socket: SocketRef, Data(auth): Data<TeamAuth>, State(gate): State<Arc<Semaphore>>| {
            socket.on_disconnect(async move |State(calls): State<CallCounter>| {
                total_calls.send(calls.load(Relaxed)).ok();
            });
            gate.acquire().await.expect("never closed").forget();
            socket.extensions.insert(TeamName(auth.team));
        })
        .event("/game", "team", async |socket: SocketRef, State(calls): State<CallCounter>, ack: AckSender| {
            let TeamName(team) = socket.extensions.get().expect("the connect handler has returned");
            ack.send(&json!({ "team": team, "count": calls.fetch_add(1, Relaxed) })).expect("connected");
        })
}

fn with_refusing_middlewares(handlers: Handlers) -> Handlers {
    handlers
        .middleware("/game", async |socket: SocketRef, event: Event| match event.name.as_str() {
            "team" if event.data::<(u32,)>().is_ok_and(|(n,)| n == UNLUCKY_NUMBER) => {
                Err(format!("{} has bad luck", socket.user()))
            }
            _ => Ok(()),
        })
        .middleware("/game", async |_: SocketRef, event: Event| match event.data::<(u32,)>() {
            Ok((UNLUCKY_NUMBER,)) => Err("the second middleware refuses it too"),
            _ if event.name == "join" => Err("nobody joins"),
            _ => Ok(()),
        })
}

#[tokio::test(flavor = "multi_thread")]
async fn events_pass_the_middleware_and_reach_the_handlers_of_their_namespace() {
    #[expect(clippy::disallowed_methods, reason = "a test")]
    let gate = Arc::new(Semaphore::new(0));
    let (total_calls_tx, mut total_calls) = mpsc::unbounded_channel();
    let handlers = with_refusing_middlewares(team_handlers(gate.clone(), total_calls_tx));

    let node = NodeWithAppHandlers::start(handlers).await;
    let mut ws = node.open_websocket().await;
    connect_namespace(&mut ws, "/game", r#"{"user":"ada","team":"red"}"#).await;
    send_packet(&mut ws, r#"42/game,1["team",1]"#).await;
    // The event waits until the connect handler has returned.
    gate.add_permits(1);
    assert_eq!(wait_for_packet(&mut ws, "43/game,1").await, r#"43/game,1[{"count":0,"team":"red"}]"#);

    // The first middleware that refuses an event decides the error.
    let refused = |message| json!({ "ok": false, "error": { "code": "refused", "message": message, "retry": false } });
    assert_eq!(emit_with_ack(&mut ws, "/game", json!(["team", UNLUCKY_NUMBER])).await, refused("ada has bad luck"));
    assert_eq!(
        emit_with_ack(&mut ws, "/game", json!(["join", "lobby"])).await,
        refused("nobody joins"),
        "middleware also sees the chat's events"
    );
    assert_eq!(emit_with_ack(&mut ws, "/game", json!(["team", 2])).await["count"], 1);
    send_packet(&mut ws, r#"42/game,["join","lobby"]"#).await;
    let error_event = wait_for_packet(&mut ws, r#"42/game,["moim:error""#).await;
    assert!(error_event.contains("nobody joins"), "without an ack id, the refusal arrives as an event");

    send_packet(&mut ws, "41/game,").await;
    let total = timeout(TEST_WAIT_TIMEOUT, total_calls.recv()).await.expect("called");
    assert_eq!(total, Some(2), "the refused event did not reach its handler");

    // A client whose `auth` the handler cannot parse gets an error event, and is disconnected.
    connect_namespace(&mut ws, "/game", r#"{"user":"eve"}"#).await;
    assert!(wait_for_packet(&mut ws, r#"42/game,["moim:error""#).await.contains("missing field `team`"));
    wait_for_packet(&mut ws, "41/game,").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fallback_handler_gets_the_name_and_the_arguments_of_an_event() {
    let handlers = Handlers::default().on("/any", async |socket: SocketRef| {
        socket.on_fallback(async |event: Event, ack: AckSender| {
            ack.send(&json!([event.name, event.data::<(u32, String)>().ok()])).expect("connected");
        });
    });
    let node = NodeWithAppHandlers::start(handlers).await;
    let mut ws = node.open_websocket().await;
    connect_namespace(&mut ws, "/any", "").await;
    assert_eq!(emit_with_ack(&mut ws, "/any", json!(["move", 1, "north"])).await, json!(["move", [1, "north"]]));
    assert_eq!(emit_with_ack(&mut ws, "/any", json!(["bare"])).await, json!(["bare", null]));
}

#[tokio::test(flavor = "multi_thread")]
async fn middleware_reads_and_changes_the_arguments_of_an_event_whose_name_needs_an_escape() {
    const NAME: &str = r#"say "hi""#;
    let handlers = Handlers::default()
        .middleware_with_verdict("/any", async |_: SocketRef, event: Event| {
            Ok::<_, String>(Verdict::Changed(json!({ "seen": event.args() })))
        })
        .event("/any", NAME, async |Data(payload): Data<Value>, ack: AckSender| {
            ack.send(&payload).expect("connected");
        });
    let node = NodeWithAppHandlers::start(handlers).await;
    let mut ws = node.open_websocket().await;
    connect_namespace(&mut ws, "/any", "").await;
    assert_eq!(emit_with_ack(&mut ws, "/any", json!([NAME, 1])).await, json!({ "seen": [1] }));
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_handler_state_fails_the_start() {
    let handlers = Handlers::default().event("/game", "move", async |_: SocketRef, _: State<u64>| {});
    let data = tempfile::tempdir().expect("a directory");
    let addresses = ports::reserve_addresses(3).try_into().expect("three");
    let run = |handlers| {
        InProcessNode::with_handlers(
            in_process_node::single_node_config("node1", data.path().join("data"), addresses),
            handlers,
        )
    };
    let error = run(handlers.clone()).exit_result(TEST_WAIT_TIMEOUT).await.expect_err("refused").to_string();
    assert!(error.contains("/game") && error.contains("State<u64>"), "{error}");
    let mut running = run(handlers.state(7_u64));
    running.request_stop();
    running.exit_result(TEST_WAIT_TIMEOUT).await.expect("it starts");
}

#[tokio::test(flavor = "multi_thread")]
async fn chat_can_be_disabled_for_a_namespace() {
    // The leading slash is optional.
    const TENANT_NAMESPACE_PATTERN: &str = "t/{tenant}/game";
    let handlers = Handlers::default().without_chat(TENANT_NAMESPACE_PATTERN).event(
        TENANT_NAMESPACE_PATTERN,
        "where",
        async |socket: SocketRef, ack: AckSender| {
            let rights = ["team-1", "news", "other"]
                .map(|room| (room, json!({ "read": socket.may_read(room), "write": socket.may_write(room) })));
            ack.send(&json!({ "ns": socket.ns(), "recovered": socket.recovered(), "rights": rights }))
                .expect("connected");
        },
    );
    let node = NodeWithAppHandlers::with_config(handlers, |config| {
        let patterns = |all: &[&str]| all.iter().map(|pattern| (*pattern).to_owned()).collect();
        config.rights.namespaces = patterns(&["*"]);
        config.rights.rooms = patterns(&["team-*"]);
        config.rights.read = patterns(&["news"]);
    })
    .await;

    let ns = "/t/a/game";
    let mut ws = node.open_websocket().await;
    let reply = connect_namespace(&mut ws, ns, r#"{"user":"ada"}"#).await;
    send_packet(&mut ws, &format!(r#"42{ns},7["where"]"#)).await;
    let rights = json!([
        ["team-1", { "read": true, "write": true }],
        ["news", { "read": true, "write": false }],
        ["other", { "read": false, "write": false }],
    ]);
    let ack_args = json!([{ "ns": ns, "recovered": false, "rights": rights }]);
    let first_packet = next_websocket_text(&mut ws).await.expect("an ack");
    assert_eq!(first_packet, format!("43{ns},7{ack_args}"), "no `ready` precedes the ack");
    for event in [json!(["join", "r"]), json!(["message", { "room": "r", "text": 1 }]), json!(["rooms"])] {
        assert_eq!(emit_with_ack(&mut ws, ns, event).await["error"]["code"], "unknown_event");
    }

    drop(ws);
    let mut ws = node.open_websocket().await;
    let again = connect_namespace(&mut ws, ns, &json!({ "user": "ada", "pid": reply["pid"] }).to_string()).await;
    assert_eq!(again, reply, "recovery works without the chat");
    assert_eq!(emit_with_ack(&mut ws, ns, json!(["where"])).await["recovered"], true);
    // The chat still works in other namespaces.
    connect_until_ready(&mut ws, "").await;
}

/// A selection, such as `io.of(…)`, may be stored while its namespace has no client.
#[tokio::test(flavor = "multi_thread")]
async fn stored_selection_of_a_dynamic_namespace_reaches_later_clients() {
    let (selections_tx, mut selections_rx) = mpsc::unbounded_channel();
    let handlers =
        Handlers::default().without_chat("/t/{tenant}").on("/t/{tenant}", move |io: SocketIo, socket: SocketRef| {
            selections_tx.send([io.of("/t/later").expect("it is served"), socket.local()]).ok();
            async {}
        });
    let node = NodeWithAppHandlers::start(handlers).await;
    let mut ws = node.open_websocket().await;
    connect_namespace(&mut ws, "/t/left", r#"{"user":"ada"}"#).await;
    let [before_first_client, after_last_client] = selections_rx.recv().await.expect("selections");
    send_packet(&mut ws, "41/t/left,").await;

    for (ns, selection) in [("/t/later", before_first_client), ("/t/left", after_last_client)] {
        connect_namespace(&mut ws, ns, r#"{"user":"bob"}"#).await;
        selections_rx.recv().await.expect("the handler has run");
        selection.emit("news", &1).await.expect("sent");
        wait_for_packet(&mut ws, &format!(r#"42{ns},["news",1]"#)).await;
    }
}

async fn ack_socket_ids(io: SocketIo, socket: SocketRef, ack: AckSender) {
    let game = || io.of("/game").expect("it is served");
    let ids = |sockets: Vec<SocketRef>| sockets.iter().map(|socket| socket.id).collect::<Vec<_>>();
    let fetched = game().fetch_sockets().await.expect("fetched");
    let local = game().get_socket(socket.id).expect("it is here");
    let report = json!({
        "of": ids(game().sockets()),
        "nsps": ids(io.nsps().into_iter().flat_map(|ns| ns.sockets()).collect()),
        "to": ids(socket.to("table").sockets()),
        "within": ids(socket.volatile().within("table").sockets()),
        "fetched": fetched.iter().map(|socket| socket.data().id).collect::<Vec<_>>(),
        "own": [local.id],
        "rooms": socket.rooms(),
        "all rooms": game().rooms().await.expect("fetched"),
        "debug": format!("{socket:?} {local:?} {:?} {:?}", game(), socket.volatile()),
    });
    let main_namespace_sockets = io.sockets().len();
    ack.send(&(report, main_namespace_sockets)).expect("connected");
}

#[tokio::test(flavor = "multi_thread")]
async fn sockets_have_their_clients_ids_wherever_a_handler_finds_them() {
    let join_table = async |socket: SocketRef| socket.join("table");
    let handlers = Handlers::default().on("/game", join_table).event("/game", "ids", ack_socket_ids);

    let node = NodeWithAppHandlers::start(handlers).await;
    let mut first_ws = node.open_websocket().await;
    let mut second_ws = node.open_websocket().await;
    let sid_of = |reply: Value| reply["sid"].as_str().expect("text").to_owned();
    let first_sid = sid_of(connect_namespace(&mut first_ws, "/game", "").await);
    let second_sid = sid_of(connect_namespace(&mut second_ws, "/game", "").await);
    wait_for_packet(&mut first_ws, r#"42/game,["ready""#).await;
    send_packet(&mut second_ws, r#"42/game,7["ids"]"#).await;
    let ack = wait_for_packet(&mut second_ws, "43/game,7").await;
    let (report, main_namespace_sockets): (Value, usize) =
        serde_json::from_str(&ack["43/game,7".len()..]).expect("JSON");

    let sorted = |name: &str| {
        let mut values: Vec<String> = serde_json::from_value(report[name].clone()).expect("strings");
        values.sort();
        values
    };
    let mut both = vec![first_sid.clone(), second_sid.clone()];
    both.sort();
    for name in ["of", "nsps", "within", "fetched"] {
        assert_eq!(sorted(name), both, "{name}");
    }
    assert_eq!(sorted("to"), vec![first_sid], "`to` leaves out the sender");
    assert_eq!(sorted("own"), vec![second_sid.clone()]);

    let with_table = |ids: &[String]| {
        let mut rooms = [ids, &["table".to_owned()]].concat();
        rooms.sort();
        rooms
    };
    assert_eq!(sorted("rooms"), with_table(std::slice::from_ref(&second_sid)), "a socket's id is also a room");
    assert_eq!(sorted("all rooms"), with_table(&both));

    let debug = report["debug"].as_str().expect("text");
    assert_eq!(debug.matches(&second_sid).count(), 2, "`socket` and `local` both print the client's id: {debug}");
    assert!(!debug.contains("sid:"), "no internal id is printed: {debug}");
    assert_eq!(main_namespace_sockets, 0, "`io` itself refers to `/`");
}

/// Handlers for any adapter, as in socketioxide's examples.
mod generic {
    use socketioxide::extract::SocketRef;

    use super::*;

    pub async fn register_echo_on_connect<A: Adapter>(socket: SocketRef<A>) {
        socket.on("echo", on_echo::<A>);
        socket.on_disconnect(async |_: SocketRef<A>, _: DisconnectReason| {});
    }

    async fn on_echo<A: Adapter>(socket: SocketRef<A>, Data(data): Data<Value>) {
        socket.emit("echo", &data).expect("connected");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_for_any_adapter_run_and_leave_no_session_behind() {
    let node = NodeWithAppHandlers::start(Handlers::default().on("/game", generic::register_echo_on_connect)).await;
    let mut ws = node.connect_client().await;
    connect_namespace(&mut ws, "/game", "").await;
    wait_for_packet(&mut ws, r#"42/game,["ready""#).await;
    send_packet(&mut ws, r#"42/game,["echo","a"]"#).await;
    assert_eq!(wait_for_packet(&mut ws, r#"42/game,["echo""#).await, r#"42/game,["echo","a"]"#);
    assert_eq!(list_sessions(&node, "/game").await.len(), 1);
    send_packet(&mut ws, "41/game,").await;
    let ended = async {
        while !list_sessions(&node, "/game").await.is_empty() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, ended).await.expect("its session ends");
    send_packet(&mut ws, r#"421["rooms"]"#).await;
    assert!(wait_for_packet(&mut ws, "431").await.contains(r#""ok":true"#), "the chat still works");
}
