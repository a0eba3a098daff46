//! Tests duplicate and early CONNECTs, which socketioxide would silently ignore, on both transports.
//!
//! In raw packets, `40` is CONNECT, `41` DISCONNECT, `42` EVENT and `44` CONNECT_ERROR. `\x1e` separates them in a
//! POST.
//!
//! Tests that connect to a namespace again run on one thread. socketioxide counts a socket as connecting until just
//! after it has queued the reply, and a second thread could deliver the next CONNECT before that.

use std::{sync::Arc, time::Duration};

use moim::socketio::SocketRef;
use serde_json::{Value, json};
use socketioxide::{extract::Data, handler::ConnectHandler};
use tokio::{net::TcpStream, sync::Semaphore};
use tokio_tungstenite::WebSocketStream;

use crate::harness::client_port::*;

type WebSocket = WebSocketStream<TcpStream>;

/// Starts a node whose namespace `/` accepts immediately, `/slow` waits for a permit from the returned semaphore, and
/// `/picky` refuses only the auth `{"n":1}`. Each emits `ready` to an accepted client.
async fn start_three_namespace_node() -> (ClientPortFixture, Arc<Semaphore>) {
    let node = ClientPortFixture::start_default().await;
    node.add_namespace("/");
    #[expect(clippy::disallowed_methods, reason = "a test")]
    let slow_permits = Arc::new(Semaphore::new(0));
    let permits = slow_permits.clone();
    let wait_for_permit = async move |socket: SocketRef| {
        permits.acquire().await.unwrap().forget();
        socket.on("hey", async |socket: SocketRef, Data::<Value>(data)| _ = socket.emit("heard", &data));
        Ok::<_, std::io::Error>(())
    };
    let connected = async |socket: SocketRef, Data::<Value>(auth)| {
        socket.emit("ready", &auth).ok();
    };
    node.io.ns("/slow", connected.with(wait_for_permit));
    let refuses = async |Data::<Value>(auth)| if auth == json!({"n": 1}) { Err("unauthorized") } else { Ok(()) };
    node.io.ns("/picky", connected.with(refuses));
    (node, slow_permits)
}

async fn expect_packet_prefixes(ws: &mut WebSocket, prefixes: &[&str]) {
    for prefix in prefixes {
        let packet = next_websocket_text(ws).await.unwrap_or_else(|| panic!("closed before {prefix}"));
        assert!(packet.starts_with(prefix), "{packet} for {prefix}");
    }
}

