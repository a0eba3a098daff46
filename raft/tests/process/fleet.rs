//! A cluster of processes, the record of their reports, and the check of their states.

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
    folder,
    ledger::Ledger,
    load::Load,
    ports,
    process::{PATIENCE, Process, parsed, value},
    proxy::Links,
};

const LOOK: Duration = Duration::from_millis(20);

pub struct Options {
    pub nodes: usize,
    /// True if the nodes reach each other through [`Links`]. Benches do without.
    pub links: bool,
    pub heartbeat: Duration,
    pub election: Duration,
    /// Time after which a node without its disk is replaced.
    pub replace_after: Duration,
    pub snapshot_every: u64,
    /// Data folders of the nodes. They are in a temporary folder by default.
    pub data: Option<Vec<PathBuf>>,
    /// Load that every node's proposers create after [`Fleet::start_load`].
    pub load: Load,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: 3,
            links: true,
            heartbeat: Duration::from_millis(100),
            election: Duration::from_millis(400),
            replace_after: Duration::from_secs(600),
            snapshot_every: 1000,
            data: None,
            load: Load { pause: 20, ..Load::default() },
        }
    }
}

/// Processes that form one cluster.
pub struct Fleet {
    pub dir: TempDir,
    pub options: Options,
    pub links: Option<Links>,
    pub nodes: Vec<Option<Process>>,
    /// Ids of the nodes, once they have one.
    pub ids: Vec<u64>,
    pub ledger: Arc<Mutex<Ledger>>,
    pub data: Vec<PathBuf>,
    /// Addresses at which the nodes are reached.
    addrs: Vec<String>,
    /// Last known incarnation of each node, and the last one of its previous process.
    incarnations: Vec<(u64, u64)>,
    loaded: bool,
}

impl Fleet {
    /// Starts all nodes and waits until they are a cluster.
    pub async fn new(options: Options) -> Self {
        let (n, dir) = (options.nodes, folder::temporary());
        let data = options.data.clone();
        let data = data.unwrap_or_else(|| (0..n).map(|i| dir.path().join(format!("n{i}"))).collect());
        let links = if options.links { Some(Links::new(n).await) } else { None };
        let ledger = Arc::<Mutex<Ledger>>::default();
        let (addrs, nodes) = (vec![String::new(); n], (0..n).map(|_| None).collect());
        let (ids, incarnations) = (vec![0; n], vec![(0, 0); n]);
        let mut fleet = Self { dir, options, links, nodes, ids, ledger, data, addrs, incarnations, loaded: false };
        for i in 0..n {
            fleet.spawn(i).await;
        }
        for i in 0..n {
            fleet.open(i).await.expect("it opens");
        }
        fleet.all_started().await;
        fleet
    }

    /// Starts a process. It listens, but does not open its data folder yet.
    pub async fn spawn(&mut self, i: usize) {
        let ledger = self.ledger.clone();
        let listen = match &self.links {
            None if !self.addrs[i].is_empty() => self.addrs[i].clone(),
            _ => ports::address().to_string(),
        };
        let process = Process::spawn(&listen, move |line| ledger.lock().unwrap().hear(i, line)).await;
        match &self.links {
            Some(links) => {
                links.listens(i, &process.addr);
                self.addrs[i] = links.addrs[i].clone();
            }
            None => self.addrs[i] = process.addr.clone(),
        }
        assert!(self.nodes[i].replace(process).is_none(), "the one before is gone");
        self.incarnations[i].1 = self.incarnations[i].0;
    }

    /// Opens the store of a process. If that fails, the reason is returned and the process exits.
    pub async fn open(&mut self, i: usize) -> Result<(), String> {
        let Options { heartbeat, election, replace_after, snapshot_every, nodes, .. } = self.options;
        let order = format!(
            "open data={} name={i} at={} join={} expect={nodes} heartbeat={} election={} replace={} \
             snapshot={snapshot_every}",
            self.data[i].display(),
            self.addrs[i],
            self.addrs.join(","),
            heartbeat.as_millis(),
            election.as_millis(),
            replace_after.as_millis(),
        );
        let id: u64 = parsed(&self.node(i).ask(&order).await?, "node");
        assert!(self.ids[i] == 0 || self.ids[i] == id, "node {i} came back as another one");
        self.ids[i] = id;
        if let Some(links) = &self.links {
            links.is_called(i, id);
        }
        Ok(())
    }

    /// Starts a process and opens its store. If that fails, no process is left.
    pub async fn start(&mut self, i: usize) -> Result<(), String> {
        self.spawn(i).await;
        let opened = self.open(i).await;
        if opened.is_err() {
            self.ended(i).await;
        }
        opened
    }

    pub async fn kill(&mut self, i: usize) {
        self.nodes[i].take().expect("it runs").kill().await;
    }

    /// Deletes the disk of a stopped node. Its next start is that of a new node with the same name.
    pub fn lose(&mut self, i: usize) {
        assert!(self.nodes[i].is_none(), "it does not run");
        std::fs::remove_dir_all(&self.data[i]).unwrap();
        std::fs::remove_file(moim_raft::marker::path(&self.data[i])).unwrap();
        (self.ids[i], self.incarnations[i]) = (0, (0, 0));
    }

    /// Waits until exactly the running nodes are voters.
    pub async fn all_vote(&self) {
        let began = Instant::now();
        for i in self.running() {
            let all = |status: &str| {
                let voters = value(status, "voters").unwrap_or_default();
                voters.split(',').filter_map(|id| id.parse().ok()).collect::<BTreeSet<u64>>()
                    == self.ids.iter().copied().collect()
            };
            self.until(i, "status", all, began).await;
        }
    }

