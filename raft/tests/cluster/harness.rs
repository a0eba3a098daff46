//! Runs a cluster in one process, with stores on loopback listeners and data in temporary directories. Each node has a
//! *player*, a task that records the applied commands from the store's feed. `i` is a node's index, not its id.

#![allow(dead_code, reason = "each test binary uses a part of it")]

#[path = "../common/ports.rs"]
pub mod ports;
#[path = "../common/temp_directory.rs"]
pub mod temp_directory;

use std::{
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use moim_raft::{
    Feeds, Play, Result, Secret, Store, StoreConfig,
    command::{Command, Limits, Namespace, NodeInfo, Reply, Room, SessionEpoch, Sid, User},
    internal::{self, StoreOptions},
    level::{KNOWN, Levels},
    state::AppliedCommand,
};
use tempfile::TempDir;
use tokio::{
    net::TcpListener,
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};

/// Timeout for every wait. Only a test that hangs should reach it.
pub const TEST_WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// How many entries these clusters write between snapshots, and keep in their logs.
pub const ENTRIES_PER_SNAPSHOT: u64 = 100;
/// `presence.grace` of these clusters: longer than a restart, and shorter than `session.ttl`.
pub const PRESENCE_GRACE: Duration = Duration::from_secs(2);

const ELECTION_TIMEOUT: Duration = Duration::from_millis(250);
/// Election timeout, and thus leader lease, for tests that depend on the current leader. It outlasts any of their steps
/// on a busy machine.
const LONG_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// `node.replace-after` of these clusters: longer than a restart.
pub const NODE_REPLACE_DELAY: Duration = Duration::from_secs(6);

pub struct InProcessCluster {
    dir: TempDir,
    pub listen_addrs: Vec<String>,
    /// The addresses that the nodes advertise.
    pub addrs: Vec<String>,
    pub expected_voters: usize,
    /// `None` while a node is stopped.
    pub nodes: Vec<Option<InProcessNode>>,
    /// Each node's name. Changes to this and the following fields take effect when a node next starts.
    pub names: Vec<String>,
    /// The levels that each node's binary supports.
    pub levels: Vec<Levels>,
    pub limits: Limits,
    pub replace_after: Duration,
    pub takes_votes: bool,
    pub secret: Secret,
    election_timeout: Duration,
}

pub struct InProcessNode {
    pub store: Store,
    pub played: Arc<Mutex<Vec<AppliedCommand>>>,
    /// Set this to false to pause the player.
    pub playing: watch::Sender<bool>,
    pub installed_snapshots: Arc<AtomicUsize>,
    player: JoinHandle<()>,
}

impl InProcessCluster {
    pub async fn new(size: usize) -> Self {
        Self::with_voters(size, size).await
    }

    /// Starts `size` nodes, of which `expect` become voters and the rest learners.
    pub async fn with_voters(size: usize, expect: usize) -> Self {
        Self::with_levels(KNOWN, size, expect).await
    }

    /// Like [`InProcessCluster::with_voters`], but with [`LONG_ELECTION_TIMEOUT`], so the leader is unlikely to change.
    pub async fn with_long_lease(size: usize, expect: usize) -> Self {
        let (listeners, addrs) = bind_listeners(size).await;
        Self::start(listeners, addrs, expect, KNOWN, LONG_ELECTION_TIMEOUT).await
    }

    pub async fn with_levels(levels: Levels, size: usize, expect: usize) -> Self {
        let (listeners, addrs) = bind_listeners(size).await;
        Self::start(listeners, addrs, expect, levels, ELECTION_TIMEOUT).await
    }

    /// Starts nodes that listen on `listeners` but advertise `addrs`.
    pub async fn with_listeners(listeners: Vec<TcpListener>, addrs: Vec<String>, expect: usize) -> Self {
        Self::start(listeners, addrs, expect, KNOWN, ELECTION_TIMEOUT).await
    }

    async fn start(
        listeners: Vec<TcpListener>,
        addrs: Vec<String>,
        expect: usize,
        levels: Levels,
        election: Duration,
    ) -> Self {
        let size = addrs.len();
        let mut cluster = Self {
            dir: temp_directory::temp_dir(),
            listen_addrs: listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect(),
            addrs,
            expected_voters: expect,
            nodes: Vec::new(),
            names: (0..size).map(|i| format!("n{i}")).collect(),
            levels: vec![levels; size],
            limits: Limits::default(),
            replace_after: NODE_REPLACE_DELAY,
            takes_votes: false,
            secret: Secret::default(),
            election_timeout: election,
        };
        for (i, listener) in listeners.into_iter().enumerate() {
            let node = cluster.open_node(i, listener).await;
            cluster.nodes.push(Some(node));
        }
        cluster.wait_started().await;
        cluster
    }

    pub fn data_dir(&self, i: usize) -> PathBuf {
        self.dir.path().join(format!("node-{i}"))
    }

    async fn open_node(&self, i: usize, listener: TcpListener) -> InProcessNode {
        self.try_open_node(i, listener).await.expect("the store opens")
    }

    pub async fn try_open_node(&self, i: usize, listener: TcpListener) -> Result<InProcessNode> {
        let name = self.names[i].clone();
        let peer = self.addrs[i].clone();
        let levels = self.levels[i];
        let info = NodeInfo { name, peer, levels, ..NodeInfo::default() };
        let config = StoreConfig {
            data: self.data_dir(i),
            info,
            join: self.addrs.clone(),
            expect: self.expected_voters,
            secret: self.secret.clone(),
            certificates: Default::default(),
            limits: self.limits.clone(),
            // Long enough that a node on a busy machine is not declared down, which would refuse its commands.
            node_timeout: Duration::from_secs(5),
            replace_after: self.replace_after,
            session_ttl: Duration::from_secs(3),
            presence_grace: PRESENCE_GRACE,
            heartbeat: Duration::from_millis(50),
            election: self.election_timeout,
            snapshot_every: ENTRIES_PER_SNAPSHOT,
            disk: Default::default(),
        };
        let options = StoreOptions { takes_votes: self.takes_votes, ..StoreOptions::default() };
        // Boxed, because a debug build would copy the future into every caller's frame, and overflow a test's stack.
        Box::pin(internal::open_with_options(config, options, listener))
            .await
            .map(|(store, feeds)| InProcessNode::new(store, feeds))
    }

    pub fn node(&self, i: usize) -> &InProcessNode {
        self.nodes[i].as_ref().expect("it runs")
    }

    pub fn store(&self, i: usize) -> Store {
        self.node(i).store.clone()
    }

    pub fn running_nodes(&self) -> impl Iterator<Item = &InProcessNode> {
        self.nodes.iter().flatten()
    }

    /// Waits until a node has to stop for a reason that needs an operator, and returns the reason.
    pub async fn wait_for_refusal(&self, i: usize) -> String {
        match timeout(TEST_WAIT_TIMEOUT, self.store(i).wait_for_fatal_error()).await.expect("it stops") {
            moim_raft::Error::Refused(why) => why,
            other => panic!("{other}"),
        }
    }

    pub async fn wait_started(&self) {
        for node in self.running_nodes() {
            let mut started = node.store.started();
            let done = timeout(TEST_WAIT_TIMEOUT, started.wait_for(|started| *started)).await;
            assert!(done.is_ok(), "{:?}", node.store.status());
        }
    }

    pub async fn stop_node(&mut self, i: usize) {
        let node = self.nodes[i].take().expect("it runs");
        timeout(TEST_WAIT_TIMEOUT, node.store.close()).await.expect("closes in time").expect("closes cleanly");
        drop(node.store);
        timeout(TEST_WAIT_TIMEOUT, node.player).await.expect("the feed ends").unwrap();
    }

    pub async fn reopen_node(&mut self, i: usize) {
        let listener = ports::listen(&self.listen_addrs[i]).await;
        self.nodes[i] = Some(self.open_node(i, listener).await);
    }

    /// Restarts all nodes and returns the leader. The followers get an election timeout that outlasts the test, so they
    /// replace the leader only if its connections close or it transfers leadership.
    pub async fn restart_with_endless_lease(&mut self) -> usize {
        let leader = self.leader_index().await;
        let size = self.nodes.len();
        // The leader stops last, so that its log is the longest.
        for nth in 1..=size {
            self.stop_node((leader + nth) % size).await;
        }
        for i in 0..size {
            self.election_timeout = if i == leader { ELECTION_TIMEOUT } else { TEST_WAIT_TIMEOUT * 2 };
            self.reopen_node(i).await;
        }
        self.wait_started().await;
        leader
    }

    /// Restarts the nodes in turn, so that they neither replace nor forget a stopped node during the test.
    pub async fn restart_with_endless_replace_delay(&mut self) {
        self.replace_after = Duration::from_secs(3600);
        for i in 0..self.nodes.len() {
            self.stop_node(i).await;
            self.reopen_node(i).await;
        }
        self.wait_started().await;
    }

    /// Starts stopped nodes at new addresses, all of which appear in each node's `join` list.
    pub async fn reopen_at_new_addrs(&mut self, which: &[usize]) {
        let mut listeners = Vec::new();
        for i in which {
            let listener = TcpListener::bind(ports::reserve_address()).await.unwrap();
            self.listen_addrs[*i] = listener.local_addr().unwrap().to_string();
            self.addrs[*i].clone_from(&self.listen_addrs[*i]);
            listeners.push((*i, listener));
        }
        for (i, listener) in listeners {
            self.nodes[i] = Some(self.open_node(i, listener).await);
        }
    }

    pub async fn add_node(&mut self, name: &str) -> usize {
        self.names.push(name.to_owned());
        self.levels.push(KNOWN);
        self.listen_addrs.push(String::new());
        self.addrs.push(String::new());
        self.nodes.push(None);
        let i = self.nodes.len() - 1;
        self.reopen_at_new_addrs(&[i]).await;
        i
    }

    pub async fn wipe_and_restart(&mut self, i: usize) {
        self.stop_node(i).await;
        std::fs::remove_dir_all(self.data_dir(i)).unwrap();
        self.reopen_node(i).await;
    }

    pub async fn wait_for_voters(&self, wanted: impl IntoIterator<Item = u64>) {
        let wanted = wanted.into_iter().collect();
        for node in self.running_nodes() {
            let seen = async {
                while node.store.status().voters != wanted {
                    sleep(Duration::from_millis(10)).await;
                }
            };
            assert!(
                timeout(TEST_WAIT_TIMEOUT, seen).await.is_ok(),
                "{wanted:?} should vote: {:?}",
                node.store.status()
            );
        }
    }

    /// Writes until the running followers have purged all current entries. The log reaches back to the second newest
    /// snapshot, so one new snapshot is not enough. This waits for three.
    pub async fn write_until_log_is_purged(&self, leader: usize, by: &SessionEpoch) {
        for _ in 0..3 {
            let applied = self.store(leader).status().applied;
            self.node(leader).write_filler_entries(by, ENTRIES_PER_SNAPSHOT * 3 / 2).await;
            // Wait only for followers, because the leader postpones its own snapshots while it tries to send one.
            for follower in self.running_nodes().filter(|node| node.store.node() != self.store(leader).node()) {
                wait_until(|| follower.store.status().snapshot > applied).await;
            }
        }
    }

    /// Transfers leadership until another node leads. One transfer may not be enough: a target with a slow disk
    /// declines, and any node may win the election.
    pub async fn replace_leader(&self, old: usize) {
        let replaced = async {
            while self.leader_index().await == old {
                self.store(old).transfer_leadership().await;
                tokio::task::yield_now().await;
            }
        };
        timeout(TEST_WAIT_TIMEOUT, replaced).await.expect("another node leads");
    }

    pub async fn leader_index(&self) -> usize {
        let wait_for_leader = async {
            loop {
                let leads = |node: &Option<InProcessNode>| {
                    node.as_ref().is_some_and(|node| node.store.status().leader == Some(node.store.node()))
                };
                if let Some(i) = self.nodes.iter().position(leads) {
                    return i;
                }
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TEST_WAIT_TIMEOUT, wait_for_leader).await.expect("somebody leads")
    }

    /// Waits until all nodes reach the highest applied index among them, and compares their state hashes there.
    pub async fn assert_converged(&self) {
        let index = self.running_nodes().map(|node| node.store.status().applied).max().unwrap();
        let mut hashes = Vec::new();
        for node in self.running_nodes() {
            wait_until(|| node.store.status().applied >= index).await;
            hashes.push(node.store.hash_at(Some(index)).expect("the hash of a recent index is kept"));
        }
        assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?}");
    }
}

impl InProcessNode {
    pub fn new(store: Store, mut feeds: Feeds) -> Self {
        let played = Arc::new(Mutex::new(Vec::new()));
        let (playing, mut may_play) = watch::channel(true);
        let installed = Arc::new(AtomicUsize::new(0));
        let install_count = installed.clone();
        let recorded = played.clone();
        let player = tokio::spawn(async move {
            loop {
                if may_play.wait_for(|may_play| *may_play).await.is_err() {
                    return;
                }
                let play = tokio::select! {
                    play = feeds.plays.recv() => play,
                    // Check again whether the player is paused.
                    _ = may_play.changed() => continue,
                };
                match play {
                    Some(Play::Commands(commands)) => {
                        for (applied, ticket) in commands {
                            recorded.lock().unwrap().push(applied.clone());
                            ticket.resolve(Ok(&applied));
                        }
                    }
                    Some(Play::Led(_term)) => {}
                    Some(Play::Installed) => _ = install_count.fetch_add(1, Ordering::SeqCst),
                    None => return,
                }
            }
        });
        Self { store, played, playing, installed_snapshots: installed, player }
    }

    pub async fn open_session(&self, name: &str, user: &str) -> SessionEpoch {
        let user = User::new(user).unwrap();
        let command = Command::Open { sid: test_sid(name), ns: test_ns(), user, guest: false, pid: test_pid(name) };
        let done = self.execute_with_retry(command).await;
        assert!(matches!(done.reply, Reply::Seated { .. }), "{done:?}");
        SessionEpoch { sid: test_sid(name), generation: 1 }
    }

    /// The session must have been opened with `name` as both its own name and its user's.
    pub fn resume_session_command(&self, epoch: &SessionEpoch, name: &str) -> Command {
        Command::Resume { read: epoch.clone(), ns: test_ns(), user: User::new(name).unwrap(), pid: test_pid(name) }
    }

    pub async fn open_lobby_session(&self, name: &str) -> SessionEpoch {
        let by = self.open_session(name, name).await;
        self.execute_with_retry(Command::Join { by: by.clone(), room: lobby_room() }).await;
        by
    }

    pub async fn execute_with_retry(&self, command: Command) -> AppliedCommand {
        let retry = async {
            loop {
                match self.store.propose_and_wait(command.clone()).await {
                    Ok(applied) => return applied,
                    Err(_) => sleep(Duration::from_millis(50)).await,
                }
            }
        };
        timeout(TEST_WAIT_TIMEOUT, retry).await.expect("the command is accepted in time")
    }

    /// Writes `count` messages one at a time, so that each is a separate log entry.
    pub async fn write_filler_entries(&self, by: &SessionEpoch, count: u64) {
        for n in 0..count {
            self.execute_with_retry(publish_command(by, format!("{n} {}", "x".repeat(1000)))).await;
        }
    }

    pub fn lobby_texts(&self) -> Vec<String> {
        self.store.read(lobby_texts)
    }
}

pub fn lobby_texts(state: &moim_raft::state::State) -> Vec<String> {
    let after = None;
    let before = None;
    let (entries, _has_more) =
        state.history(&test_ns(), &lobby_room(), after, before, usize::MAX, moim_raft::state::read::EntryKind::Any);
    let text = |entry: moim_raft::command::RoomEntry| match entry.what {
        moim_raft::command::RoomEntryBody::Message { text, .. } => Some(text),
        _ => None,
    };
    entries.into_iter().filter_map(text).collect()
}

async fn bind_listeners(size: usize) -> (Vec<TcpListener>, Vec<String>) {
    let mut listeners = Vec::new();
    for _ in 0..size {
        listeners.push(TcpListener::bind(ports::reserve_address()).await.unwrap());
    }
    let addrs = listeners.iter().map(|l| l.local_addr().unwrap().to_string()).collect();
    (listeners, addrs)
}

#[track_caller]
pub fn wait_until(condition: impl Fn() -> bool) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    let seen = async move {
        while !condition() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    async move { assert!(timeout(TEST_WAIT_TIMEOUT, seen).await.is_ok(), "{caller} waited for too long") }
}

pub fn publish_command(by: &SessionEpoch, text: impl Into<String>) -> Command {
    Command::Publish { by: by.clone(), room: lobby_room(), text: text.into(), mid: None }
}

pub fn test_ns() -> Namespace {
    Namespace::new("/").unwrap()
}

pub fn lobby_room() -> Room {
    Room::new("lobby").unwrap()
}

/// Stands in for the hash of a session's secret.
fn test_pid(name: &str) -> [u8; 32] {
    let mut pid = [0; 32];
    pid[..name.len()].copy_from_slice(name.as_bytes());
    pid
}

/// Pads the name to the 20 characters of a sid.
pub fn test_sid(name: &str) -> Sid {
    Sid::parse(&format!("{name:_>20}")).unwrap()
}
