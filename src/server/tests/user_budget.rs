//! Tests that one user cannot exhaust a node with any event, because `chat::budget` limits what each user stores and
//! reads. The payloads are built from the examples in the table of client events, so new events are covered too.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use futures_util::{FutureExt, SinkExt, StreamExt, future::join_all};
use moim_raft::{
    command::{Command, EMOJI_BYTES_MAX, MID_CHARS_MAX, NAME_BYTES_MAX, Namespace, Room, User},
    level,
};
use serde_json::{Value, json};
use tokio::{net::TcpStream, sync::Notify, time::timeout};
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, tungstenite::Message};

use crate::{
    auth::{TokenKey, token},
    chat::Chat,
    config::{Ability, Auth, Config},
    protocol::EventKind,
    server::TestCluster,
};

const SECRET: &str = "a secret of more than thirty-two bytes";
const RELAYED_EVENT: &str = "cursor";
const STORAGE_BUDGET_BYTES: usize = 32 << 10;
const TEXT_BYTES: usize = 4 << 10;
const JSON_QUOTES_BYTES: usize = 2;
const HISTORY_SIZE: usize = 20;
const TABS: usize = 4;
const EVENTS_PER_BURST: usize = 60;
/// An ack up to this size may just be echoing its request, so it need not be charged as a read.
const SMALL_ACK_BYTES: usize = 1024;
const TIMEOUT: Duration = Duration::from_secs(60);
const SECONDS_PER_HOUR: usize = 3600;

struct Nodes {
    cluster: TestCluster,
    /// The first node's chat.
    chat: Chat,
    _keys: tempfile::NamedTempFile,
}

impl Nodes {
    async fn start(count: usize) -> Self {
        let keys = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&keys, SECRET).unwrap();
        let can = Ability::ALL.to_vec();
        let relay = vec![RELAYED_EVENT.to_owned()];
        let mut config =
            Config { auth: Some(Auth::Jwt), user_info: Some("info".to_owned()), can, relay, ..Config::default() };
        config.jwt.keys = vec![keys.path().display().to_string()];
        config.rights.rooms = vec!["*".to_owned()];
        config.limits.history_per_user = STORAGE_BUDGET_BYTES;
        config.limits.text = TEXT_BYTES;
        config.history.size = HISTORY_SIZE as _;
        // The clients never send pongs, and read only while waiting for an ack.
        config.ping.interval = Duration::from_secs(86_400);
        config.ping.timeout = Duration::from_secs(86_400);
        config.limits.queue_bytes = 64 << 20;
        let cluster = TestCluster::start_with(config, count, |server| server).await.unwrap();
        let chat = cluster.cluster(0).wait_for_chat().await.unwrap();
        let is_set_up = || {
            chat.store.cluster_supports(level::KNOWN.max)
                && chat.store.read(|state| state.limits().history_size == HISTORY_SIZE as u64)
        };
        let set_up = async {
            while !is_set_up() {
                _ = chat.store.linearizable().await;
            }
        };
        timeout(TIMEOUT, set_up).await.unwrap();
        Self { cluster, chat, _keys: keys }
    }

    async fn connect(&self, node: usize, user: &str) -> Tab {
        let url = format!("ws://{}/socket.io/?EIO=4&transport=websocket", self.cluster.addresses(node).client);
        let disable_nagle = true;
        let (websocket, _) = tokio_tungstenite::connect_async_with_config(url, None, disable_nagle).await.unwrap();
        let mut tab = Tab { websocket };
        tab.websocket.send(Message::text(format!("40{}", json!({ "token": token_of(user, "") })))).await.unwrap();
        tab.next_packet("42[\"ready\"").await;
        tab
    }

    /// The total size of all rows, measured independently of the meter under test.
    async fn state_bytes(&self) -> usize {
        self.chat.marks.flush(&self.chat.store).await;
        self.chat.store.read(|state| state.pairs().map(|(key, value)| key.len() + value.len()).sum())
    }
}

