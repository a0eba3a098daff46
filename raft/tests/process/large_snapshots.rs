//! Tests large snapshot transfers between processes. A transfer disturbs no elections or commits, memory use does not
//! grow with its size, and a crash midway leaves nothing that looks like a complete snapshot.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use tokio::time::sleep;

use crate::{
    child_handle::{WAIT_TIMEOUT, find_key_value, parse_key_value},
    fault_proxy::LinkMode,
    load_generator::WriteLoadOptions,
    process_cluster::{FleetOptions, ProcessFleet},
    test_size::test_size,
};

const MIB: u64 = 1 << 20;
const FILLER_MESSAGE_BYTES: u64 = 8 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Three nodes, one of which was down for so many writes that it needs a snapshot.
struct FleetWithLaggingNode {
    fleet: ProcessFleet,
    lagging: usize,
    leader: usize,
    healthy_follower: usize,
    applied_when_killed: u64,
}

impl FleetWithLaggingNode {
    async fn new(state_bytes: u64, snapshot_every: u64) -> Self {
        let load = WriteLoadOptions { proposers: 2, pause_ms: 30, ..WriteLoadOptions::default() };
        let mut fleet = ProcessFleet::new(FleetOptions { load, snapshot_every, ..FleetOptions::default() }).await;
        let old_leader = fleet.leader().await;
        let lagging = (old_leader + 1) % 3;
        let next_leader = (old_leader + 2) % 3;
        let applied_when_killed: u64 =
            parse_key_value(&fleet.node(lagging).request("status").await.unwrap(), "applied");
        fleet.kill(lagging).await;

        // The next leader purges its log only after a second snapshot. Until it has taken a few, pause the writes
        // whenever its next snapshot is overdue.
        let may_write_more = |status: &str| {
            let snapshot: u64 = parse_key_value(status, "snapshot");
            let applied: u64 = parse_key_value(status, "applied");
            let is_snapshot_overdue = applied >= snapshot + snapshot_every * 3 / 2;
            let has_enough_snapshots = snapshot > applied_when_killed + 4 * snapshot_every;
            !is_snapshot_overdue || has_enough_snapshots
        };
        let step_bytes = 2 * MIB;
        for _ in 0..state_bytes / step_bytes {
            let fill = format!("fill {step_bytes} {FILLER_MESSAGE_BYTES}");
            fleet.node(old_leader).request(&fill).await.expect("it is taken");
            fleet.poll_until(next_leader, "status", may_write_more, Instant::now()).await;
        }

        // Let a follower lead, whose log is already purged. The old leader keeps the entries that an absent node needs.
        fleet.make_leader(next_leader).await;
        Self { fleet, lagging, leader: next_leader, healthy_follower: old_leader, applied_when_killed }
    }

    /// Keeps a busy machine from causing an election.
    async fn restart_follower_with_endless_election_timeout(&mut self) {
        self.fleet.kill(self.healthy_follower).await;
        let usual = std::mem::replace(&mut self.fleet.options.election_timeout, WAIT_TIMEOUT * 2);
        self.fleet.start_node(self.healthy_follower).await.unwrap();
        self.fleet.options.election_timeout = usual;
        self.fleet.wait_started().await;
    }

    fn limit_bandwidth_to_lagging(&self, bytes_per_second: Option<u64>) {
        for from in [self.leader, self.healthy_follower] {
            self.fleet.links().set_bandwidth(from, self.lagging, bytes_per_second);
        }
    }

    /// Returns the path and current size of the snapshot that the lagging node is receiving.
    fn partial_snapshot(&self) -> Option<(PathBuf, u64)> {
        let mut files = list_files(&self.fleet.data_dirs[self.lagging]).into_iter();
        let path = files.find(|path| file_name(path).starts_with("incoming-partial-"))?;
        // The file may be renamed at any moment.
        let bytes = path.metadata().ok()?.len();
        Some((path, bytes))
    }

