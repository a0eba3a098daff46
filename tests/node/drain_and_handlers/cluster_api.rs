//! The `Cluster` and `Namespace` handles of an application that runs on three nodes.

use std::sync::atomic::{AtomicBool, Ordering};

use moim::handlers::{CallError, Cluster, EndReason, Namespace, SessionEnd};
use serde_json::json;
use socketioxide::extract::Data;
use tokio::sync::mpsc;

use super::*;

const NODES: usize = 3;
/// The first `on_session_end` call for this user never returns.
const STUCK_USER: &str = "stuck";

struct HandledEnd {
    node: usize,
    session: SessionEnd,
}

fn game_handlers(node: usize, ends: mpsc::UnboundedSender<HandledEnd>, has_got_stuck: Arc<AtomicBool>) -> Handlers {
    Handlers::default()
        .on_connect("/game", async |socket: SocketRef| {
            socket.on("sit", async |socket: SocketRef, game: Namespace, Data::<String>(table), ack: AckSender| {
                let count = game.join(socket.user(), &table).await.expect("joined");
                let members = socket.namespace().members(&table);
                ack.send(&json!([count, members])).expect("connected");
            });
        })
        .on_server_side("add", move |number: usize| async move { number + node })
        .on_session_end("/game", move |session: SessionEnd| {
            let gets_stuck = session.user == STUCK_USER && !has_got_stuck.swap(true, Ordering::Relaxed);
            ends.send(HandledEnd { node, session }).expect("the test listens");
            async move {
                if gets_stuck {
                    std::future::pending::<()>().await;
                }
            }
        })
}

/// Three in-process nodes that run `game_handlers`. Methods take a node's index.
struct GameCluster {
    configs: Vec<Config>,
    handlers: Vec<Handlers>,
    running: [Option<InProcessNode>; NODES],
    session_ends: mpsc::UnboundedReceiver<HandledEnd>,
    _data: tempfile::TempDir,
}

impl GameCluster {
    fn new() -> Self {
        let data = tempfile::tempdir().expect("a directory");
        let mut configs: Vec<Config> = (0..NODES)
            .map(|node| {
                let name = format!("node{node}");
                let addresses = ports::reserve_addresses(3).try_into().expect("client, admin and peer");
                in_process_node::single_node_config(&name, data.path().join(&name), addresses)
            })
            .collect();
        let peers: Vec<String> = configs.iter().map(|config| config.peer.to_string()).collect();
        for config in &mut configs {
            config.join = peers.clone();
            config.expect = Some(NODES);
        }
        let (ends, session_ends) = mpsc::unbounded_channel();
        let has_got_stuck = Arc::default();
        let handlers = (0..NODES).map(|node| game_handlers(node, ends.clone(), Arc::clone(&has_got_stuck))).collect();
        Self { configs, handlers, running: Default::default(), session_ends, _data: data }
    }

    async fn started() -> Self {
        let mut app = Self::new();
        app.start_all().await;
        app
    }

    fn start(&mut self, node: usize) {
        self.running[node] =
            Some(InProcessNode::with_handlers(self.configs[node].clone(), self.handlers[node].clone()));
    }

    async fn wait_until_ready(&self, node: usize) {
        http::wait_for_node_ready(self.configs[node].client).await;
    }

    async fn start_all(&mut self) {
        (0..NODES).for_each(|node| self.start(node));
        for node in 0..NODES {
            self.wait_until_ready(node).await;
        }
    }

    fn request_stop(&mut self, node: usize) {
        self.running[node].as_mut().expect("the node runs").request_stop();
    }

    async fn wait_until_stopped(&mut self, node: usize) {
        let result = self.running[node].take().expect("the node ran").exit_result(TEST_WAIT_TIMEOUT).await;
        assert_eq!(result.expect("no error"), ExitReason::Shutdown);
        open_files::wait_until_closed(&self.configs[node].data).await;
    }

    async fn stop_all(&mut self) {
        (0..NODES).for_each(|node| self.request_stop(node));
        for node in 0..NODES {
            self.wait_until_stopped(node).await;
        }
    }

    fn cluster(&self, node: usize) -> Cluster {
        self.handlers[node].cluster()
    }

    fn game(&self, node: usize) -> Namespace {
        self.cluster(node).namespace("/game")
    }

