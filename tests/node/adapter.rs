//! Tests moim's socketioxide adapter with 10 clients on 3 nodes. This covers socketioxide's end-to-end tests for its
//! Redis adapter, and nodes that die or hang. The handlers for the events are in `processes/adapter_test_app.rs`.
//!
//! Client `n` connects to node `n % 3`. Each starts in `room1`, `room2`, `room4` and `room5`. The `join_room` event
//! adds all clients to `room7`, and `leave_room` removes all from `room4`.

use std::{collections::BTreeSet, time::Duration};

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    harness::http,
    processes::{ChildProcessCluster, socketio_client::SocketIoTestClient},
};

const DOOMED_NODE: usize = 2;

fn client_sids(clients: &[SocketIoTestClient]) -> BTreeSet<String> {
    clients.iter().map(|client| client.sid.clone()).collect()
}

fn json_to_unique_strings(list: &Value) -> BTreeSet<String> {
    let texts: Vec<String> = list.as_array().unwrap().iter().map(|text| text.as_str().unwrap().to_owned()).collect();
    let set: BTreeSet<String> = texts.iter().cloned().collect();
    assert_eq!(set.len(), texts.len(), "each once: {texts:?}");
    set
}

/// Emits an event whose ack is a list of distinct strings, and returns them.
async fn query(client: &SocketIoTestClient, event: &str, payload: Value) -> BTreeSet<String> {
    json_to_unique_strings(&client.emit_and_await_ack(event, payload).await[0])
}

/// Returns the sids of the clients that received the event `name`. A later `fence` event, which takes the same path,
/// shows that nothing is still in flight.
async fn event_recipients(sender: &SocketIoTestClient, clients: &[SocketIoTestClient], name: &str) -> BTreeSet<String> {
    sender.emit_and_await_ack("fence", json!(null)).await;
    let mut recipients = BTreeSet::new();
    for client in clients {
        client.expect_event("fence").await;
        match client.take_events(name).len() {
            0 => {}
            1 => _ = recipients.insert(client.sid.clone()),
            more => panic!("{} received {name} {more} times", client.sid),
        }
    }
    recipients
}

