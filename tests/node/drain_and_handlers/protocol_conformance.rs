//! Runs the checks of the Engine.IO and Socket.IO protocol test suites against a server with application handlers.
//! `tests/edge` covers the rest: refusals, closes and upgrades in long-polling.
//!
//! `452-` and `462-` begin an event and an ack with two attachments.

use axum::body::Bytes;
use futures_util::{SinkExt, StreamExt};
use moim::{
    adapter::{AckSender, SocketRef},
    handlers::Handlers,
};
use serde_json::Value;
use socketioxide::extract::Data;
use tokio_tungstenite::tungstenite::{self, Message};

use super::*;

async fn start_echo_node() -> NodeWithAppHandlers {
    start_echo_node_with(|_| {}).await
}

async fn start_echo_node_with(change: impl FnOnce(&mut Config)) -> NodeWithAppHandlers {
    let handlers = Handlers::default().on_connect("/echo", async |socket: SocketRef| {
        socket.emit("auth", &socket.auth::<Value>().expect("JSON")).expect("connected");
        // The chat also has an event with this name.
        socket.on("message", async |socket: SocketRef, Data::<(u8, String, Value)>(args)| {
            socket.emit("back", &args).expect("connected");
        });
        socket.on("files", async |socket: SocketRef, Data::<(Bytes, Bytes)>(files)| {
            socket.emit("back", &files).expect("connected");
        });
        socket.on("message-ack", async |Data::<(u8, String, Value)>(args), ack: AckSender| {
            ack.send(&args).expect("connected");
        });
        socket.on("files-ack", async |Data::<(Bytes, Bytes)>(files), ack: AckSender| {
            ack.send(&files).expect("connected");
        });
        socket.on("ask", async |socket: SocketRef, Data::<Value>(request)| {
            let response = socket.emit_with_ack::<_, Value>("question", &request).expect("connected").await;
            socket.emit("answered", &response.expect("an ack")).expect("connected");
        });
    });
    NodeWithAppHandlers::with_config(handlers, change).await
}

const SAMPLE_ATTACHMENTS: [&[u8]; 2] = [&[1, 2, 3], &[4, 5, 6]];

/// Returns a connection to `/echo` with no packets in flight.
async fn connect_to_echo_namespace(node: &NodeWithAppHandlers) -> WebSocketStream<TcpStream> {
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, "40/echo,").await;
    wait_for_packet(&mut ws, r#"42/echo,["ready""#).await;
    ws
}

