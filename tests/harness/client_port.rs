//! A client port for tests, with real sockets and socketioxide but no store, and helpers that exchange raw packets with
//! it.
//!
//! Engine.IO's packets are `0` open, `1` close, `2` ping, `3` pong, `5` upgrade and `6` noop. Socket.IO's are `40`
//! CONNECT, `41` DISCONNECT, `42` EVENT, `43` ACK and `44` CONNECT_ERROR. `\x1e` separates packets in an HTTP body.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use axum::Router;
use futures_util::{SinkExt, StreamExt};
use moim::{
    client::{
        AdmissionGate, BalancerProbes, ClientPortLimits, ConnectionSources, Proxy, Transports, serve_client_port,
    },
    socketio::{EncodedEvent, Hub, SocketIo, SocketRef, SocketSink, service},
    workarounds::connect_reply,
};
use socketioxide::handler::ConnectHandler;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    task::JoinHandle,
    time::timeout,
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{self, Message},
};
use tokio_util::sync::CancellationToken;

pub use super::TEST_WAIT_TIMEOUT;

pub const UNKNOWN_SID_BODY: &str = r#"{"code":1,"message":"Session ID unknown"}"#;
pub const TEST_NODE_ID: u64 = 0xab;

/// Settings for clients that send no pongs: the ping timeout is longer than any test.
pub fn long_ping_timeout_settings() -> service::SocketIoSettings {
    service::SocketIoSettings { ping_timeout: Duration::from_secs(86_400), ..Default::default() }
}

pub struct ClientPortFixture {
    pub address: String,
    pub transports: Transports,
    pub io: SocketIo,
    pub hub: Hub,
    /// While false, handshakes are refused as `draining`.
    pub admit: Arc<AtomicBool>,
    /// While false, `/readyz` reports `behind`.
    pub ready: Arc<AtomicBool>,
    pub shutdown: CancellationToken,
    pub server_task: JoinHandle<()>,
}

impl ClientPortFixture {
    pub async fn start(limits: ClientPortLimits) -> Self {
        Self::with_settings(limits, long_ping_timeout_settings()).await
    }

    pub async fn with_settings(limits: ClientPortLimits, settings: service::SocketIoSettings) -> Self {
        let (_, no_tunnels) = mpsc::channel(1);
        Self::with_proxy(limits, settings, Proxy::standalone(TEST_NODE_ID), no_tunnels).await
    }

    /// Starts a node that forwards requests through `proxy`, and receives those of other nodes from `tunnels`.
    pub async fn with_proxy(
        limits: ClientPortLimits,
        settings: service::SocketIoSettings,
        proxy: Proxy,
        tunnels: mpsc::Receiver<TcpStream>,
    ) -> Self {
        let transports = Transports::default();
        let hub = Hub::default();
        let (service, io) =
            service::build_client_port_service(&settings, transports.clone(), proxy, Router::new(), hub.clone());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let admit = Arc::new(AtomicBool::new(true));
        let ready = Arc::new(AtomicBool::new(true));
        let check_that_fails_unless = |flag: &Arc<AtomicBool>, reason| {
            let flag = flag.clone();
            Arc::new(move || if flag.load(SeqCst) { Ok(()) } else { Err(reason) })
                as moim::client::accept::health_and_admission::HealthCheckFn
        };
        let gate = AdmissionGate {
            is_full: false,
            admit: check_that_fails_unless(&admit, "draining"),
            ready: check_that_fails_unless(&ready, "behind"),
            live: Arc::new(|| Ok(())),
            balancers: BalancerProbes::default(),
        };
        let shutdown = CancellationToken::new();
        let server_task = tokio::spawn(serve_client_port(
            ConnectionSources::new(listener, tunnels),
            service,
            gate,
            limits,
            shutdown.clone(),
        ));
        Self { address, transports, io, hub, admit, ready, shutdown, server_task }
    }

    pub async fn start_default() -> Self {
        Self::start(ClientPortLimits::default()).await
    }

