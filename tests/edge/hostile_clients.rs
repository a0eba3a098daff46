//! Sends groups of requests and packets that no honest client would. After each group, the server must still run, its
//! memory must not have grown, and a *bystander*, an ordinary client, must have noticed nothing.
//!
//! In raw packets, `42` is EVENT, `43` ACK and `45N-` an event with N attachments. An ack id may follow.

use std::{collections::HashSet, time::Duration};

use futures_util::SinkExt;
use moim::{
    client::ClientPortLimits,
    socketio::{AckSender, SocketRef, service},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tokio_tungstenite::{WebSocketStream, tungstenite::Message};

use crate::harness::{binary::rerun_in_subprocess, client_port::*};

/// How much the process may grow during one group. Each group sends or announces more than this.
const MEMORY_GROWTH_MAX: usize = 24 << 20;

struct ServerWithBystander {
    node: ClientPortFixture,
    bystander: WebSocketStream<TcpStream>,
    last_ack_id: u64,
}

impl ServerWithBystander {
    async fn start(limits: ClientPortLimits, settings: service::SocketIoSettings) -> Self {
        let node = ClientPortFixture::with_settings(limits, settings).await;
        node.io.ns("/", async |socket: SocketRef| {
            socket.on("echo", async |ack: AckSender| _ = ack.send("still here"));
            socket.emit("ready", &1).ok();
        });
        let mut bystander = node.open_websocket().await;
        connect_until_ready(&mut bystander, "").await;
        Self { node, bystander, last_ack_id: 0 }
    }

    /// Runs a group twice, and checks the bystander and the memory. Only growth in the second run counts, because the
    /// allocator keeps memory that the first has freed.
    async fn assert_survives_input(&mut self, group: &str, attempts: impl AsyncFn(&ClientPortFixture)) {
        self.run_and_check_bystander(group, &attempts).await;
        let before = resident_bytes();
        self.run_and_check_bystander(group, &attempts).await;
        let grown = resident_bytes().saturating_sub(before);
        assert!(grown < MEMORY_GROWTH_MAX, "{group}: {} MiB more", grown >> 20);
    }

    async fn run_and_check_bystander(&mut self, group: &str, attempts: impl AsyncFn(&ClientPortFixture)) {
        attempts(&self.node).await;
        self.last_ack_id += 1;
        send_packet(&mut self.bystander, &format!("42{}[\"echo\"]", self.last_ack_id)).await;
        // Any packet before this ack would mean that the hostile input reached the bystander.
        let response = next_websocket_text(&mut self.bystander).await;
        let expected = format!("43{}[\"still here\"]", self.last_ack_id);
        assert_eq!(response, Some(expected), "{group}: the bystander");
        wait_until("only the bystander is left", || self.node.transports.len() == 1).await;
    }
}

/// The server runs in this process, so its memory is included.
fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap_or_default();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap_or_default() << 10
}

/// Sends packets on a new connection, and returns true if an `echo` is then still acked. Callers that ignore the result
/// allow either outcome: a bad packet is ignored, or closes only its own connection.
async fn connection_survives_packets(node: &ClientPortFixture, packets: impl IntoIterator<Item = Message>) -> bool {
    let mut ws = node.open_websocket().await;
    connect_until_ready(&mut ws, "").await;
    for packet in packets {
        if ws.send(packet).await.is_err() {
            return false;
        }
    }
    let ack_id = 7;
    if ws.send(Message::text(format!("42{ack_id}[\"echo\"]"))).await.is_err() {
        return false;
    }
    loop {
        match next_websocket_text(&mut ws).await {
            Some(response) if response.starts_with(&format!("43{ack_id}")) => return true,
            Some(_) => {}
            None => return false,
        }
    }
}

/// Sends no `echo` after the packet, because the server might still ack that before the close takes effect.
async fn packet_closes_connection(node: &ClientPortFixture, packet: &str) -> bool {
    let mut ws = node.open_websocket().await;
    connect_until_ready(&mut ws, "").await;
    send_packet(&mut ws, packet).await;
    timeout(TEST_WAIT_TIMEOUT, async { while next_websocket_text(&mut ws).await.is_some() {} }).await.is_ok()
}

/// Builds a client's WebSocket frame with an all-zero mask. `flags_and_opcode` is the frame's first byte.
fn masked_websocket_frame(flags_and_opcode: u8, payload: &[u8]) -> Vec<u8> {
    const MASKED: u8 = 0x80;
    assert!(payload.len() < 126, "the length must fit into one byte");
    [&[flags_and_opcode, MASKED | payload.len() as u8, 0, 0, 0, 0], payload].concat()
}

