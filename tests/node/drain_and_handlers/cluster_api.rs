//! An application on three nodes: it changes rooms, gets responses from the other nodes and is notified when sessions
//! end, also while a node restarts.

use moim::handlers::{Cluster, EndReason, Namespace, SessionEnd};
use rustix::process::{Resource, getrlimit};
use serde_json::json;
use socketioxide::extract::Data;
use tokio::sync::mpsc;

use super::*;

/// TTL of a lost session, after all nodes have restarted.
const SHORT_SESSION_TTL: Duration = Duration::from_millis(200);

struct GameTestCluster {
    configs: Vec<Config>,
    handlers: Vec<Handlers>,
    running: Vec<Option<InProcessNode>>,
    /// Node and session of each call of the `on_session_end` handler.
    session_ends: mpsc::UnboundedReceiver<(usize, SessionEnd)>,
    _data: tempfile::TempDir,
}

/// The handlers of one node. The first `on_session_end` call for the user "slow" never returns.
fn game_app_handlers(n: usize, ended: mpsc::UnboundedSender<(usize, SessionEnd)>, slow: Arc<Mutex<bool>>) -> Handlers {
    Handlers::default()
        .on_connect("/game", async |socket: SocketRef| {
            socket.on("sit", async |socket: SocketRef, game: Namespace, Data::<String>(table), ack: AckSender| {
                let count = game.join(socket.user(), &table).await.expect("joined");
                let members = socket.namespace().members(&table);
                ack.send(&json!([count, members])).expect("connected");
            });
        })
        .on_server_side("add", move |to: usize| async move { n + to })
        .on_session_end("/game", move |end: SessionEnd| {
            let is_first = end.user == "slow" && !std::mem::replace(&mut *slow.lock().expect("no panic"), true);
            ended.send((n, end)).expect("the test listens");
            async move {
                if is_first {
                    std::future::pending::<()>().await;
                }
            }
        })
}

impl GameTestCluster {
    fn new() -> Self {
        let data = tempfile::tempdir().expect("a directory");
        let addresses = ports::reserve_addresses(9);
        let join: Vec<String> = addresses[6..].iter().map(ToString::to_string).collect();
        let config = |n: usize| Config {
            join: join.clone(),
            expect: Some(3),
            ..in_process_node::single_node_config(
                &format!("node{n}"),
                data.path().join(n.to_string()),
                [addresses[n], addresses[n + 3], addresses[n + 6]],
            )
        };
        let (ended, session_ends) = mpsc::unbounded_channel();
        let slow = Arc::default();
        let handlers = (0..3).map(|n| game_app_handlers(n, ended.clone(), Arc::clone(&slow))).collect();
        Self {
            configs: (0..3).map(config).collect(),
            handlers,
            running: vec![None, None, None],
            session_ends,
            _data: data,
        }
    }

    fn start_node(&mut self, n: usize) {
        self.running[n] = Some(InProcessNode::with_handlers(self.configs[n].clone(), self.handlers[n].clone()));
    }

    async fn wait_ready(&self, n: usize) {
        http::wait_for_node_ready(self.configs[n].client).await;
    }

    fn request_node_stop(&mut self, n: usize) {
        self.running[n].as_mut().expect("it runs").request_stop();
    }

    async fn wait_stopped(&mut self, n: usize) {
        let ended = self.running[n].take().expect("it ran").exit_result(TEST_WAIT_TIMEOUT).await;
        assert_eq!(ended.expect("no error"), ExitReason::Shutdown);
    }

    fn cluster_handle(&self, n: usize) -> Cluster {
        self.handlers[n].cluster()
    }

    fn game_namespace(&self, n: usize) -> Namespace {
        self.cluster_handle(n).namespace("/game")
    }

    /// A client on a node, and its id.
    async fn connect_client(&self, n: usize, user: &str) -> (WebSocketStream<TcpStream>, String) {
        let address = self.configs[n].client;
        let tcp = TcpStream::connect(address).await.expect("accepted");
        let url = format!("ws://{address}/socket.io/?EIO=4&transport=websocket");
        let (mut ws, _) = tokio_tungstenite::client_async(url, tcp).await.expect("upgraded");
        send_packet(&mut ws, &format!("40/game,{}", json!({ "user": user }))).await;
        let reply: Value =
            serde_json::from_str(&wait_for_packet(&mut ws, "40/game,").await["40/game,".len()..]).expect("JSON");
        wait_for_packet(&mut ws, "42/game,[\"ready\"").await;
        (ws, reply["sid"].as_str().expect("text").to_owned())
    }

