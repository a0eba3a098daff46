//! Starts and controls a cluster of child processes on loopback, and measures their CPU time. A child prints its listen
//! address, reads its peers' addresses, and then serves one request per line.

use std::{
    collections::HashMap,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use tempfile::TempDir;

use crate::{
    child_node::{CLUSTER_SECRET_VAR, DATA_DIR_VAR, LISTEN_ADDR_VAR},
    delayed_link,
};

/// Generous, even for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The unit of process times in `/proc`, which is the same on every Linux.
const CPU_TICKS_PER_SECOND: f64 = 100.0;

pub struct BenchCluster {
    dir: TempDir,
    listen_addresses: Vec<String>,
    /// The address that each node's peers dial, which may be a delay proxy.
    peer_addresses: Vec<String>,
    nodes: Vec<BenchNodeProcess>,
    /// If this is not empty, the nodes encrypt their links.
    secret: &'static str,
    next_session: u64,
}

struct BenchNodeProcess {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

pub type BenchNodeFigures = HashMap<String, f64>;

impl BenchCluster {
    /// Starts the nodes and waits for a leader. The data goes in cargo's target directory, because `/tmp` may not be on
    /// a disk.
    pub fn start(size: usize) -> Self {
        Self::start_with_link_delay(size, Duration::ZERO)
    }

    pub fn start_encrypted(size: usize) -> Self {
        Self::start_with_link_options(size, Duration::ZERO, "a secret that is long enough for a cluster")
    }

    pub fn start_with_link_delay(size: usize, delay: Duration) -> Self {
        Self::start_with_link_options(size, delay, "")
    }

    fn start_with_link_options(size: usize, delay: Duration, secret: &'static str) -> Self {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory for the data");
        let mut cluster = Self {
            dir,
            listen_addresses: Vec::new(),
            peer_addresses: Vec::new(),
            nodes: Vec::new(),
            secret,
            next_session: 0,
        };
        for i in 0..size {
            let mut node = cluster.spawn_node(i, "127.0.0.1:0");
            let address = node.read_line();
            cluster.peer_addresses.push(delayed_link::start_delay_proxy(address.clone(), delay));
            cluster.listen_addresses.push(address);
            cluster.nodes.push(node);
        }
        (0..size).for_each(|i| cluster.send_addresses(i));
        cluster.wait_until_ready();
        cluster
    }

    fn send_addresses(&mut self, i: usize) {
        let own_and_all = format!("{} {}", self.peer_addresses[i], self.peer_addresses.join(","));
        self.nodes[i].write_line(&own_and_all);
    }

    fn data_dir(&self, i: usize) -> PathBuf {
        self.dir.path().join(format!("node-{i}"))
    }

    fn spawn_node(&self, i: usize, listen: &str) -> BenchNodeProcess {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.env(DATA_DIR_VAR, self.data_dir(i)).env(LISTEN_ADDR_VAR, listen).env(CLUSTER_SECRET_VAR, self.secret);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a child starts");
        let input = child.stdin.take().expect("piped");
        let output = child.stdout.take().expect("piped");
        BenchNodeProcess { child, input, output: BufReader::new(output) }
    }

    pub fn wait_until_ready(&mut self) {
        let begun = Instant::now();
        while !self.have_all_started() || self.find_leader().is_none() {
            assert!(begun.elapsed() < WAIT_TIMEOUT, "the cluster does not become ready");
            sleep(Duration::from_millis(50));
        }
    }

    fn have_all_started(&mut self) -> bool {
        (0..self.nodes.len()).all(|i| self.has_status_flag(i, "started"))
    }

    fn has_status_flag(&mut self, i: usize, flag: &str) -> bool {
        self.request_figures(i, "status")[flag] == 1.0
    }

    fn find_leader(&mut self) -> Option<usize> {
        (0..self.nodes.len()).find(|i| self.has_status_flag(*i, "leads"))
    }

    pub fn leader(&mut self) -> usize {
        self.wait_until_ready();
        self.find_leader().expect("it has just settled")
    }

    pub fn follower(&mut self) -> usize {
        (self.leader() + 1) % self.nodes.len()
    }

    /// Sends node `i` a request line, and parses its response of `name=number` pairs.
    pub fn request_figures(&mut self, i: usize, request: &str) -> BenchNodeFigures {
        self.nodes[i].write_line(request);
        let line = self.nodes[i].read_line();
        let pair = |word: &str| word.split_once('=').and_then(|(name, n)| Some((name.to_owned(), n.parse().ok()?)));
        line.split_whitespace().map(|word| pair(word).unwrap_or_else(|| panic!("{request}: {line}"))).collect()
    }

    /// Opens `count` sessions on a node, and returns the number of the first.
    pub fn open_sessions(&mut self, node: usize, count: u64) -> u64 {
        let from = self.next_session;
        self.next_session += count;
        let opened = self.request_figures(node, &format!("open {from} {count}"));
        assert_eq!(opened["failed"], 0.0, "sessions were not opened");
        from
    }

    pub fn cpu_time(&self) -> CpuTimeByThread {
        let mut total = CpuTimeByThread::default();
        for node in &self.nodes {
            total.add_process(node.child.id());
        }
        total
    }

    pub fn kill(&mut self, i: usize) {
        self.nodes[i].child.kill().expect("it runs");
        self.nodes[i].child.wait().expect("it has ended");
    }

    pub fn is_running(&mut self, i: usize) -> bool {
        self.nodes[i].child.try_wait().is_ok_and(|ended| ended.is_none())
    }

    pub fn restart(&mut self, i: usize) {
        let mut node = self.spawn_node(i, &self.listen_addresses[i]);
        let _same_address = node.read_line();
        self.nodes[i] = node;
        self.send_addresses(i);
        self.wait_until_ready();
    }

    pub fn compare_states_and_stop(mut self) {
        assert!(self.states_match(), "the nodes' states differ");
    }

    /// Waits until all nodes have caught up with the most advanced one, and compares their hashes.
    fn states_match(&mut self) -> bool {
        let begun = Instant::now();
        let nodes = 0..self.nodes.len();
        let index = nodes.clone().map(|i| self.applied_index(i)).fold(0.0, f64::max);
        while nodes.clone().any(|i| self.applied_index(i) < index) {
            assert!(begun.elapsed() < WAIT_TIMEOUT, "a node does not catch up");
            sleep(Duration::from_millis(50));
        }
        let hashes: Vec<f64> = nodes.map(|i| self.request_figures(i, &format!("hash {index}"))["hash"]).collect();
        let unknown_hash = 0.0;
        hashes[0] != unknown_hash && hashes.windows(2).all(|pair| pair[0] == pair[1])
    }

    fn applied_index(&mut self, i: usize) -> f64 {
        self.request_figures(i, "status")["applied"]
    }
}

impl BenchNodeProcess {
    fn write_line(&mut self, line: &str) {
        writeln!(self.input, "{line}").and_then(|()| self.input.flush()).expect("the node listens");
    }

    fn read_line(&mut self) -> String {
        let mut line = String::new();
        let read = self.output.read_line(&mut line).expect("the node responds");
        assert!(read > 0, "a node exited unexpectedly");
        line.trim().to_owned()
    }
}

impl Drop for BenchNodeProcess {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

/// CPU seconds, by kind of thread.
#[derive(Clone, Copy, Default)]
pub struct CpuTimeByThread {
    log: f64,
    checkpoint: f64,
    other: f64,
}

impl CpuTimeByThread {
    fn add_process(&mut self, pid: u32) {
        let mut log = 0.0;
        let mut checkpoint = 0.0;
        let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten();
        for task in tasks.filter_map(Result::ok) {
            let thread_name = std::fs::read_to_string(task.path().join("comm")).unwrap_or_default();
            match thread_name.trim() {
                "log" => log += cpu_seconds_from_stat(&task.path().join("stat")),
                "checkpoint" => checkpoint += cpu_seconds_from_stat(&task.path().join("stat")),
                _ => {}
            }
        }
        self.log += log;
        self.checkpoint += checkpoint;
        self.other += process_cpu_seconds(pid) - log - checkpoint;
    }

    pub fn since(&self, before: &Self) -> Self {
        let log = self.log - before.log;
        let checkpoint = self.checkpoint - before.checkpoint;
        Self { log, checkpoint, other: self.other - before.other }
    }

    pub fn total(&self) -> f64 {
        self.log + self.checkpoint + self.other
    }

    pub fn format_per_call(&self, calls: f64) -> String {
        let each = |seconds: f64| seconds * 1e6 / calls;
        let all = each(self.total());
        let log = each(self.log);
        let checkpoint = each(self.checkpoint);
        format!("{all:.1} us ({log:.1} in the log's thread, {checkpoint:.1} in the checkpoint's)")
    }
}

pub fn process_cpu_seconds(pid: u32) -> f64 {
    cpu_seconds_from_stat(Path::new(&format!("/proc/{pid}/stat")))
}

fn cpu_seconds_from_stat(file: &Path) -> f64 {
    let stat = std::fs::read_to_string(file).unwrap_or_default();
    // `utime` and `stime` are fields 12 and 13 after the command's name, which is in parentheses and may be anything.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() / CPU_TICKS_PER_SECOND
}
