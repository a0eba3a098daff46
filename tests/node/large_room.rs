//! Tests that the cost of a join is bounded by the limits, even in a room with 20,000 members.
//!
//! The members are written directly to a store. A node then starts on that directory, and clients connect to it.

use std::{
    collections::BTreeSet,
    net::{SocketAddr, TcpListener},
    path::Path,
    time::Duration,
};

use futures_util::{SinkExt, StreamExt};
use moim_raft::{
    Feeds, Play, Secret, Store, Ticket,
    command::{Command, Effect, Limits, Namespace, NodeInfo, Reply, Room, SessionEpoch, Sid, User},
};
use serde_json::{Value, json};
use tokio::{
    net::TcpStream,
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async, tungstenite::Message};

use crate::harness::{
    TEST_WAIT_TIMEOUT, http,
    in_process_node::{self, InProcessNode},
    ports,
};

const LARGE_ROOM_MEMBER_COUNT: usize = 20_000;
const JOIN_ACK_MEMBERS_MAX: usize = 100;
const USERS_PAGE_SIZE: usize = 1000;
const DISCONNECT_PACKET: &str = "41";
/// How many members' commands are in flight at once.
const JOIN_BATCH_SIZE: usize = 100;

fn nth_room_member(n: usize) -> User {
    User::new(format!("member-{n:05}")).unwrap()
}

fn nth_sid_and_pid(n: usize) -> (Sid, [u8; 32]) {
    let mut pid = [0; 32];
    pid[..8].copy_from_slice(&(n as u64).to_be_bytes());
    (Sid::parse(&format!("{n:_>16}")).unwrap(), pid)
}

/// Opens a store at the newest level. The returned task resolves tickets, as a node's player would.
async fn open_store(data: &Path, port: TcpListener) -> (Store, tokio::task::JoinHandle<()>) {
    port.set_nonblocking(true).unwrap();
    let peer = port.local_addr().unwrap().to_string();
    let config = moim_raft::StoreConfig {
        data: data.to_owned(),
        info: NodeInfo { levels: moim_raft::level::KNOWN, name: "one".to_owned(), peer, ..NodeInfo::default() },
        join: Vec::new(),
        expect: 1,
        secret: Secret::default(),
        certificates: Default::default(),
        limits: Limits::default(),
        node_timeout: Duration::from_secs(5),
        replace_after: Duration::from_secs(60),
        session_ttl: Duration::from_secs(600),
        presence_grace: Duration::from_secs(600),
        heartbeat: Duration::from_millis(50),
        election: Duration::from_millis(250),
        snapshot_every: 1_000_000,
        disk: Default::default(),
    };
    let (store, Feeds { mut plays, .. }) = Box::pin(Store::open(config, port.try_into().unwrap())).await.unwrap();

    let player = tokio::spawn(async move {
        while let Some(play) = plays.recv().await {
            let Play::Commands(commands) = play else { continue };
            commands.into_iter().for_each(|(applied, ticket)| ticket.resolve(Ok(&applied)));
        }
    });
    let mut started = store.started();
    timeout(TEST_WAIT_TIMEOUT, started.wait_for(|started| *started)).await.unwrap().unwrap();
    let at_level = async {
        while store.status().level != Some(moim_raft::level::KNOWN.max) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, at_level).await.unwrap();
    (store, player)
}