    /// Makes node `i` the leader. That may take several transfers, because a new leader does not know yet which nodes
    /// can take over.
    pub async fn lead(&self, i: usize) {
        let began = Instant::now();
        while !self.leads(i).await {
            assert!(began.elapsed() < PATIENCE, "node {i} does not come to lead");
            let leader = self.leader().await;
            if leader != i {
                _ = self.node(leader).ask(&format!("transfer {}", self.ids[i])).await;
            }
        }
    }

    /// Waits until node `i` has exited by itself.
    pub async fn ended(&mut self, i: usize) -> ExitStatus {
        self.nodes[i].take().expect("it runs").ended().await
    }

    pub fn node(&self, i: usize) -> &Process {
        self.nodes[i].as_ref().expect("it runs")
    }

    pub fn links(&self) -> &Links {
        self.links.as_ref().expect("these nodes have links")
    }

    /// Indexes of all running nodes.
    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|i| self.nodes[*i].is_some()).collect()
    }

    /// True if node `i` reports itself as leader.
    pub async fn leads(&self, i: usize) -> bool {
        let status = self.node(i).ask("status").await;
        status.is_ok_and(|status| parsed::<u64>(&status, "leader") == self.ids[i])
    }

    /// The node that leads, once one does. No process may be paused.
    pub async fn leader(&self) -> usize {
        let patience = Instant::now() + PATIENCE;
        loop {
            for i in self.running() {
                if self.leads(i).await {
                    return i;
                }
            }
            assert!(Instant::now() < patience, "nobody leads");
            sleep(LOOK).await;
        }
    }

    /// Waits until every running node has started an incarnation that is newer than its process, and accepts writes.
    pub async fn all_started(&mut self) -> Duration {
        let began = Instant::now();
        for i in self.running() {
            let started = |status: &str| value_is(status, "started", "true");
            let status = self.until(i, "status", started, began).await;
            let incarnation = parsed(&status, "incarnation");
            let (seen, before) = &mut self.incarnations[i];
            assert!(incarnation > *before && incarnation >= *seen, "node {i} is an older one: {status}");
            *seen = incarnation;
            self.until(i, "write", |_| true, began).await;
        }
        began.elapsed()
    }

    /// Polls node `i` with a request until the response is as wanted. The deadline is [`WAIT_TIMEOUT`] after `began`.
    pub async fn until(&self, i: usize, order: &str, wanted: impl Fn(&str) -> bool, began: Instant) -> String {
        loop {
            let answer = self.node(i).ask(order).await;
            if let Ok(words) = &answer
                && wanted(words)
            {
                return words.clone();
            }
            let late = began.elapsed() > PATIENCE;
            let fatal = || self.ledger.lock().unwrap().fatal.clone();
            assert!(
                !late,
                "node {i} is not well {PATIENCE:?} after the last fault: {order}: {answer:?}, {:?}",
                fatal()
            );
            sleep(LOOK).await;
        }
    }

    /// Starts the proposers of node `i`.
    pub async fn load(&mut self, i: usize) {
        self.loaded = true;
        self.node(i).ask(&format!("load {}", self.options.load)).await.expect("it takes the load");
    }

    pub async fn load_all(&mut self) {
        for i in self.running() {
            self.load(i).await;
        }
    }

    /// Stops the proposers of all nodes.
    pub async fn unload_all(&self) {
        for i in self.running() {
            _ = self.node(i).ask("unload").await;
        }
    }

    /// Waits until this many more writes are acknowledged.
    pub async fn acked_more(&self, more: usize) {
        let (began, goal) = (Instant::now(), self.acked() + more);
        while self.acked() < goal {
            assert!(began.elapsed() < PATIENCE, "{} of {goal} were acknowledged", self.acked());
            sleep(LOOK).await;
        }
    }

    pub fn acked(&self) -> usize {
        self.ledger.lock().unwrap().acked()
    }

    /// Checks all running nodes, after all faults have been repaired and the load has ended. Waits until all have
    /// reached the highest applied index among them, within [`WAIT_TIMEOUT`]. Then compares their hashes, and each
    /// state with the ledger.
    pub async fn agree(&mut self) {
        self.all_started().await;
        let mut index = 0;
        for i in self.running() {
            let status = self.node(i).ask("status").await.unwrap();
            index = index.max(parsed(&status, "applied"));
        }
        let began = Instant::now();
        let mut hashes = BTreeMap::new();
        for i in self.running() {
            let hash = self.until(i, &format!("hash {index}"), |_| true, began).await;
            hashes.entry(hash).or_insert_with(Vec::new).push(i);
        }
        let mut wrong: Vec<String> = Vec::new();
        if hashes.len() != 1 {
            wrong.push(format!("the states differ: {hashes:?}"));
        }
        for i in self.running() {
            let path = self.dir.path().join(format!("dump-{i}"));
            self.node(i).ask(&format!("dump {}", path.display())).await.unwrap();
            let dump = std::fs::read_to_string(&path).unwrap();
            let found = self.ledger.lock().unwrap().violations(&dump);
            wrong.extend(found.into_iter().map(|what| format!("on node {i}: {what}")));
        }
        let shown = wrong.iter().take(10).map(String::as_str).collect::<Vec<_>>().join("\n");
        assert!(wrong.is_empty(), "{} violations, of which:\n{shown}", wrong.len());
    }

    /// Closes all nodes.
    pub async fn close(mut self) {
        for i in self.running() {
            let mut node = self.nodes[i].take().unwrap();
            node.ask("close").await.expect("it closes");
            assert!(node.ended().await.success());
        }
    }
}

fn value_is(words: &str, key: &str, wanted: &str) -> bool {
    value(words, key) == Some(wanted)
}