/// Sends bytes on a new connection, and returns the start of the response, or nothing if the server closes it.
async fn exchange_tcp_bytes(node: &ClientPortFixture, bytes: &[u8]) -> String {
    let mut tcp = TcpStream::connect(&node.address).await.unwrap();
    // The server may close the connection before it has read everything.
    tcp.write_all(bytes).await.ok();
    let mut response = vec![0; 4096];
    let read = timeout(TEST_WAIT_TIMEOUT, tcp.read(&mut response)).await.expect("a response or a close");
    String::from_utf8_lossy(&response[..read.unwrap_or(0)]).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_else_notices_what_one_client_sends() {
    if rerun_in_subprocess("hostile_clients::nobody_else_notices_what_one_client_sends") {
        return;
    }
    let mut server = ServerWithBystander::start(ClientPortLimits::default(), long_ping_timeout_settings()).await;
    server
        .assert_survives_input("a first client", async |node| assert!(connection_survives_packets(node, []).await))
        .await;
    server.assert_survives_input("packets of the wrong form", send_malformed_packets).await;
    server.assert_survives_input("names of events that mean something elsewhere", send_reserved_event_names).await;
    server.assert_survives_input("attachments that are declared and do not come", send_missing_attachments).await;
    server.assert_survives_input("frames that no library writes", send_invalid_frames).await;
    server.assert_survives_input("malformed requests", send_malformed_requests).await;
    server.assert_survives_input("malformed posts", send_malformed_posts).await;
}

async fn send_malformed_packets(node: &ClientPortFixture) {
    let deep = format!("42[\"a\",{}1{}]", "[".repeat(100_000), "]".repeat(100_000));
    let packets = [
        "",
        "4",
        "42",
        "42[",
        "42{}",
        "42[]",
        "42[1]",
        "42[null,1]",
        "42[[\"a\"]]",
        "42{\"0\":\"a\"}",
        "43",
        "430[",
        "43[]",
        "439[1]",
        "4299999999999999999999[\"a\"]",
        "42-1[\"a\"]",
        "40/nowhere,{",
        "41/nowhere,",
        "44{}",
        "45",
        "46",
        "47",
        "9",
        "\0",
        "0{}",
        "1",
        "3probe",
        "5",
        "6",
        "42/nowhere,[\"a\"]",
        "42/,[\"a\"]",
        "42[\"\\ud800\"]",
        &deep,
    ];
    for packet in packets {
        connection_survives_packets(node, [Message::text(packet)]).await;
    }
}

async fn send_reserved_event_names(node: &ClientPortFixture) {
    let long = "x".repeat(10_000);
    let names =
        ["error", "connect", "disconnect", "disconnecting", "__proto__", "constructor", "newListener", "", &long];
    for name in names {
        let event = format!("42[\"{name}\",{{\"__proto__\":{{\"a\":1}}}}]");
        assert!(connection_survives_packets(node, [Message::text(event)]).await, "{name}");
    }
}

async fn send_missing_attachments(node: &ClientPortFixture) {
    let event = |declared: &str| format!("45{declared}-[\"a\",{{\"_placeholder\":true,\"num\":0}}]");
    let over_the_attachment_limit = event("17");
    assert!(packet_closes_connection(node, &over_the_attachment_limit).await);
    for declared in ["1000000", "99999999999999999999", "-1", "1.5"] {
        connection_survives_packets(node, [Message::text(event(declared))]).await;
    }
    let attachment = || Message::binary(vec![0; 9]);
    let index_out_of_range = vec![Message::text("451-[\"a\",{\"_placeholder\":true,\"num\":9}]"), attachment()];
    let index_is_a_string = vec![Message::text("451-[\"a\",{\"_placeholder\":true,\"num\":\"0\"}]"), attachment()];
    let undeclared = vec![attachment()];
    let one_of_two = vec![Message::text("452-[\"a\"]"), attachment(), Message::text("42[\"a\"]")];
    for packets in [index_out_of_range, index_is_a_string, undeclared, one_of_two] {
        connection_survives_packets(node, packets).await;
    }
}

async fn send_invalid_frames(node: &ClientPortFixture) {
    const FIN: u8 = 0x80;
    const RESERVED_BIT: u8 = 0x40;
    const CONTINUATION: u8 = 0x0;
    const TEXT: u8 = 0x1;
    const RESERVED_OPCODE: u8 = 0x3;
    const CLOSE: u8 = 0x8;
    const PING: u8 = 0x9;

    let invalid_utf8 = [0xff, 0xfe];
    let unmasked = vec![FIN | TEXT, 0x01, b'2'];
    let huge_declared_length = [&[FIN | TEXT, 0xff][..], &[0x7f; 8], &[0; 4]].concat();
    for bytes in [
        masked_websocket_frame(FIN | RESERVED_BIT | TEXT, b"42[\"a\"]"),
        masked_websocket_frame(FIN | RESERVED_OPCODE, b"x"),
        masked_websocket_frame(FIN | CONTINUATION, b"a continuation of nothing"),
        masked_websocket_frame(PING, b"a ping in two parts"),
        masked_websocket_frame(FIN | CLOSE, b"x"),
        masked_websocket_frame(FIN | TEXT, &invalid_utf8),
        unmasked,
        huge_declared_length,
    ] {
        let mut ws = node.open_websocket().await;
        connect_until_ready(&mut ws, "").await;
        ws.get_mut().write_all(&bytes).await.unwrap();
        while next_websocket_text(&mut ws).await.is_some() {}
    }

    // One message, split into 100,000 frames.
    let mut ws = node.open_websocket().await;
    connect_until_ready(&mut ws, "").await;
    let first = masked_websocket_frame(TEXT, b"42[\"a\",\"");
    let middle = masked_websocket_frame(CONTINUATION, b"x").repeat(100_000);
    let last = masked_websocket_frame(FIN | CONTINUATION, b"\"]");
    for bytes in [first, middle, last] {
        ws.get_mut().write_all(&bytes).await.ok();
    }
}

async fn send_malformed_requests(node: &ClientPortFixture) {
    let open = "GET /socket.io/?EIO=4&transport=polling HTTP/1.1\r\nhost: x\r\n";
    let post = "POST /socket.io/?EIO=4&transport=polling&sid=x HTTP/1.1\r\nhost: x\r\n";
    for (bytes, status) in [
        (format!("{open}{}\r\n", "a: b\r\n".repeat(2_000)), "431"),
        (format!("{open}a: {}\r\n\r\n", "b".repeat(1 << 20)), "431"),
        (format!("{post}content-length: -1\r\n\r\n"), "400"),
        (format!("{post}content-length: 1\r\ncontent-length: 2\r\n\r\nab"), "400"),
        (format!("{post}content-length: 99999999999999999999\r\n\r\n"), "400"),
        (format!("{post}transfer-encoding: chunked\r\n\r\nfffffffffffffffff\r\n"), "400"),
        ("GET /socket.io/?EIO=4&transport=polling\r\n\r\n".to_owned(), "400"),
        ("\0\0\0\0\r\n\r\n".to_owned(), "400"),
    ] {
        let response = exchange_tcp_bytes(node, bytes.as_bytes()).await;
        let short: String = bytes.chars().take(120).collect();
        assert!(response.is_empty() || response.starts_with(&format!("HTTP/1.1 {status}")), "{short:?}: {response}");
    }
}

async fn send_malformed_posts(node: &ClientPortFixture) {
    let many = vec!["42[\"a\"]"; 50_000].join("\x1e");
    for body in ["", "\x1e", "\x1e\x1e\x1e", "b", "b!!!!", "bAAA", "x", "4", "42[", "45999999-[\"a\"]", &many] {
        let path = node.open_ready_polling_session().await;
        let (status, _) = node.request("POST", &path, body).await;
        assert!([200, 400, 413].contains(&status), "{status}");
        let close_packet = "1";
        node.request("POST", &path, close_packet).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compression_is_never_negotiated() {
    let node = ClientPortFixture::start_default().await;
    let response = exchange_tcp_bytes(
        &node,
        b"GET /socket.io/?EIO=4&transport=websocket HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
          sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
          sec-websocket-extensions: permessage-deflate; client_max_window_bits\r\n\r\n",
    )
    .await
    .to_ascii_lowercase();
    assert!(response.starts_with("http/1.1 101") && !response.contains("sec-websocket-extensions"), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_sessions_and_slow_requests_leak_nothing_and_block_nobody() {
    if rerun_in_subprocess("hostile_clients::abandoned_sessions_and_slow_requests_leak_nothing_and_block_nobody") {
        return;
    }
    let settings =
        service::SocketIoSettings { connect_timeout: Duration::from_secs(1), ..long_ping_timeout_settings() };
    let limits = ClientPortLimits { header_timeout: Duration::from_secs(1), ..Default::default() };
    let mut server = ServerWithBystander::start(limits, settings).await;
    server.assert_survives_input("sessions that are opened and left", abandon_sessions).await;
    server.assert_survives_input("connections that send one byte at a time", trickle_requests).await;
}

async fn abandon_sessions(node: &ClientPortFixture) {
    let mut ids = HashSet::new();
    for _ in 0..1_000 {
        let (status, open) = node.get("/socket.io/?EIO=4&transport=polling").await;
        assert_eq!(status, 200, "{open}");
        let open: serde_json::Value = serde_json::from_str(&open[1..]).unwrap();
        assert!(ids.insert(open["sid"].as_str().unwrap().to_owned()), "an id was issued twice");
    }
}

async fn trickle_requests(node: &ClientPortFixture) {
    let mut slow = Vec::new();
    for _ in 0..200 {
        slow.push(TcpStream::connect(&node.address).await.unwrap());
    }
    for byte in b"GET /soc" {
        for tcp in &mut slow {
            tcp.write_all(&[*byte]).await.ok();
        }
        assert!(connection_survives_packets(node, []).await, "another client is served meanwhile");
    }
    for mut tcp in slow {
        let end = timeout(TEST_WAIT_TIMEOUT, tcp.read(&mut [0])).await.expect("closed by the header timeout");
        assert!(matches!(end, Ok(0) | Err(_)), "{end:?}");
    }
}