async fn send_packets(ws: &mut WebSocket, packets: &[&str]) {
    for packet in packets {
        send_packet(ws, packet).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn second_connect_to_a_joined_namespace_closes_the_websocket() {
    let (node, _slow_permits) = start_three_namespace_node().await;
    for (first, second) in [
        ("40", "40"),
        ("40", "40/,{}"),
        ("40/picky,{\"n\":2}", "40/picky,{\"n\":2}"),
        ("40/picky,{\"n\":2}", "40/picky,{\"n\":3}"),
    ] {
        let mut ws = node.open_websocket().await;
        send_packets(&mut ws, &[first]).await;
        expect_packet_prefixes(&mut ws, &["40", "42"]).await;
        send_packets(&mut ws, &[second]).await;
        assert_eq!(next_websocket_text(&mut ws).await, None, "{first} {second}");
    }
    wait_until("no transport is left", || node.transports.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connect_with_other_credentials_than_the_pending_one_closes_the_websocket() {
    let (node, _slow_permits) = start_three_namespace_node().await;
    let mut ws = node.open_websocket().await;
    send_packets(&mut ws, &["40/slow,{\"n\":1}", "40/slow,{\"n\":2}"]).await;
    assert_eq!(next_websocket_text(&mut ws).await, None);
    wait_until("no transport is left", || node.transports.is_empty()).await;
}

/// rust_socketio sends events this early if an app emits right after `connect()`.
#[tokio::test(flavor = "multi_thread")]
async fn events_right_behind_a_connect_wait_for_its_reply() {
    let (node, slow_permits) = start_three_namespace_node().await;
    let mut ws = node.open_websocket().await;
    send_packets(&mut ws, &["40/slow,{}", "42/slow,[\"hey\",1]", "42/slow,[\"hey\",2]"]).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    slow_permits.add_permits(1);
    let mut seen = Vec::new();
    let reply_ready_and_two_echoes = 4;
    for _ in 0..reply_ready_and_two_echoes {
        seen.push(next_websocket_text(&mut ws).await.expect("it stays connected"));
    }
    assert!(seen[0].starts_with("40/slow,{"), "{seen:?}");
    // socketioxide runs the handlers concurrently.
    assert!((1..=2).all(|n| seen.contains(&format!("42/slow,[\"heard\",{n}]"))), "{seen:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn transport_can_be_cut_while_events_wait_for_a_connect_reply() {
    let (node, _slow_permits) = start_three_namespace_node().await;
    let mut ws = node.open_websocket().await;
    send_packets(&mut ws, &["40/slow,{}", "42/slow,[\"hey\",1]"]).await;
    wait_until("the transport is listed", || node.transports.len() == 1).await;
    node.transports.all().iter().for_each(|transport| transport.cut());
    assert_eq!(next_websocket_text(&mut ws).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_of_a_pending_connect_gets_no_second_reply() {
    let (node, slow_permits) = start_three_namespace_node().await;
    let mut ws = node.open_websocket().await;
    // The reply from `/picky` shows that the node has read both CONNECTs before it.
    send_packets(&mut ws, &["40/slow,{\"n\":1}", "40/slow,{\"n\":1}", "40/picky,{\"n\":2}"]).await;
    expect_packet_prefixes(&mut ws, &["40/picky,{", "42/picky,"]).await;
    slow_permits.add_permits(2);
    expect_packet_prefixes(&mut ws, &["40/slow,{", "42/slow,"]).await;

    // A second reply from `/slow` would arrive ahead of the reply from `/`.
    tokio::time::sleep(Duration::from_millis(50)).await;
    send_packets(&mut ws, &["40"]).await;
    expect_packet_prefixes(&mut ws, &["40{", "42["]).await;
    assert_eq!(slow_permits.available_permits(), 1, "the middleware ran once");
}

#[tokio::test]
async fn connect_may_be_repeated_after_a_leave_or_refusal() {
    let (node, _slow_permits) = start_three_namespace_node().await;
    let mut ws = node.open_websocket().await;
    for _ in 0..3 {
        send_packets(&mut ws, &["40"]).await;
        expect_packet_prefixes(&mut ws, &["40{", "42["]).await;
        send_packets(&mut ws, &["41", "40/picky,{\"n\":1}"]).await;
        expect_packet_prefixes(&mut ws, &["44/picky,"]).await;
        send_packets(&mut ws, &["40/nowhere,"]).await;
        expect_packet_prefixes(&mut ws, &["44/nowhere,"]).await;
        send_packets(&mut ws, &["40/picky,{\"n\":2}"]).await;
        expect_packet_prefixes(&mut ws, &["40/picky,{", "42/picky,"]).await;
        send_packets(&mut ws, &["41/picky,"]).await;
    }
}

#[tokio::test]
async fn harmless_repeats_of_a_connect_keep_the_polling_session() {
    let (node, _slow_permits) = start_three_namespace_node().await;
    let path = node.open_polling_session().await;
    node.post(&path, "40\x1e40/slow,{\"n\":1}\x1e40/slow,{\"n\":1}\x1e40/nowhere,").await;
    poll_for_packet(&node, &path, "42").await;
    node.post(&path, "41\x1e40\x1e40/nowhere,").await;
    poll_for_packet(&node, &path, "42").await;
    node.post(&path, "41").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_connects_in_one_post_close_the_polling_session() {
    let (node, _slow_permits) = start_three_namespace_node().await;
    let unknown = unknown_sid_response();
    for body in ["40\x1e40/,", "42[1]\x1e40/slow,{\"n\":1}\x1e40/slow,{\"n\":2}"] {
        let path = node.open_polling_session().await;
        assert_eq!(node.request("POST", &path, body).await, unknown, "{body}");
        assert_eq!(node.get(&path).await, unknown);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn second_connect_in_a_later_post_closes_the_polling_session() {
    let (node, _slow_permits) = start_three_namespace_node().await;
    let unknown = unknown_sid_response();
    let path = node.open_ready_polling_session().await;
    let mut poll = node.start_request("GET", &path, "").await;
    assert_eq!(node.request("POST", &path, "40").await, unknown);
    assert_eq!(read_http_response(&mut poll).await, unknown, "the pending poll fails too");
}

#[tokio::test]
async fn connects_sent_by_post_are_remembered_after_the_upgrade() {
    let (node, _slow_permits) = start_three_namespace_node().await;
    let path = node.open_polling_session().await;
    node.post(&path, "40\x1e40/picky,{\"n\":2}").await;
    poll_for_packet(&node, &path, "42").await;
    let mut ws = node.try_upgrade(&path).await.unwrap();
    send_packets(&mut ws, &["2probe"]).await;
    while next_websocket_text(&mut ws).await.unwrap() != "3probe" {}

    // Send everything at once: the packets behind the upgrade packet (`5`) must not be lost.
    send_packets(&mut ws, &["5", "41/picky,", "40/picky,{\"n\":2}"]).await;
    while !next_websocket_text(&mut ws).await.unwrap().starts_with("40/picky,") {}

    // `/` was already joined by POST, so this CONNECT closes the WebSocket.
    send_packets(&mut ws, &["40"]).await;
    while next_websocket_text(&mut ws).await.is_some() {}
    wait_until("no transport is left", || node.transports.is_empty()).await;
}