/// Sends `head` and two attachments, checks that the attachments come back, and returns the response's head.
async fn assert_attachments_echoed(ws: &mut WebSocketStream<TcpStream>, head: &str) -> String {
    send_packet(ws, head).await;
    for file in SAMPLE_ATTACHMENTS {
        ws.send(Message::binary(file)).await.expect("open");
    }
    let head = next_websocket_text(ws).await.expect("a response");
    for file in SAMPLE_ATTACHMENTS {
        let next = client_port::next_non_ping_message(ws).await.expect("a file").expect("open");
        assert_eq!(next, Message::binary(file));
    }
    head
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_opened_only_by_a_request_that_follows_the_protocol() {
    let node = start_echo_node_with(|config| config.ping = Config::default().ping).await;
    let base = format!("{}/socket.io/", node.client_address);
    let websocket = async |query: &str| {
        let tcp = TcpStream::connect(node.client_address).await.expect("accepted");
        tokio_tungstenite::client_async(format!("ws://{base}?{query}"), tcp).await.map(|(ws, _)| ws)
    };
    let polling = async |method: &str, query: &str| {
        http::try_http_request(
            node.client_address,
            method,
            &format!("/socket.io/?{query}"),
            http::LOCALHOST_HOST_HEADER,
            "",
        )
        .await
        .expect("a response")
    };

    let (status, polling_open) = polling("GET", "EIO=4&transport=polling").await;
    assert_eq!(status, 200);
    let mut ws = websocket("EIO=4&transport=websocket").await.expect("upgraded");
    let websocket_open = next_websocket_text(&mut ws).await.expect("open");
    for (open, upgrades) in [(polling_open, vec!["websocket"]), (websocket_open, vec![])] {
        let mut open: Value = serde_json::from_str(open.strip_prefix('0').expect("an open packet")).expect("JSON");
        assert!(open["sid"].take().is_string(), "the sid is random, so it is checked here and replaced by null");
        let wanted = serde_json::json!({
            "sid": null, "upgrades": upgrades, "pingInterval": 25_000, "pingTimeout": 20_000, "maxPayload": 1_000_000,
        });
        assert_eq!(open, wanted);
    }

    for (query, why) in [
        ("transport={transport}", "no version"),
        ("EIO=abc&transport={transport}", "an invalid version"),
        ("EIO=4", "no transport"),
        ("EIO=4&transport=abc", "an invalid transport"),
    ] {
        let (status, _) = polling("GET", &query.replace("{transport}", "polling")).await;
        assert_eq!(status, 400, "{why}");
        match websocket(&query.replace("{transport}", "websocket")).await {
            Err(tungstenite::Error::Http(response)) => assert_eq!(response.status(), 400, "{why}"),
            other => panic!("{why}: {other:?}"),
        }
    }
    for method in ["POST", "PUT"] {
        let (status, _) = polling(method, "EIO=4&transport=polling").await;
        assert_eq!(status, 400, "{method} does not open a session");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_stays_connected_while_it_responds_to_pings() {
    let interval = Duration::from_millis(400);
    let node = start_echo_node_with(|config| {
        config.ping.interval = interval;
        config.ping.timeout = interval;
    })
    .await;
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, "40/echo,").await;
    let ping = Message::text("2");
    let pong = "3";
    let mut pings = 0;
    while pings < 4 {
        let packet = ws.next().await.expect("open").expect("open");
        if packet == ping {
            pings += 1;
            send_packet(&mut ws, pong).await;
        }
    }
    send_packet(&mut ws, r#"42/echo,["message",1,"2",{}]"#).await;
    assert_eq!(wait_for_packet(&mut ws, "42/echo,[\"back\"").await, r#"42/echo,["back",1,"2",{}]"#);
    // Without further pongs, the server closes the connection.
    wait_for_websocket_close(&mut ws).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connect_to_an_unknown_namespace_is_refused() {
    let node = start_echo_node().await;
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, "40/random").await;
    assert_eq!(next_websocket_text(&mut ws).await.expect("a response"), r#"44/random,{"message":"Invalid namespace"}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn connect_handler_receives_the_auth_payload() {
    let node = start_echo_node().await;
    for (auth, shown) in [("", "{}"), (r#"{"token":"abc"}"#, r#"{"token":"abc"}"#)] {
        let mut ws = node.open_websocket().await;
        send_packet(&mut ws, &format!("40/echo,{auth}")).await;
        assert_eq!(wait_for_packet(&mut ws, "42/echo,[\"auth\"").await, format!(r#"42/echo,["auth",{shown}]"#));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn events_and_acks_come_back_as_they_were_sent() {
    let node = start_echo_node().await;
    let mut ws = connect_to_echo_namespace(&node).await;
    for (sent, response) in [
        (r#"42/echo,["message",1,"2",{"3":[true]}]"#, r#"42/echo,["back",1,"2",{"3":[true]}]"#),
        (r#"42/echo,456["message-ack",1,"2",{"3":[false]}]"#, r#"43/echo,456[1,"2",{"3":[false]}]"#),
        (r#"42/echo,["ask","why"]"#, r#"42/echo,1["question","why"]"#),
        (r#"43/echo,1[{"because":1}]"#, r#"42/echo,["answered",{"because":1}]"#),
    ] {
        send_packet(&mut ws, sent).await;
        assert_eq!(next_websocket_text(&mut ws).await.expect("a response"), response);
    }

    let placeholders = r#"{"_placeholder":true,"num":0},{"_placeholder":true,"num":1}"#;
    let back = assert_attachments_echoed(&mut ws, &format!(r#"452-/echo,["files",{placeholders}]"#)).await;
    assert_eq!(back, format!(r#"452-/echo,["back",{placeholders}]"#));
    let ack = assert_attachments_echoed(&mut ws, &format!(r#"452-/echo,789["files-ack",{placeholders}]"#)).await;
    assert_eq!(ack, format!("462-/echo,789[{placeholders}]"));
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_leaves_one_namespace_stays_in_the_other() {
    let node = start_echo_node().await;
    let mut ws = connect_to_echo_namespace(&node).await;
    send_packet(&mut ws, "40").await;
    wait_for_packet(&mut ws, r#"42["ready""#).await;
    send_packet(&mut ws, "41").await;
    send_packet(&mut ws, r#"42/echo,["message",1,"",null]"#).await;
    assert_eq!(wait_for_packet(&mut ws, "42/echo").await, r#"42/echo,["back",1,"",null]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_packet_that_breaks_the_protocol_ends_the_connection() {
    let node = start_echo_node().await;
    let engineio_close = "1";
    for broken in ["abc", "4abc", "42/echo,{}", r#"42/echo,abc["message-ack",1,"2",{}]"#, engineio_close] {
        let mut ws = connect_to_echo_namespace(&node).await;
        send_packet(&mut ws, broken).await;
        let response = next_websocket_text(&mut ws).await;
        assert_eq!(response, None, "{broken}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn events_of_one_post_are_handled_in_their_order() {
    let node = start_echo_node().await;
    let request = async |method: &str, path: &str, body: &str| {
        let (status, body) =
            http::try_http_request(node.client_address, method, path, http::LOCALHOST_HOST_HEADER, body)
                .await
                .expect("a response");
        assert_eq!(status, 200, "{body}");
        body
    };
    let open = request("GET", "/socket.io/?EIO=4&transport=polling", "").await;
    let open: Value = serde_json::from_str(&open[1..]).expect("JSON");
    let path = format!("/socket.io/?EIO=4&transport=polling&sid={}", open["sid"].as_str().expect("text"));
    assert_eq!(request("POST", &path, "40/echo,").await, "ok");
    while !request("GET", &path, "").await.contains("\"ready\"") {}
    // Three events. The second has two attachments, each of which is `b` followed by base64.
    let packets = [
        r#"42/echo,["message",1,"",{}]"#,
        r#"452-/echo,["files",{"_placeholder":true,"num":0},{"_placeholder":true,"num":1}]"#,
        "bAQID",
        "bBAUG",
        r#"42/echo,["message",2,"",{}]"#,
    ];
    let packet_separator = "\x1e";
    assert_eq!(request("POST", &path, &packets.join(packet_separator)).await, "ok");
    let mut seen = Vec::new();
    while seen.len() < packets.len() {
        let body = request("GET", &path, "").await;
        let is_echo = |packet: &&str| packet.contains("\"back\"") || packet.starts_with('b');
        seen.extend(body.split(packet_separator).filter(is_echo).map(str::to_owned));
    }
    let wanted = [
        r#"42/echo,["back",1,"",{}]"#,
        r#"452-/echo,["back",{"_placeholder":true,"num":0},{"_placeholder":true,"num":1}]"#,
        "bAQID",
        "bBAUG",
        r#"42/echo,["back",2,"",{}]"#,
    ];
    assert_eq!(seen, wanted);
}