    /// Adds a handler that notifies every client of a drain and closes its transport gracefully.
    pub fn drain_on_connect(&self) {
        let hub = self.hub.clone();
        self.io.ns("/", async move |socket: SocketRef| {
            let transport = service::transport_of_socket(&socket).unwrap();
            let sink = SocketSink::new(&hub, socket, transport.clone()).unwrap();
            sink.send_event(&EncodedEvent::from_json("moim:drain", r#"{"within":1}"#.to_owned()).unwrap()).unwrap();
            // This would hang if fewer bytes were counted as written than as queued.
            transport.wait_until_drained(0).await;
            transport.close_gracefully().await;
        });
    }

    /// Adds a namespace that emits `ready`, and whose middleware replaces socketioxide's CONNECT reply with moim's.
    pub fn add_namespace(&self, path: &'static str) {
        let middleware = async move |socket: SocketRef| {
            let transport = service::transport_of_socket(&socket).expect("it came through the listener");
            transport.substitute_outbound_packet(connect_reply::connect_reply_substitution(
                socket.ns(),
                socket.id,
                connect_reply::build_connect_reply(socket.ns(), "ours", Some("secret")),
            ));
            Ok::<(), Infallible>(())
        };
        let connected = async |socket: SocketRef| {
            socket.emit("ready", &1).ok();
        };
        self.io.ns(path, connected.with(middleware));
    }

    pub async fn open_websocket(&self) -> WebSocketStream<TcpStream> {
        let mut ws = self.try_open_websocket("").await.expect("upgraded");
        assert!(next_websocket_text(&mut ws).await.unwrap().starts_with("0{"), "OPEN comes first");
        ws
    }

    pub async fn try_open_websocket(&self, query: &str) -> tungstenite::Result<WebSocketStream<TcpStream>> {
        let tcp = TcpStream::connect(&self.address).await.unwrap();
        let url = format!("ws://{}/socket.io/?EIO=4&transport=websocket{query}", self.address);
        tokio_tungstenite::client_async(url, tcp).await.map(|(ws, _)| ws)
    }

    pub async fn open_browser_websocket(&self) -> WebSocketStream<TcpStream> {
        let tcp = TcpStream::connect(&self.address).await.unwrap();
        let (mut ws, _) = tokio_tungstenite::client_async(self.browser_handshake(), tcp).await.expect("upgraded");
        assert!(next_websocket_text(&mut ws).await.unwrap().starts_with("0{"), "OPEN comes first");
        ws
    }

    pub fn browser_handshake(&self) -> tungstenite::ClientRequestBuilder {
        let url = format!("ws://{}/socket.io/?EIO=4&transport=websocket", self.address);
        tungstenite::ClientRequestBuilder::new(url.parse().unwrap())
            .with_header("origin", "https://app.example")
            .with_header("user-agent", "Mozilla/5.0")
    }

    pub async fn get(&self, path: &str) -> (u16, String) {
        self.request("GET", path, "").await
    }

    pub async fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let mut tcp = self.start_request(method, path, body).await;
        read_http_response(&mut tcp).await
    }

    pub async fn start_request(&self, method: &str, path: &str, body: &str) -> TcpStream {
        let mut tcp = TcpStream::connect(&self.address).await.unwrap();
        let length = body.len();
        let head = format!("{method} {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {length}\r\n");
        // Ignore errors, because the server may already have read enough and closed the connection.
        tcp.write_all(format!("{head}\r\n{body}").as_bytes()).await.ok();
        tcp
    }

    /// Opens a session over long-polling and returns its path.
    pub async fn open_polling_session(&self) -> String {
        let (status, open) = self.get("/socket.io/?EIO=4&transport=polling").await;
        assert_eq!(status, 200, "{open}");
        let open: serde_json::Value = serde_json::from_str(open.strip_prefix('0').unwrap()).unwrap();
        assert_eq!(open["upgrades"], serde_json::json!(["websocket"]));
        let path = format!("/socket.io/?EIO=4&transport=polling&sid={}", open["sid"].as_str().unwrap());
        // socketioxide sends a ping first.
        assert_eq!(self.poll_packets(&path).await, ["2"]);
        self.post(&path, "3").await;
        path
    }

    /// Opens a polling session, connects to `/` and waits for the first event. Returns the session's path.
    pub async fn open_ready_polling_session(&self) -> String {
        let path = self.open_polling_session().await;
        self.post(&path, "40").await;
        poll_for_packet(self, &path, "42").await;
        path
    }

    /// Opens the WebSocket for an upgrade of the polling session at `path`.
    pub async fn try_upgrade(&self, path: &str) -> tungstenite::Result<WebSocketStream<TcpStream>> {
        self.try_open_websocket(&path.replace("/socket.io/?EIO=4&transport=polling", "")).await
    }

    pub async fn poll_packets(&self, path: &str) -> Vec<String> {
        let (status, body) = self.get(path).await;
        assert_eq!(status, 200, "{body}");
        body.split('\x1e').map(str::to_owned).collect()
    }

    pub async fn post(&self, path: &str, body: &str) {
        assert_eq!(self.request("POST", path, body).await, (200, "ok".to_owned()));
    }
}

pub fn unknown_sid_response() -> (u16, String) {
    (400, UNKNOWN_SID_BODY.to_owned())
}

/// Returns the status and body. The status is 0 if the connection closed without a response.
pub async fn read_http_response(tcp: &mut TcpStream) -> (u16, String) {
    let mut bytes = Vec::new();
    timeout(TEST_WAIT_TIMEOUT, tcp.read_to_end(&mut bytes)).await.expect("closed in time").ok();
    let text = String::from_utf8(bytes).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
    let status_digits = head.get("HTTP/1.1 ".len().."HTTP/1.1 200".len());
    let status = status_digits.and_then(|digits| digits.parse().ok()).unwrap_or(0);
    (status, body.to_owned())
}

/// Returns the next message, skipping Engine.IO's pings, which may arrive at any time.
pub async fn next_non_ping_message(ws: &mut WebSocketStream<TcpStream>) -> Option<tungstenite::Result<Message>> {
    loop {
        match timeout(TEST_WAIT_TIMEOUT, ws.next()).await.expect("a message in time") {
            Some(Ok(Message::Text(ping))) if ping.as_str() == "2" => continue,
            message => return message,
        }
    }
}

/// Returns the next text message, or `None` if the transport has ended in any way.
pub async fn next_websocket_text(ws: &mut WebSocketStream<TcpStream>) -> Option<String> {
    match next_non_ping_message(ws).await {
        Some(Ok(Message::Text(text))) => Some(text.to_string()),
        _ => None,
    }
}

pub async fn send_packet(ws: &mut WebSocketStream<TcpStream>, packet: &str) {
    ws.send(Message::text(packet)).await.unwrap();
}

/// Sends a CONNECT and waits for `ready`. The CONNECT reply is not enough, because socketioxide drops events until the
/// connect handler has run, which happens after the reply. `namespace` is in wire form: `""` or `"/name,"`.
pub async fn connect_until_ready(ws: &mut WebSocketStream<TcpStream>, namespace: &str) {
    send_packet(ws, &format!("40{namespace}")).await;
    assert!(next_websocket_text(ws).await.unwrap().starts_with("40"));
    assert!(next_websocket_text(ws).await.unwrap().contains("ready"));
}

pub async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let waits = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, waits).await.expect(what);
}

pub async fn wait_for_pending_poll(node: &ClientPortFixture) {
    wait_until("a poll waits", || node.transports.all().iter().any(|transport| transport.has_waiting_poll())).await;
}

/// Polls until a packet begins with `start`, discarding all others.
pub async fn poll_for_packet(node: &ClientPortFixture, path: &str, start: &str) -> String {
    loop {
        if let Some(packet) = node.poll_packets(path).await.into_iter().find(|packet| packet.starts_with(start)) {
            return packet;
        }
    }
}

pub fn assert_both_namespaces_connected(mut packets: Vec<String>) {
    packets.sort();
    let wanted = [
        r#"40/group-chat,{"sid":"ours","pid":"secret"}"#,
        r#"40{"sid":"ours","pid":"secret"}"#,
        r#"42/group-chat,["ready",1]"#,
        r#"42["ready",1]"#,
    ];
    assert_eq!(packets, wanted);
}
