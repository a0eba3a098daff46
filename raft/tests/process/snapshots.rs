//! Large snapshots between processes. Only the node that needs one is affected, memory does not grow with them, and a
//! process that dies in the middle leaves nothing that looks like a complete snapshot.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use tokio::time::sleep;

use crate::{
    fleet::{Fleet, Options},
    load::Load,
    process::{PATIENCE, parsed, value},
    proxy::Mode,
    size::size,
};

const MIB: u64 = 1 << 20;
/// Size of each message that fills the state.
const MESSAGE_BYTES: u64 = 8 << 10;
const LOOK: Duration = Duration::from_millis(50);

/// Three nodes. One was down while the others wrote so much that it needs a snapshot.
struct Behind {
    fleet: Fleet,
    /// The node that was down.
    behind: usize,
    leader: usize,
    other: usize,
    /// Index that the lagging node had applied.
    applied: u64,
}

impl Behind {
    async fn new(state_bytes: u64, snapshot_every: u64) -> Self {
        let load = Load { proposers: 2, pause: 30, ..Load::default() };
        let mut fleet = Fleet::new(Options { load, snapshot_every, ..Options::default() }).await;
        let old = fleet.leader().await;
        let (behind, leader) = ((old + 1) % 3, (old + 2) % 3);
        let applied = parsed(&fleet.node(behind).ask("status").await.unwrap(), "applied");
        fleet.kill(behind).await;
        for _ in 0..state_bytes / (2 * MIB) {
            fleet.node(old).ask(&format!("fill {} {MESSAGE_BYTES}", 2 * MIB)).await.expect("it is taken");
        }
        // The log of a former follower is purged already. A leader would have kept the entries that a node still needs,
        // if it had contact with that node a moment ago.
        fleet.lead(leader).await;
        Self { fleet, behind, leader, other: old, applied }
    }

    /// Limits the bandwidth to the lagging node.
    fn narrow(&self, bytes_per_second: Option<u64>) {
        for from in [self.leader, self.other] {
            self.fleet.links().narrow(from, self.behind, bytes_per_second);
        }
    }

    /// The file of a snapshot that the node is receiving, and its current size.
    fn arrived(&self) -> Option<(PathBuf, u64)> {
        let mut files = files(&self.fleet.data[self.behind]).into_iter();
        let found = files.find(|path| name(path).starts_with("incoming-partial-"))?;
        // The file may be renamed at this moment.
        let bytes = found.metadata().ok()?.len();
        Some((found, bytes))
    }

