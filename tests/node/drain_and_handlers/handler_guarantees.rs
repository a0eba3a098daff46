//! Tests that moim's guarantees also hold with application handlers: sessions end, events are neither lost nor
//! reordered, and clients recover.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::StreamExt;
use moim::{
    AckSender, SocketIo, SocketRef,
    handlers::{Handlers, Handshake, Refusal},
};
use serde_json::{Value, json};
use socketioxide::{extract::Data, socket::DisconnectReason};
use tokio::sync::{Semaphore, mpsc};
use tokio_tungstenite::tungstenite::Message;

use super::*;

pub async fn list_sessions(node: &NodeWithAppHandlers, ns: &str) -> Vec<Value> {
    let path = format!("/v1/sids?ns={ns}&consistency=linearizable");
    let (status, body) =
        http::try_http_request(node.admin, "GET", &path, http::LOCALHOST_HOST_HEADER, "").await.expect("a response");
    assert_eq!(status, 200, "{body}");
    let body: Value = serde_json::from_str(&body).expect("JSON");
    body["sids"].as_array().expect("a list").clone()
}

/// Returns the CONNECT reply once `ready` has arrived.
async fn connect_namespace_and_wait(ws: &mut WebSocketStream<TcpStream>, ns: &str, auth: &str) -> Value {
    send_packet(ws, &format!("40{ns},{auth}")).await;
    let reply = wait_for_packet(ws, &format!("40{ns},")).await;
    wait_for_packet(ws, &format!("42{ns},[\"ready\"")).await;
    serde_json::from_str(&reply["40,".len() + ns.len()..]).expect("JSON")
}

#[derive(Debug, PartialEq)]
struct ReportedDisconnect {
    sid: String,
    reason: DisconnectReason,
    in_table: bool,
    received: Vec<u32>,
}

fn disconnect_reporting_handlers() -> (Handlers, mpsc::UnboundedReceiver<ReportedDisconnect>) {
    let (disconnects_tx, disconnects) = mpsc::unbounded_channel();
    let handlers = Handlers::default().on_connect("/game", move |socket: SocketRef| {
        socket.join("table");
        let disconnects_tx = disconnects_tx.clone();
        let received = Arc::new(Mutex::new(Vec::new()));
        let writer = received.clone();
        socket.on("say", async move |Data::<u32>(number)| writer.lock().expect("no panic").push(number));
        socket.on("kick", async |socket: SocketRef| _ = socket.disconnect());
        socket.on_disconnect(async move |socket: SocketRef, reason: DisconnectReason| {
            let in_table = socket.rooms().iter().any(|room| room == "table");
            let received = received.lock().expect("no panic").clone();
            let disconnect = ReportedDisconnect { sid: socket.id.to_string(), reason, in_table, received };
            disconnects_tx.send(disconnect).expect("the test listens");
        });
        std::future::ready(())
    });
    (handlers, disconnects)
}

async fn next_report<T>(reports: &mut mpsc::UnboundedReceiver<T>) -> T {
    timeout(TEST_WAIT_TIMEOUT, reports.recv()).await.expect("the handler is called").expect("an open channel")
}

