//! A minimal Socket.IO client for tests, with events, acks in both directions, and attachments.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
};

use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::{
    net::TcpStream,
    sync::{Notify, mpsc, oneshot, watch},
    time::timeout,
};
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, tungstenite::Message};
use tokio_util::task::AbortOnDropHandle;

use super::adapter_test_app::ADAPTER_NAMESPACE;
use crate::harness::{TEST_WAIT_TIMEOUT, http};

const EVENT: char = '2';
const ACK: char = '3';
const BINARY_EVENT: char = '5';

pub struct SocketIoTestClient {
    pub sid: String,
    /// The secret that resumes the session.
    pub pid: String,
    pub node: usize,
    shared: Arc<TestClientSharedState>,
    next_ack_id: AtomicU64,
    _task: AbortOnDropHandle<()>,
}

#[derive(Clone, Default)]
struct SessionIds {
    sid: String,
    pid: String,
}

struct TestClientSharedState {
    send_queue: mpsc::UnboundedSender<Message>,
    events: Mutex<Vec<(String, Value)>>,
    attachments: Mutex<Vec<Vec<u8>>>,
    pending_acks: Mutex<HashMap<u64, oneshot::Sender<Value>>>,
    auto_ack: AtomicBool,
    paused: watch::Sender<bool>,
    disconnected: AtomicBool,
    changed: Notify,
}

impl SocketIoTestClient {
    pub async fn connect(address: SocketAddr, node: usize) -> Self {
        Self::connect_with_auth(address, node, &json!({})).await
    }

    pub async fn connect_with_auth(address: SocketAddr, node: usize, auth: &Value) -> Self {
        http::connect_with_retry(async || Self::try_to_connect(address, node, auth).await).await
    }

    async fn try_to_connect(address: SocketAddr, node: usize, auth: &Value) -> Option<Self> {
        let url = format!("ws://{address}/socket.io/?EIO=4&transport=websocket");
        let (ws, _) = tokio_tungstenite::connect_async(url).await.ok()?;
        let (send_queue, outgoing) = mpsc::unbounded_channel();
        let shared = Arc::new(TestClientSharedState {
            send_queue,
            events: Mutex::default(),
            attachments: Mutex::default(),
            pending_acks: Mutex::default(),
            auto_ack: true.into(),
            paused: watch::Sender::new(false),
            disconnected: false.into(),
            changed: Notify::new(),
        });

        let (ready_sender, ready) = oneshot::channel();
        let task = tokio::spawn(shared.clone().run_connection(ws, outgoing, ready_sender));

        shared.send_queue.send(Message::text(format!("40{ADAPTER_NAMESPACE},{auth}"))).ok()?;
        let SessionIds { sid, pid } = ready.await.ok()?;
        Some(Self { sid, pid, node, shared, next_ack_id: AtomicU64::new(0), _task: AbortOnDropHandle::new(task) })
    }

    pub fn set_auto_ack(&self, auto_ack: bool) {
        self.shared.auto_ack.store(auto_ack, SeqCst);
    }

    pub fn set_reading_paused(&self, paused: bool) {
        self.shared.paused.send_replace(paused);
    }

    pub async fn emit(&self, name: &str, arg: Value) {
        self.shared.send_queue.send(Message::text(format!("42{ADAPTER_NAMESPACE},{}", json!([name, arg])))).unwrap();
    }

    /// Emits an event, and returns a receiver for the arguments of its ack.
    pub async fn emit_with_ack(&self, name: &str, arg: Value) -> oneshot::Receiver<Value> {
        let id = self.next_ack_id.fetch_add(1, SeqCst);
        let (sender, receiver) = oneshot::channel();
        self.shared.pending_acks.lock().unwrap().insert(id, sender);
        self.shared
            .send_queue
            .send(Message::text(format!("42{ADAPTER_NAMESPACE},{id}{}", json!([name, arg]))))
            .unwrap();
        receiver
    }

    pub async fn emit_and_await_ack(&self, name: &str, arg: Value) -> Value {
        let receiver = self.emit_with_ack(name, arg).await;
        timeout(TEST_WAIT_TIMEOUT, receiver).await.unwrap_or_else(|_| panic!("{name} was not acknowledged")).unwrap()
    }

    /// Waits for the next event of this name and returns its arguments.
    pub async fn expect_event(&self, name: &str) -> Value {
        self.wait_for(name, || {
            let mut events = self.shared.events.lock().unwrap();
            let index = events.iter().position(|(event, _)| event == name)?;
            let (_, args) = events.remove(index);
            Some(args)
        })
        .await
    }

    /// Takes the attachment that arrived last, waiting for one if there is none.
    pub async fn newest_attachment(&self) -> Vec<u8> {
        self.wait_for("an attachment", || self.shared.attachments.lock().unwrap().pop()).await
    }

    pub async fn wait_disconnected(&self) {
        self.wait_for("disconnected", || self.is_disconnected().then_some(())).await;
    }

    pub fn is_disconnected(&self) -> bool {
        self.shared.disconnected.load(SeqCst)
    }