/// A raw Socket.IO client. Packets starting with `40` are CONNECTs, `42` events and `43` acks. Its ack id is always 1.
struct Tab {
    websocket: WebSocketStream<MaybeTlsStream<TcpStream>>,
}

impl Tab {
    /// Skips packets until one has this prefix, and returns the rest of it.
    async fn next_packet(&mut self, prefix: &str) -> String {
        loop {
            let packet = timeout(TIMEOUT, self.websocket.next()).await.unwrap().unwrap().unwrap();
            if let Some(rest) = packet.to_text().unwrap().strip_prefix(prefix) {
                return rest.to_owned();
            }
        }
    }

    async fn emit(&mut self, event: &str, payload: Value) {
        self.websocket.send(Message::text(format!("421{}", json!([event, payload])))).await.unwrap();
    }

    async fn next_ack(&mut self) -> String {
        self.next_packet("431").await
    }

    async fn next_ack_body(&mut self) -> Value {
        serde_json::from_str::<Value>(&self.next_ack().await).unwrap()[0].take()
    }

    async fn request(&mut self, event: &str, payload: Value) -> Value {
        self.emit(event, payload).await;
        self.next_ack_body().await
    }

    async fn request_ok(&mut self, event: &str, payload: Value) -> Value {
        let ack = self.request(event, payload).await;
        assert_eq!(ack["ok"], true, "{event}: {ack}");
        ack
    }

    async fn assert_rate_limited(&mut self, event: &str, payload: Value) {
        let ack = self.request(event, payload).await;
        assert_eq!(ack["error"]["code"], "rate_limited", "{event}: {ack}");
    }
}

fn token_of(user: &str, info: &str) -> String {
    let claims = json!({ "sub": user, "exp": 4_000_000_000_u64, "info": { "about": info } });
    token::create(&TokenKey::secret(SECRET.as_bytes()).unwrap(), &claims).unwrap()
}

fn padded(prefix: impl ToString, bytes: usize) -> String {
    prefix.to_string() + &"x".repeat(bytes - prefix.to_string().len())
}

fn longest_text(prefix: usize) -> String {
    padded(prefix, TEXT_BYTES - JSON_QUOTES_BYTES)
}

/// Converts an event's example from JavaScript to JSON. A bare string stands for a room.
fn example_of(kind: EventKind) -> Value {
    let quote_key = |word: &str| word.strip_suffix(':').map_or(word.to_owned(), |key| format!("\"{key}\":"));
    let example = kind.spec().example.split(' ').map(quote_key).collect::<Vec<_>>().join(" ");
    if example.is_empty() {
        json!({})
    } else if example.starts_with('"') {
        json!({ "room": "" })
    } else {
        serde_json::from_str(&example).unwrap_or_else(|why| panic!("the example of {kind:?}: {why}"))
    }
}

struct Flooder {
    kind: EventKind,
    user: String,
    /// A room filled with the user's one-character messages.
    room: String,
    message_ids: Vec<Value>,
    sent: Cell<usize>,
}

impl Flooder {
    /// Connects a new user, and gives it rooms, messages and a direct conversation for its events to refer to.
    async fn prepare(nodes: &Nodes, kind: EventKind) -> (Self, Vec<Tab>) {
        let [user, room] = ["user", "room"].map(|what| padded(format!("{what} {kind:?}"), NAME_BYTES_MAX));
        let mut tabs = join_all((0..TABS).map(|_| nodes.connect(0, &user))).await;
        let tab = &mut tabs[0];
        let mut message_ids = Vec::new();
        tab.request_ok("join", json!(room)).await;
        tab.request_ok("join", json!("hall")).await;
        tab.request_ok("message", json!({ "to": "partner", "text": longest_text(0) })).await;
        for _ in 0..HISTORY_SIZE {
            tab.emit("message", json!({ "room": room, "text": "x" })).await;
        }
        for _ in 0..HISTORY_SIZE {
            message_ids.push(tab.next_ack_body().await["id"].take());
        }
        (Self { kind, user, room, message_ids, sent: Cell::new(0) }, tabs)
    }

