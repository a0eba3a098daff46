//! Benchmarks the real state machine with a million members in ten rooms each: the time, memory and disk needed to
//! build a snapshot, install it and restart. The run fails if a figure misses its limit.
//!
//! ```text
//! cargo bench -p moim-raft --bench members              a million members
//! cargo bench -p moim-raft --bench members -- 100000    another number
//! ```

use std::{
    fs,
    path::Path,
    process::ExitCode,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::stream;
use moim_raft::{
    codec,
    codec::EnvelopeKind,
    command::{Batch, Command, Limits, Namespace, NodeInfo, Room, SessionEpoch, Sid, User},
    disk::{checkpoint::Checkpoints, snapshot::Snapshots},
    level,
    machine::StateMachine,
    net::SnapshotFile,
    propose::Proposals,
    raft::{EncodedBatch, LogEntry, LogId, TypeConfig},
    wire::WireLogId,
};
use openraft::{
    EntryPayload, RaftSnapshotBuilder, entry::RaftEntry, storage::RaftStateMachine, type_config::alias::SnapshotOf,
};
use tokio::sync::{mpsc, oneshot};

const ROOMS_PER_USER: u64 = 10;
const AVERAGE_MEMBERS_PER_ROOM: u64 = 10_000;
const USERS_PER_BATCH: u64 = 40;
/// The proposing node. The state machine belongs to another node, which only applies entries.
const PROPOSER_NODE_ID: u64 = 1;
const CPU_TICKS_PER_SECOND: f64 = 100.0;

/// `Cargo.toml` explains the choice of allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let members = std::env::args().skip(1).find_map(|arg| arg.parse().ok()).unwrap_or(1_000_000);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    runtime.block_on(run_members_bench(members))
}

