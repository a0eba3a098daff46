//! Tests packets from clients on both transports: events with unusual names, oversized packets, and sessions that
//! socketioxide aborts.
//!
//! In raw packets, `40` is CONNECT, `42` EVENT, `43` ACK and `45N-` an event with N attachments. An ack id may follow.

use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use moim::{
    client::ClientPortLimits,
    socketio::{AckSender, SocketRef, service},
    workarounds::event_name_escapes::strip_event_name_mark,
};
use serde_json::Value;
use socketioxide::{extract::Data, handler::Value as Arguments};
use tokio::{net::TcpStream, time::timeout};
use tokio_tungstenite::{WebSocketStream, tungstenite::Message};

use crate::harness::client_port::*;

enum Client<'a> {
    WebSocket(Box<WebSocketStream<TcpStream>>),
    Polling { node: &'a ClientPortFixture, path: String },
}

impl<'a> Client<'a> {
    async fn connect_on_each_transport(node: &'a ClientPortFixture) -> [Self; 2] {
        let mut ws = node.open_websocket().await;
        connect_until_ready(&mut ws, "").await;
        let path = node.open_ready_polling_session().await;
        [Self::WebSocket(Box::new(ws)), Self::Polling { node, path }]
    }

    async fn send_and_await(&mut self, packets: &[Message], start: &str) -> String {
        match self {
            Self::WebSocket(ws) => {
                for packet in packets {
                    ws.send(packet.clone()).await.unwrap();
                }
                loop {
                    let packet = next_websocket_text(ws).await.expect("the connection stays");
                    if packet.starts_with(start) {
                        return packet;
                    }
                }
            }
            Self::Polling { node, path } => {
                let body = packets.iter().map(|packet| match packet {
                    Message::Text(text) => text.to_string(),
                    // The only attachment in these tests: three zero bytes, as `b` and base64.
                    _ => "bAAAA".to_owned(),
                });
                node.post(path, &body.collect::<Vec<_>>().join("\x1e")).await;
                poll_for_packet(node, path, start).await
            }
        }
    }
}

/// Starts a node whose handlers ack each event. For the fallback's "mark", see `event_name_escapes`.
async fn start_acking_node() -> ClientPortFixture {
    let node = ClientPortFixture::start_default().await;
    node.io.ns("/", async |socket: SocketRef| {
        for name in ["반응", "7"] {
            socket.on(name, async move |ack: AckSender, Data::<Value>(data)| _ = ack.send(&(name, data)));
        }
        socket.on("파일", async |ack: AckSender| _ = ack.send("a file"));
        socket.on_fallback(async |ack: AckSender, arguments: RawEventArguments| {
            _ = ack.send(&("fallback", strip_event_name_mark(&arguments.0)))
        });
        socket.emit("ready", &1).ok();
    });
    node
}

struct RawEventArguments(String);

impl socketioxide::handler::FromMessageParts<moim::socketio::PeerAdapter> for RawEventArguments {
    type Error = std::convert::Infallible;

