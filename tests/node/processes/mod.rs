//! Three nodes as child processes, which exit with this process. Each is this test program, started with an environment
//! that makes it a node.

pub mod client;
mod handlers;

use std::{net::SocketAddr, process::Stdio, time::Duration};

use serde_json::{Value, json};
use tokio::{
    io::AsyncWriteExt,
    process::{Child, Command},
    time::timeout,
};

use self::client::SocketIoClient;
use crate::harness::{WAIT_TIMEOUT, http, in_process, ports};

const NODE_SETTINGS_VAR: &str = "MOIM_TEST_NODE";

pub struct ProcessCluster {
    nodes: Vec<Option<Child>>,
    settings: Vec<Value>,
    pub connect_clients: Vec<SocketAddr>,
    pub admin_addresses: Vec<SocketAddr>,
    _data: tempfile::TempDir,
}

impl ProcessCluster {
    pub async fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let addrs = ports::reserve_addresses(9);
        let (clients, admin_addresses, peers) = (addrs[..3].to_vec(), addrs[3..6].to_vec(), &addrs[6..]);
        let settings = (0..3).map(|n| {
            json!({
                "name": format!("node{n}"), "data": data.path().join(n.to_string()), "join": peers,
                "client": clients[n], "admin": admin_addresses[n], "peer": peers[n],
            })
        });
        let settings = settings.collect();
        let mut cluster =
            Self { nodes: vec![None, None, None], settings, connect_clients: clients, admin_addresses, _data: data };
        (0..3).for_each(|n| cluster.spawn(n));
        cluster.wait_ready().await;
        cluster
    }

    fn spawn(&mut self, n: usize) {
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "processes::node", "--ignored", "--nocapture"])
            .env(NODE_SETTINGS_VAR, self.settings[n].to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn();
        self.nodes[n] = Some(child.unwrap());
    }

    /// Waits until all nodes are ready.
    async fn wait_ready(&self) {
        for node in &self.connect_clients {
            http::wait_ready(*node).await;
        }
    }

    /// Stops a node as a signal does, and waits until it has exited.
    pub async fn stop_node(&mut self, n: usize) {
        let mut node = self.nodes[n].take().unwrap();
        node.stdin.as_mut().unwrap().write_all(b"stop\n").await.unwrap();
        let ended = timeout(WAIT_TIMEOUT, node.wait()).await.expect("it ends");
        assert!(ended.unwrap().success());
    }

    /// Restarts a node on its data and its ports.
    pub async fn restart(&mut self, n: usize) {
        self.spawn(n);
        self.wait_ready().await;
    }

    /// Connects clients to the nodes, round-robin.
    pub async fn connect_clients(&self, count: usize) -> Vec<SocketIoClient> {
        let mut clients = Vec::new();
        for n in 0..count {
            clients.push(SocketIoClient::connect(self.connect_clients[n % 3], n % 3).await);
        }
        clients
    }

    pub async fn kill(&mut self, n: usize) {
        let mut node = self.nodes[n].take().unwrap();
        node.start_kill().unwrap();
        node.wait().await.unwrap();
    }

    /// Pauses the process: its connections stay open, and it does not respond.
    pub fn pause(&self, n: usize) {
        let id = self.nodes[n].as_ref().unwrap().id().unwrap();
        let done = std::process::Command::new("kill").args(["-STOP", &id.to_string()]).status();
        assert!(done.unwrap().success());
    }

    pub async fn stop(mut self) {
        for n in 0..3 {
            if self.nodes[n].is_some() {
                self.kill(n).await;
            }
        }
    }
}

/// Not a test: the process of a node. It runs the node that the environment describes, until standard input has a line
/// (the request to stop) or is closed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by the tests, as the process of a node"]
async fn node() {
    let settings = std::env::var(NODE_SETTINGS_VAR).expect("the tests run this, as the process of a node");
    let settings: Value = serde_json::from_str(&settings).unwrap();
    let text = |key: &str| settings[key].as_str().unwrap().to_owned();
    let addresses = ["client", "admin", "peer"].map(|key| text(key).parse().unwrap());
    let mut config = in_process::single_node_config(&text("name"), text("data").into(), addresses);
    config.join = serde_json::from_value(settings["join"].clone()).unwrap();
    config.expect = Some(3);
    config.drain.window = Duration::from_millis(200);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    // Reading has its own thread, because the runtime would wait for it at the end.
    std::thread::spawn(move || {
        let mut lines = std::io::stdin().lines();
        if let Some(Ok(_)) = lines.next() {
            stop.send(()).ok();
        } else {
            std::process::exit(1);
        }
    });
    moim::server::run(config, handlers::adapter_handlers(), async { _ = stopped.await }).await.unwrap();
}
