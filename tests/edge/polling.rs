//! Tests long-polling: pending polls, the end of a session, refusals, and the upgrade to a WebSocket.
//!
//! In raw packets, `1` is close, `2` ping, `3` pong, `5` upgrade, `6` noop, `40` CONNECT and `42` EVENT. To upgrade, a
//! client opens a WebSocket, sends `2probe`, receives `3probe`, and commits with `5`.

use std::{pin::pin, sync::atomic::Ordering::SeqCst, time::Duration};

use moim::{
    client::{ClientPortLimits, polling_id},
    socketio::{EncodedEvent, SocketRef, SocketSink, SocketSinkError, service},
};
use socketioxide::extract::Data;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::mpsc,
    time::timeout,
};
use tokio_tungstenite::WebSocketStream;

use crate::harness::client_port::*;

async fn open_probed_websocket(node: &ClientPortFixture, path: &str) -> WebSocketStream<TcpStream> {
    let mut ws = node.try_upgrade(path).await.expect("accepted");
    send_packet(&mut ws, "2probe").await;
    assert_eq!(next_websocket_text(&mut ws).await.unwrap(), "3probe");
    ws
}

#[tokio::test(flavor = "multi_thread")]
async fn connect_reply_is_replaced_over_long_polling() {
    let node = ClientPortFixture::start_default().await;
    node.add_namespace("/");
    node.add_namespace("/group-chat");
    let path = node.open_polling_session().await;
    node.post(&path, "40\x1e40/group-chat,").await;
    let mut seen = Vec::new();
    let two_replies_and_two_ready_events = 4;
    while seen.len() < two_replies_and_two_ready_events {
        seen.extend(node.poll_packets(&path).await);
    }
    assert_both_namespaces_connected(seen);
    assert_eq!(node.transports.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_releases_the_poll_and_continues_on_the_websocket() {
    let node = ClientPortFixture::start_default().await;
    node.add_namespace("/");
    node.add_namespace("/group-chat");
    let path = node.open_ready_polling_session().await;

    let mut waiting = node.start_request("GET", &path, "").await;
    let mut ws = node.try_upgrade(&path).await.expect("upgraded");
    assert!(node.try_upgrade(&path).await.is_err(), "one upgrade at a time");
    send_packet(&mut ws, "2probe").await;
    assert_eq!(next_websocket_text(&mut ws).await.unwrap(), "3probe");
    assert_eq!(read_http_response(&mut waiting).await, (200, "6".to_owned()), "the pending poll was released");
    send_packet(&mut ws, "5").await;

    // A WebSocket takes a different code path, which must also send moim's CONNECT reply.
    connect_until_ready(&mut ws, "/group-chat,").await;
    let bad = (400, r#"{"code":3,"message":"Bad request"}"#.to_owned());
    assert_eq!(node.get(&path).await, bad, "a poll of a WebSocket session");
    assert_eq!(node.request("POST", &path, "3").await, bad, "a post to one");
    let transport = node.transports.all().pop().expect("one");
    assert!(transport.is_websocket() && !transport.is_proxied());
    // This would hang if more bytes were counted as queued than as written.
    transport.wait_until_drained(0).await;

    drop(ws);
    timeout(TEST_WAIT_TIMEOUT, transport.closed()).await.expect("the session ends with its WebSocket");
    assert_eq!(node.get(&path).await, unknown_sid_response());
}

#[tokio::test(flavor = "multi_thread")]
async fn large_poll_response_is_compressed_for_a_client_that_accepts_gzip() {
    let node = ClientPortFixture::start_default().await;
    node.io.ns("/", async |socket: SocketRef| {
        socket.on("say", async |socket: SocketRef, Data::<usize>(bytes)| {
            socket.emit("said", &"a".repeat(bytes)).unwrap()
        });
        socket.emit("ready", &1).ok();
    });
    let path = node.open_ready_polling_session().await;
    for (bytes, accepted, is_compressed) in [(5000, "gzip, br", true), (5000, "identity", false), (50, "gzip", false)] {
        node.post(&path, &format!(r#"42["say",{bytes}]"#)).await;
        let mut tcp = TcpStream::connect(&node.address).await.unwrap();
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\naccept-encoding: {accepted}\r\n\r\n");
        tcp.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        tcp.read_to_end(&mut response).await.unwrap();
        let head_length = response.windows(4).position(|end| end == b"\r\n\r\n").unwrap() + 4;
        let (head, body) = response.split_at(head_length);
        assert_eq!(String::from_utf8_lossy(head).contains("content-encoding: gzip"), is_compressed, "{accepted}");
        let text = if is_compressed {
            std::io::read_to_string(flate2::read::GzDecoder::new(body))
        } else {
            std::io::read_to_string(body)
        };
        assert_eq!(text.unwrap(), format!(r#"42["said","{}"]"#, "a".repeat(bytes)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_upgrade_leaves_the_session_polling() {
    let node = ClientPortFixture::start_default().await;
    node.io.ns("/", async |socket: SocketRef| {
        socket.on("say", async |socket: SocketRef| socket.emit("said", &1).unwrap());
        socket.emit("ready", &1).ok();
    });
    let path = node.open_ready_polling_session().await;
    let failing_upgrades: [&[&str]; 8] =
        [&[], &["2"], &["2probe"], &["2probe", "3"], &["2probe", "50"], &["50"], &["2probes"], &["2probe", "2probe"]];
    for frames in failing_upgrades {
        let upgrade_once_the_previous_attempt_is_over = async {
            loop {
                if let Ok(ws) = node.try_upgrade(&path).await {
                    return ws;
                }
            }
        };
        let mut ws = timeout(TEST_WAIT_TIMEOUT, upgrade_once_the_previous_attempt_is_over).await.expect("in time");
        for frame in frames {
            send_packet(&mut ws, frame).await;
        }
        // The session keeps polling until the client commits to the WebSocket.
        node.post(&path, r#"42["say"]"#).await;
        assert_eq!(poll_for_packet(&node, &path, "42").await, r#"42["said",1]"#, "{frames:?}");
    }
    assert!(!node.transports.all()[0].is_websocket());
}

async fn poll_while_losing_websocket(
    node: &ClientPortFixture,
    path: &str,
    ws: WebSocketStream<TcpStream>,
) -> (u16, String) {
    let mut poll = node.start_request("GET", path, "").await;
    let mut pending_response = pin!(read_http_response(&mut poll));
    tokio::select! {
        biased;
        response = &mut pending_response => response,
        () = wait_for_pending_poll(node) => {
            drop(ws);
            pending_response.await
        }
    }
}

/// A poll must be pending when the WebSocket is lost. During an upgrade, however, the node releases each poll with a
/// noop, so the test races that release, and repeats the upgrade until it wins.
#[tokio::test(flavor = "multi_thread")]
async fn pending_poll_fails_when_an_accepted_upgrade_is_lost() {
    let node = ClientPortFixture::start_default().await;
    node.add_namespace("/");
    let path = node.open_ready_polling_session().await;
    let noop_response = (200, "6".to_owned());
    let response_after_loss = async {
        while !node.transports.all().is_empty() {
            let Ok(mut ws) = node.try_upgrade(&path).await else { continue };
            send_packet(&mut ws, "2probe").await;
            assert_eq!(next_websocket_text(&mut ws).await.unwrap(), "3probe");
            // The node holds each poll longer than the previous one, so these polls make the race easier to win.
            for _ in 0..6 {
                assert_eq!(node.get(&path).await, noop_response);
            }

            let response = poll_while_losing_websocket(&node, &path, ws).await;
            if response != noop_response {
                return response;
            }
        }
        // The session ended while the last poll's noop was being written, so the next poll reports the end.
        node.get(&path).await
    };
    assert_eq!(timeout(TEST_WAIT_TIMEOUT, response_after_loss).await.expect("in time"), unknown_sid_response());
    assert_eq!(node.get(&path).await, unknown_sid_response());
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_timeout_ends_the_session_only_if_its_client_has_stopped_polling() {
    let node = ClientPortFixture::start_default().await;
    node.add_namespace("/");
    let active_path = node.open_ready_polling_session().await;
    let mut active_ws = open_probed_websocket(&node, &active_path).await;
    let silent_path = node.open_ready_polling_session().await;
    let mut silent_ws = open_probed_websocket(&node, &silent_path).await;

    let keep_polling = async {
        loop {
            assert_eq!(node.get(&active_path).await.0, 200);
        }
    };
    let mut keep_polling = pin!(keep_polling);
    for ws in [&mut active_ws, &mut silent_ws] {
        tokio::select! {
            _ = &mut keep_polling => {}
            text = next_websocket_text(ws) => assert_eq!(text, None, "the upgrade times out"),
        }
    }

    assert_eq!(node.request("POST", &active_path, "3").await.0, 200, "the active session survives");
    let ended = async { while node.request("POST", &silent_path, "3").await != unknown_sid_response() {} };
    timeout(TEST_WAIT_TIMEOUT, ended).await.expect("the silent session ends");
}

#[tokio::test(flavor = "multi_thread")]
async fn accepted_websocket_outlives_its_session_until_the_upgrade_packet() {
    let node = ClientPortFixture::start_default().await;
    node.add_namespace("/");
    let path = node.open_ready_polling_session().await;
    let mut ws = open_probed_websocket(&node, &path).await;
    node.transports.all()[0].cut();
    assert_eq!(node.get(&path).await, unknown_sid_response());
    let early = timeout(Duration::from_millis(100), next_websocket_text(&mut ws)).await;
    assert!(early.is_err(), "a stock client would hang if its WebSocket closed after the probe: {early:?}");
    send_packet(&mut ws, "5").await;
    assert_eq!(next_websocket_text(&mut ws).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_packets_survive_an_upgrade() {
    let node = ClientPortFixture::start_default().await;
    node.io.ns("/", async |socket: SocketRef| {
        for n in 0..100 {
            socket.emit("message", &(n, "x".repeat(10_000))).unwrap();
        }
    });
    let path = node.open_polling_session().await;
    node.post(&path, "40").await;
    let mut seen: Vec<String> = node.poll_packets(&path).await;
    let mut ws = node.try_upgrade(&path).await.unwrap();
    send_packet(&mut ws, "2probe").await;
    // A client keeps polling until a noop releases its poll, which happens after the response to the probe.
    while !seen.iter().any(|packet| packet == "6") {
        seen.extend(node.poll_packets(&path).await);
    }
    assert_eq!(next_websocket_text(&mut ws).await.unwrap(), "3probe");
    send_packet(&mut ws, "5").await;
    while seen.iter().filter(|packet| packet.starts_with("42")).count() < 100 {
        seen.push(next_websocket_text(&mut ws).await.expect("more"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn socket_id_gives_no_access_to_the_polling_session() {
    let node = ClientPortFixture::start_default().await;
    let (sockets, mut seen) = mpsc::unbounded_channel();
    node.io.ns("/", async move |socket: SocketRef| sockets.send(socket.id).unwrap());
    let path = node.open_polling_session().await;
    node.post(&path, "40").await;
    let id = timeout(TEST_WAIT_TIMEOUT, seen.recv()).await.unwrap().unwrap();
    for id in [id.to_string(), polling_id::encode_polling_id(TEST_NODE_ID, id)] {
        assert_eq!(node.get(&format!("/socket.io/?EIO=4&transport=polling&sid={id}")).await, unknown_sid_response());
    }
    poll_for_packet(&node, &path, "40").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_can_cut_a_polling_transport() {
    let node = ClientPortFixture::start_default().await;
    let (disconnect_tx, mut disconnect_rx) = mpsc::unbounded_channel();
    node.io.ns("/", async move |socket: SocketRef| {
        let disconnect_tx = disconnect_tx.clone();
        socket.on_disconnect(async move || disconnect_tx.send(()).unwrap());
        socket.emit("ready", &1).ok();
    });
    let path = node.open_ready_polling_session().await;
    let mut waiting = node.start_request("GET", &path, "").await;
    wait_for_pending_poll(&node).await;

    node.transports.all()[0].cut();
    let unknown = unknown_sid_response();
    assert_eq!(
        read_http_response(&mut waiting).await,
        unknown,
        "an error makes every client reconnect, whereas some treat a close packet as final"
    );
    timeout(TEST_WAIT_TIMEOUT, disconnect_rx.recv()).await.expect("socketioxide disconnects it").unwrap();
    assert_eq!(node.get(&path).await, unknown);
    assert!(node.transports.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_poll_ends_with_a_noop_when_its_client_leaves() {
    let node = ClientPortFixture::start_default().await;
    node.add_namespace("/");
    let path = node.open_ready_polling_session().await;
    let mut waiting = node.start_request("GET", &path, "").await;
    wait_for_pending_poll(&node).await;
    node.post(&path, "1").await;
    assert_eq!(read_http_response(&mut waiting).await, (200, "6".to_owned()), "as the protocol requires");
    assert_eq!(node.get(&path).await, unknown_sid_response());
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_close_delivers_queued_packets_first() {
    let node = ClientPortFixture::start_default().await;
    node.drain_on_connect();
    let path = node.open_polling_session().await;
    node.post(&path, "40").await;
    let mut seen = Vec::new();
    loop {
        let (status, body) = node.get(&path).await;
        if status != 200 {
            assert_eq!((status, body), unknown_sid_response());
            break;
        }
        seen.extend(body.split('\x1e').map(str::to_owned));
    }
    assert!(seen.contains(&r#"42["moim:drain",{"within":1}]"#.to_owned()), "{seen:?}");
    assert_eq!(node.request("POST", &path, "3").await, unknown_sid_response());
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_close_does_not_wait_after_a_refused_post() {
    let node = ClientPortFixture::start_default().await;
    let path = node.open_polling_session().await;
    let transport = node.transports.all().remove(0);
    let mut closing = std::pin::pin!(transport.close_gracefully());
    assert!(timeout(Duration::ZERO, closing.as_mut()).await.is_err(), "the close begins, and waits for a poll");
    assert_eq!(node.request("POST", &path, "40").await, unknown_sid_response());
    assert!(node.transports.is_empty(), "a client does not poll after a refused POST, so the close stops waiting");
    closing.await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_or_closed_polling_session_ends() {
    let settings = service::SocketIoSettings {
        ping_interval: Duration::from_millis(100),
        ping_timeout: Duration::from_millis(200),
        connect_timeout: Duration::from_secs(1),
        ..Default::default()
    };
    let node = ClientPortFixture::with_settings(ClientPortLimits::default(), settings).await;
    node.add_namespace("/");
    let no_transports = || node.transports.is_empty();
    node.open_polling_session().await;
    wait_until("a silent session without a CONNECT ends", no_transports).await;
    node.open_ready_polling_session().await;
    wait_until("a session without pongs ends", no_transports).await;
    let path = node.open_polling_session().await;
    node.post(&path, "40\x1e1").await;
    wait_until("a session that its client closes ends", no_transports).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_poll_ends_the_session_without_a_ping_timeout() {
    let node = ClientPortFixture::start_default().await;
    node.add_namespace("/");
    let path = node.open_ready_polling_session().await;
    let waiting = node.start_request("GET", &path, "").await;
    wait_for_pending_poll(&node).await;
    drop(waiting);
    wait_until("the session ends", || node.transports.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_polls_at_once_end_the_session() {
    let node = ClientPortFixture::start_default().await;
    let path = node.open_polling_session().await;
    let mut first = node.start_request("GET", &path, "").await;
    wait_for_pending_poll(&node).await;
    assert_eq!(node.get(&path).await, (400, String::new()), "the second poll is refused");
    assert_eq!(read_http_response(&mut first).await, (200, "1".to_owned()), "the first gets a close packet");
    assert!(node.transports.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_does_not_poll_is_cut_at_the_queue_limit() {
    let node = ClientPortFixture::start_default().await;
    let (outcome_tx, mut outcome_rx) = mpsc::unbounded_channel();
    let hub = node.hub.clone();
    node.io.ns("/", async move |socket: SocketRef| {
        let transport = service::transport_of_socket(&socket).unwrap();
        let sink = SocketSink::new(&hub, socket, transport).unwrap().with_limit(200_000);
        let filler = EncodedEvent::from_json("message", format!("\"{}\"", "x".repeat(10_000))).unwrap();
        let sent = (0..1000).take_while(|_| sink.send_event(&filler).is_ok()).count();
        outcome_tx.send((sent, sink.close_reason())).ok();
    });
    let path = node.open_polling_session().await;
    node.post(&path, "40").await;
    let (sent, close_reason) = timeout(TEST_WAIT_TIMEOUT, outcome_rx.recv()).await.unwrap().unwrap();
    assert!((15..=20).contains(&sent), "about 20 events fill the queue: {sent}");
    assert_eq!(close_reason, Some(SocketSinkError::Full));
    assert_eq!(node.get(&path).await, unknown_sid_response());
}

#[tokio::test(flavor = "multi_thread")]
async fn session_may_poll_and_upgrade_during_a_drain() {
    let node = ClientPortFixture::start_default().await;
    node.add_namespace("/");
    let path = node.open_polling_session().await;
    node.admit.store(false, SeqCst);
    node.post(&path, "40").await;
    poll_for_packet(&node, &path, "42").await;
    assert_eq!(node.get("/socket.io/?EIO=4&transport=polling").await, (503, "draining".to_owned()));
    node.post(&path, "3").await;
    // If upgrades were refused, a client whose upgrade failed would poll until it reconnects.
    open_probed_websocket(&node, &path).await;
}

/// python-engineio discards a longer response entirely.
#[tokio::test(flavor = "multi_thread")]
async fn poll_response_has_at_most_16_packets() {
    let node = ClientPortFixture::start_default().await;
    let burst = async |socket: SocketRef| (0..50).for_each(|n| _ = socket.emit("n", &n));
    node.io.ns("/", burst);
    let path = node.open_polling_session().await;
    node.post(&path, "40").await;
    let mut seen = Vec::new();
    let connect_reply_and_events = 1 + 50;
    while seen.len() < connect_reply_and_events {
        let packets = node.poll_packets(&path).await;
        assert!(packets.len() <= 16, "{packets:?}");
        seen.extend(packets);
    }
    let wanted: Vec<String> = (0..50).map(|n| format!("42[\"n\",{n}]")).collect();
    assert_eq!(seen[1..], wanted);
}
