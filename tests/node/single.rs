//! A cluster of one node in this process, with its admin port and clients of its chat.

use std::net::SocketAddr;

use futures_util::{SinkExt, StreamExt};
use moim::{config::Config, node::ExitReason};
use serde_json::{Value, json};
use tokio::{net::TcpStream, time::timeout};
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, tungstenite::Message};

use crate::harness::{
    PATIENCE,
    http::{self, LOCAL},
    inside::{self, Running},
    ports,
};

pub type Socket = WebSocketStream<MaybeTlsStream<TcpStream>>;

/// Waits for a packet that begins with `start`.
pub async fn heard(socket: &mut Socket, start: &str) {
    loop {
        let packet = timeout(PATIENCE, socket.next()).await.expect("in time");
        let packet = packet.expect("open").expect("a packet").into_text().expect("text");
        if packet.starts_with(start) {
            return;
        }
    }
}

pub struct Node {
    pub admin: SocketAddr,
    client: SocketAddr,
    running: Running,
    _data: tempfile::TempDir,
}

impl Node {
    pub async fn start() -> Self {
        Self::with(|_| {}).await
    }

    /// Starts a node after `change` has edited its configuration.
    pub async fn with(change: impl FnOnce(&mut Config)) -> Self {
        let data = tempfile::tempdir().expect("a folder");
        let [client, admin, peer] = ports::addresses(3).try_into().expect("three");
        let mut config = inside::config("node1", data.path().join("data"), [client, admin, peer]);
        change(&mut config);
        let running = Running::start(config);
        let node = Self { admin, client, running, _data: data };
        http::ready(admin).await;
        node
    }

    /// Sends one request to the admin port, and returns status and body. `headers` are whole header lines.
    pub async fn ask(&self, method: &str, path: &str, headers: &str) -> Option<(u16, String)> {
        http::ask(self.admin, method, path, headers, "").await
    }

    pub async fn try_get(&self, path: &str) -> Option<(u16, String)> {
        self.ask("GET", path, LOCAL).await
    }

    pub async fn json(&self, method: &str, path: &str) -> (u16, Value) {
        let (status, body) = self.ask(method, path, LOCAL).await.expect("a response");
        (status, serde_json::from_str(&body).unwrap_or_else(|_| panic!("{path} is not JSON: {body}")))
    }

    pub async fn post(&self, path: &str, body: &str) -> (u16, Value) {
        let (status, body) = http::ask(self.admin, "POST", path, LOCAL, body).await.expect("a response");
        (status, serde_json::from_str(&body).expect("JSON"))
    }

    pub async fn read(&self, path: &str) -> Value {
        let (status, body) = self.json("GET", path).await;
        assert_eq!(status, 200, "{path}: {body}");
        body
    }

    /// A client of the chat that has joined these rooms. It stays connected until the stream is dropped.
    pub async fn client(&self, user: &str, rooms: &[&str]) -> Socket {
        self.client_with(json!({ "user": user }), rooms).await
    }

    /// The same, with this `auth` in the handshake.
    pub async fn client_with(&self, auth: Value, rooms: &[&str]) -> Socket {
        let url = format!("ws://{}/socket.io/?EIO=4&transport=websocket", self.client);
        let (mut socket, _) = tokio_tungstenite::connect_async(url).await.expect("a connection");
        socket.send(Message::text(format!("40{auth}"))).await.expect("sent");
        heard(&mut socket, "42[\"ready\"").await;
        for (i, room) in rooms.iter().enumerate() {
            socket.send(Message::text(format!("42{i}{}", json!(["join", room])))).await.expect("sent");
            heard(&mut socket, &format!("43{i}[")).await;
        }
        socket
    }

    pub async fn stop(mut self) {
        self.running.tell_to_stop();
        let ended = self.running.ended(PATIENCE).await;
        assert_eq!(ended.expect("no error"), ExitReason::Shutdown);
    }
}
