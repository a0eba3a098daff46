//! Runs three nodes as child processes that exit with this one. Each child is this test binary, started to run
//! [`node`].

mod adapter_test_app;
pub mod socketio_client;

use std::{net::SocketAddr, process::Stdio, time::Duration};

use serde_json::{Value, json};
use tokio::{
    io::AsyncWriteExt,
    process::{Child, Command},
    time::timeout,
};

use self::socketio_client::SocketIoTestClient;
use crate::harness::{
    TEST_WAIT_TIMEOUT, http, in_process_node, ports,
    signals::{Signal, send_signal},
};

const CHILD_NODE_SETTINGS_ENV_VAR: &str = "MOIM_TEST_NODE";

pub struct ChildProcessCluster {
    nodes: Vec<Option<Child>>,
    settings: Vec<Value>,
    pub client_addresses: Vec<SocketAddr>,
    pub admin_addresses: Vec<SocketAddr>,
    _data: tempfile::TempDir,
}

impl ChildProcessCluster {
    pub async fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let addresses = ports::reserve_addresses(9);
        let client_addresses = addresses[..3].to_vec();
        let admin_addresses = addresses[3..6].to_vec();
        let peers = &addresses[6..];
        let settings = (0..3).map(|n| {
            json!({
                "name": format!("node{n}"), "data": data.path().join(n.to_string()), "join": peers,
                "client": client_addresses[n], "admin": admin_addresses[n], "peer": peers[n],
            })
        });
        let settings = settings.collect();
        let mut cluster =
            Self { nodes: vec![None, None, None], settings, client_addresses, admin_addresses, _data: data };
        (0..3).for_each(|n| cluster.spawn_node(n));
        cluster.wait_ready().await;
        cluster
    }

    fn spawn_node(&mut self, n: usize) {
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "processes::node", "--ignored", "--nocapture"])
            .env(CHILD_NODE_SETTINGS_ENV_VAR, self.settings[n].to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn();
        self.nodes[n] = Some(child.unwrap());
    }

    async fn wait_ready(&self) {
        for node in &self.client_addresses {
            http::wait_for_node_ready(*node).await;
        }
    }

    /// Stops a node gracefully, as a signal would, and waits until it has exited.
    pub async fn stop_node(&mut self, n: usize) {
        let mut node = self.nodes[n].take().unwrap();
        node.stdin.as_mut().unwrap().write_all(b"stop\n").await.unwrap();
        let ended = timeout(TEST_WAIT_TIMEOUT, node.wait()).await.expect("it ends");
        assert!(ended.unwrap().success());
    }

    /// Restarts a node with the same data and ports.
    pub async fn restart_node(&mut self, n: usize) {
        self.spawn_node(n);
        self.wait_ready().await;
    }

    pub async fn connect_clients(&self, count: usize) -> Vec<SocketIoTestClient> {
        let mut clients = Vec::new();
        for n in 0..count {
            clients.push(SocketIoTestClient::connect(self.client_addresses[n % 3], n % 3).await);
        }
        clients
    }

    pub async fn kill_node(&mut self, n: usize) {
        let mut node = self.nodes[n].take().unwrap();
        node.start_kill().unwrap();
        node.wait().await.unwrap();
    }

    /// Pauses the process: its connections stay open, and it does not respond.
    pub fn pause_node(&self, n: usize) {
        let id = self.nodes[n].as_ref().unwrap().id().unwrap();
        send_signal(id, Signal::STOP);
    }

    pub async fn stop(mut self) {
        for n in 0..3 {
            if self.nodes[n].is_some() {
                self.kill_node(n).await;
            }
        }
    }
}

/// The entry point of a child process, not a real test. It runs the node that the environment describes, until a line
/// on stdin asks it to stop or stdin closes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by the tests, as the process of a node"]
async fn node() {
    let settings = std::env::var(CHILD_NODE_SETTINGS_ENV_VAR).expect("the tests run this, as the process of a node");
    let settings: Value = serde_json::from_str(&settings).unwrap();
    let text = |key: &str| settings[key].as_str().unwrap().to_owned();
    let addresses = ["client", "admin", "peer"].map(|key| text(key).parse().unwrap());
    let mut config = in_process_node::single_node_config(&text("name"), text("data").into(), addresses);
    config.join = serde_json::from_value(settings["join"].clone()).unwrap();
    config.expect = Some(3);
    config.drain.window = Duration::from_millis(200);
    let (stop, stop_requested) = tokio::sync::oneshot::channel::<()>();
    // Use a plain thread, because the runtime would wait for a blocked read when it shuts down.
    std::thread::spawn(move || {
        let mut lines = std::io::stdin().lines();
        if let Some(Ok(_)) = lines.next() {
            stop.send(()).ok();
        } else {
            std::process::exit(1);
        }
    });
    let shutdown = async { _ = stop_requested.await };
    moim::server::run(config, adapter_test_app::adapter_test_handlers(), shutdown).await.unwrap();
}