    async fn wait_for_snapshot_bytes(&self, bytes: u64) {
        let began = Instant::now();
        while self.partial_snapshot().is_none_or(|(_, arrived)| arrived < bytes) {
            assert!(began.elapsed() < WAIT_TIMEOUT, "no snapshot comes");
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until the lagging node has installed the snapshot. The duration depends on size and load, so the timeout
    /// applies only while the node writes nothing.
    async fn wait_for_install(&self) {
        let mut stored = 0;
        let mut last_progress = Instant::now();
        while !self.has_lagging_node_advanced().await {
            let size = directory_size_bytes(&self.fleet.data_dirs[self.lagging]);
            if size > stored {
                stored = size;
                last_progress = Instant::now();
            }
            assert!(last_progress.elapsed() < WAIT_TIMEOUT, "the installation stands still at {stored} bytes");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Includes incomplete files.
    fn snapshot_files(&self, i: usize) -> Vec<PathBuf> {
        list_files(&self.fleet.data_dirs[i].join("snapshots"))
    }

    /// Waits until the leader and the lagging node have each heard from the other again. Both report their `silent`
    /// time in milliseconds, the leader as a list of `ID:MS`.
    async fn wait_for_heartbeats(&self) {
        let began = Instant::now();
        let id = self.fleet.ids[self.lagging].to_string();
        let is_new_contact = |silent: &str| silent.parse().is_ok_and(|ms| Duration::from_millis(ms) < began.elapsed());
        let leader_has_heard = |members: &str| {
            let silences = find_key_value(members, "silent").unwrap_or_default().split(',');
            silences.filter_map(|pair| pair.split_once(':')).any(|(node, silent)| node == id && is_new_contact(silent))
        };
        self.fleet.poll_until(self.leader, "members", leader_has_heard, began).await;
        let lagging_has_heard = |status: &str| find_key_value(status, "silent").is_some_and(is_new_contact);
        self.fleet.poll_until(self.lagging, "status", lagging_has_heard, began).await;
    }

    async fn assert_caught_up(mut self) {
        self.fleet.assert_converged().await;
        assert!(self.has_lagging_node_advanced().await);
        assert!(self.partial_snapshot().is_none());
        assert!(!self.snapshot_files(self.lagging).is_empty(), "it must catch up from a snapshot, not the log");
        self.fleet.close().await;
    }

    async fn has_lagging_node_advanced(&self) -> bool {
        self.status_field::<u64>(self.lagging, "applied").await > self.applied_when_killed
    }

    async fn status_field<T: std::str::FromStr>(&self, i: usize, key: &str) -> T {
        parse_key_value(&self.fleet.node(i).request("status").await.unwrap(), key)
    }
}

fn list_files(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Ignores files that are removed in the meantime.
fn directory_size_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_size_bytes(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    entries.map(bytes).sum()
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Reads a memory figure from a process's status: `VmRSS` is the current resident size, and `VmHWM` its peak.
fn process_memory_bytes(pid: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap();
    let kib: u64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    kib * 1024
}

fn reset_peak_memory(pid: u32) {
    let reset_peak_command = "5";
    fs::write(format!("/proc/{pid}/clear_refs"), reset_peak_command).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_snapshot_is_streamed_and_disturbs_no_elections_or_commits() {
    let state_bytes = test_size(48, 176) * MIB;
    let snapshot_every = 40;
    let mut cluster = FleetWithLaggingNode::new(state_bytes, snapshot_every).await;
    cluster.restart_follower_with_endless_election_timeout().await;
    cluster.limit_bandwidth_to_lagging(Some(2 * MIB));

    // Take a snapshot to flush any pending checkpoint, which would use memory during the transfer.
    cluster.fleet.node(cluster.leader).request("snapshot").await.expect("there is free space");
    let sender = cluster.fleet.node(cluster.leader).pid;
    reset_peak_memory(sender);
    let sender_baseline = process_memory_bytes(sender, "VmRSS");
    let term = cluster.status_field::<u64>(cluster.leader, "term").await;
    cluster.fleet.start_node(cluster.lagging).await.unwrap();
    cluster.wait_for_snapshot_bytes(1).await;
    let receiver = cluster.fleet.node(cluster.lagging).pid;
    let receiver_baseline = process_memory_bytes(receiver, "VmRSS");

    // Commits and heartbeats must continue. While it sends, the leader postpones new snapshots, which would use memory.
    cluster.fleet.start_all_loads().await;
    for mib in 1..=5 {
        cluster.limit_bandwidth_to_lagging(Some(2 * MIB));
        cluster.wait_for_snapshot_bytes(mib * MIB).await;
        // Slow down so far that the transfer cannot end during the next two waits, even on a busy machine.
        cluster.limit_bandwidth_to_lagging(Some(MIB / 4));
        cluster.fleet.wait_for_acks(50).await;
        cluster.wait_for_heartbeats().await;
    }
    assert!(cluster.partial_snapshot().is_some(), "all of this comes before the end of the snapshot");
    cluster.fleet.stop_all_loads().await;

    // Let the transfer finish, and check the peak memory of both ends.
    cluster.limit_bandwidth_to_lagging(Some(30 * MIB));
    let mut receiver_growth = 0;
    while cluster.partial_snapshot().is_some() {
        receiver_growth = process_memory_bytes(receiver, "VmHWM").saturating_sub(receiver_baseline);
        sleep(POLL_INTERVAL).await;
    }
    let sender_growth = process_memory_bytes(sender, "VmHWM").saturating_sub(sender_baseline);
    eprintln!(
        "{} MiB, sent with {} MiB more and received with {}",
        state_bytes / MIB,
        sender_growth / MIB,
        receiver_growth / MIB
    );
    // This covers the transfer only. `state/snapshot_memory_use.rs` measures the installation.
    assert!(sender_growth < state_bytes / 2, "the sender grew by {} MiB", sender_growth / MIB);
    assert!(receiver_growth < state_bytes / 2, "the receiver grew by {} MiB", receiver_growth / MIB);
    cluster.limit_bandwidth_to_lagging(None);
    cluster.wait_for_install().await;
    cluster.fleet.assert_converged().await;
    assert_eq!(cluster.status_field::<u64>(cluster.leader, "term").await, term, "somebody stood for election");
    cluster.fleet.close().await;
}

/// The snapshot takes long enough over the throttled link to be interrupted.
async fn small_lagging_fleet() -> FleetWithLaggingNode {
    let snapshot_every = 20;
    let cluster = FleetWithLaggingNode::new(16 * MIB, snapshot_every).await;
    cluster.limit_bandwidth_to_lagging(Some(MIB));
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receiver_killed_mid_transfer_installs_no_partial_snapshot() {
    let mut cluster = small_lagging_fleet().await;
    cluster.fleet.start_node(cluster.lagging).await.unwrap();
    for kill_at_bytes in [2 * MIB, 4 * MIB] {
        cluster.wait_for_snapshot_bytes(kill_at_bytes).await;
        cluster.fleet.kill(cluster.lagging).await;
        let (partial_path, bytes) = cluster.partial_snapshot().expect("the partial file stays while the node is down");
        let leader_files = cluster.snapshot_files(cluster.leader);
        let total_bytes = leader_files.iter().map(|path| path.metadata().unwrap().len()).max().unwrap();
        assert!((kill_at_bytes..total_bytes).contains(&bytes), "{bytes} of {total_bytes}");
        let before = cluster.snapshot_files(cluster.lagging);

        // Restart the node in isolation, to see that it still has its old state.
        cluster.fleet.links().set_all_of(cluster.lagging, LinkMode::Hold);
        cluster.fleet.start_node(cluster.lagging).await.unwrap();
        assert!(!cluster.has_lagging_node_advanced().await);
        assert_eq!(cluster.partial_snapshot(), Some((partial_path, bytes)), "the partial file is kept for resuming");
        assert_eq!(cluster.snapshot_files(cluster.lagging), before, "a partial file is not a snapshot");
        cluster.fleet.links().heal();
    }
    cluster.limit_bandwidth_to_lagging(None);
    cluster.assert_caught_up().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sender_killed_mid_transfer_is_replaced_by_another() {
    let mut cluster = small_lagging_fleet().await;
    cluster.fleet.start_node(cluster.lagging).await.unwrap();
    cluster.wait_for_snapshot_bytes(2 * MIB).await;
    let (partial_path, _) = cluster.partial_snapshot().unwrap();
    cluster.fleet.kill(cluster.leader).await;
    assert!(!cluster.has_lagging_node_advanced().await, "a partial snapshot is not installed");

    // With one node dead, a write commits only once the lagging node has installed the new leader's snapshot.
    cluster.fleet.start_load(cluster.healthy_follower).await;
    cluster.limit_bandwidth_to_lagging(None);
    cluster.fleet.wait_for_acks(20).await;
    assert!(!partial_path.exists(), "a partial file is left");
    cluster.fleet.start_node(cluster.leader).await.unwrap();
    cluster.fleet.stop_all_loads().await;
    cluster.assert_caught_up().await;
}