    /// Sends the example with every field at its maximum size, alternating between existing and new rooms and users.
    async fn emit_expensive(&self, tab: &mut Tab) {
        let n = self.sent.replace(self.sent.get() + 1);
        let new_name = padded(format!("{:?} {n}", self.kind), NAME_BYTES_MAX);
        let mut payload = example_of(self.kind);
        let refers_to_message = payload.get("id").is_some();
        for (field, value) in payload.as_object_mut().unwrap() {
            *value = match field.as_str() {
                "room" if refers_to_message => json!(self.room),
                "room" => json!([&self.room, "hall", &new_name][n % 3]),
                "to" => json!(["partner", &new_name][n % 2]),
                "id" => self.message_ids[n % HISTORY_SIZE].clone(),
                "text" => json!(longest_text(n)),
                "emoji" => json!(padded(n, EMOJI_BYTES_MAX)),
                "limit" => json!(1000),
                "token" => json!(token_of(&self.user, &padded(n, 900))),
                _ if value.is_string() => json!(new_name),
                _ => continue,
            };
        }
        // Add costly options that no example has. A message would store unknown options, so it gets only a `mid`.
        let is_message = payload.get("text").is_some();
        if is_message {
            payload["mid"] = json!(padded(n, MID_CHARS_MAX));
        } else {
            payload["details"] = json!(true);
            payload["nodes"] = json!(true);
        }
        let name = if self.kind == EventKind::Relayed { RELAYED_EVENT } else { self.kind.spec().name };
        tab.emit(name, payload).await;
    }

    /// Sends bursts on all tabs until the bystander has been served during the flood. Returns the acks.
    async fn flood(&self, tabs: &mut [Tab], bystander: &mut Tab) -> Vec<String> {
        let has_begun = Notify::new();
        let is_served = Cell::new(false);
        let floods = join_all(tabs.iter_mut().map(async |tab| {
            let mut acks = Vec::new();
            while !is_served.get() {
                for _ in 0..EVENTS_PER_BURST {
                    self.emit_expensive(tab).await;
                }
                has_begun.notify_one();
                for _ in 0..EVENTS_PER_BURST {
                    acks.push(tab.next_ack().await);
                }
            }
            acks
        }));
        let served = async {
            has_begun.notified().await;
            write_and_read(bystander).await;
            is_served.set(true);
        };
        let (acks_by_tab, ()) = tokio::join!(floods, served);
        acks_by_tab.concat()
    }
}

async fn write_and_read(bystander: &mut Tab) {
    bystander.request_ok("message", json!({ "room": "corner", "text": "hello" })).await;
    bystander.request_ok("history", json!({ "room": "corner" })).await;
}