    async fn connect(&self, node: usize, user: &str) -> Player {
        let mut ws = open_websocket(self.configs[node].client).await;
        send_packet(&mut ws, &format!("40/game,{}", json!({ "user": user }))).await;
        let reply = wait_for_packet(&mut ws, "40/game,").await;
        let reply: Value = serde_json::from_str(&reply["40/game,".len()..]).expect("JSON");
        wait_for_packet(&mut ws, r#"42/game,["ready""#).await;
        Player { ws, id: reply["sid"].as_str().expect("text").to_owned() }
    }

    async fn next_session_end(&mut self) -> HandledEnd {
        timeout(TEST_WAIT_TIMEOUT, self.session_ends.recv()).await.expect("a session ends").expect("an open channel")
    }
}

struct Player {
    ws: WebSocketStream<TcpStream>,
    id: String,
}

impl Player {
    async fn sit(&mut self, table: &str) -> String {
        send_packet(&mut self.ws, &format!(r#"42/game,1["sit","{table}"]"#)).await;
        wait_for_packet(&mut self.ws, "43/game,1").await
    }

    async fn disconnect(&mut self) {
        send_packet(&mut self.ws, "41/game,").await;
    }

    /// Returns the texts of all messages up to and including `last`.
    async fn texts_until(&mut self, last: &str) -> Vec<String> {
        let mut texts = Vec::new();
        while texts.last().is_none_or(|text| text != last) {
            let event = wait_for_packet(&mut self.ws, r#"42/game,["message""#).await;
            let event: Value = serde_json::from_str(&event["42/game,".len()..]).expect("JSON");
            texts.push(event[1]["text"].as_str().expect("text").to_owned());
        }
        texts
    }
}

fn member_names(game: &Namespace, room: &str) -> Vec<String> {
    game.members(room).into_iter().map(|member| member.user).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_before_the_node_starts_succeeds_or_may_be_retried() {
    let mut app = GameCluster::new();
    let game = app.game(0);
    let early_join = tokio::spawn(async move { game.join("ada", "lobby").await });
    app.start_all().await;
    match early_join.await.expect("no panic") {
        Ok(members) => assert_eq!(members, 1),
        Err(error) => assert!(error.retry, "{error}"),
    }
    assert_eq!(app.game(0).join("ada", "lobby").await, Ok(1), "joining is idempotent");
    app.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_from_any_node_reach_each_member_once() {
    let mut app = GameCluster::started().await;
    assert_eq!(app.game(0).join("ada", "lobby").await, Ok(1));
    let mut players = [app.connect(0, "ada").await, app.connect(1, "ada").await, app.connect(2, "bob").await];
    assert_eq!(app.game(1).join("bob", "lobby").await, Ok(2));
    assert_eq!(member_names(&app.game(1), "lobby"), ["ada", "bob"]);

    app.game(2).publish("lobby", "hello").await.expect("sent");
    let goal = json!({ "text": "goal", "mid": "1", "round": 7 });
    let original = app.game(0).publish_as("bob", "lobby", &goal).await.expect("sent");
    let retry = app.game(1).publish_as("bob", "lobby", &goal).await.expect("sent");
    assert_eq!(retry, original, "the mid deduplicates across nodes");
    app.game(1).publish("lobby", "over").await.expect("sent");
    for player in &mut players {
        assert_eq!(player.texts_until("over").await, ["hello", "goal", "over"]);
    }

    let history = app.game(1).history("lobby", None, 2);
    assert_eq!(history[0]["id"], json!(original.id));
    assert_eq!(history[0]["round"], 7);
    assert_eq!(history[0]["user"], "bob");
    assert_eq!(history[1]["text"], "over");
    assert_eq!(history[1]["user"], Value::Null);
    drop(players);
    app.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_and_other_code_share_rooms_and_users() {
    let mut app = GameCluster::started().await;
    let mut tabs = [app.connect(0, "ada").await, app.connect(1, "ada").await];
    let mut bob = app.connect(2, "bob").await;
    assert_eq!(app.game(1).join("bob", "lobby").await, Ok(1));

    let ack = bob.sit("table").await;
    assert_eq!(ack, r#"43/game,1[[1,[{"online":true,"user":"bob"}]]]"#, "the handler acks the count and the members");
    assert_eq!(app.game(2).rooms("bob"), ["lobby", "table"]);
    assert_eq!(app.game(2).leave("bob", "table").await, Ok(()));
    assert_eq!(app.game(2).leave("bob", "table").await, Ok(()), "leaving is idempotent");

    assert_eq!(app.game(1).send_to_user("ada", "hint", &(1, "left")).await, Ok(2));
    for tab in &mut tabs {
        let hint = wait_for_packet(&mut tab.ws, r#"42/game,["hint""#).await;
        assert!(hint.starts_with(r#"42/game,["hint",1,"left""#), "{hint}");
    }
    let users: Vec<_> = app.game(2).users().into_iter().map(|user| (user.user, user.online)).collect();
    assert_eq!(users, [("ada".to_owned(), true), ("bob".to_owned(), true)]);
    drop((tabs, bob));
    app.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_calls_fail_with_their_reason() {
    fn code_of<T: std::fmt::Debug>(result: Result<T, CallError>) -> &'static str {
        let error = result.expect_err("the call is invalid");
        assert!(!error.retry, "{error}");
        error.code
    }

    let mut app = GameCluster::started().await;
    let game = app.game(0);
    assert_eq!(code_of(game.join("ada", "").await), "room_name");
    assert_eq!(code_of(game.join("", "lobby").await), "bad_request");
    assert_eq!(code_of(app.cluster(0).namespace("/gmae").join("ada", "lobby").await), "not_found");
    assert_eq!(code_of(game.publish("lobby", &json!({ "no": "text" })).await), "bad_request");
    for not_a_string in [json!(7), json!(["a"]), json!({ "text": { "a": 1 } })] {
        assert_eq!(code_of(game.publish("lobby", &not_a_string).await), "bad_request", "{not_a_string}");
        assert_eq!(code_of(game.publish_as("bob", "lobby", &not_a_string).await), "bad_request", "{not_a_string}");
    }
    assert_eq!(code_of(game.send_to_user("ada", "message", &1).await), "bad_request", "the chat reserves this name");

    game.join("bob", "lobby").await.expect("joined");
    game.publish_as("bob", "lobby", &json!({ "text": "goal", "mid": "1" })).await.expect("sent");
    assert_eq!(code_of(game.publish_as("bob", "lobby", &json!({ "text": "other", "mid": "1" })).await), "mid_reused");
    app.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_side_emit_collects_a_response_from_each_other_node() {
    let mut app = GameCluster::started().await;
    let sums = app.cluster(0).server_side_emit::<usize>("add", &10).await.expect("sent");
    assert_eq!(sums.answers, [("node1".to_owned(), 11), ("node2".to_owned(), 12)], "each node adds its index");
    assert!(sums.missing.is_empty());

    let wrong_type = app.cluster(0).server_side_emit::<usize>("add", "ten").await.expect("sent");
    assert!(wrong_type.answers.is_empty());
    assert_eq!(wrong_type.missing, ["node1", "node2"]);

    let unhandled = app.cluster(0).server_side_emit::<usize>("subtract", &1).await.expect("sent");
    assert!(unhandled.answers.is_empty() && unhandled.missing.is_empty(), "no node has a handler for it");
    app.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_node_handles_a_session_end_if_the_first_stops_meanwhile() {
    let mut app = GameCluster::started().await;
    let mut stuck = app.connect(1, STUCK_USER).await;
    stuck.sit("lobby").await;
    stuck.disconnect().await;
    let HandledEnd { node: stopping, session } = app.next_session_end().await;
    assert_eq!((session.id.as_str(), session.user.as_str()), (stuck.id.as_str(), STUCK_USER));
    assert_eq!((session.namespace.as_str(), session.reason), ("/game", EndReason::Closed));
    assert_eq!(session.rooms, ["lobby"]);

    // A second session ends while the node with the stuck handler shuts down.
    app.request_stop(stopping);
    let survivor = (stopping + 1) % NODES;
    let mut eve = app.connect(survivor, "eve").await;
    eve.disconnect().await;
    app.wait_until_stopped(stopping).await;

    let ends = [app.next_session_end().await, app.next_session_end().await];
    let node_that_handled =
        |player: &Player| ends.iter().find(|end| end.session.id.as_str() == player.id).map(|end| end.node);
    assert!(node_that_handled(&eve).is_some(), "an end during the shutdown is handled");
    assert!(node_that_handled(&stuck).is_some_and(|node| node != stopping), "another node repeats the stuck call");

    app.game(survivor).publish("lobby", "one node is down").await.expect("sent");
    app.start(stopping);
    app.wait_until_ready(stopping).await;
    assert_eq!(member_names(&app.game(stopping), "lobby"), [STUCK_USER], "a membership outlives the session");
    drop((stuck, eve));
    app.stop_all().await;
    assert!(app.session_ends.try_recv().is_err(), "no end is handled again");
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_that_do_not_return_after_a_full_restart_expire_once() {
    let mut app = GameCluster::started().await;
    let players = [app.connect(0, "ada").await, app.connect(1, "ada").await, app.connect(2, "bob").await];
    // Keeping only the ids drops the connections, without a DISCONNECT.
    let mut lost_ids = players.map(|player| player.id);
    app.stop_all().await;
    for config in &mut app.configs {
        config.session.ttl = Duration::from_millis(200);
    }
    app.start_all().await;

    let ends = [app.next_session_end().await, app.next_session_end().await, app.next_session_end().await];
    assert!(ends.iter().all(|end| end.session.reason == EndReason::Expired));
    let mut users = ends.each_ref().map(|end| end.session.user.as_str());
    users.sort_unstable();
    assert_eq!(users, ["ada", "ada", "bob"]);
    let mut ended_ids = ends.map(|end| end.session.id.to_string());
    ended_ids.sort_unstable();
    lost_ids.sort_unstable();
    assert_eq!(ended_ids, lost_ids);
    app.stop_all().await;
    assert!(app.session_ends.try_recv().is_err(), "no end is handled again");
}
