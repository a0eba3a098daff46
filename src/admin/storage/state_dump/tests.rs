//! Tests that a state dump read in batches equals one read in one go, and measures a very large dump.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use moim_raft::{
    Feeds, Play, StoreConfig,
    cluster::limits::{ELECTION_TIMEOUT, HEARTBEAT_INTERVAL},
    command::{Batch, Command, NodeInfo, SessionEpoch},
};
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::JoinSet};

use super::*;

fn test_namespace() -> Namespace {
    Namespace::new("/").expect("a name")
}

/// Spreads `nth` over the sid's characters, six bits each.
fn nth_sid(nth: u64) -> Sid {
    Sid::from_random(std::array::from_fn(|digit| (nth >> (6 * digit).min(63)) as u8 & 63))
}

fn open_session_and_join(nth: u64, room: &str) -> [Command; 2] {
    let mut pid = [0; 32];
    pid[..8].copy_from_slice(&nth.to_be_bytes());
    let user = User::new(format!("user{nth}")).expect("a name");
    let open = Command::Open { sid: nth_sid(nth), ns: test_namespace(), user, guest: false, pid };
    let by = SessionEpoch { sid: nth_sid(nth), generation: 1 };
    [open, Command::Join { by, room: Room::new(room).expect("a name") }]
}

const USER_COUNT: u64 = 250;
const MEMBERS_OF_FEW: u64 = USER_COUNT / 5;
/// This user is a member of the room `many`. Its session also enters the room `apart`, which has no members.
const ENTERING_USER: u64 = 3;

fn populated_state() -> State {
    let mut commands = vec![Command::Started(NodeInfo::default())];
    for nth in 0..USER_COUNT {
        let room = if nth % 5 == 0 { "few" } else { "many" };
        commands.extend(open_session_and_join(nth, room));
    }
    commands.push(Command::Enter {
        by: SessionEpoch { sid: nth_sid(ENTERING_USER), generation: 1 },
        room: Room::new("apart").expect("a name"),
    });
    let mut state = State::default();
    state.apply(&Batch { node: 1, incarnation: 1, sequence: 1, stamp: 1, commands });
    state
}

fn dump_and_count_reads(state: &State, batch_size: usize) -> (Value, usize) {
    let ns = test_namespace();
    let any_index = 7;
    let reader = NamespaceDumpReader::new(&ns, DumpRowSource::Locked { state, batch_size }, any_index);
    let text = serde_json::to_string(&reader.serializable_dump()).expect("JSON");
    (serde_json::from_str(&text).expect("JSON"), reader.reads.get())
}

#[test]
fn unbatched_dump_lists_sessions_rooms_and_members() {
    let (dump, reads) = dump_and_count_reads(&populated_state(), usize::MAX);
    let entering_sid = nth_sid(ENTERING_USER);
    assert_eq!(dump["sids"].as_object().map(|sids| sids.len()), Some(USER_COUNT as usize));
    assert_eq!(dump["sids"][entering_sid.as_str()], json!(["apart", "many"]));
    assert_eq!(dump["rooms"]["apart"], json!([entering_sid]));
    assert_eq!(dump["rooms"]["many"].as_array().map(Vec::len), Some((USER_COUNT - MEMBERS_OF_FEW) as usize));
    assert_eq!(dump["members"].get("apart"), None, "entering a room makes nobody a member");
    assert!(dump.get("until").is_none(), "nothing changed meanwhile");
    assert!(reads < 20, "each room takes only a few reads, but there were {reads}");
}

#[test]
fn batched_reads_are_bounded_and_equal_a_single_read() {
    let state = populated_state();
    let (unbatched, _) = dump_and_count_reads(&state, usize::MAX);
    for batch_size in [1, 7, 100] {
        let (batched, reads) = dump_and_count_reads(&state, batch_size);
        assert_eq!(batched, unbatched, "{batch_size} at a time");
        let scans_per_user = ["sids", "rooms", "members"].len();
        assert!(reads >= scans_per_user * USER_COUNT as usize / batch_size, "{reads} reads of {batch_size} names");
    }
}