/// Fills the room `hall` with members, messages and read marks, so that reading it is expensive.
async fn fill_hall(nodes: &Nodes) {
    for n in 0..HISTORY_SIZE {
        let mut member = nodes.connect(0, &padded(n, NAME_BYTES_MAX)).await;
        member.request_ok("join", json!("hall")).await;
        let sent = member.request_ok("message", json!({ "room": "hall", "text": longest_text(n) })).await;
        member.request_ok("read", json!({ "room": "hall", "id": sent["id"] })).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_event_lets_one_user_use_up_a_node() {
    let nodes = Nodes::start(1).await;
    fill_hall(&nodes).await;
    let mut bystander = nodes.connect(0, "bystander").await;
    bystander.request_ok("join", json!("corner")).await;

    for &kind in EventKind::ALL {
        let (flooder, mut tabs) = Flooder::prepare(&nodes, kind).await;
        let budget = nodes.chat.budget_of(&User::new(&flooder.user).unwrap());
        let began = Instant::now();
        let size_before = nodes.state_bytes().await;
        let read_before = budget.read_total();

        let acks = flooder.flood(&mut tabs, &mut bystander).await;
        assert!(acks.iter().any(|ack| ack.contains("\"ok\":true")), "{kind:?} is always refused: {}", acks[0]);

        // A user can overshoot the budget by an eighth plus one command, but `prepare` already spent more than that.
        let growth = nodes.state_bytes().await.saturating_sub(size_before);
        let refilled = STORAGE_BUDGET_BYTES * began.elapsed().as_secs() as usize / SECONDS_PER_HOUR;
        assert!(growth <= STORAGE_BUDGET_BYTES + refilled, "{kind:?} has stored {growth} bytes");

        let received: usize = acks.iter().map(|ack| ack.len().saturating_sub(SMALL_ACK_BYTES)).sum();
        let charged = budget.read_total() - read_before;
        assert!(charged >= received as u64, "{kind:?} has read {received} bytes, and was charged {charged}");

        // After a charge that takes minutes to pay off, the user's next event waits while the bystander's overtake it.
        budget.charge_read(16 << 30, Instant::now());
        flooder.emit_expensive(&mut tabs[0]).await;
        write_and_read(&mut bystander).await;
        assert_eq!(tabs[0].next_ack().now_or_never(), None, "{kind:?} is not delayed");
    }
}

/// Joins rooms until the user's budget is spent, and then leaves them. Leaving stores rows too, which spends the extra
/// eighth by which some commands may exceed the budget.
async fn exhaust_budget(tab: &mut Tab) {
    let mut rooms = Vec::new();
    loop {
        let room = json!(padded(rooms.len(), NAME_BYTES_MAX));
        if tab.request("join", room.clone()).await["ok"] == false {
            break;
        }
        rooms.push(room);
        assert!(rooms.len() < 100, "joins are not charged");
    }
    for room in rooms {
        tab.request_ok("leave", room).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exhausted_budget_holds_on_another_node_and_allows_undoing() {
    let nodes = Nodes::start(2).await;
    let mut on_first_node = nodes.connect(0, "eve").await;
    on_first_node.request_ok("join", json!("home")).await;
    let id = on_first_node.request_ok("message", json!({ "room": "home", "text": "x" })).await["id"].take();
    on_first_node.request_ok("block", json!({ "user": "ada" })).await;
    exhaust_budget(&mut on_first_node).await;

    // Only requests that would store something new are refused.
    let mut on_second_node = nodes.connect(1, "eve").await;
    on_second_node.assert_rate_limited("join", json!("new")).await;
    on_second_node.request_ok("join", json!("home")).await;
    on_second_node.assert_rate_limited("leave", json!({ "room": "home", "only": "session" })).await;
    on_second_node.request_ok("history", json!({ "room": "home" })).await;

    // Eve can still undo what she did.
    on_second_node.request_ok("delete", json!({ "room": "home", "id": id })).await;
    on_second_node.request_ok("block", json!({ "user": "ada", "remove": true })).await;
    on_second_node.request_ok("leave", json!("home")).await;

    let mut other_user = nodes.connect(1, "ada").await;
    other_user.request_ok("join", json!("new")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connect_is_charged_for_the_rooms_of_its_user() {
    let nodes = Nodes::start(1).await;
    let user = User::new("eve").unwrap();
    let free_rooms = 32;
    let charged_rooms = 100;
    let grants = (0..free_rooms + charged_rooms).map(|n: u64| {
        let ns = Namespace::new("/").unwrap();
        let room = Room::new(n.to_string()).unwrap();
        nodes.chat.store.propose_and_wait(Command::Grant { ns, user: user.clone(), room })
    });
    assert!(join_all(grants).await.iter().all(Result::is_ok));
    let budget = nodes.chat.budget_of(&user);
    nodes.connect(0, "eve").await;
    assert!(budget.read_total() >= charged_rooms * 2048, "each room beyond the free ones costs 2 KiB");
}
