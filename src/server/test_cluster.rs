//! [`TestCluster`] runs an in-process cluster for an application's tests.

use std::{net::SocketAddr, time::Duration};

use futures_util::future::try_join_all;
use tempfile::TempDir;
use tokio::{task::JoinHandle, time::timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing_subscriber::fmt::TestWriter;

use super::{Addresses, Builder, Error, Server};
use crate::{
    config::{Auth, Config},
    handlers::Cluster,
    observe::log,
};

const TEST_CLUSTER_START_TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster in this process, on free ports and in temporary directories, so that tests can run in parallel. The nodes
/// trust every client unless `auth` is set, and their log is shown if a test fails. Dropping it starts their shutdown.
///
/// ```
/// use moim::{SocketRef, TestCluster};
///
/// # #[tokio::main] async fn main() -> Result<(), moim::Error> {
/// let nodes = TestCluster::start(3, |server| server.on("/", async |socket: SocketRef| socket.join("table"))).await?;
/// println!("clients connect to {}", nodes.url(0));
/// nodes.stop().await
/// # }
/// ```
pub struct TestCluster {
    nodes: Vec<TestNode>,
}

struct TestNode {
    addresses: Addresses,
    cluster: Cluster,
    /// `None` once the node has been stopped.
    running: Option<NodeTask>,
}

struct NodeTask {
    shutdown_on_drop: DropGuard,
    task: JoinHandle<Result<(), Error>>,
}

impl TestCluster {
    /// Starts `count` nodes, and waits until they accept clients. `register` adds each node's handlers.
    ///
    /// # Errors
    /// If a node cannot start.
    pub async fn start(count: usize, register: impl FnMut(Builder) -> Builder) -> Result<Self, Error> {
        Self::start_with(Config::default(), count, register).await
    }

    /// Like [`start`](Self::start), with the given settings. Names, directories and addresses are overridden, and a
    /// stopping node moves its clients immediately.
    ///
    /// # Errors
    /// If a node cannot start.
    pub async fn start_with(
        mut config: Config,
        count: usize,
        mut register: impl FnMut(Builder) -> Builder,
    ) -> Result<Self, Error> {
        log::init_default_subscriber(&config.log, TestWriter::new()).map_err(Error::Settings)?;
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        config.client = any_port;
        config.admin = any_port;
        config.peer = any_port;
        config.drain.delay = Duration::ZERO;
        config.drain.window = Duration::ZERO;
        config.auth.get_or_insert(Auth::Open);

        let built = (1..=count).map(|nth| {
            let directory = tempfile::tempdir()?;
            let config = Config { name: format!("node{nth}"), data: directory.path().join("data"), ..config.clone() };
            Ok((register(Server::builder(config)).build()?, directory))
        });
        let built = built.collect::<Result<Vec<_>, Error>>()?;
        let peers: Vec<String> = built.iter().map(|(server, _)| server.addresses().peer.to_string()).collect();
        let nodes: Vec<TestNode> =
            built.into_iter().map(|(server, directory)| TestNode::spawn(server, directory, &peers)).collect();

        let all_started = try_join_all(nodes.iter().map(|node| node.cluster.try_started()));
        let started = timeout(TEST_CLUSTER_START_TIMEOUT, all_started).await;
        let timed_out = |_| {
            Error::Unavailable(format!(
                "the nodes have not formed a cluster within {} s; see their log",
                TEST_CLUSTER_START_TIMEOUT.as_secs()
            ))
        };
        started.map_err(timed_out)?.map_err(|why| Error::Failed(why.message))?;
        Ok(Self { nodes })
    }

    /// The URL that clients use to reach a node. Nodes are numbered from 0.
    pub fn url(&self, node: usize) -> String {
        format!("http://{}", self.addresses(node).client)
    }

    pub fn addresses(&self, node: usize) -> Addresses {
        self.nodes[node].addresses
    }

    /// The cluster, as a node sees it.
    pub fn cluster(&self, node: usize) -> Cluster {
        self.nodes[node].cluster.clone()
    }

    /// Stops one node as a deploy would, and waits for it to exit.
    ///
    /// # Errors
    /// If the node failed.
    pub async fn stop_node(&mut self, node: usize) -> Result<(), Error> {
        self.nodes[node].stop().await
    }

    /// Stops all nodes, and waits for them to exit.
    ///
    /// # Errors
    /// If a node failed.
    pub async fn stop(mut self) -> Result<(), Error> {
        try_join_all(self.nodes.iter_mut().map(TestNode::stop)).await.map(drop)
    }
}

impl TestNode {
    fn spawn(mut server: Server, directory: TempDir, peers: &[String]) -> Self {
        server.config.join = peers.to_vec();
        server.config.expect = Some(peers.len());
        let addresses = server.addresses();
        let cluster = server.cluster();
        let stop = CancellationToken::new();
        let server = server.with_graceful_shutdown(stop.clone().cancelled_owned());
        let task = tokio::spawn(async move {
            let _directory = directory;
            server.run().await
        });
        Self { addresses, cluster, running: Some(NodeTask { shutdown_on_drop: stop.drop_guard(), task }) }
    }

    async fn stop(&mut self) -> Result<(), Error> {
        let Some(NodeTask { shutdown_on_drop, task }) = self.running.take() else { return Ok(()) };
        drop(shutdown_on_drop);
        task.await.unwrap_or_else(|panic| Err(Error::Failed(panic.to_string())))
    }
}
