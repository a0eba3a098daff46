//! Manages the nodes of `moim dev`, and replaces them all with a new [`Generation`], as in a blue-green deploy.
//!
//! ```text
//! start the next generation ─▶ it is ready ─▶ stop the old one ─▶ all votes have moved ─▶ remove the old one
//! ```
//!
//! The old generation stays current until all votes have moved. If a replacement fails or is interrupted before then,
//! both generations keep running and the next attempt resumes it.

use std::{
    ffi::OsString,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use http::Method;
use serde::de::IgnoredAny;
use tokio::{
    sync::{Mutex, MutexGuard, watch},
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    bind_loopback_port, data_directory,
    generation::{Generation, node_name, node_ports},
    node::{DevNode, DevNodeStopTriggers, admin_addresses, wait_until_ready},
    registry::Registration,
};
use crate::{
    admin::status_types::NodeList,
    cli::{AdminClient, CliError, admin_client::STATUS_POLL_INTERVAL, can_spare_voter, print_stdout},
};

/// How long to wait before stopping the old nodes, so that the balancer, worker and dashboard notice the new ones.
const DISCOVERY_DELAY: Duration = Duration::from_secs(1);
/// Timeout for the new nodes to list each other as voters, once the old ones have exited.
const VOTES_TIMEOUT: Duration = Duration::from_secs(10);

pub struct NodePlan {
    /// The balancer's port.
    pub port: u16,
    pub program: PathBuf,
    /// The temporary directory for logs and pid files.
    pub directory: PathBuf,
    /// The directory that contains the nodes' data directories.
    pub data: PathBuf,
    pub shared_flags: Vec<OsString>,
}

pub struct DevCluster {
    plan: NodePlan,
    registration: Registration,
    /// The running nodes, oldest first.
    nodes: parking_lot::Mutex<Vec<DevNode>>,
    client_addresses: watch::Sender<Vec<SocketAddr>>,
    generations: Mutex<Generations>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

pub struct Generations {
    current: NodeGroup,
    /// The new nodes of an unfinished replacement.
    next: Option<NodeGroup>,
}

/// The nodes of one generation, and their supervisor tasks while they run.
struct NodeGroup {
    generation: Generation,
    nodes: Vec<DevNode>,
    stop_token: CancellationToken,
    supervisors: Vec<JoinHandle<()>>,
}

impl NodePlan {
    fn generation_flags(&self, generation: Generation) -> Vec<OsString> {
        let peers = generation.previous().into_iter().chain([generation]).flat_map(Generation::numbers);
        let peer_address = |number| {
            let [_, _, peer_port] = node_ports(self.port, number);
            format!("127.0.0.1:{peer_port}")
        };
        let join: Vec<_> = peers.map(peer_address).collect();
        let mut flags = vec![OsString::from("--join"), join.join(",").into()];
        let founds_cluster = generation.previous().is_none();
        if founds_cluster {
            flags.extend(["--expect".into(), generation.size.to_string().into()]);
        } else {
            flags.push("--node-take-votes".into());
        }
        flags.extend(self.shared_flags.iter().cloned());
        flags
    }

    fn nodes(&self, generation: Generation) -> Vec<DevNode> {
        let flags = self.generation_flags(generation);
        let node = |number| {
            let [client_port, admin_port, peer_port] = node_ports(self.port, number);
            DevNode {
                name: node_name(number),
                client_port,
                admin_port,
                peer_port,
                program: self.program.clone(),
                directory: self.directory.clone(),
                data: self.data.join(node_name(number)),
                flags: flags.clone(),
                stop: DevNodeStopTriggers::default(),
                refusal: Arc::default(),
            }
        };
        generation.numbers().map(node).collect()
    }
}

fn client_addresses(nodes: &[DevNode]) -> Vec<SocketAddr> {
    nodes.iter().map(|node| (Ipv4Addr::LOCALHOST, node.client_port).into()).collect()
}

pub async fn check_ports(balancer_port: u16, generation: Generation) -> Result<(), CliError> {
    for port in generation.numbers().flat_map(|number| node_ports(balancer_port, number)) {
        bind_loopback_port(port).await?;
    }
    Ok(())
}

impl NodeGroup {
    fn new(plan: &NodePlan, generation: Generation) -> Self {
        Self {
            generation,
            nodes: plan.nodes(generation),
            stop_token: CancellationToken::new(),
            supervisors: Vec::new(),
        }
    }

    fn names(&self) -> String {
        self.nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
    }

    fn admin(&self) -> AdminClient {
        AdminClient::for_addresses(admin_addresses(&self.nodes))
    }

    /// Stops all nodes at once, as SIGTERM would, and waits for them to exit.
    async fn stop(&mut self) {
        self.stop_token.cancel();
        join_all(self.supervisors.drain(..)).await;
    }

    fn contains(&self, name: &str) -> bool {
        self.nodes.iter().any(|node| node.name == name)
    }

    async fn wait_for_all_votes(&self) {
        let has_all_votes =
            |list: NodeList| list.nodes.iter().all(|node| node.role != "voter" || self.contains(&node.name));
        while !self.admin().get_json("/v1/nodes").await.is_ok_and(has_all_votes) {
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }
}

impl DevCluster {
    pub fn new(plan: NodePlan, generation: Generation) -> Result<Arc<Self>, CliError> {
        let current = NodeGroup::new(&plan, generation);
        let registration = Registration::new(&plan.directory, &admin_addresses(&current.nodes))
            .map_err(|error| CliError::failed(format!("cannot write to {}: {error}", plan.directory.display())))?;
        Ok(Arc::new(Self {
            plan,
            registration,
            nodes: current.nodes.clone().into(),
            client_addresses: watch::Sender::new(client_addresses(&current.nodes)),
            generations: Mutex::new(Generations { current, next: None }),
            tasks: TaskTracker::new(),
            shutdown: CancellationToken::new(),
        }))
    }

    pub fn nodes(&self) -> Vec<DevNode> {
        self.nodes.lock().clone()
    }

    pub fn client_addresses(&self) -> watch::Receiver<Vec<SocketAddr>> {
        self.client_addresses.subscribe()
    }

    pub fn admin(&self) -> AdminClient {
        AdminClient::for_addresses(admin_addresses(&self.nodes.lock()))
    }

    /// The `--data` directory, if one was given.
    pub fn kept_data(&self) -> Option<&Path> {
        (self.plan.data != self.plan.directory).then_some(&self.plan.data)
    }

    /// Serializes actions on the nodes, because taking down two of three at once would block all writes.
    pub async fn lock(&self) -> MutexGuard<'_, Generations> {
        self.generations.lock().await
    }

    /// Starts the nodes, finishes any replacement left over from the last run, and waits until they are ready.
    pub async fn start(&self) -> Result<(), CliError> {
        let mut generations = self.lock().await;
        self.start_supervisors(&mut generations.current);
        let generation = generations.current.generation;
        if data_directory::has_any_node(&self.plan.data, generation.next()) {
            print_stdout("The last run has left a replacement of all nodes unfinished.\n");
            return self.replace(&mut generations).await.map(drop);
        }
        wait_until_ready(&generations.current.nodes).await?;
        // The last run may have ended between committing a replacement and removing the old nodes.
        self.remove_predecessors(&generations.current).await
    }

    pub async fn stop(&self) {
        self.shutdown.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Replaces all nodes, then prints and returns the outcome. The replacement continues if this future is dropped.
    pub async fn replace_all_nodes(self: &Arc<Self>) -> Result<String, String> {
        let cluster = self.clone();
        let replacement = async move {
            let outcome = cluster.replace(&mut *cluster.lock().await).await.map_err(|failure| failure.to_string());
            let (Ok(text) | Err(text)) = &outcome;
            print_stdout(&format!("{text}\n"));
            outcome
        };
        let task = self.tasks.spawn(self.shutdown.clone().run_until_cancelled_owned(replacement));
        let Ok(Some(outcome)) = task.await else { return Err("moim dev is stopping".to_owned()) };
        outcome
    }

    async fn replace(&self, generations: &mut Generations) -> Result<String, CliError> {
        let started = Instant::now();
        let Generations { current: old, next } = generations;
        if !can_spare_voter(old.nodes.len()) {
            return Err(CliError::failed("Votes move only in a cluster of three or more nodes."));
        }
        let new = match next {
            Some(unfinished) => unfinished,
            None => next.insert(self.start_generation_after(old.generation).await?),
        };
        self.publish([&old.nodes[..], &new.nodes].concat())?;
        print_stdout(&format!("Starting {} beside {}.\n", new.names(), old.names()));
        wait_until_ready(&new.nodes).await?;
        sleep(DISCOVERY_DELAY).await;

        print_stdout(&format!("Stopping {}, which hand over their votes and clients.\n", old.names()));
        old.stop().await;
        let votes_moved = timeout(VOTES_TIMEOUT, new.wait_for_all_votes()).await;
        // Saving the new generation commits the replacement. Without that, the old nodes have to run again.
        let committed = match votes_moved {
            Ok(()) => data_directory::save_generation(&self.plan.data, new.generation),
            Err(_) => Err(CliError::failed(format!("not all votes have moved, so {} run again", old.names()))),
        };
        if let Err(failure) = committed {
            self.start_supervisors(old);
            return Err(failure);
        }

        let summary = format!(
            "{} have replaced {} in {:.1} s. Dashboard and admin HTTP: http://{}",
            new.names(),
            old.names(),
            started.elapsed().as_secs_f64(),
            admin_addresses(&new.nodes)[0]
        );
        // The new nodes become `generations.current`, and the old ones are dropped.
        std::mem::swap(old, new);
        *next = None;
        self.publish(generations.current.nodes.clone())?;
        self.remove_predecessors(&generations.current).await?;
        Ok(summary)
    }

    async fn start_generation_after(&self, current: Generation) -> Result<NodeGroup, CliError> {
        check_ports(self.plan.port, current.next()).await?;
        // Save the current generation before the new nodes create their directories. Without that file, the next run
        // infers the cluster's size from the node directories, and would count both generations as one cluster.
        data_directory::save_generation(&self.plan.data, current)?;
        let mut next = NodeGroup::new(&self.plan, current.next());
        self.start_supervisors(&mut next);
        Ok(next)
    }

    fn start_supervisors(&self, group: &mut NodeGroup) {
        group.stop_token = self.shutdown.child_token();
        for node in group.nodes.clone() {
            group.supervisors.push(self.tasks.spawn(node.supervise(group.stop_token.clone())));
        }
    }

    /// Announces the running nodes to the balancer, the worker and other `moim` commands.
    fn publish(&self, nodes: Vec<DevNode>) -> Result<(), CliError> {
        let registered = self.registration.update(&admin_addresses(&nodes));
        self.client_addresses.send_replace(client_addresses(&nodes));
        *self.nodes.lock() = nodes;
        registered
            .map_err(|error| CliError::failed(format!("cannot write to {}: {error}", self.plan.directory.display())))
    }

    /// Removes the previous generation's nodes from the cluster and deletes their data. Idempotent.
    async fn remove_predecessors(&self, current: &NodeGroup) -> Result<(), CliError> {
        let mut admin = current.admin();
        let nodes = current.generation.previous().map(|previous| self.plan.nodes(previous)).unwrap_or_default();
        for node in nodes.iter().filter(|node| node.data.exists()) {
            let path = format!("/v1/nodes/{}", node.name);
            match admin.send_idempotent::<IgnoredAny>(Method::DELETE, &path, Default::default()).await {
                // `Usage` stands for the 404 for a node that was already removed.
                Ok(_) | Err(CliError::Usage(_)) => data_directory::delete_node(&node.data)?,
                Err(failure) => return Err(CliError::failed(format!("cannot remove {}: {failure}", node.name))),
            }
            // The pid may be reused by another process.
            _ = fs::remove_file(node.pid_path());
        }
        Ok(())
    }
}