#[tokio::test(flavor = "multi_thread")]
async fn app_disconnect_handler_runs_in_addition_to_the_chats() {
    let (handlers, mut disconnects) = disconnect_reporting_handlers();
    let node = NodeWithAppHandlers::start(handlers).await;
    let mut ws = node.connect_client().await;

    // Repeat this more often than one connection may have sessions.
    for n in 0..40 {
        let reply = connect_namespace_and_wait(&mut ws, "/game", "").await;
        send_packet(&mut ws, r#"42/game,["say",1]"#).await;
        send_packet(&mut ws, r#"42/game,["say",2]"#).await;
        let (last_packet, reason) = if n % 2 == 0 {
            ("41/game,", DisconnectReason::ClientNSDisconnect)
        } else {
            (r#"42/game,["kick"]"#, DisconnectReason::ServerNSDisconnect)
        };
        send_packet(&mut ws, last_packet).await;
        let sid = reply["sid"].as_str().expect("text").to_owned();
        let expected = ReportedDisconnect { sid, reason, in_table: true, received: vec![1, 2] };
        assert_eq!(next_report(&mut disconnects).await, expected);
    }

    // This join follows the end of the last session in the log, so after its ack every session has ended.
    send_packet(&mut ws, r#"421["join","lobby"]"#).await;
    assert!(wait_for_packet(&mut ws, "431").await.contains(r#""ok":true"#), "the chat still works");
    assert_eq!(list_sessions(&node, "/game").await, Vec::<Value>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_connection_is_reported_while_its_session_waits_for_the_client() {
    let (handlers, mut disconnects) = disconnect_reporting_handlers();
    let node = NodeWithAppHandlers::start(handlers).await;
    let mut ws = node.connect_client().await;
    connect_namespace_and_wait(&mut ws, "/game", "").await;
    drop(ws);
    let ReportedDisconnect { reason, in_table, .. } = next_report(&mut disconnects).await;
    assert!(in_table && reason != DisconnectReason::ClientNSDisconnect, "{reason:?}");
    assert_eq!(list_sessions(&node, "/game").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn disconnect_is_reported_to_a_handler_that_is_registered_after_it() {
    let (disconnects_tx, mut disconnects) = mpsc::unbounded_channel();
    #[expect(clippy::disallowed_methods, reason = "a test")]
    let may_register = Arc::new(Semaphore::new(0));
    #[expect(clippy::disallowed_methods, reason = "a test")]
    let has_started = Arc::new(Semaphore::new(0));
    let register_late = {
        let may_register = may_register.clone();
        let has_started = has_started.clone();
        move |socket: SocketRef| {
            has_started.add_permits(1);
            let may_register = may_register.clone();
            let disconnects_tx = disconnects_tx.clone();
            async move {
                may_register.acquire().await.expect("never closed").forget();
                socket.on_disconnect(async move |socket: SocketRef, reason: DisconnectReason| {
                    disconnects_tx.send((socket.id.to_string(), reason)).expect("the test listens");
                });
            }
        }
    };
    let node = NodeWithAppHandlers::start(Handlers::default().on_connect("/late", register_late)).await;
    let mut ws = node.connect_client().await;
    send_packet(&mut ws, "40/late,").await;
    let reply = wait_for_packet(&mut ws, "40/late,").await;
    let reply: Value = serde_json::from_str(&reply["40/late,".len()..]).expect("JSON");
    has_started.acquire().await.expect("never closed").forget();

    send_packet(&mut ws, "41/late,").await;
    while !list_sessions(&node, "/late").await.is_empty() {
        sleep(Duration::from_millis(20)).await;
    }
    may_register.add_permits(1);
    let (sid, reason) = next_report(&mut disconnects).await;
    assert_eq!(reply["sid"], sid);
    assert_eq!(reason, DisconnectReason::ClientNSDisconnect);
}

#[tokio::test(flavor = "multi_thread")]
async fn events_reach_their_handlers_in_order_however_long_connecting_takes() {
    const ORDERED_EVENT_COUNT: usize = 300;
    #[expect(clippy::disallowed_methods, reason = "a test")]
    let gate = Arc::new(Semaphore::new(0));
    let permits = gate.clone();
    let handlers = Handlers::default().on_connect("/game", move |socket: SocketRef| {
        let permits = permits.clone();
        async move {
            permits.acquire().await.expect("never closed").forget();
            socket.on("move", async |socket: SocketRef, Data::<usize>(n)| _ = socket.emit("moved", &n));
            socket.on("hang", async |socket: SocketRef| {
                std::future::pending::<()>().await;
                drop(socket);
            });
        }
    });

    let node = NodeWithAppHandlers::start(handlers).await;
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, "40/game,").await;
    wait_for_packet(&mut ws, "40/game,").await;
    for n in 0..ORDERED_EVENT_COUNT {
        send_packet(&mut ws, &format!(r#"42/game,["move",{n}]"#)).await;
    }
    send_packet(&mut ws, r#"42/game,["hang"]"#).await;
    send_packet(&mut ws, r#"42/game,7["join","lobby"]"#).await;

    gate.add_permits(1);
    for n in 0..ORDERED_EVENT_COUNT {
        assert_eq!(wait_for_packet(&mut ws, r#"42/game,["moved""#).await, format!(r#"42/game,["moved",{n}]"#));
    }
    assert!(
        wait_for_packet(&mut ws, "43/game,7").await.contains(r#""ok":true"#),
        "an event without a handler goes to the chat, although an earlier handler never returns"
    );
    send_packet(&mut ws, r#"42/game,8["move","north"]"#).await;
    assert!(wait_for_packet(&mut ws, "43/game,8").await.contains(r#""code":"bad_request""#), "wrong arguments");
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_see_the_same_socket_id_as_the_client() {
    let handlers = Handlers::default().on_connect("/game", async |socket: SocketRef| {
        socket.emit("you", &json!({ "id": socket.id })).expect("connected");
        socket.join(socket.id.to_string());
        socket.on("me", async |io: SocketIo, socket: SocketRef, ack: AckSender| {
            let selected = io.of("/game").expect("it is served").to(socket.id).sockets();
            let id_selects_socket = selected == [socket.clone()];
            let is_unknown_in_main_namespace = io.get_socket(socket.id).is_none();
            ack.send(&(id_selects_socket, is_unknown_in_main_namespace)).expect("connected");
        });
        socket.on("whisper", async |io: SocketIo, socket: SocketRef, Data::<String>(to), ack: AckSender| {
            let game = io.of("/game").expect("it is served");
            game.to(to).emit("whisper", &json!({ "from": socket.id })).await.expect("sent");
            ack.send(&json!({ "rooms": socket.rooms(), "debug": format!("{socket:?}") })).expect("connected");
        });
    });

    let node = NodeWithAppHandlers::start(handlers).await;
    let mut one = node.open_websocket().await;
    let mut two = node.open_websocket().await;
    send_packet(&mut one, "40/game,").await;
    let reply = wait_for_packet(&mut one, "40/game,").await;
    let one_reply: Value = serde_json::from_str(&reply["40/game,".len()..]).expect("JSON");
    let one_id = one_reply["sid"].as_str().expect("text");
    assert_eq!(wait_for_packet(&mut one, r#"42/game,["you""#).await, format!(r#"42/game,["you",{{"id":"{one_id}"}}]"#));

    let two_reply = connect_namespace_and_wait(&mut two, "/game", "").await;
    let two_id = two_reply["sid"].as_str().expect("text");
    send_packet(&mut two, r#"42/game,0["me"]"#).await;
    assert_eq!(wait_for_packet(&mut two, "43/game,0").await, "43/game,0[true,true]");

    send_packet(&mut two, &format!(r#"42/game,1["whisper","{one_id}"]"#)).await;
    assert_eq!(
        wait_for_packet(&mut one, r#"42/game,["whisper""#).await,
        format!(r#"42/game,["whisper",{{"from":"{two_id}"}}]"#)
    );
    let ack = wait_for_packet(&mut two, "43/game,1").await;
    let ack: Value = serde_json::from_str(&ack["43/game,1".len()..]).expect("JSON");
    assert_eq!(ack[0]["rooms"], json!([two_id]));
    assert!(ack[0]["debug"].as_str().expect("text").contains(two_id));
}

/// A client that recovers like a stock one: if an event's last argument is a string, that becomes its offset.
struct RecoveringClient {
    ws: WebSocketStream<TcpStream>,
    ns: &'static str,
    pid: String,
    offset: Option<String>,
}

impl RecoveringClient {
    async fn connect(node: &NodeWithAppHandlers, auth: Value) -> Self {
        Self::connect_to(node, "/game", auth).await
    }

    async fn connect_to(node: &NodeWithAppHandlers, ns: &'static str, auth: Value) -> Self {
        let mut ws = node.open_websocket().await;
        let prefix = if ns == "/" { String::new() } else { format!("{ns},") };
        send_packet(&mut ws, &format!("40{prefix}{auth}")).await;
        let reply = wait_for_packet(&mut ws, &format!("40{prefix}")).await;
        let reply: Value = serde_json::from_str(&reply["40".len() + prefix.len()..]).expect("JSON");
        Self { ws, ns, pid: reply["pid"].as_str().expect("text").to_owned(), offset: None }
    }

    async fn reconnect(self, node: &NodeWithAppHandlers) -> Self {
        drop(self.ws);
        let offset = self.offset;
        let auth = json!({ "user": "ada", "pid": self.pid, "offset": offset });
        let reconnected = Self::connect_to(node, self.ns, auth).await;
        Self { offset, ..reconnected }
    }

    /// Returns the next event's name and arguments.
    async fn next_event(&mut self) -> Value {
        let packet = loop {
            let packet = next_websocket_text(&mut self.ws).await.expect("it is still there");
            let is_event = packet.starts_with("42");
            let is_binary_event = packet.starts_with("45");
            if is_event || is_binary_event {
                break packet;
            }
        };
        let event: Value = serde_json::from_str(&packet[packet.find('[').expect("a list")..]).expect("JSON");
        if let Some(Value::String(last)) = event.as_array().expect("a list").last() {
            self.offset = Some(last.clone());
        }
        event
    }

    async fn wait_for_event(&mut self, name: &str) -> Value {
        loop {
            let event = self.next_event().await;
            if event[0] == name {
                return event;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_recovers_after_an_event_that_ends_in_a_string() {
    let handlers = Handlers::default().on_connect("/game", async |socket: SocketRef| {
        socket.emit("welcome", "hi").expect("connected");
        socket.on("greet", async |socket: SocketRef| {
            socket.emit("greeting", &(1, "hello")).expect("connected");
            socket.emit("bare", &[(); 0]).expect("connected");
        });
    });
    let node = NodeWithAppHandlers::start(handlers).await;
    let mut writer = node.open_websocket().await;
    connect_namespace_and_wait(&mut writer, "/game", "").await;
    send_packet(&mut writer, r#"42/game,1["join","r"]"#).await;
    wait_for_packet(&mut writer, "43/game,1").await;
    let mut send_message = async |text: &str| {
        send_packet(&mut writer, &format!(r#"42/game,2["message",{{"room":"r","text":"{text}"}}]"#)).await;
        assert!(wait_for_packet(&mut writer, "43/game,2").await.contains(r#""ok":true"#));
    };

    let mut ada = RecoveringClient::connect(&node, json!({ "user": "ada" })).await;
    assert_eq!(ada.next_event().await, json!(["welcome", "hi"]), "exactly what the handler emitted");
    ada.wait_for_event("ready").await;
    // Recovery works although the client has received only the handler's events.
    let mut ada = ada.reconnect(&node).await;
    assert_eq!(ada.wait_for_event("ready").await[1]["recovered"], true);

    send_packet(&mut ada.ws, r#"42/game,["join","r"]"#).await;
    ada.wait_for_event("joined").await;
    send_message("first").await;
    assert_eq!(ada.wait_for_event("message").await[1]["text"], "first");

    // The client takes a trailing string for its offset, so `moim:offset` follows to correct it.
    send_packet(&mut ada.ws, r#"42/game,["greet"]"#).await;
    assert_eq!(ada.next_event().await, json!(["greeting", 1, "hello"]));
    assert_eq!(ada.next_event().await[0], "moim:offset");
    assert_eq!(ada.next_event().await, json!(["bare"]));
    assert_eq!(ada.next_event().await[0], "moim:offset", "an event without arguments ends in its name");
    let mut ada = ada.reconnect(&node).await;
    assert_eq!(ada.wait_for_event("ready").await[1]["recovered"], true);
    send_message("second").await;
    assert_eq!(ada.wait_for_event("message").await[1]["text"], "second", "the first message is not replayed");
}

const EMIT_METHODS: [&str; 11] =
    ["volatile", "timeout", "to", "within", "broadcast", "io", "io.to", "io.of", "volatile io.to", "remote", "file"];

fn emitting_handlers() -> Handlers {
    Handlers::default().on_connect("/", async |socket: SocketRef| {
        socket.join("table");
        socket.on("send", async |io: SocketIo, socket: SocketRef, Data::<String>(method)| {
            let ack_timeout = Duration::from_secs(5);
            let args = ("to you", "all");
            let sent = match method.as_str() {
                "volatile" => socket.volatile().emit("sent", &args).is_ok(),
                "timeout" => socket.timeout(ack_timeout).emit("sent", &args).is_ok(),
                "to" => socket.to("table").emit("sent", &args).await.is_ok(),
                "within" => socket.within("table").emit("sent", &args).await.is_ok(),
                "broadcast" => socket.broadcast().emit("sent", &args).await.is_ok(),
                "io" => io.emit("sent", &args).await.is_ok(),
                "io.to" => io.to("table").emit("sent", &args).await.is_ok(),
                "io.of" => io.of("/").expect("it is served").emit("sent", &args).await.is_ok(),
                "volatile io.to" => io.to("table").volatile().emit("sent", &args).await.is_ok(),
                "remote" => {
                    let all = io.to(socket.id).fetch_sockets().await.expect("fetched");
                    all[0].emit("sent", &args).await.is_ok()
                }
                "file" => socket.emit("sent", &(Bytes::from_static(b"x"), "name")).is_ok(),
                _ => unreachable!("{method} is not in EMIT_METHODS"),
            };
            assert!(sent, "{method}");
        });
        socket.on("ask", async |socket: SocketRef| {
            // The previous connection's socket leaves its rooms only after its disconnect handler has run.
            let client_count = 2;
            while socket.within("table").sockets().len() > client_count {
                tokio::task::yield_now().await;
            }
            let acks = socket.within("table").emit_with_ack::<_, u32>("asked", "you").await.expect("sent");
            let all: Vec<_> = acks.collect().await;
            socket.emit("answered", &all.len()).expect("connected");
        });
    })
}

/// Each event ends in a string, so it must be followed by `moim:offset`, or the client could not recover.
#[tokio::test(flavor = "multi_thread")]
async fn every_emit_method_keeps_arguments_and_recovery_intact() {
    let node = NodeWithAppHandlers::start(emitting_handlers()).await;
    let mut other = node.connect_client().await;
    let mut ada = RecoveringClient::connect_to(&node, "/", json!({ "user": "ada" })).await;
    ada.wait_for_event("ready").await;
    for method in EMIT_METHODS {
        let trigger = format!(r#"42["send","{method}"]"#);
        // `to` and `broadcast` leave out the sender, so the other client triggers them.
        match method {
            "to" | "broadcast" => send_packet(&mut other, &trigger).await,
            _ => send_packet(&mut ada.ws, &trigger).await,
        }
        let event = ada.next_event().await;
        if method == "file" {
            assert_eq!(event, json!(["sent", { "_placeholder": true, "num": 0 }, "name"]));
            let attachment = ada.ws.next().await.expect("it is still there").expect("a frame");
            assert_eq!(attachment, Message::binary("x"));
        } else {
            assert_eq!(event, json!(["sent", "to you", "all"]), "{method}");
        }
        assert_eq!(ada.next_event().await[0], "moim:offset", "{method}");
        if !matches!(method, "volatile" | "timeout" | "volatile io.to" | "file") {
            assert_eq!(ada.next_event().await[0], "moim:offset", "{method} is stored, which advances the offset");
        }
        ada = ada.reconnect(&node).await;
        assert_eq!(ada.wait_for_event("ready").await[1]["recovered"], true, "{method}");
    }

    assert_event_with_ack_needs_no_offset(&mut ada, &mut other).await;
}

async fn assert_event_with_ack_needs_no_offset(ada: &mut RecoveringClient, other: &mut WebSocketStream<TcpStream>) {
    send_packet(&mut ada.ws, r#"42["ask"]"#).await;
    let request = wait_for_packet(&mut ada.ws, "42").await;
    let ack_id = request
        .strip_prefix("42")
        .and_then(|rest| rest.strip_suffix(r#"["asked","you"]"#))
        .expect("no other arguments");
    send_packet(&mut ada.ws, &format!("43{ack_id}[7]")).await;
    let request = wait_for_packet(other, r#"421["#).await;
    assert_eq!(request, r#"421["asked","you"]"#);
    send_packet(other, "431[7]").await;
    assert_eq!(ada.next_event().await, json!(["answered", 2]), "no `moim:offset` follows an event with an ack");
}

#[tokio::test(flavor = "multi_thread")]
async fn app_admits_clients_and_reads_their_identity() {
    #[derive(serde::Deserialize)]
    struct InviteAuthPayload {
        invite: Option<String>,
    }
    const TENANT_NAMESPACE_PATTERN: &str = "/t/{tenant}/game";
    let handlers = Handlers::default()
        .admit(TENANT_NAMESPACE_PATTERN, async |client: Handshake| match client.auth::<InviteAuthPayload>() {
            Ok(InviteAuthPayload { invite: Some(_) }) => Ok(()),
            _ if client.user == "late" => Err(Refusal::ForNow),
            _ => Err("not invited".into()),
        })
        .on_connect(TENANT_NAMESPACE_PATTERN, async |socket: SocketRef| {
            let invite = socket.auth::<InviteAuthPayload>().expect("it was read before").invite;
            let identity = json!({
                "user": socket.user(), "invite": invite, "recovered": socket.recovered(), "rooms": socket.chat_rooms(),
            });
            socket.emit("known", &identity).expect("connected");
        });

    let node = NodeWithAppHandlers::start(handlers).await;
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, r#"40/t/a/game,{"user":"eve"}"#).await;
    assert_eq!(next_websocket_text(&mut ws).await.expect("a refusal"), r#"44/t/a/game,{"message":"not invited"}"#);
    send_packet(&mut ws, r#"40/t/a/game,{"user":"late"}"#).await;
    assert_eq!(next_websocket_text(&mut ws).await, None, "`ForNow` cuts the transport, so that the client retries");

    let next_identity = async |ws: &mut WebSocketStream<TcpStream>| -> Value {
        let event = wait_for_packet(ws, r#"42/t/a/game,["known""#).await;
        serde_json::from_str::<Value>(&event["42/t/a/game,".len()..]).expect("JSON")[1].clone()
    };
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, r#"40/t/a/game,{"user":"ada","invite":"x"}"#).await;
    let reply = wait_for_packet(&mut ws, "40/t/a/game,").await;
    let reply: Value = serde_json::from_str(&reply["40/t/a/game,".len()..]).expect("JSON");
    assert_eq!(next_identity(&mut ws).await, json!({ "user": "ada", "invite": "x", "recovered": false, "rooms": [] }));
    send_packet(&mut ws, r#"42/t/a/game,1["join","r"]"#).await;
    wait_for_packet(&mut ws, "43/t/a/game,1").await;

    drop(ws);
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, &format!(r#"40/t/a/game,{{"user":"ada","invite":"y","pid":{}}}"#, reply["pid"])).await;
    assert_eq!(
        next_identity(&mut ws).await,
        json!({ "user": "ada", "invite": "y", "recovered": true, "rooms": ["r"] })
    );
}