/// Measures memory and latency while dumping a very large number of sessions. It runs for minutes:
/// `cargo test --release --lib measure_large_state_dump -- --ignored --nocapture`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn measure_large_state_dump() {
    let sids = std::env::var("MOIM_SIDS").ok().and_then(|count| count.parse().ok()).unwrap_or(1_000_000);
    let directory = tempfile::tempdir().expect("a directory");
    let (store, feeds) = open_store(directory.path()).await;
    let playing = tokio::spawn(ack_proposals(feeds));
    store.started().wait_for(|started| *started).await.expect("it starts");
    open_sessions(&store, sids).await;

    let never_done = Arc::new(AtomicBool::new(false));
    let quiet = sample_ack_latency(&store, never_done, Duration::from_secs(5)).await;
    let memory_before = resident_bytes();

    let is_dump_done = Arc::new(AtomicBool::new(false));
    let begun = Instant::now();
    let dumping = tokio::task::spawn_blocking({
        let store = store.clone();
        let is_dump_done = is_dump_done.clone();
        move || {
            let ns = test_namespace();
            let applied = store.read_at(|_, applied| applied);
            let reader = NamespaceDumpReader::new(&ns, DumpRowSource::Shared(&store), applied);
            serde_json::to_writer(io::BufWriter::new(io::sink()), &reader.serializable_dump()).expect("JSON");
            is_dump_done.store(true, Ordering::Relaxed);
            begun.elapsed()
        }
    });
    let busy = sample_ack_latency(&store, is_dump_done, Duration::from_secs(3600)).await;
    let took = dumping.await.expect("read");

    let memory_growth = busy.peak_memory.saturating_sub(memory_before);
    println!("{sids} sessions, read in {:.1} s", took.as_secs_f64());
    println!("memory: {} MB before, {} MB more at most", memory_before >> 20, memory_growth >> 20);
    println!(
        "acknowledgements, p50, p99 and longest: {} before, {} meanwhile",
        quiet.percentiles(),
        busy.percentiles()
    );
    playing.abort();
}

async fn open_sessions(store: &Store, count: u64) {
    const CALLERS: u64 = 512;
    let mut callers = JoinSet::new();
    for first in 0..CALLERS {
        let store = store.clone();
        callers.spawn(async move {
            for nth in (first..count).step_by(CALLERS as usize) {
                for command in open_session_and_join(nth, &format!("room{}", nth % 1000)) {
                    store.propose_and_wait(command).await.expect("a quorum");
                }
            }
        });
    }
    callers.join_all().await;
}

struct AckLatencySamples {
    latencies: Vec<Duration>,
    peak_memory: usize,
}

impl AckLatencySamples {
    fn percentiles(&self) -> String {
        let at = |part: f64| self.latencies[((self.latencies.len() - 1) as f64 * part) as usize].as_secs_f64() * 1e3;
        format!("{:.1}, {:.1} and {:.1} ms", at(0.5), at(0.99), at(1.0))
    }
}

/// Proposes a command every 10 ms until `done` is set or the time is up, and records latency and memory.
async fn sample_ack_latency(store: &Store, done: Arc<AtomicBool>, duration: Duration) -> AckLatencySamples {
    let begun = Instant::now();
    let mut acks = AckLatencySamples { latencies: Vec::new(), peak_memory: 0 };
    let by = SessionEpoch { sid: nth_sid(0), generation: 1 };
    while !done.load(Ordering::Relaxed) && begun.elapsed() < duration {
        let sent_at = Instant::now();
        store.propose_and_wait(Command::Note { by: by.clone(), note: Vec::new() }).await.expect("a quorum");
        acks.latencies.push(sent_at.elapsed());
        acks.peak_memory = acks.peak_memory.max(resident_bytes());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    acks.latencies.sort_unstable();
    acks
}

fn resident_bytes() -> usize {
    const PAGE_BYTES: usize = 4096;
    let statm = std::fs::read_to_string("/proc/self/statm").expect("Linux");
    let resident_pages: usize = statm.split(' ').nth(1).and_then(|pages| pages.parse().ok()).expect("a number");
    resident_pages * PAGE_BYTES
}

async fn open_store(directory: &std::path::Path) -> (Store, Feeds) {
    let port = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let peer = port.local_addr().expect("it is bound").to_string();
    let config = StoreConfig {
        data: directory.join("data"),
        info: NodeInfo { name: "node1".to_owned(), peer: peer.clone(), ..NodeInfo::default() },
        expect: 1,
        join: vec![peer],
        secret: Default::default(),
        certificates: Default::default(),
        limits: Default::default(),
        node_timeout: Duration::from_secs(5),
        session_ttl: Duration::from_secs(3600),
        presence_grace: Duration::from_secs(20),
        replace_after: Duration::from_secs(600),
        heartbeat: HEARTBEAT_INTERVAL,
        election: ELECTION_TIMEOUT,
        snapshot_every: 1_000_000,
        disk: Default::default(),
    };
    Store::open(config, port).await.expect("an empty directory")
}

/// Resolves the proposals' tickets, as the server's player would.
async fn ack_proposals(mut feeds: Feeds) {
    while let Some(play) = feeds.plays.recv().await {
        if let Play::Commands(commands) = play {
            for (applied, ticket) in commands {
                ticket.resolve(Ok(&applied));
            }
        }
    }
}