    async fn arrives(&self, bytes: u64) {
        let began = Instant::now();
        while self.arrived().is_none_or(|(_, arrived)| arrived < bytes) {
            assert!(began.elapsed() < PATIENCE, "no snapshot comes");
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until the node has installed a received snapshot. That takes longer for a larger snapshot and on a busy
    /// machine, so the timeout applies only to a node that has stopped writing.
    async fn installs(&self) {
        let (mut stored, mut since) = (0, Instant::now());
        while self.status::<u64>(self.behind, "applied").await <= self.applied {
            let now = bytes_below(&self.fleet.data[self.behind]);
            if now > stored {
                (stored, since) = (now, Instant::now());
            }
            assert!(since.elapsed() < PATIENCE, "the installation stands still at {stored} bytes");
            sleep(LOOK).await;
        }
    }

    /// Snapshot files of a node, complete or not.
    fn snapshots(&self, i: usize) -> Vec<PathBuf> {
        files(&self.fleet.data[i].join("snapshots"))
    }

    /// Waits until the leader and the lagging node have each received another message from the other.
    async fn hear_each_other(&self) {
        let (now, id) = (Instant::now(), self.fleet.ids[self.behind].to_string());
        let is_heard = |silent: &str| silent.parse().is_ok_and(|ms| Duration::from_millis(ms) < now.elapsed());
        let leader = |members: &str| {
            let mut all = value(members, "silent").unwrap_or_default().split(',').filter_map(|one| one.split_once(':'));
            all.any(|(node, silent)| node == id && is_heard(silent))
        };
        self.fleet.until(self.leader, "members", leader, now).await;
        self.fleet.until(self.behind, "status", |status| value(status, "silent").is_some_and(is_heard), now).await;
    }

    /// Checks that the node ends up with the state of the others, and that no incomplete file is left.
    async fn ends_whole(mut self) {
        self.fleet.agree().await;
        assert!(self.status::<u64>(self.behind, "applied").await > self.applied && self.arrived().is_none());
        assert!(!self.snapshots(self.behind).is_empty(), "it came from the log");
        self.fleet.close().await;
    }

    async fn status<T: std::str::FromStr>(&self, i: usize, key: &str) -> T {
        parsed(&self.fleet.node(i).ask("status").await.unwrap(), key)
    }
}

fn files(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Size of all files in a folder and below it. Files that are removed meanwhile do not count.
fn bytes_below(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path()),
        found => found.map_or(0, |file| file.len()),
    };
    entries.map(bytes).sum()
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Memory of a process, as the kernel reports it.
fn resident(pid: u32, what: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with(what)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() << 10
}

/// Resets the peak memory (`VmHWM`) of a process.
fn forget_peak(pid: u32) {
    fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_snapshot_stays_out_of_memory_and_out_of_the_way_of_elections_and_commits() {
    let state = size(48, 176) * MIB;
    let mut b = Behind::new(state, 40).await;
    b.narrow(Some(2 * MIB));
    // A checkpoint that is still to be written would take memory while the snapshot is sent. A snapshot comes after it.
    b.fleet.node(b.leader).ask("snapshot").await.expect("there is free space");
    let sender = b.fleet.node(b.leader).pid;
    forget_peak(sender);
    let (held, term) = (resident(sender, "VmRSS"), b.status::<u64>(b.leader, "term").await);
    b.fleet.start(b.behind).await.unwrap();
    b.arrives(1).await;
    let receiver = b.fleet.node(b.behind).pid;
    let empty = resident(receiver, "VmRSS");

    // While a node sends a snapshot it writes no other one, which would take memory too.
    b.fleet.load_all().await;
    for mib in 1..=5 {
        b.narrow(Some(2 * MIB));
        b.arrives(mib * MIB).await;
        // The rest of the snapshot takes minutes now, so it cannot end before the others have written, however busy the machine is.
        b.narrow(Some(MIB / 4));
        b.fleet.acked_more(50).await;
        b.hear_each_other().await;
    }
    assert!(b.arrived().is_some(), "all of this comes before the end of the snapshot");
    b.fleet.unload_all().await;
    b.narrow(Some(30 * MIB));
    let mut received = 0;
    while b.arrived().is_some() {
        received = resident(receiver, "VmHWM").saturating_sub(empty);
        sleep(LOOK).await;
    }
    let more = resident(sender, "VmHWM").saturating_sub(held);
    eprintln!("{} MiB, sent with {} MiB more and received with {}", state / MIB, more / MIB, received / MIB);
    // The memory of an installation is measured in `state/memory.rs`.
    assert!(more < state / 2 && received < state / 2, "{} and {} MiB more", more / MIB, received / MIB);
    b.narrow(None);
    b.installs().await;
    b.fleet.agree().await;
    assert_eq!(b.status::<u64>(b.leader, "term").await, term, "somebody stood for election");
    b.fleet.close().await;
}

/// Creates a fleet whose snapshot takes long enough over a throttled link to be interrupted.
async fn small() -> Behind {
    let b = Behind::new(16 * MIB, 20).await;
    b.narrow(Some(MIB));
    b
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receiver_that_is_killed_in_the_middle_takes_no_part_for_the_whole() {
    let mut b = small().await;
    b.fleet.start(b.behind).await.unwrap();
    for round in 1..3 {
        b.arrives(round * 2 * MIB).await;
        b.fleet.kill(b.behind).await;
        let (part, bytes) = b.arrived().expect("the partial file stays while the node is down");
        let whole = b.snapshots(b.leader).iter().map(|path| path.metadata().unwrap().len()).max().unwrap();
        assert!((round * 2 * MIB..whole).contains(&bytes), "{bytes} of {whole}");
        let before = b.snapshots(b.behind);

        // The node has its old state, and is now cut off from the others.
        b.fleet.links().set_all_of(b.behind, Mode::Hold);
        b.fleet.start(b.behind).await.unwrap();
        assert!(b.status::<u64>(b.behind, "applied").await <= b.applied);
        assert_eq!(b.arrived(), Some((part, bytes)), "it may be offered again");
        assert_eq!(b.snapshots(b.behind), before, "a part is no snapshot");
        b.fleet.links().heal();
    }
    b.narrow(None);
    b.ends_whole().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sender_that_is_killed_in_the_middle_is_followed_by_another() {
    let mut b = small().await;
    b.fleet.start(b.behind).await.unwrap();
    b.arrives(2 * MIB).await;
    let (part, _) = b.arrived().unwrap();
    b.fleet.kill(b.leader).await;
    assert!(b.status::<u64>(b.behind, "applied").await <= b.applied, "a partial snapshot is not installed");
    // There is one complete file at the end, whichever leader sends which snapshot next.
    b.fleet.load(b.other).await;
    b.narrow(None);
    b.fleet.acked_more(20).await;
    assert!(!part.exists(), "a partial file is left");
    b.fleet.start(b.leader).await.unwrap();
    b.fleet.unload_all().await;
    b.ends_whole().await;
}