async fn fill_room_with_members(data: &Path, port: TcpListener) -> Vec<Vec<Effect>> {
    let (store, player) = open_store(data, port).await;
    let ns = Namespace::new("/").unwrap();
    let room = Room::new("large").unwrap();
    let mut effects = Vec::new();
    for first in (0..LARGE_ROOM_MEMBER_COUNT).step_by(JOIN_BATCH_SIZE) {
        let (sender, mut outcomes) = mpsc::unbounded_channel();
        for n in first..first + JOIN_BATCH_SIZE {
            let (sid, pid) = nth_sid_and_pid(n);
            let open = Command::Open { sid: sid.clone(), ns: ns.clone(), user: nth_room_member(n), guest: false, pid };
            store.propose(open, Ticket::fire_and_forget());
            let sender = sender.clone();
            let joined = Ticket::new(move |outcome| sender.send(outcome.cloned()).unwrap());
            store.propose(Command::Join { by: SessionEpoch { sid, generation: 1 }, room: room.clone() }, joined);
        }
        drop(sender);
        while let Some(applied) = timeout(TEST_WAIT_TIMEOUT, outcomes.recv()).await.expect("in time") {
            let applied = applied.expect("it is the only node");
            effects.push(applied.effects);
            assert_eq!(applied.reply, Reply::Joined { count: effects.len() as u64 });
        }
    }
    store.close().await.unwrap();
    player.await.unwrap();
    effects
}

struct ChatTestClient {
    ws: WebSocketStream<MaybeTlsStream<TcpStream>>,
    last_ack_id: u64,
    events: Vec<Value>,
}

impl ChatTestClient {
    async fn connect(address: SocketAddr, user: &str) -> Self {
        http::connect_with_retry(async || Self::try_to_connect(address, user).await).await
    }

    async fn try_to_connect(address: SocketAddr, user: &str) -> Option<Self> {
        let (ws, _) = connect_async(websocket_url(address)).await.unwrap();
        let mut client = Self { ws, last_ack_id: 0, events: Vec::new() };
        client.send(format!("40{}", json!({ "user": user }))).await;
        while !client.events.iter().any(|event| event[0] == "ready") {
            client.next_packet().await?;
        }
        Some(client)
    }

    async fn send(&mut self, packet: String) {
        self.ws.send(Message::text(packet)).await.unwrap();
    }

    /// Returns the next packet, or `None` if the connection was closed. Answers pings and records events.
    async fn next_packet(&mut self) -> Option<String> {
        let Some(Ok(Message::Text(packet))) = timeout(TEST_WAIT_TIMEOUT, self.ws.next()).await.expect("in time") else {
            return None;
        };
        if packet == "2" {
            self.send("3".to_owned()).await;
        }
        if let Some(event) = packet.strip_prefix("42") {
            self.events.push(serde_json::from_str(event).unwrap());
        }
        Some(packet.to_string())
    }

    /// Sends a request, and returns its ack and the ack's size in bytes.
    async fn request(&mut self, event: &str, payload: Value) -> (Value, usize) {
        self.last_ack_id += 1;
        let ack_id = self.last_ack_id;
        self.send(format!("42{ack_id}{}", json!([event, payload]))).await;
        loop {
            let packet = self.next_packet().await.expect("open");
            if let Some(ack) = packet.strip_prefix(&format!("43{ack_id}")) {
                let mut ack: Value = serde_json::from_str(ack).unwrap();
                assert_eq!(ack[0]["ok"], json!(true), "{ack}");
                return (ack[0].take(), packet.len());
            }
        }
    }

    fn events_named(&self, names: &[&str]) -> Vec<&Value> {
        self.events.iter().filter(|event| names.iter().any(|name| event[0] == *name)).collect()
    }
}

/// Up to the presence limit, a join is announced to the room (`Entry`). Beyond it, only the user is told (`User`).
/// One join also turns off read receipts, which large rooms do not have.
fn assert_join_effects_are_bounded(effects_per_join: &[Vec<Effect>]) {
    let presence_limit = Limits::default().presence_limit;
    let first_without_receipts = moim_raft::access::RECEIPT_MEMBERS_MAX + 1;
    for (members, effects) in (1..).zip(effects_per_join) {
        match effects.as_slice() {
            [Effect::Member { .. }, Effect::Entry { .. }, Effect::ReceiptsSwitched { .. }]
                if members == first_without_receipts => {}
            [Effect::Member { .. }, Effect::Entry { .. }] if members <= presence_limit => {}
            [Effect::Member { .. }, Effect::User { .. }] if members > presence_limit => {}
            _ => panic!("member number {members}: {effects:?}"),
        }
    }
}