    pub fn take_events(&self, name: &str) -> Vec<Value> {
        let mut events = self.shared.events.lock().unwrap();
        let (taken, rest) = std::mem::take(&mut *events).into_iter().partition(|(event, _)| event == name);
        *events = rest;
        taken.into_iter().map(|(_, args)| args).collect()
    }

    async fn wait_for<T>(&self, what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
        let waits = async {
            loop {
                let changed = self.shared.changed.notified();
                let mut changed = std::pin::pin!(changed);
                changed.as_mut().enable();
                if let Some(value) = poll() {
                    return value;
                }
                changed.await;
            }
        };
        timeout(TEST_WAIT_TIMEOUT, waits).await.unwrap_or_else(|_| panic!("{}: {what} did not come", self.sid))
    }
}

impl TestClientSharedState {
    /// Writes and reads messages until the connection ends. Reports the session's ids once `ready` has arrived.
    async fn run_connection(
        self: Arc<Self>,
        ws: WebSocketStream<MaybeTlsStream<TcpStream>>,
        mut outgoing: mpsc::UnboundedReceiver<Message>,
        ready_sender: oneshot::Sender<SessionIds>,
    ) {
        let (mut sink, mut stream) = ws.split();
        let mut ready_sender = Some(ready_sender);
        let mut ids = SessionIds::default();
        loop {
            tokio::select! {
                Some(message) = outgoing.recv() => if sink.send(message).await.is_err() { break },
                message = self.next_message(&mut stream) => match message {
                    Some(Ok(Message::Text(text))) => {
                        if let Some(assigned) = parse_connect_reply(&text) {
                            ids = assigned;
                        }
                        self.handle_packet(&text, &ids.sid);
                        let is_ready_event = text.contains("[\"ready\"");
                        if is_ready_event && let Some(sender) = ready_sender.take() {
                            sender.send(ids.clone()).ok();
                        }
                    }
                    Some(Ok(Message::Binary(bytes))) => {
                        self.attachments.lock().unwrap().push(bytes.to_vec());
                        self.changed.notify_waiters();
                    }
                    Some(Ok(_)) => {}
                    Some(Err(_)) | None => break,
                },
            }
        }
        self.disconnected.store(true, SeqCst);
        self.changed.notify_waiters();
    }

    async fn next_message<S: futures_util::Stream + Unpin>(&self, stream: &mut S) -> Option<S::Item> {
        self.paused.subscribe().wait_for(|paused| !paused).await.ok()?;
        stream.next().await
    }

    fn handle_packet(&self, text: &str, own_sid: &str) {
        let is_ping = text == "2";
        let is_disconnect = text == format!("41{ADAPTER_NAMESPACE},");
        if is_ping {
            let pong = Message::text("3");
            self.send_queue.send(pong).ok();
        } else if is_disconnect {
            self.disconnected.store(true, SeqCst);
        } else if let Some(Packet { kind, ack_id, args }) = parse_socketio_packet(text) {
            match kind {
                EVENT | BINARY_EVENT => self.handle_event(ack_id, args, own_sid),
                ACK => {
                    let waiting = ack_id.and_then(|id| self.pending_acks.lock().unwrap().remove(&id));
                    if let Some(waiting) = waiting {
                        waiting.send(args.into()).ok();
                    }
                }
                _ => {}
            }
        }
        self.changed.notify_waiters();
    }

    fn handle_event(&self, ack_id: Option<u64>, mut args: Vec<Value>, own_sid: &str) {
        let name = args.remove(0).as_str().unwrap().to_owned();
        self.events.lock().unwrap().push((name, args.into()));
        if let Some(id) = ack_id
            && self.auto_ack.load(SeqCst)
        {
            self.send_queue
                .send(Message::text(format!("43{ADAPTER_NAMESPACE},{id}{}", json!([format!("ack from {own_sid}")]))))
                .ok();
        }
    }
}

fn parse_connect_reply(text: &str) -> Option<SessionIds> {
    let reply: Value = serde_json::from_str(text.strip_prefix(&format!("40{ADAPTER_NAMESPACE},"))?).unwrap();
    let field = |name: &str| reply[name].as_str().unwrap().to_owned();
    Some(SessionIds { sid: field("sid"), pid: field("pid") })
}

struct Packet {
    kind: char,
    ack_id: Option<u64>,
    args: Vec<Value>,
}

/// Parses a packet of the test namespace, such as `42/adapter,7["name",1]`.
fn parse_socketio_packet(text: &str) -> Option<Packet> {
    let packet = text.strip_prefix('4')?;
    let kind = packet.chars().next()?;
    let (_, rest) = packet[1..].split_once(&format!("{ADAPTER_NAMESPACE},"))?;
    let ack_id_len = rest.bytes().take_while(u8::is_ascii_digit).count();
    let (ack_id, args) = rest.split_at(ack_id_len);
    Some(Packet { kind, ack_id: ack_id.parse().ok(), args: serde_json::from_str(args).ok()? })
}