async fn run_members_bench(members: u64) -> ExitCode {
    let dir = tempfile::tempdir().expect("a directory");
    let node_dir = dir.path().join("a");
    let mut report = BenchLimitChecker { limit_missed: false };
    let mut node = BenchStateMachine::open(&node_dir);
    let mut workload = MemberWorkload::new(members);
    measure_filling(&mut node, &mut workload, &mut report).await;
    let built = measure_snapshot_build(&mut node, &node_dir, &mut report).await;
    let mut node = measure_restart(node, &node_dir, &mut report).await;
    measure_random_joins(&mut node, &mut workload, &mut report).await;
    node.close().await;
    measure_install_on_empty_node(&built, dir.path(), &mut report).await;
    if report.limit_missed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

struct BuiltSnapshot {
    snapshot: SnapshotOf<TypeConfig, SnapshotFile>,
    state_hash: u128,
    /// Size of the state's keys and values.
    raw_bytes: usize,
}

async fn measure_snapshot_build(
    node: &mut BenchStateMachine,
    dir: &Path,
    report: &mut BenchLimitChecker,
) -> BuiltSnapshot {
    let began = Instant::now();
    let cpu_before = process_cpu_seconds();
    let snapshot = node.build_snapshot().await;
    report.check_at_most("snapshot built, s", began.elapsed().as_secs_f64(), 5.0);
    println!("  of CPU: {:.2} s", process_cpu_seconds() - cpu_before);
    let (pairs, raw_bytes) = node.machine.replica().read(|state| {
        let raw_bytes: usize = state.pairs().map(|(key, value)| key.len() + value.len()).sum();
        (state.kv().sum().pairs, raw_bytes)
    });
    let snapshot_bytes = fs::metadata(&snapshot.snapshot.path).expect("the snapshot").len();
    println!(
        "{pairs} pairs, {} MB of keys and values, snapshot of {} MB",
        to_megabytes(raw_bytes as u64),
        to_megabytes(snapshot_bytes)
    );
    report.check_at_most("disk to raw bytes", disk_to_raw_ratio(dir, raw_bytes), 4.0);
    report.check_peak_memory("snapshot built");
    let state_hash = node.machine.replica().read(|state| state.hash());
    BuiltSnapshot { snapshot, state_hash, raw_bytes }
}

async fn measure_install_on_empty_node(built: &BuiltSnapshot, parent_dir: &Path, report: &mut BenchLimitChecker) {
    let BuiltSnapshot { snapshot, state_hash, raw_bytes } = built;
    let dir = parent_dir.join("b");
    let mut node = BenchStateMachine::open(&dir);
    let received = parent_dir.join("received");
    fs::copy(&snapshot.snapshot.path, &received).expect("a copy");
    let began = Instant::now();
    let cpu_before = process_cpu_seconds();
    let installed = node.machine.install_snapshot(&snapshot.meta, SnapshotFile { path: received }).await;
    installed.expect("the snapshot is intact");
    report.check_at_most("snapshot installed, s", began.elapsed().as_secs_f64(), 10.0);
    println!("  of CPU: {:.2} s", process_cpu_seconds() - cpu_before);
    assert!(node.machine.replica().read(|state| state.hash()) == *state_hash, "it is the same state");
    report.check_peak_memory("installed");
    report.check_at_most("disk to raw bytes, installed", disk_to_raw_ratio(&dir, *raw_bytes), 4.0);
    node.close().await;
}

async fn measure_filling(node: &mut BenchStateMachine, workload: &mut MemberWorkload, report: &mut BenchLimitChecker) {
    let members = workload.members;
    let began = Instant::now();
    let cpu_before = process_cpu_seconds();
    workload.join_all_users(node).await;
    let joins = members * ROOMS_PER_USER;
    println!("{joins} joins, {members} sessions opened and closed: {:.1} s", began.elapsed().as_secs_f64());
    // Elapsed time says little on a shared machine, so CPU time is printed too.
    println!(
        "a join, with its part of the checkpoints: {:.1} us of CPU",
        (process_cpu_seconds() - cpu_before) * 1e6 / joins as f64
    );
    report.check_at_least("joins a second through apply", rate_per_second(joins, workload.apply_time), 60_000.0);
    report.check_peak_memory("filled");
}

async fn measure_restart(node: BenchStateMachine, dir: &Path, report: &mut BenchLimitChecker) -> BenchStateMachine {
    let (hash, position) = node.machine.replica().read(|state| (state.hash(), state.position()));
    node.close().await;
    let began = Instant::now();
    let node = BenchStateMachine::open(dir);
    let same = node.machine.replica().read(|state| (state.hash(), state.position()) == (hash, position));
    report.check_at_most("node reopened, s", began.elapsed().as_secs_f64(), 1.0);
    assert!(same, "the state survives a restart");

    let began = Instant::now();
    while !node.machine.health().is_verified() {
        assert_eq!(node.machine.health().failed(), None);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    println!("verified in the background: {:.1} s", began.elapsed().as_secs_f64());
    node
}

async fn measure_random_joins(
    node: &mut BenchStateMachine,
    workload: &mut MemberWorkload,
    report: &mut BenchLimitChecker,
) {
    let wanted_joins = workload.members / 10;
    let cpu_before = process_cpu_seconds();
    let (joins, apply_time) = workload.join_random_rooms(node, wanted_joins).await;
    let cpu_us_per_join = (process_cpu_seconds() - cpu_before) * 1e6 / joins as f64;
    println!(
        "joins a second in random rooms by random users: {:.0}, {cpu_us_per_join:.1} us of CPU each",
        rate_per_second(joins, apply_time)
    );
    report.check_peak_memory("after them");
}

/// A state machine without the rest of its node.
struct BenchStateMachine {
    machine: StateMachine,
    closed: oneshot::Receiver<()>,
    applied_index: u64,
}

impl BenchStateMachine {
    fn open(dir: &Path) -> Self {
        let snapshots = Snapshots::open(&dir.join("snapshots")).expect("a directory");
        let (checkpoints, loaded) = Checkpoints::open(&dir.join("state"), &snapshots).expect("a usable directory");
        let applied_index = loaded.point.as_ref().and_then(|point| point.index()).unwrap_or(0);
        let (feed, _receiver) = mpsc::channel(1);
        let proposals = Arc::new(Proposals::default());
        let node_id = PROPOSER_NODE_ID + 1;
        let never_stop = Default::default();
        let opened =
            StateMachine::open(node_id, level::KNOWN, checkpoints, loaded, snapshots, proposals, feed, never_stop);
        let (machine, closed) = opened.expect("the checkpoint is usable");
        Self { machine, closed, applied_index }
    }

    async fn apply(&mut self, batch: &Batch) {
        self.applied_index += 1;
        let id = LogId::from(WireLogId { term: 1, node: PROPOSER_NODE_ID, index: self.applied_index });
        let body = codec::encode_with_envelope(EnvelopeKind::Batch, batch).expect("plain data");
        let entry = LogEntry::new(id, EntryPayload::Normal(EncodedBatch(body.into())));
        let no_responder = None;
        self.machine.apply(stream::iter([Ok((entry, no_responder))])).await.expect("applied");
    }

    async fn build_snapshot(&mut self) -> SnapshotOf<TypeConfig, SnapshotFile> {
        let mut builder = self.machine.get_snapshot_builder().await;
        builder.build_snapshot().await.expect("built")
    }

    async fn close(self) {
        drop(self.machine);
        _ = self.closed.await;
    }
}

/// Generates the commands of one proposing node.
struct MemberWorkload {
    members: u64,
    rooms: u64,
    sequence: u64,
    apply_time: Duration,
}

impl MemberWorkload {
    fn new(members: u64) -> Self {
        let rooms = (members * ROOMS_PER_USER / AVERAGE_MEMBERS_PER_ROOM).max(ROOMS_PER_USER);
        Self { members, rooms, sequence: 0, apply_time: Duration::ZERO }
    }

    async fn apply_batch(&mut self, node: &mut BenchStateMachine, commands: Vec<Command>) {
        self.sequence += 1;
        let batch =
            Batch { node: PROPOSER_NODE_ID, incarnation: 1, sequence: self.sequence, stamp: self.sequence, commands };
        let began = Instant::now();
        node.apply(&batch).await;
        self.apply_time += began.elapsed();
    }

    async fn join_all_users(&mut self, node: &mut BenchStateMachine) {
        self.apply_batch(node, vec![Command::Started(NodeInfo::default())]).await;
        self.apply_batch(node, vec![Command::SetLimits(Limits::default())]).await;
        for first in (0..self.members).step_by(USERS_PER_BATCH as usize) {
            let users = first..(first + USERS_PER_BATCH).min(self.members);
            let commands = users.flat_map(|user| self.open_join_and_close(user, initial_rooms(user))).collect();
            self.apply_batch(node, commands).await;
        }
    }

    /// Joins scattered users to rooms that are new to them. Returns the number of joins and the time they took.
    async fn join_random_rooms(&mut self, node: &mut BenchStateMachine, joins: u64) -> (u64, Duration) {
        const USER_STRIDE: u64 = 7_919_777;
        // Less than the distance between two of a user's `initial_rooms`.
        const NEW_ROOM_OFFSET: u64 = 50;
        let apply_time_before = self.apply_time;
        let user_count = joins / ROOMS_PER_USER;
        for first in (0..user_count).step_by(USERS_PER_BATCH as usize) {
            let users = (first..first + USERS_PER_BATCH).map(|nth| nth * USER_STRIDE % self.members);
            let new_rooms = |user: u64| initial_rooms(user).map(|room| room + NEW_ROOM_OFFSET);
            let commands = users.flat_map(|user| self.open_join_and_close(user, new_rooms(user))).collect();
            self.apply_batch(node, commands).await;
        }
        (user_count * ROOMS_PER_USER, self.apply_time - apply_time_before)
    }

    fn open_join_and_close(&self, user: u64, rooms: impl Iterator<Item = u64>) -> Vec<Command> {
        let ns = Namespace::new("/").expect("a name");
        let mut sid_bytes = [0; 16];
        sid_bytes[..8].copy_from_slice(&user.to_be_bytes());
        let mut pid = [0; 32];
        pid[..8].copy_from_slice(&user.to_be_bytes());
        let by = SessionEpoch { sid: Sid::from_random(sid_bytes), generation: 1 };
        let name = User::new(format!("member-{user:07}")).expect("a name");
        let mut commands = vec![Command::Open { sid: by.sid.clone(), ns, user: name, guest: false, pid }];
        let room = |n: u64| Room::new(format!("room-{:04}", n % self.rooms)).expect("a name");
        commands.extend(rooms.map(|n| Command::Join { by: by.clone(), room: room(n) }));
        commands.push(Command::Close(by));
        commands
    }
}

/// Room numbers, before they wrap around. The primes spread the users evenly.
fn initial_rooms(user: u64) -> impl Iterator<Item = u64> {
    (0..ROOMS_PER_USER).map(move |nth| user * 7 + nth * 101)
}

struct BenchLimitChecker {
    limit_missed: bool,
}

impl BenchLimitChecker {
    fn check_at_most(&mut self, what: &str, value: f64, bound: f64) {
        self.record_figure(format!("{what}: {value:.2} (at most {bound})"), value <= bound);
    }

    fn check_at_least(&mut self, what: &str, value: f64, bound: f64) {
        self.record_figure(format!("{what}: {value:.2} (at least {bound})"), value >= bound);
    }

    fn record_figure(&mut self, line: String, is_within_limit: bool) {
        let verdict = if is_within_limit { "" } else { "   MISSED" };
        println!("{line}{verdict}");
        self.limit_missed |= !is_within_limit;
    }

    fn check_peak_memory(&mut self, when: &str) {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let kib_of = |field: &str| -> Option<u64> {
            let line = status.lines().find(|line| line.starts_with(field))?;
            line.split_whitespace().nth(1)?.parse().ok()
        };
        let gib_of = |field: &str| kib_of(field).unwrap_or(0) as f64 / (1 << 20) as f64;
        println!("resident, {when}: {:.2} GiB", gib_of("VmRSS"));
        self.check_at_most("  at its peak until then, GiB", gib_of("VmHWM"), 1.5);
    }
}

fn process_cpu_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // `utime` and `stime` are fields 12 and 13 after the command's name, which is in parentheses.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2);
    fields.filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() / CPU_TICKS_PER_SECOND
}

fn rate_per_second(count: u64, time: Duration) -> f64 {
    count as f64 / time.as_secs_f64()
}

fn to_megabytes(bytes: u64) -> u64 {
    bytes / 1_000_000
}

fn disk_to_raw_ratio(node_dir: &Path, raw_bytes: usize) -> f64 {
    directory_bytes(&node_dir.join("state")) as f64 / raw_bytes as f64
}

fn directory_bytes(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else { return fs::metadata(path).map_or(0, |file| file.len()) };
    entries.flatten().map(|entry| directory_bytes(&entry.path())).sum()
}