async fn fetch_members_and_count_pages(client: &mut ChatTestClient) -> (BTreeSet<String>, usize) {
    let mut members = BTreeSet::new();
    let mut query = json!({ "room": "large", "limit": USERS_PAGE_SIZE });
    let mut pages = 0;
    loop {
        let (mut page, bytes) = client.request("users", query.clone()).await;
        assert!(bytes < USERS_PAGE_SIZE * 50, "a page takes under 50 bytes per member, but has {bytes} bytes");
        pages += 1;
        members.extend(page["users"].as_array().unwrap().iter().map(|row| row["user"].as_str().unwrap().to_owned()));
        if page["next"].is_null() {
            return (members, pages);
        }
        query["after"] = page["next"].take();
    }
}

fn assert_join_ack_is_bounded(ack: &Value, bytes: usize) {
    let first_members: Vec<String> =
        (0..JOIN_ACK_MEMBERS_MAX - 1).map(|n| nth_room_member(n).as_str().to_owned()).collect();
    let listed: Vec<&str> = ack["users"].as_array().unwrap().iter().map(|user| user.as_str().unwrap()).collect();
    assert_eq!(listed.len(), JOIN_ACK_MEMBERS_MAX);
    assert_eq!(listed[0], "joiner", "the joiner is listed ahead of the stored members");
    assert_eq!(listed[1..], first_members);
    assert!(bytes < JOIN_ACK_MEMBERS_MAX * 20 + 200, "an ack takes about 20 bytes per name, but has {bytes} bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn join_cost_is_bounded_in_a_room_of_20_000() {
    let data = tempfile::tempdir().unwrap();
    let [client, admin, peer] = ports::reserve_addresses(3).try_into().expect("three");
    let directory = data.path().join("data");
    let effects_per_join = fill_room_with_members(&directory, TcpListener::bind(peer).unwrap()).await;
    assert_eq!(effects_per_join.len(), LARGE_ROOM_MEMBER_COUNT);
    assert_join_effects_are_bounded(&effects_per_join);

    let mut running =
        InProcessNode::start(in_process_node::single_node_config("one", directory, [client, admin, peer]));
    http::wait_for_node_ready(admin).await;

    let mut watcher = ChatTestClient::connect(client, "watcher").await;
    watcher.request("join", json!("large")).await;
    let mut joiner = ChatTestClient::connect(client, "joiner").await;
    let (ack, bytes) = joiner.request("join", json!("large")).await;
    let member_count = LARGE_ROOM_MEMBER_COUNT + 2;
    assert_eq!(ack["count"], json!(member_count), "the watcher and the joiner count too");
    assert_join_ack_is_bounded(&ack, bytes);

    // A member comes online, and two go offline. The watcher must be told none of this, nor of the join above.
    let mut member = ChatTestClient::connect(client, "member-19999").await;
    assert_eq!(member.events[0][1]["rooms"], json!(["large"]), "the first event, `ready`, lists the room");
    member.send(DISCONNECT_PACKET.to_owned()).await;
    joiner.send(DISCONNECT_PACKET.to_owned()).await;

    let (members, pages) = fetch_members_and_count_pages(&mut watcher).await;
    assert_eq!(members.len(), member_count, "each member is listed");
    assert_eq!(pages, member_count.div_ceil(USERS_PAGE_SIZE));

    // Acks and events share one order, so after this ack the watcher has received all earlier events.
    watcher.request("message", json!({ "room": "large", "text": "mark" })).await;
    let received = watcher.events_named(&["joined", "left", "online", "offline"]);
    let is_own_join = |event: &Value| event[0] == "joined" && event[1]["user"] == "watcher";
    assert!(matches!(received[..], [event] if is_own_join(event)), "{received:?}");

    running.request_stop();
    running.exit_result(TEST_WAIT_TIMEOUT).await.unwrap();
}

fn websocket_url(address: SocketAddr) -> String {
    format!("ws://{address}/socket.io/?EIO=4&transport=websocket")
}
