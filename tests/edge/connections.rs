//! Tests the life cycle of connections to the client port: handshakes, limits, drains, delivery and closing.
//!
//! In raw packets, `40` is CONNECT, `41` DISCONNECT, `42` EVENT and `43` ACK. A *sink* is a socket's ordered writer.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use moim::{
    client::{ClientPortLimits, polling_id},
    limits::capacity::ConnectionCapacity,
    socketio::{AckHandle, EncodedEvent, SocketRef, SocketSink, SocketSinkError, service},
    workarounds::outbound_packet_editor::{PENDING_SUBSTITUTIONS_MAX, PacketSubstitution},
};
use serde_json::value::RawValue;
use socketioxide::handler::ConnectHandler;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::mpsc,
    time::timeout,
};
use tokio_tungstenite::tungstenite::{Error as WebSocketError, Message, client::IntoClientRequest};

use crate::harness::client_port::*;

const SERVICE_RESTART_CODE: u16 = 1012;

#[tokio::test(flavor = "multi_thread")]
async fn connect_reply_is_replaced_in_each_namespace() {
    let node = ClientPortFixture::start_default().await;
    node.add_namespace("/");
    node.add_namespace("/group-chat");
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, "40").await;
    send_packet(&mut ws, "40/group-chat,").await;
    let mut seen = Vec::new();
    let two_replies_and_two_ready_events = 4;
    for _ in 0..two_replies_and_two_ready_events {
        seen.push(next_websocket_text(&mut ws).await.unwrap());
    }
    assert_both_namespaces_connected(seen);
    assert_eq!(node.transports.len(), 1, "one transport, however many namespaces");
}