    async fn next_session_end(&mut self) -> (usize, SessionEnd) {
        timeout(TEST_WAIT_TIMEOUT, self.session_ends.recv()).await.expect("in time").expect("open")
    }
}

/// Returns the texts of all messages up to and including `last`.
async fn read_message_texts_until(ws: &mut WebSocketStream<TcpStream>, last: &str) -> Vec<String> {
    let mut texts = Vec::new();
    while texts.last().is_none_or(|text| text != last) {
        let event = wait_for_packet(ws, "42/game,[\"message\"").await;
        let event: Value = serde_json::from_str(&event["42/game,".len()..]).expect("JSON");
        texts.push(event[1]["text"].as_str().expect("text").to_owned());
    }
    texts
}

fn room_member_names(game: &Namespace, room: &str) -> Vec<String> {
    game.members(room).into_iter().map(|member| member.user).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn app_reaches_all_nodes_and_handles_each_session_end_once() {
    let mut app = GameTestCluster::new();
    // A game loop may begin before its node runs.
    let game = app.game_namespace(0);
    let early = tokio::spawn(async move { game.join("ada", "lobby").await });
    (0..3).for_each(|n| app.start_node(n));
    for n in 0..3 {
        app.wait_ready(n).await;
    }
    let early = early.await.expect("no panic");
    assert!(early.as_ref().is_ok_and(|count| *count == 1) || early.is_err_and(|why| why.retry));
    assert_eq!(app.game_namespace(0).join("ada", "lobby").await, Ok(1), "it is idempotent");

    let (mut ada, _) = app.connect_client(0, "ada").await;
    let (mut tab, _) = app.connect_client(1, "ada").await;
    let (mut bob, bob_id) = app.connect_client(2, "bob").await;
    assert_eq!(app.game_namespace(1).join("bob", "lobby").await, Ok(2));
    assert_eq!(room_member_names(&app.game_namespace(1), "lobby"), ["ada", "bob"]);
    app.game_namespace(2).publish("lobby", "hello").await.expect("sent");
    // A message with the same `mid` from two nodes is one message.
    let goal = json!({ "text": "goal", "mid": "1", "round": 7 });
    let first = app.game_namespace(0).publish_as("bob", "lobby", &goal).await.expect("sent");
    assert_eq!(app.game_namespace(1).publish_as("bob", "lobby", &goal).await.expect("sent"), first);
    app.game_namespace(1).publish("lobby", "over").await.expect("sent");
    for client in [&mut ada, &mut tab, &mut bob] {
        assert_eq!(read_message_texts_until(client, "over").await, ["hello", "goal", "over"]);
    }
    let history = app.game_namespace(1).history("lobby", None, 2);
    assert_eq!(
        (&history[0]["id"], &history[0]["round"], &history[0]["user"]),
        (&json!(first.id), &json!(7), &json!("bob"))
    );
    assert_eq!((&history[1]["text"], &history[1]["user"]), (&json!("over"), &Value::Null));

    // A handler can make the same calls.
    send_packet(&mut bob, r#"42/game,1["sit","table"]"#).await;
    assert_eq!(wait_for_packet(&mut bob, "43/game,1").await, r#"43/game,1[[1,[{"online":true,"user":"bob"}]]]"#);
    assert_eq!(app.game_namespace(2).rooms("bob"), ["lobby", "table"]);
    assert_eq!(app.game_namespace(2).leave("bob", "table").await, Ok(()));
    assert_eq!(app.game_namespace(2).leave("bob", "table").await, Ok(()), "it is idempotent");
    assert_eq!(app.game_namespace(1).send_to_user("ada", "hint", &(1, "left")).await, Ok(2));
    for client in [&mut ada, &mut tab] {
        assert!(wait_for_packet(client, "42/game,[\"hint\"").await.starts_with(r#"42/game,["hint",1,"left""#));
    }
    let online = app.game_namespace(2).users().into_iter().map(|user| (user.user, user.online)).collect::<Vec<_>>();
    assert_eq!(online, [("ada".to_owned(), true), ("bob".to_owned(), true)]);

    // Calls that cannot succeed return the reason.
    let code = |result: Result<u64, moim::handlers::CallError>| result.map_err(|why| (why.code, why.retry));
    assert_eq!(code(app.game_namespace(0).join("ada", "").await), Err(("room_name", false)));
    assert_eq!(code(app.game_namespace(0).join("", "lobby").await), Err(("bad_request", false)));
    assert_eq!(code(app.cluster_handle(0).namespace("/gmae").join("ada", "lobby").await), Err(("not_found", false)));
    let reused = app.game_namespace(0).publish_as("bob", "lobby", &json!({ "text": "other", "mid": "1" })).await;
    assert_eq!(reused.expect_err("it was used").code, "mid_reused");
    assert_eq!(
        app.game_namespace(0).publish("lobby", &json!({ "round": 1 })).await.expect_err("no text").code,
        "bad_request"
    );
    assert_eq!(
        app.game_namespace(0).send_to_user("ada", "message", &1).await.expect_err("the chat's").code,
        "bad_request"
    );

    // Each of the other nodes sends its own response.
    let added = app.cluster_handle(0).server_side_emit::<usize>("add", &10).await.expect("sent");
    assert_eq!(added.answers, [("node1".to_owned(), 11), ("node2".to_owned(), 12)]);
    assert!(added.missing.is_empty());
    let wrong = app.cluster_handle(0).server_side_emit::<usize>("add", "ten").await.expect("sent");
    assert_eq!((wrong.answers, wrong.missing), (vec![], vec!["node1".to_owned(), "node2".to_owned()]));
    let unknown = app.cluster_handle(0).server_side_emit::<usize>("subtract", &1).await.expect("sent");
    assert!(unknown.answers.is_empty() && unknown.missing.is_empty(), "nobody has a handler for it");

    // A session's end is handled once, even if the node that has begun to handle it stops.
    let (mut slow, slow_id) = app.connect_client(1, "slow").await;
    send_packet(&mut slow, r#"42/game,1["sit","lobby"]"#).await;
    wait_for_packet(&mut slow, "43/game,1").await;
    send_packet(&mut slow, "41/game,").await;
    let (down, end) = app.next_session_end().await;
    assert_eq!((end.id.as_str(), end.user.as_str(), end.reason), (&*slow_id, "slow", EndReason::Closed));
    assert_eq!((end.namespace.as_str(), &end.rooms), ("/game", &vec!["lobby".to_owned()]));
    app.request_node_stop(down);
    let up = (down + 1) % 3;
    let (mut eve, eve_id) = app.connect_client(up, "eve").await;
    send_packet(&mut eve, "41/game,").await;
    app.wait_stopped(down).await;
    let one = app.next_session_end().await;
    let two = app.next_session_end().await;
    let mut handled = [&one, &two].map(|(_, end)| end.id.to_string());
    handled.sort_unstable();
    let mut expected = [slow_id, eve_id];
    expected.sort_unstable();
    assert_eq!(handled, expected);
    assert!([&one, &two].iter().all(|(n, end)| end.user != "slow" || *n != down));
    app.game_namespace(up).publish("lobby", "one is away").await.expect("sent");
    app.start_node(down);
    app.wait_ready(down).await;
    assert_eq!(room_member_names(&app.game_namespace(down), "lobby"), ["ada", "bob", "slow"]);

    // Sessions whose clients do not come back after a stop of all nodes have ended too.
    drop((ada, tab, bob));
    (0..3).for_each(|n| app.request_node_stop(n));
    for n in 0..3 {
        app.wait_stopped(n).await;
        app.configs[n].session.ttl = SHORT_SESSION_TTL;
    }
    (0..3).for_each(|n| app.start_node(n));
    let mut users = Vec::new();
    for _ in 0..3 {
        let (_, end) = app.next_session_end().await;
        assert_eq!(end.reason, EndReason::Expired);
        assert!(end.user != "bob" || end.id.as_str() == bob_id);
        users.push(end.user);
    }
    users.sort_unstable();
    assert_eq!(users, ["ada", "ada", "bob"]);
    // The four stopped nodes still have their files open, so the running ones report "full" under a low limit.
    let has_spare_files = getrlimit(Resource::Nofile).current.is_none_or(|limit| limit >= 2048);
    for n in 0..3 {
        if has_spare_files {
            app.wait_ready(n).await;
        }
        app.request_node_stop(n);
    }
    for n in 0..3 {
        app.wait_stopped(n).await;
    }
    assert!(app.session_ends.try_recv().is_err(), "each once");
}
