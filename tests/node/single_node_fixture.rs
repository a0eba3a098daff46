//! Runs a single-node cluster in this process, with helpers for its admin port and for chat clients.

use std::net::SocketAddr;

use futures_util::{SinkExt, StreamExt};
use moim::{config::Config, server::ExitReason};
use serde_json::{Value, json};
use tokio::{net::TcpStream, time::timeout};
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, tungstenite::Message};

use crate::harness::{
    TEST_WAIT_TIMEOUT,
    http::{self, LOCALHOST_HOST_HEADER},
    in_process_node::{self, InProcessNode},
    ports,
};

pub type ChatClientWebSocket = WebSocketStream<MaybeTlsStream<TcpStream>>;

/// Waits for a packet that begins with `start`.
pub async fn wait_for_packet(socket: &mut ChatClientWebSocket, start: &str) {
    loop {
        let packet = timeout(TEST_WAIT_TIMEOUT, socket.next()).await.expect("in time");
        let packet = packet.expect("open").expect("a packet").into_text().expect("text");
        if packet.starts_with(start) {
            return;
        }
    }
}

pub struct SingleNodeFixture {
    pub admin: SocketAddr,
    client_address: SocketAddr,
    running: InProcessNode,
    _data: tempfile::TempDir,
}

impl SingleNodeFixture {
    pub async fn start() -> Self {
        Self::with_config(|_| {}).await
    }

    /// Starts a node after `change` has edited its configuration.
    pub async fn with_config(change: impl FnOnce(&mut Config)) -> Self {
        let data = tempfile::tempdir().expect("a directory");
        let [client, admin, peer] = ports::reserve_addresses(3).try_into().expect("three");
        let mut config = in_process_node::single_node_config("node1", data.path().join("data"), [client, admin, peer]);
        change(&mut config);
        let running = InProcessNode::start(config);
        let node = Self { admin, client_address: client, running, _data: data };
        http::wait_for_node_ready(admin).await;
        node
    }

    /// Sends a request to the admin port, and returns the status and body. `headers` must be whole lines.
    pub async fn admin_request(&self, method: &str, path: &str, headers: &str) -> Option<(u16, String)> {
        http::try_http_request(self.admin, method, path, headers, "").await
    }

    pub async fn try_admin_get(&self, path: &str) -> Option<(u16, String)> {
        self.admin_request("GET", path, LOCALHOST_HOST_HEADER).await
    }

    pub async fn admin_request_json(&self, method: &str, path: &str) -> (u16, Value) {
        let (status, body) = self.admin_request(method, path, LOCALHOST_HOST_HEADER).await.expect("a response");
        (status, serde_json::from_str(&body).unwrap_or_else(|_| panic!("{path} is not JSON: {body}")))
    }

    pub async fn admin_post(&self, path: &str, body: &str) -> (u16, Value) {
        let (status, body) =
            http::try_http_request(self.admin, "POST", path, LOCALHOST_HOST_HEADER, body).await.expect("a response");
        (status, serde_json::from_str(&body).expect("JSON"))
    }

    pub async fn admin_get_json(&self, path: &str) -> Value {
        let (status, body) = self.admin_request_json("GET", path).await;
        assert_eq!(status, 200, "{path}: {body}");
        body
    }

    /// Connects a chat client and joins it to `rooms`. It stays connected until the stream is dropped.
    pub async fn connect_client(&self, user: &str, rooms: &[&str]) -> ChatClientWebSocket {
        self.connect_with_auth(json!({ "user": user }), rooms).await
    }

    /// Like [`Self::connect_client`], with a custom `auth`.
    pub async fn connect_with_auth(&self, auth: Value, rooms: &[&str]) -> ChatClientWebSocket {
        let url = format!("ws://{}/socket.io/?EIO=4&transport=websocket", self.client_address);
        let (mut socket, _) = tokio_tungstenite::connect_async(url).await.expect("a connection");
        socket.send(Message::text(format!("40{auth}"))).await.expect("sent");
        wait_for_packet(&mut socket, "42[\"ready\"").await;
        for (i, room) in rooms.iter().enumerate() {
            socket.send(Message::text(format!("42{i}{}", json!(["join", room])))).await.expect("sent");
            wait_for_packet(&mut socket, &format!("43{i}[")).await;
        }
        socket
    }

    pub async fn stop(mut self) {
        self.running.request_stop();
        let ended = self.running.exit_result(TEST_WAIT_TIMEOUT).await;
        assert_eq!(ended.expect("no error"), ExitReason::Shutdown);
    }
}