#[tokio::test(flavor = "multi_thread")]
async fn cut_in_middleware_closes_the_transport_without_connect_error() {
    let node = ClientPortFixture::start_default().await;
    let middleware = async |socket: SocketRef| {
        tokio::time::sleep(Duration::from_millis(20)).await;
        service::transport_of_socket(&socket).unwrap().cut();
        Err::<(), _>("no quorum")
    };
    node.io.ns("/", (async || ()).with(middleware));
    for _ in 0..20 {
        let mut ws = node.open_websocket().await;
        send_packet(&mut ws, "40").await;
        assert_eq!(next_websocket_text(&mut ws).await, None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn header_timeout_closes_slow_and_silent_connections() {
    let node = ClientPortFixture::start(ClientPortLimits {
        header_timeout: Duration::from_millis(300),
        ..ClientPortLimits::default()
    })
    .await;
    let mut silent = TcpStream::connect(&node.address).await.unwrap();
    read_http_response(&mut silent).await; // Returns once the server has closed the connection.

    let mut tcp = TcpStream::connect(&node.address).await.unwrap();
    let (mut reads, mut writes) = tcp.split();
    let trickle = async {
        for byte in "GET /livez HTTP/1.1\r\nhost: ".bytes().chain(std::iter::repeat(b'x')) {
            writes.write_all(&[byte]).await.ok();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let mut seen = Vec::new();
    tokio::select! {
        _ = trickle => {}
        end = timeout(TEST_WAIT_TIMEOUT, reads.read_to_end(&mut seen)) => { end.expect("closed").ok(); }
    }
    assert!(!String::from_utf8_lossy(&seen).contains("200"));
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_headers_are_refused() {
    let node = ClientPortFixture::start_default().await;
    let mut tcp = TcpStream::connect(&node.address).await.unwrap();
    let many: String = (0..100).map(|n| format!("h{n}: 1\r\n")).collect();
    tcp.write_all(format!("GET /livez HTTP/1.1\r\n{many}\r\n").as_bytes()).await.unwrap();
    assert_eq!(read_http_response(&mut tcp).await.0, 431);
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_rejects_new_handshakes_and_keeps_sessions() {
    let node = ClientPortFixture::start_default().await;
    node.add_namespace("/");
    node.add_namespace("/group-chat");
    let mut ws = node.open_websocket().await;
    connect_until_ready(&mut ws, "").await;
    node.admit.store(false, SeqCst);

    let path = "/socket.io/?EIO=4&transport=websocket";
    assert_eq!(node.get(path).await, (503, "draining".to_owned()));
    // A browser's WebSocket is accepted and then closed, because after any other refusal a stock client with
    // `tryAllTransports` would stay on long-polling.
    let mut rejected = node.open_browser_websocket().await;
    send_packet(&mut rejected, "40").await;
    match next_non_ping_message(&mut rejected).await {
        Some(Ok(Message::Close(Some(frame)))) => assert_eq!(u16::from(frame.code), SERVICE_RESTART_CODE),
        other => panic!("{other:?}"),
    }
    // Other clients get the HTTP status.
    let rejected = node.try_open_websocket("").await;
    assert!(matches!(rejected, Err(WebSocketError::Http(response)) if response.status() == 503));
    assert_eq!(node.transports.len(), 1);

    connect_until_ready(&mut ws, "/group-chat,").await;
    node.admit.store(true, SeqCst);
    node.open_websocket().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn first_offered_subprotocol_is_selected() {
    let node = ClientPortFixture::start_default().await;
    let path = node.open_polling_session().await;
    let upgrade_query = path.replace("/socket.io/?EIO=4&transport=polling", "");
    for query in ["", upgrade_query.as_str()] {
        let url = format!("ws://{}/socket.io/?EIO=4&transport=websocket{query}", node.address);
        let mut request = url.into_client_request().unwrap();
        request.headers_mut().insert("sec-websocket-protocol", "v1.token, v2".parse().unwrap());
        let tcp = TcpStream::connect(&node.address).await.unwrap();
        let handshake = tokio_tungstenite::client_async(request, tcp).await;
        let (_ws, response) = handshake.expect("like a browser, this client fails unless a subprotocol is selected");
        assert_eq!(response.headers()["sec-websocket-protocol"], "v1.token");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn health_probes_respond_with_one_word() {
    let node = ClientPortFixture::start_default().await;
    assert_eq!(node.get("/livez").await, (200, "live".to_owned()));
    assert_eq!(node.get("/readyz").await, (200, "ready".to_owned()));
    node.ready.store(false, SeqCst);
    assert_eq!(node.get("/readyz").await, (503, "behind".to_owned()));
    assert_eq!(node.get("/nothing").await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_transports_and_sids_get_socket_io_errors() {
    let node = ClientPortFixture::start_default().await;
    let unknown = (400, r#"{"code":0,"message":"Transport unknown"}"#.to_owned());
    assert_eq!(node.get("/socket.io/?EIO=4&transport=webtransport").await, unknown);
    assert_eq!(node.get("/socket.io/").await, unknown);
    let old = (400, r#"{"code":5,"message":"Unsupported protocol version"}"#.to_owned());
    assert_eq!(node.get("/socket.io/?EIO=3&transport=polling").await, old);

    let absent_sid = "AAAAAAAAAAAAAAHs";
    let on_this_node = polling_id::encode_polling_id(TEST_NODE_ID, absent_sid.parse().unwrap());
    let on_another_node = polling_id::encode_polling_id(TEST_NODE_ID + 1, absent_sid.parse().unwrap());
    for sid in [absent_sid, "x", "", &on_this_node, &on_another_node] {
        let response = node.get(&format!("/socket.io/?EIO=4&transport=polling&sid={sid}")).await;
        assert_eq!(response, unknown_sid_response(), "{sid}");
    }

    let bad = (400, r#"{"code":3,"message":"Bad request"}"#.to_owned());
    assert_eq!(node.get("/socket.io/?EIO=4&transport=websocket").await, bad, "without an upgrade");
    let post = node.request("POST", "/socket.io/?EIO=4&transport=polling", "x").await;
    assert_eq!(post, (400, r#"{"code":2,"message":"Bad handshake method"}"#.to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_over_capacity_is_rejected_until_a_slot_is_free() {
    let node = ClientPortFixture::start(ClientPortLimits {
        capacity: ConnectionCapacity::new(2, Default::default()),
        ..ClientPortLimits::default()
    })
    .await;
    let ws = node.open_websocket().await;
    let _second = node.open_websocket().await;
    assert_eq!(node.get("/socket.io/?EIO=4&transport=polling").await, (503, "full".to_owned()));
    assert_eq!(node.get("/livez").await, (200, "live".to_owned()), "a supervisor must not restart a full node");

    drop(ws);
    let reconnect = async {
        while node.try_open_websocket("").await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, reconnect).await.expect("a closed WebSocket frees its slot");
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_returns_when_all_connections_are_closed() {
    let node = ClientPortFixture::start_default().await;
    node.add_namespace("/");
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, "40").await;
    let _idle = TcpStream::connect(&node.address).await.unwrap();
    wait_until("the WebSocket has a transport", || node.transports.len() == 1).await;
    node.shutdown.cancel();
    timeout(TEST_WAIT_TIMEOUT, node.server_task).await.expect("in time").unwrap();
    assert!(node.transports.is_empty());
    while next_websocket_text(&mut ws).await.is_some() {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_connects_leak_no_transport() {
    let node = ClientPortFixture::start_default().await;
    node.add_namespace("/");
    for _ in 0..20 {
        let mut batch = Vec::new();
        for n in 0..50 {
            let mut ws = node.open_websocket().await;
            send_packet(&mut ws, "40").await;
            let waits_for_reply = n % 2 == 0;
            if waits_for_reply {
                next_websocket_text(&mut ws).await.unwrap();
            }
            batch.push(ws);
        }
        for (n, mut ws) in batch.into_iter().enumerate() {
            let closes_cleanly = n % 3 == 0;
            if closes_cleanly {
                ws.close(None).await.ok();
            }
        }
    }
    wait_until("no transport is left", || node.transports.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn websocket_session_cannot_be_polled_and_ends_with_its_connection() {
    let node = ClientPortFixture::start_default().await;
    let (transports, mut seen) = mpsc::unbounded_channel();
    node.io.ns("/", async move |socket: SocketRef| {
        transports.send((socket.id, service::transport_of_socket(&socket).unwrap())).ok();
    });
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, "40").await;
    let (sid, transport) = timeout(TEST_WAIT_TIMEOUT, seen.recv()).await.unwrap().unwrap();
    assert!(transport.is_websocket());
    assert_eq!(transport.client_address(), ws.get_ref().local_addr().unwrap());
    for guessed_id in [sid.to_string(), polling_id::encode_polling_id(TEST_NODE_ID, sid)] {
        let poll = node.get(&format!("/socket.io/?EIO=4&transport=polling&sid={guessed_id}")).await;
        assert_eq!(poll, unknown_sid_response());
    }
    ws.close(None).await.unwrap();
    timeout(TEST_WAIT_TIMEOUT, transport.closed()).await.expect("in time");
    assert!(node.transports.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_close_sends_queued_packets_and_only_to_a_browser_code_1012() {
    let node = ClientPortFixture::start_default().await;
    node.drain_on_connect();
    for (mut ws, is_browser) in [(node.open_browser_websocket().await, true), (node.open_websocket().await, false)] {
        send_packet(&mut ws, "40").await;
        assert!(next_websocket_text(&mut ws).await.unwrap().starts_with("40{"));
        assert_eq!(next_websocket_text(&mut ws).await.unwrap(), r#"42["moim:drain",{"within":1}]"#);
        match next_non_ping_message(&mut ws).await {
            Some(Ok(Message::Close(Some(frame)))) if is_browser => {
                assert_eq!(u16::from(frame.code), SERVICE_RESTART_CODE)
            }
            // The connection ended without a close frame.
            Some(Err(WebSocketError::Protocol(_))) if !is_browser => {}
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn events_acks_and_volatiles_arrive_as_they_were_encoded_and_are_all_counted() {
    let node = ClientPortFixture::start_default().await;
    let message = || {
        let args =
            [r#"{"text":[1,"é\u0000"]}"#, r#""m1.abcd.0""#].map(|arg| RawValue::from_string(arg.to_owned()).unwrap());
        EncodedEvent::new("mess\"age", &[&args[0], &args[1]])
    };
    let hub = node.hub.clone();
    node.io.ns("/group-chat", async move |socket: SocketRef| {
        let transport = service::transport_of_socket(&socket).unwrap();
        let sink = Arc::new(SocketSink::new(&hub, socket.clone(), transport).unwrap());
        socket.on("ask", async move |ack: AckHandle| {
            sink.send_event(&message()).unwrap();
            sink.send_ack(ack, &RawValue::from_string(r#"{"ok":true}"#.to_owned()).unwrap()).unwrap();
            // This would hang if more bytes were counted as queued than as written.
            sink.transport().wait_until_drained(0).await;
            sink.send_volatile(&EncodedEvent::from_json("typing", "{}".to_owned()).unwrap());
        });
        socket.emit("ready", &1).ok();
    });

    let mut ws = node.open_websocket().await;
    connect_until_ready(&mut ws, "/group-chat,").await;
    send_packet(&mut ws, r#"42/group-chat,1234["ask"]"#).await;
    let event = next_websocket_text(&mut ws).await.unwrap();
    let ack = next_websocket_text(&mut ws).await.unwrap();
    let volatile = next_websocket_text(&mut ws).await.unwrap();

    assert_eq!(event, r#"42/group-chat,["mess\"age",{"text":[1,"é\u0000"]},"m1.abcd.0"]"#);
    assert_eq!(ack, r#"43/group-chat,1234[{"ok":true}]"#);
    assert_eq!(volatile, r#"42/group-chat,["typing",{}]"#);
    let frame_header_bytes = 2;
    assert_eq!(
        message().wire_bytes("/group-chat"),
        frame_header_bytes + event.len(),
        "what is counted is what is written"
    );
}

const QUEUE_LIMIT: usize = 200_000;

/// Returns how many numbered events were sent before one failed, and the error. It keeps pace with the writer until
/// TCP blocks it, and only then overflows the queue.
async fn send_until_overflow(sink: &SocketSink) -> (usize, SocketSinkError) {
    let filler = "x".repeat(10_000);
    let mut sent = 0;
    let mut is_writer_stuck = false;
    loop {
        let json = format!(r#"{{"n":{sent},"f":"{filler}"}}"#);
        match sink.send_event(&EncodedEvent::from_json("message", json).unwrap()) {
            Ok(()) => sent += 1,
            Err(why) => return (sent, why),
        }
        if !is_writer_stuck {
            let half_drained = sink.transport().wait_until_drained(QUEUE_LIMIT / 2);
            is_writer_stuck = timeout(Duration::from_millis(200), half_drained).await.is_err();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_delivered_after_a_queue_overflow() {
    let node = ClientPortFixture::start_default().await;
    let (outcome_tx, mut outcome_rx) = mpsc::unbounded_channel();
    let (disconnect_tx, mut disconnect_rx) = mpsc::unbounded_channel();
    let hub = node.hub.clone();
    node.io.ns("/", async move |socket: SocketRef| {
        let disconnect_tx = disconnect_tx.clone();
        socket.on_disconnect(async move || {
            disconnect_tx.send(()).ok();
        });
        let transport = service::transport_of_socket(&socket).unwrap();
        let sink = Arc::new(SocketSink::new(&hub, socket.clone(), transport).unwrap().with_limit(QUEUE_LIMIT));
        let outcome_tx = outcome_tx.clone();
        socket.on("go", async move |ack: AckHandle| {
            let (sent, why) = send_until_overflow(&sink).await;
            let small = EncodedEvent::from_json("message", r#"{"n":"after the gap"}"#.to_owned()).unwrap();
            assert_eq!(sink.send_event(&small), Err(why));
            assert_eq!(sink.send_ack(ack, &RawValue::from_string("true".to_owned()).unwrap()), Err(why));
            sink.send_volatile(&small);
            outcome_tx.send((sent, why, sink.close_reason())).ok();
        });
        socket.emit("ready", &1).ok();
    });

    let mut ws = node.open_websocket().await;
    connect_until_ready(&mut ws, "").await;
    send_packet(&mut ws, r#"421["go"]"#).await;
    // The client reads nothing until the server has stopped sending because the queue is full.
    let (sent, why, close_reason) = timeout(TEST_WAIT_TIMEOUT, outcome_rx.recv()).await.unwrap().unwrap();
    assert_eq!((why, close_reason), (SocketSinkError::Full, Some(SocketSinkError::Full)));
    timeout(TEST_WAIT_TIMEOUT, disconnect_rx.recv())
        .await
        .expect("socketioxide disconnects it, though its writer was stuck")
        .unwrap();

    let mut received = 0;
    while let Some(packet) = next_websocket_text(&mut ws).await {
        let next_numbered_event = format!(r#"42["message",{{"n":{received},"#);
        assert!(packet.starts_with(&next_numbered_event), "{}", &packet[..packet.len().min(40)]);
        received += 1;
    }
    assert!(received > 0 && received <= sent, "{received} of {sent}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leaving_one_namespace_keeps_the_connection_open() {
    let node = ClientPortFixture::start_default().await;
    let (sink_tx, mut sink_rx) = mpsc::unbounded_channel();
    let (disconnect_tx, mut disconnect_rx) = mpsc::unbounded_channel();
    for path in ["/", "/group-chat"] {
        let sink_tx = sink_tx.clone();
        let disconnect_tx = disconnect_tx.clone();
        let hub = node.hub.clone();
        node.io.ns(path, async move |socket: SocketRef| {
            let disconnect_tx = disconnect_tx.clone();
            socket.on_disconnect(async move || {
                disconnect_tx.send(()).ok();
            });
            let transport = service::transport_of_socket(&socket).unwrap();
            sink_tx.send(SocketSink::new(&hub, socket, transport).unwrap()).ok();
        });
    }

    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, "40").await;
    let root_sink = timeout(TEST_WAIT_TIMEOUT, sink_rx.recv()).await.unwrap().unwrap();
    send_packet(&mut ws, "40/group-chat,").await;
    let group_sink = timeout(TEST_WAIT_TIMEOUT, sink_rx.recv()).await.unwrap().unwrap();
    send_packet(&mut ws, "41/group-chat,").await;
    timeout(TEST_WAIT_TIMEOUT, disconnect_rx.recv()).await.unwrap().unwrap();

    let event = EncodedEvent::from_json("message", "1".to_owned()).unwrap();
    assert_eq!(group_sink.send_event(&event), Err(SocketSinkError::Closed));
    assert_eq!(group_sink.close_reason(), Some(SocketSinkError::Closed));
    assert_eq!(group_sink.transport().queued_bytes(), 0, "the refused event is not counted as queued");
    root_sink.send_event(&event).unwrap();
    assert!(next_websocket_text(&mut ws).await.unwrap().starts_with("40{"));
    assert!(next_websocket_text(&mut ws).await.unwrap().starts_with("40/group-chat,{"));
    assert_eq!(next_websocket_text(&mut ws).await.unwrap(), r#"42["message",1]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_pending_substitutions_cut_the_connection() {
    let node = ClientPortFixture::start_default().await;
    node.io.ns("/", async |socket: SocketRef| {
        let transport = service::transport_of_socket(&socket).unwrap();
        for n in 0..PENDING_SUBSTITUTIONS_MAX {
            assert!(!transport.is_closed());
            transport.substitute_outbound_packet(PacketSubstitution::Exact {
                from: format!("a packet that is never sent, so this stays pending {n}").into_bytes(),
                to: Vec::new(),
            });
        }
        assert!(transport.is_closed());
    });
    let mut ws = node.open_websocket().await;
    send_packet(&mut ws, "40").await;
    while next_websocket_text(&mut ws).await.is_some() {}
}