    fn from_message_parts(
        _: &std::sync::Arc<socketioxide::socket::Socket<moim::socketio::PeerAdapter>>,
        arguments: &mut Arguments,
        _: &Option<i64>,
    ) -> Result<Self, Self::Error> {
        Ok(Self(arguments.as_str().expect("text").to_string()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_gets_to_its_handler_whatever_its_name() {
    let node = start_acking_node().await;
    let fallback = |arguments: &str| format!(r#"["fallback",{}]"#, Value::from(arguments));
    for mut client in Client::connect_on_each_transport(&node).await {
        for (event, expected) in [
            (r#"["반응",1]"#, r#"["반응",1]"#.to_owned()),
            (r#"["\ubc18\uc751",{"a":"\u00e9"}]"#, r#"["반응",{"a":"é"}]"#.to_owned()),
            ("[7,1]", r#"["7",1]"#.to_owned()),
            (r#"["other",1]"#, fallback(r#"["other",1]"#)),
            (r#"["a\"b",1]"#, fallback(r#"["a\"b",1]"#)),
            (r#"["a\nb"]"#, fallback(r#"["a\nb"]"#)),
            ("[null]", fallback("[null]")),
        ] {
            assert_eq!(
                client.send_and_await(&[Message::text(format!("421{event}"))], "431").await,
                format!("431{expected}")
            );
        }
        let escaped_file_event = Message::text(r#"451-2["\ud30c\uc77c",{"_placeholder":true,"num":0}]"#);
        let ack = client.send_and_await(&[escaped_file_event, Message::binary(vec![0; 3])], "432").await;
        assert_eq!(ack, r#"432["a file"]"#);
    }
}

fn event_packet_of_length(length: usize) -> String {
    let envelope_length = r#"421[""]"#.len();
    format!(r#"421["{}"]"#, "x".repeat(length - envelope_length))
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_packet_closes_the_websocket_with_code_1009() {
    let node = start_acking_node().await;
    let max_payload = service::SocketIoSettings::default().max_payload;
    assert_eq!(max_payload, 1_000_000);
    let [mut client, _polling_client] = Client::connect_on_each_transport(&node).await;
    let ack = client.send_and_await(&[Message::text(event_packet_of_length(max_payload))], "431").await;
    assert!(ack.len() > max_payload, "a packet at the limit is accepted and echoed");

    let head = Message::text(r#"452-["file",{"_placeholder":true,"num":0},{"_placeholder":true,"num":1}]"#);
    let half = Message::binary(vec![0; max_payload / 2]);
    let oversized_text = vec![Message::text(event_packet_of_length(max_payload + 1))];
    let oversized_attachments = vec![head, half.clone(), half];
    for packets in [oversized_text, oversized_attachments] {
        let mut ws = node.open_websocket().await;
        connect_until_ready(&mut ws, "").await;
        for packet in packets {
            ws.send(packet).await.ok();
        }
        match next_non_ping_message(&mut ws).await {
            Some(Ok(Message::Close(Some(frame)))) => assert_eq!(u16::from(frame.code), 1009),
            other => panic!("{other:?}"),
        }
    }
    wait_until("only the first two clients are left", || node.transports.len() == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_or_malformed_post_is_rejected_and_ends_the_session() {
    let node = start_acking_node().await;
    let max_payload = service::SocketIoSettings::default().max_payload;
    let too_long = r#"{"code":3,"message":"Payload too large: at most 1000000 bytes"}"#;
    for (post, (status, body)) in [
        (event_packet_of_length(max_payload), (200, "ok")),
        (event_packet_of_length(max_payload + 1), (413, too_long)),
        (event_packet_of_length(max_payload * 5), (413, too_long)),
        ("rubbish".to_owned(), (400, "")),
    ] {
        let path = node.open_ready_polling_session().await;
        assert_eq!(node.request("POST", &path, &post).await, (status, body.to_owned()));
        let is_open = node.request("POST", &path, "3").await.0 == 200;
        assert_eq!(is_open, status == 200, "{status} {body}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn poll_gets_the_same_response_as_an_oversized_post() {
    let node = start_acking_node().await;
    let too_long = event_packet_of_length(service::SocketIoSettings::default().max_payload + 1);
    for poll_is_first in [true, false] {
        let path = node.open_ready_polling_session().await;
        let (mut poll, mut post);
        if poll_is_first {
            poll = node.start_request("GET", &path, "").await;
            wait_for_pending_poll(&node).await;
            post = node.start_request("POST", &path, &too_long).await;
        } else {
            post = node.start_request("POST", &path, &too_long).await;
            poll = node.start_request("GET", &path, "").await;
        }
        let refused = read_http_response(&mut post).await;
        assert_eq!(refused.0, 413);
        assert_eq!(read_http_response(&mut poll).await, refused);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_attachments_end_the_connection() {
    let node = start_acking_node().await;
    for count in [service::ATTACHMENTS_MAX, service::ATTACHMENTS_MAX + 1, 1_000_000] {
        let mut ws = node.open_websocket().await;
        connect_until_ready(&mut ws, "").await;
        let head = Message::text(format!(r#"45{count}-7["파일",{{"_placeholder":true,"num":0}}]"#));
        let attachments = vec![Message::binary(vec![0; 3]); count.min(service::ATTACHMENTS_MAX + 1)];
        for message in [head].into_iter().chain(attachments) {
            ws.send(message).await.ok();
        }
        let ack_if_within_limit = (count == service::ATTACHMENTS_MAX).then_some(r#"437["a file"]"#);
        assert_eq!(next_websocket_text(&mut ws).await.as_deref(), ack_if_within_limit, "{count}");
    }
}

/// The packets of clients whose session socketioxide aborts.
const ABORTED_SESSIONS: [&[&str]; 4] = {
    let no_pong: &[&str] = &["40"];
    let no_connect: &[&str] = &["3"];
    let event_outside_its_namespaces: &[&str] = &["40", "42/other,[\"a\"]"];
    let invalid_packet: &[&str] = &["40", "42[rubbish"];
    [no_pong, no_connect, event_outside_its_namespaces, invalid_packet]
};
/// python-socketio treats Engine.IO's close packet as permanent, and never reconnects.
const CLOSE_PACKET: &str = "1";

async fn start_node_with_short_timeouts() -> ClientPortFixture {
    let settings = service::SocketIoSettings {
        ping_interval: Duration::from_millis(300),
        ping_timeout: Duration::from_millis(300),
        connect_timeout: Duration::from_millis(700),
        ..Default::default()
    };
    let node = ClientPortFixture::with_settings(ClientPortLimits::default(), settings).await;
    node.add_namespace("/");
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn aborted_websocket_session_ends_without_a_close_packet() {
    let node = start_node_with_short_timeouts().await;
    for (packets, is_browser) in ABORTED_SESSIONS.into_iter().flat_map(|packets| [(packets, true), (packets, false)]) {
        let mut ws = if is_browser { node.open_browser_websocket().await } else { node.open_websocket().await };
        for packet in packets {
            send_packet(&mut ws, packet).await;
        }
        let mut last = None;
        while let Some(Ok(message)) = timeout(TEST_WAIT_TIMEOUT, ws.next()).await.expect("it ends") {
            assert_ne!(message, Message::text(CLOSE_PACKET), "{packets:?}");
            last = Some(message);
        }
        let has_close_frame = matches!(last, Some(Message::Close(_)));
        assert_eq!(has_close_frame, is_browser, "only a browser gets a WebSocket close frame: {packets:?}: {last:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn aborted_polling_session_ends_without_a_close_packet() {
    let node = start_node_with_short_timeouts().await;
    for packets in ABORTED_SESSIONS {
        let path = node.open_polling_session().await;
        let mut responses = Vec::new();
        for packet in packets {
            node.request("POST", &path, packet).await;
        }
        while responses.last().is_none_or(|(status, _)| *status == 200) {
            responses.push(node.get(&path).await);
        }
        let has_close_packet = |body: &str| body.split('\x1e').any(|packet| packet == CLOSE_PACKET);
        assert!(!responses.iter().any(|(_, body)| has_close_packet(body)), "{packets:?}: {responses:?}");
        assert_eq!(responses.pop(), Some(unknown_sid_response()), "{packets:?}");
    }
}
