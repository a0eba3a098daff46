//! Runs a *fleet*, a cluster of child processes, and checks their states against the *ledger* of writes that they
//! reported. `child_node.rs` lists the requests that a node understands, and its responses.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    process::ExitStatus,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use tempfile::TempDir;
use tokio::time::sleep;

use crate::{
    child_handle::{NodeProcess, WAIT_TIMEOUT, find_key_value, parse_key_value},
    fault_proxy::Links,
    load_generator::WriteLoadOptions,
    ports, temp_directory,
    write_ledger::WriteOutcomeLedger,
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const NO_ID_YET: u64 = 0;

pub struct FleetOptions {
    pub nodes: usize,
    /// Whether the nodes reach each other through [`Links`], a proxy that injects faults.
    pub links: bool,
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    /// How long to wait before replacing a node that has lost its disk.
    pub replace_after: Duration,
    pub snapshot_every: u64,
    /// Defaults to subdirectories of a temporary directory.
    pub data_dirs: Option<Vec<PathBuf>>,
    pub load: WriteLoadOptions,
}

impl Default for FleetOptions {
    fn default() -> Self {
        Self {
            nodes: 3,
            links: true,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_millis(400),
            replace_after: Duration::from_secs(600),
            snapshot_every: 1000,
            data_dirs: None,
            load: WriteLoadOptions { pause_ms: 20, ..WriteLoadOptions::default() },
        }
    }
}

pub struct ProcessFleet {
    pub dir: TempDir,
    pub options: FleetOptions,
    pub links: Option<Links>,
    /// `None` while a node is down.
    pub nodes: Vec<Option<NodeProcess>>,
    pub ids: Vec<u64>,
    pub ledger: Arc<Mutex<WriteOutcomeLedger>>,
    pub data_dirs: Vec<PathBuf>,
    /// The addresses that the nodes advertise.
    addrs: Vec<String>,
    incarnations: Vec<SeenIncarnations>,
}

#[derive(Clone, Copy, Default)]
struct SeenIncarnations {
    latest: u64,
    of_previous_process: u64,
}

impl ProcessFleet {
    /// Waits until the nodes form a cluster.
    pub async fn new(options: FleetOptions) -> Self {
        let n = options.nodes;
        let dir = temp_directory::temp_dir();
        let default_data_dirs = || (0..n).map(|i| dir.path().join(format!("n{i}"))).collect();
        let data_dirs: Vec<PathBuf> = options.data_dirs.clone().unwrap_or_else(default_data_dirs);
        let links = if options.links { Some(Links::new(n).await) } else { None };
        let ledger = Arc::<Mutex<WriteOutcomeLedger>>::default();
        let addrs = vec![String::new(); n];
        let nodes = (0..n).map(|_| None).collect();
        let ids = vec![NO_ID_YET; n];
        let incarnations = vec![SeenIncarnations::default(); n];
        let mut fleet = Self { dir, options, links, nodes, ids, ledger, data_dirs, addrs, incarnations };
        for i in 0..n {
            fleet.spawn_process(i).await;
        }
        for i in 0..n {
            fleet.open_node_store(i).await.expect("it opens");
        }
        fleet.wait_started().await;
        fleet
    }

    /// Starts a process. It listens, but does not open its data directory yet.
    pub async fn spawn_process(&mut self, i: usize) {
        let ledger = self.ledger.clone();
        // Without a proxy in front of it, a node must restart at the address that the others know.
        let keeps_address = self.links.is_none() && !self.addrs[i].is_empty();
        let listen = if keeps_address { self.addrs[i].clone() } else { ports::reserve_address().to_string() };
        let process = NodeProcess::spawn(&listen, move |line| ledger.lock().unwrap().record(i, line)).await;
        match &self.links {
            Some(links) => {
                links.set_target(i, &process.addr);
                self.addrs[i] = links.addrs[i].clone();
            }
            None => self.addrs[i] = process.addr.clone(),
        }
        assert!(self.nodes[i].replace(process).is_none(), "the previous process has exited");
        self.incarnations[i].of_previous_process = self.incarnations[i].latest;
    }

    /// Opens a process's store. On failure, the process exits and this returns the reason.
    pub async fn open_node_store(&mut self, i: usize) -> Result<(), String> {
        let FleetOptions {
            heartbeat_interval: heartbeat,
            election_timeout: election,
            replace_after,
            snapshot_every,
            nodes,
            ..
        } = self.options;
        let request = format!(
            "open data={} name={i} at={} join={} expect={nodes} heartbeat={} election={} replace={} \
             snapshot={snapshot_every}",
            self.data_dirs[i].display(),
            self.addrs[i],
            self.addrs.join(","),
            heartbeat.as_millis(),
            election.as_millis(),
            replace_after.as_millis(),
        );
        let id: u64 = parse_key_value(&self.node(i).request(&request).await?, "node");
        assert!(self.ids[i] == NO_ID_YET || self.ids[i] == id, "node {i} came back as another one");
        self.ids[i] = id;
        if let Some(links) = &self.links {
            links.set_node_id(i, id);
        }
        Ok(())
    }

    /// On failure, no process is left.
    pub async fn start_node(&mut self, i: usize) -> Result<(), String> {
        self.spawn_process(i).await;
        let opened = self.open_node_store(i).await;
        if opened.is_err() {
            self.wait_for_exit(i).await;
        }
        opened
    }

    pub async fn kill(&mut self, i: usize) {
        self.nodes[i].take().expect("it runs").kill().await;
    }

    /// Deletes a stopped node's data, so that it next starts as a new node with the same name.
    pub fn wipe_disk(&mut self, i: usize) {
        assert!(self.nodes[i].is_none(), "it does not run");
        std::fs::remove_dir_all(&self.data_dirs[i]).unwrap();
        std::fs::remove_file(moim_raft::disk::folder_marker::path(&self.data_dirs[i])).unwrap();
        self.ids[i] = NO_ID_YET;
        self.incarnations[i] = SeenIncarnations::default();
    }

    /// Waits until every running node sees exactly the fleet's nodes as voters.
    pub async fn wait_all_voters(&self) {
        let began = Instant::now();
        for i in self.running_indexes() {
            let all_vote = |status: &str| {
                let voters = find_key_value(status, "voters").unwrap_or_default();
                let voters: BTreeSet<u64> = voters.split(',').filter_map(|id| id.parse().ok()).collect();
                voters == self.ids.iter().copied().collect()
            };
            self.poll_until(i, "status", all_vote, began).await;
        }
    }

    /// Repeats the leadership transfer if needed, because a new leader cannot tell yet which nodes can take over.
    pub async fn make_leader(&self, i: usize) {
        let began = Instant::now();
        while !self.is_leader(i).await {
            assert!(began.elapsed() < WAIT_TIMEOUT, "node {i} does not become leader");
            let leader = self.leader().await;
            if leader != i {
                _ = self.node(leader).request(&format!("transfer {}", self.ids[i])).await;
            }
        }
    }

    pub async fn wait_for_exit(&mut self, i: usize) -> ExitStatus {
        self.nodes[i].take().expect("it runs").wait_for_exit().await
    }

    pub fn node(&self, i: usize) -> &NodeProcess {
        self.nodes[i].as_ref().expect("it runs")
    }

    pub fn links(&self) -> &Links {
        self.links.as_ref().expect("these nodes have links")
    }

    pub fn running_indexes(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|i| self.nodes[*i].is_some()).collect()
    }

    pub async fn is_leader(&self, i: usize) -> bool {
        let status = self.node(i).request("status").await;
        status.is_ok_and(|status| parse_key_value::<u64>(&status, "leader") == self.ids[i])
    }

    /// Waits for a leader and returns its index. No process may be paused.
    pub async fn leader(&self) -> usize {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            for i in self.running_indexes() {
                if self.is_leader(i).await {
                    return i;
                }
            }
            assert!(Instant::now() < deadline, "nobody leads");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every running node accepts writes, and returns how long that took. Also checks that each process has
    /// a higher incarnation than its predecessor.
    pub async fn wait_started(&mut self) -> Duration {
        let began = Instant::now();
        for i in self.running_indexes() {
            let started = |status: &str| find_key_value(status, "started") == Some("true");
            let status = self.poll_until(i, "status", started, began).await;
            let incarnation = parse_key_value(&status, "incarnation");
            let seen = &mut self.incarnations[i];
            let is_newer_than_previous_process = incarnation > seen.of_previous_process;
            assert!(
                is_newer_than_previous_process && incarnation >= seen.latest,
                "node {i} reports an old incarnation: {status}"
            );
            seen.latest = incarnation;
            self.poll_until_ok(i, "write", began).await;
        }
        began.elapsed()
    }

    /// Repeats a request to node `i` until `wanted` accepts the response. Panics [`WAIT_TIMEOUT`] after `began`.
    pub async fn poll_until(&self, i: usize, request: &str, wanted: impl Fn(&str) -> bool, began: Instant) -> String {
        loop {
            let response = self.node(i).request(request).await;
            if let Ok(words) = &response
                && wanted(words)
            {
                return words.clone();
            }
            let late = began.elapsed() > WAIT_TIMEOUT;
            let fatal = || self.ledger.lock().unwrap().fatal.clone();
            assert!(
                !late,
                "node {i} has not recovered {WAIT_TIMEOUT:?} after the last fault: {request}: {response:?}, {:?}",
                fatal()
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn poll_until_ok(&self, i: usize, request: &str, began: Instant) -> String {
        self.poll_until(i, request, |_| true, began).await
    }

    pub async fn start_load(&mut self, i: usize) {
        self.node(i).request(&format!("load {}", self.options.load)).await.expect("it takes the load");
    }

    pub async fn start_all_loads(&mut self) {
        for i in self.running_indexes() {
            self.start_load(i).await;
        }
    }

    pub async fn stop_all_loads(&self) {
        for i in self.running_indexes() {
            _ = self.node(i).request("unload").await;
        }
    }

    pub async fn wait_for_acks(&self, more: usize) {
        let began = Instant::now();
        let goal = self.ack_count() + more;
        while self.ack_count() < goal {
            assert!(began.elapsed() < WAIT_TIMEOUT, "{} of {goal} were acknowledged", self.ack_count());
            sleep(POLL_INTERVAL).await;
        }
    }

    pub fn ack_count(&self) -> usize {
        self.ledger.lock().unwrap().ack_count()
    }

    /// Waits until all running nodes reach the highest applied index among them, then compares their hashes and checks
    /// each state against the ledger. Call it after repairing all faults and stopping the load.
    pub async fn assert_converged(&mut self) {
        self.wait_started().await;
        let mut index = 0;
        for i in self.running_indexes() {
            let status = self.node(i).request("status").await.unwrap();
            index = index.max(parse_key_value(&status, "applied"));
        }
        let began = Instant::now();
        let mut nodes_by_hash = BTreeMap::new();
        for i in self.running_indexes() {
            let hash = self.poll_until_ok(i, &format!("hash {index}"), began).await;
            nodes_by_hash.entry(hash).or_insert_with(Vec::new).push(i);
        }

        let mut violations: Vec<String> = Vec::new();
        if nodes_by_hash.len() != 1 {
            violations.push(format!("the states differ: {nodes_by_hash:?}"));
        }
        for i in self.running_indexes() {
            let path = self.dir.path().join(format!("dump-{i}"));
            self.node(i).request(&format!("dump {}", path.display())).await.unwrap();
            let dump = std::fs::read_to_string(&path).unwrap();
            let found = self.ledger.lock().unwrap().violations(&dump);
            violations.extend(found.into_iter().map(|what| format!("on node {i}: {what}")));
        }
        let shown = violations.iter().take(10).map(String::as_str).collect::<Vec<_>>().join("\n");
        assert!(violations.is_empty(), "{} violations, of which:\n{shown}", violations.len());
    }

    pub async fn close(mut self) {
        for i in self.running_indexes() {
            let mut node = self.nodes[i].take().unwrap();
            node.request("close").await.expect("it closes");
            assert!(node.wait_for_exit().await.success());
        }
    }
}