#[tokio::test(flavor = "multi_thread")]
async fn broadcasts_reach_all_nodes() {
    let cluster = ChildProcessCluster::start().await;
    let clients = cluster.connect_clients(10).await;
    for client in &clients {
        for name in ["broadcast", "volatile_broadcast"] {
            client.emit_and_await_ack(name, json!(null)).await;
            for other in &clients {
                let args = other.expect_event(name).await;
                assert_eq!(args, json!([format!("hello from {}", client.sid)]), "exactly what the handler emitted");
            }
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn largest_text_and_binary_data_reach_all_nodes() {
    let cluster = ChildProcessCluster::start().await;
    let clients = cluster.connect_clients(10).await;
    let blob = "x".repeat(999_900);
    assert_eq!(clients[0].emit_and_await_ack("emit_text", json!(blob)).await, json!([true]));
    for other in &clients {
        assert_eq!(other.expect_event("text").await, json!([{ "text": blob }]));
    }
    clients[0].emit_and_await_ack("emit_binary", json!(null)).await;
    for other in &clients {
        assert_eq!(other.expect_event("binary").await, json!([{ "_placeholder": true, "num": 0 }]));
        assert_eq!(other.newest_attachment().await, [1, 2, 3]);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn broadcasts_select_by_room_sender_and_node() {
    let cluster = ChildProcessCluster::start().await;
    let clients = cluster.connect_clients(10).await;
    let all = client_sids(&clients);
    let without = |left_out: &[&SocketIoTestClient]| {
        let left_out: BTreeSet<String> = left_out.iter().map(|client| client.sid.clone()).collect();
        all.difference(&left_out).cloned().collect::<BTreeSet<_>>()
    };
    let [a, b, c] = [&clients[0], &clients[1], &clients[2]];
    a.emit_and_await_ack("enter", json!("room_of_a_and_b")).await;
    b.emit_and_await_ack("enter", json!("room_of_a_and_b")).await;
    b.emit_and_await_ack("enter", json!("room_of_b")).await;
    let a_and_b = client_sids(&clients[..2]);
    let only_a = client_sids(&clients[..1]);
    let only_b = client_sids(&clients[1..2]);
    let recipients = async |sender: &SocketIoTestClient, event: &str, rooms: Value| {
        sender.emit_and_await_ack(event, rooms).await;
        event_recipients(sender, &clients, event).await
    };

    assert_eq!(recipients(a, "to_all_but_me", json!(null)).await, without(&[a]));
    assert_eq!(recipients(c, "to_room", json!(["room_of_a_and_b"])).await, a_and_b);
    let both_rooms = json!(["room_of_a_and_b", "room_of_b"]);
    assert_eq!(recipients(c, "to_room", both_rooms).await, a_and_b, "a client in both rooms gets it once");
    assert_eq!(recipients(a, "to_room", json!(["room_of_a_and_b"])).await, only_b, "`to` excludes the sender");
    assert_eq!(recipients(c, "to_room", json!([a.sid])).await, only_a, "a socket's own room");

    assert_eq!(recipients(a, "within_room", json!(["room_of_a_and_b"])).await, a_and_b, "`within` includes the sender");
    assert_eq!(recipients(c, "except_rooms", json!(["room_of_b"])).await, without(&[b]));
    assert_eq!(recipients(c, "except_rooms", json!([a.sid, b.sid])).await, without(&[a, b]));

    for client in &clients[..3] {
        let same_node =
            clients.iter().filter(|other| other.node == client.node).map(|other| other.sid.clone()).collect();
        assert_eq!(recipients(client, "local", json!(null)).await, same_node);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acks_come_back_from_all_nodes() {
    let cluster = ChildProcessCluster::start().await;
    let clients = cluster.connect_clients(10).await;
    let expected: BTreeSet<String> = clients.iter().map(|client| format!("ack from {}", client.sid)).collect();
    for client in &clients {
        let acks = client.emit_and_await_ack("broadcast_with_ack", json!(null)).await;
        assert_eq!(json_to_unique_strings(&acks[0]), expected);
    }
    let all: BTreeSet<String> = client_sids(&clients);
    assert_eq!(query(&clients[0], "who_acks", json!(null)).await, all, "acks carry the sids that clients know");

    // `acks_within` asks every client for an ack within this many ms, and returns each outcome by sid.
    clients[4].set_auto_ack(false);
    let began = Instant::now();
    let acks = clients[0].emit_and_await_ack("acks_within", json!(400)).await;
    assert!(began.elapsed() >= Duration::from_millis(400));
    assert_eq!(acks[0][&clients[4].sid], json!("ack timeout error"), "{acks}");
    let ok_count = acks[0].as_object().unwrap().values().filter(|ack| **ack == json!("ok")).count();
    assert_eq!(ok_count, 9, "the missing ack does not affect the others");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sockets_and_rooms_are_seen_and_moved_from_any_node() {
    let cluster = ChildProcessCluster::start().await;
    let clients = cluster.connect_clients(10).await;
    let initial_rooms: BTreeSet<String> =
        ["room1", "room2", "room4", "room5"].map(str::to_owned).into_iter().chain(client_sids(&clients)).collect();
    for client in &clients {
        let fetched = client.emit_and_await_ack("fetch_sockets", json!(null)).await;
        assert_eq!(json_to_unique_strings(&fetched[0]), client_sids(&clients), "public sids, and no Engine.IO id");
        assert_eq!(query(client, "rooms", json!(null)).await, initial_rooms);
    }

    let a = &clients[0];
    a.emit_and_await_ack("join_room", json!(null)).await;
    let joined: BTreeSet<String> = initial_rooms.iter().cloned().chain(["room7".to_owned()]).collect();
    for client in &clients {
        assert_eq!(query(client, "rooms", json!(null)).await, joined, "at once on all nodes");
        assert!(query(client, "own_rooms", json!(null)).await.contains("room7"));
    }
    a.emit_and_await_ack("leave_room", json!(null)).await;
    for client in &clients {
        assert!(!query(client, "rooms", json!(null)).await.contains("room4"));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_socket_operations_reach_only_their_target() {
    let cluster = ChildProcessCluster::start().await;
    let clients = cluster.connect_clients(10).await;
    // Each node acts on a socket of every node, including its own.
    for from in &clients[..3] {
        for to in &clients[3..6] {
            from.emit_and_await_ack("emit_from_remote_sock", json!(to.sid)).await;
            assert_eq!(to.expect_event("emit").await[0], json!(format!("hello from {}", from.sid)));
            let ack = from.emit_and_await_ack("emit_with_ack_from_remote_sock", json!(to.sid)).await;
            assert_eq!(ack, json!([format!("ack from {}", to.sid)]));
            from.emit_and_await_ack("join_room_from_remote_sock", json!(to.sid)).await;
            let room = format!("hello from {}", from.sid);
            assert!(query(from, "get_rooms_remote_sock", json!(to.sid)).await.contains(&room));
            from.emit_and_await_ack("leave_room_from_remote_sock", json!([to.sid, room])).await;
            assert!(!query(from, "get_rooms_remote_sock", json!(to.sid)).await.contains(&room));
        }
    }
    for client in &clients {
        assert!(client.take_events("emit").is_empty(), "no other client received it");
    }

    for to in &clients[3..6] {
        clients[0].emit_and_await_ack("disconnect_remote_sock", json!(to.sid)).await;
        to.wait_disconnected().await;
    }
    let rest: Vec<SocketIoTestClient> = clients.into_iter().filter(|client| !client.is_disconnected()).collect();
    assert_eq!(rest.len(), 7);
    let fetched = rest[0].emit_and_await_ack("fetch_sockets", json!(null)).await;
    assert_eq!(json_to_unique_strings(&fetched[0]), client_sids(&rest));
    rest[0].emit("disconnect_socket", json!(null)).await;
    for client in &rest {
        client.wait_disconnected().await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_socket_follows_its_client_across_nodes() {
    let cluster = ChildProcessCluster::start().await;
    let [holder, _, mut client] = cluster.connect_clients(3).await.try_into().ok().unwrap();
    holder.emit_and_await_ack("keep_remote_sock", json!(client.sid)).await;
    // A handler on node 0 now keeps a `RemoteSocket` for the client, which starts on node 2.
    for node in [2, 1, 0, 2] {
        if client.node != node {
            let auth = json!({ "pid": client.pid });
            let moved = SocketIoTestClient::connect_with_auth(cluster.client_addresses[node], node, &auth).await;
            assert_eq!(moved.sid, client.sid);
            client = moved;
            // A linearizable read makes sure that the handler's node has applied the move.
            let path = format!("/v1/sids/{}?consistency=linearizable", client.sid);
            let (head, _) = http::send_http_get(cluster.admin_addresses[0], &path).await.unwrap();
            assert!(head.contains(" 200 "));
        }
        holder.emit_and_await_ack("emit_to_kept_sock", json!(null)).await;
        assert_eq!(client.expect_event("kept").await[0], json!(format!("hello from {}", holder.sid)), "on node {node}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_consumer_is_cut_without_affecting_others() {
    let cluster = ChildProcessCluster::start().await;
    let clients = cluster.connect_clients(4).await;
    let [sender, slow, other, neighbour] = clients.try_into().ok().unwrap();
    sender.emit_and_await_ack("enter", json!("sender")).await;
    slow.set_reading_paused(true);
    const BUFFER_FILLING_EVENT_COUNT: usize = 500;
    for _ in 0..BUFFER_FILLING_EVENT_COUNT {
        sender.emit_and_await_ack("emit_text", json!("x".repeat(40 << 10))).await;
        for client in [&other, &neighbour] {
            client.expect_event("text").await;
        }
    }
    slow.set_reading_paused(false);
    slow.wait_disconnected().await;
    let received = slow.take_events("text").len();
    assert!(received < BUFFER_FILLING_EVENT_COUNT, "all {received} events were kept for it");
    assert_eq!(query(&sender, "fetch_sockets", json!(null)).await, client_sids(&[sender, other, neighbour]));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_node_does_not_block_the_others() {
    let mut cluster = ChildProcessCluster::start().await;
    let clients = cluster.connect_clients(9).await;
    let (survivors, doomed) = split_by_doomed_node(clients);
    let (acking, silent) = silence_all_but_first(&doomed);
    // Acks that a dead node still owes fail immediately, not after the 30 s timeout.
    let pending = survivors[0].emit_with_ack("acks_within", json!(30_000)).await;
    wait_for_ack_from(&survivors[0], acking).await;
    cluster.kill_node(DOOMED_NODE).await;
    let acks = pending.await.unwrap();
    for client in &survivors {
        assert_eq!(acks[0][&client.sid], json!("ok"), "{acks}");
    }
    assert_eq!(acks[0][&acking.sid], json!("ok"), "acks that had come are kept");
    for client in silent {
        assert!(acks[0][&client.sid].as_str().unwrap().contains("Closed"), "{acks}");
    }
    assert_surviving_nodes_work(&survivors).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_node_does_not_block_the_others() {
    let cluster = ChildProcessCluster::start().await;
    let clients = cluster.connect_clients(9).await;
    let (survivors, doomed) = split_by_doomed_node(clients);
    let (acking, silent) = silence_all_but_first(&doomed);
    let pending = survivors[0].emit_with_ack("acks_within", json!(30_000)).await;
    wait_for_ack_from(&survivors[0], acking).await;
    cluster.pause_node(DOOMED_NODE);
    let acks = pending.await.unwrap();
    assert_eq!(acks[0].as_object().unwrap().len(), 9, "{acks}");
    for client in silent {
        assert!(acks[0][&client.sid].as_str().unwrap().contains("Closed"), "{acks}");
    }
    assert_surviving_nodes_work(&survivors).await;
    cluster.stop().await;
}

fn split_by_doomed_node(clients: Vec<SocketIoTestClient>) -> (Vec<SocketIoTestClient>, Vec<SocketIoTestClient>) {
    clients.into_iter().partition(|client| client.node != DOOMED_NODE)
}

fn silence_all_but_first(clients: &[SocketIoTestClient]) -> (&SocketIoTestClient, &[SocketIoTestClient]) {
    let (acking, silent) = clients.split_first().unwrap();
    for client in silent {
        client.set_auto_ack(false);
    }
    (acking, silent)
}

/// Waits until `requester` has the ack of `responder`. By then, the responder's node has listed all acks that it owes.
async fn wait_for_ack_from(requester: &SocketIoTestClient, responder: &SocketIoTestClient) {
    while requester.expect_event("acked").await[0] != json!({ "by": responder.sid }) {}
}

async fn assert_surviving_nodes_work(survivors: &[SocketIoTestClient]) {
    let request = async |name: &str| survivors[0].emit_and_await_ack(name, json!(null)).await;
    assert_eq!(json_to_unique_strings(&request("fetch_sockets").await[0]), client_sids(survivors));
    assert_eq!(json_to_unique_strings(&request("broadcast_with_ack").await[0]).len(), survivors.len());
    request("rooms").await;
    request("join_room").await;
    request("leave_room").await;
    request("broadcast").await;
    for client in survivors {
        client.expect_event("broadcast").await;
        let rooms = query(client, "own_rooms", json!(null)).await;
        assert!(rooms.contains("room7") && !rooms.contains("room4"));
    }
}
