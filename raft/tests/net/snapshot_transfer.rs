//! Tests snapshot transfers between nodes: a broken transfer resumes, memory use does not grow, and heartbeats are not
//! delayed.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use moim_raft::{
    net::{PeerClientFactory, SnapshotFile},
    raft::{Peer, SnapshotMeta, TypeConfig, Vote},
    wire::WireLogId,
};
use openraft::{
    errors::ReplicationClosed,
    network::{RPCOption, RaftNetworkFactory, RaftNetworkV2},
    raft::AppendEntriesRequest,
    storage::Snapshot,
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::{Instant, timeout},
};

use crate::node_fixture::NetworkTestNode;
use crate::temp_directory;

const MIB: u64 = 1 << 20;
const NEVER_BREAKS: u64 = u64::MAX;
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

type TestSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotFile>;

async fn start_node_pair(temp: &TempDir) -> (NetworkTestNode, NetworkTestNode) {
    let a = NetworkTestNode::start_in_cluster(&temp.path().join("a"), "one", "secret").await;
    let b = NetworkTestNode::start_in_cluster(&temp.path().join("b"), "one", "secret").await;
    (a, b)
}

/// Creates the sparse file `snapshot-<id>`. Each MiB starts with `id` and that MiB's number, so that mix-ups show.
fn make_sparse_snapshot(temp: &TempDir, id: u8, bytes: u64) -> TestSnapshot {
    let path = temp.path().join(format!("snapshot-{id}"));
    let file = File::create(&path).unwrap();
    file.set_len(bytes).unwrap();
    for at in (0..bytes).step_by(MIB as usize) {
        file.write_all_at(&[id, (at / MIB) as u8], at).unwrap();
    }
    let meta =
        SnapshotMeta { last_log_id: Some(WireLogId { term: 1, node: 7, index: 812 }.into()), ..Default::default() };
    Snapshot { meta, snapshot: SnapshotFile { path } }
}

/// A proxy that drops a connection once it has forwarded `breaks_at` bytes to the receiver, over all connections.
struct DisconnectingProxy {
    addr: String,
    forwarded: Arc<AtomicU64>,
    breaks_at: Arc<AtomicU64>,
}

async fn start_disconnecting_proxy(to: &str) -> DisconnectingProxy {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let forwarded = Arc::new(AtomicU64::new(0));
    let breaks_at = Arc::new(AtomicU64::new(NEVER_BREAKS));
    let proxy = DisconnectingProxy { addr, forwarded: forwarded.clone(), breaks_at: breaks_at.clone() };
    let to = to.to_owned();
    tokio::spawn(async move {
        loop {
            let (dialer, _) = listener.accept().await.unwrap();
            let node = TcpStream::connect(&to).await.unwrap();
            tokio::spawn(forward_until_break(dialer, node, forwarded.clone(), breaks_at.clone()));
        }
    });
    proxy
}

async fn forward_until_break(
    mut dialer: TcpStream,
    mut node: TcpStream,
    forwarded: Arc<AtomicU64>,
    breaks_at: Arc<AtomicU64>,
) {
    let mut from_dialer = vec![0; 64 << 10];
    let mut from_node = vec![0; 64 << 10];
    loop {
        tokio::select! {
            read = dialer.read(&mut from_dialer) => {
                let Ok(n @ 1..) = read else { return };
                if node.write_all(&from_dialer[..n]).await.is_err() {
                    return;
                }
                let total = forwarded.fetch_add(n as u64, Ordering::SeqCst) + n as u64;
                if total >= breaks_at.load(Ordering::SeqCst) {
                    return;
                }
            }
            read = node.read(&mut from_node) => {
                let Ok(n @ 1..) = read else { return };
                if dialer.write_all(&from_node[..n]).await.is_err() {
                    return;
                }
            }
        }
    }
}

async fn send_snapshot(
    network: &PeerClientFactory,
    to: &NetworkTestNode,
    addr: &str,
    snapshot: TestSnapshot,
) -> Result<(), String> {
    let peer = Peer { name: "peer".into(), addr: addr.to_owned() };
    let mut client = network.clone().new_snapshot_client(to.id, &peer).await;
    let never_cancelled = std::future::pending::<ReplicationClosed>();
    let sent =
        client.full_snapshot(Vote::new_committed(4, 7), snapshot, never_cancelled, RPCOption::new(WAIT_TIMEOUT)).await;
    sent.map(|_| ()).map_err(|e| e.to_string())
}

fn take_installed_snapshots(node: &NetworkTestNode) -> Vec<SnapshotFile> {
    node.raft.installed.lock().unwrap().drain(..).map(|(_, file)| file).collect()
}

#[tokio::test]
async fn a_broken_transfer_resumes_at_its_offset() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let network = PeerClientFactory::new(Arc::clone(&a.local));
    let proxy = start_disconnecting_proxy(&b.addr).await;
    for break_at in [12 * MIB, 20 * MIB] {
        proxy.breaks_at.store(break_at, Ordering::SeqCst);
        send_snapshot(&network, &b, &proxy.addr, make_sparse_snapshot(&temp, 1, 30 * MIB)).await.unwrap_err();
        assert!(take_installed_snapshots(&b).is_empty(), "a partial file is not installed");
    }
    proxy.breaks_at.store(NEVER_BREAKS, Ordering::SeqCst);
    send_snapshot(&network, &b, &proxy.addr, make_sparse_snapshot(&temp, 1, 30 * MIB)).await.unwrap();
    let files = take_installed_snapshots(&b);
    assert_eq!(files.len(), 1);
    assert!(files_are_equal(&files[0].path, &temp.path().join("snapshot-1")));
    let forwarded = proxy.forwarded.load(Ordering::SeqCst);
    // The bytes in flight at a break are sent twice. Starting over after each break would take 20 + 30 MiB.
    assert!((30 * MIB..44 * MIB).contains(&forwarded), "{forwarded} bytes for 30 MiB");
}

#[tokio::test]
async fn a_transfer_does_not_resume_from_another_file_for_the_same_index() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let network = PeerClientFactory::new(Arc::clone(&a.local));
    let proxy = start_disconnecting_proxy(&b.addr).await;
    proxy.breaks_at.store(5 * MIB, Ordering::SeqCst);
    send_snapshot(&network, &b, &proxy.addr, make_sparse_snapshot(&temp, 1, 10 * MIB)).await.unwrap_err();
    proxy.breaks_at.store(NEVER_BREAKS, Ordering::SeqCst);
    send_snapshot(&network, &b, &proxy.addr, make_sparse_snapshot(&temp, 2, 10 * MIB)).await.unwrap();
    let files = take_installed_snapshots(&b);
    assert!(files_are_equal(&files[0].path, &temp.path().join("snapshot-2")));
}

fn files_are_equal(one: &Path, other: &Path) -> bool {
    let [one, other] = [one, other].map(|path| File::open(path).unwrap());
    let len = one.metadata().unwrap().len();
    let mib_at = |file: &File, at: u64| {
        let mut bytes = vec![0; (len - at).min(MIB) as usize];
        file.read_exact_at(&mut bytes, at).unwrap();
        bytes
    };
    len == other.metadata().unwrap().len()
        && (0..len).step_by(MIB as usize).all(|at| mib_at(&one, at) == mib_at(&other, at))
}

fn resident_memory_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS")).unwrap();
    let kib: u64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    kib * 1024
}

/// The test below measures the memory of the whole process, so it reruns itself alone in a child that has this set.
const CHILD_PROCESS_VAR: &str = "MOIM_TEST_ALONE";

#[test]
fn a_large_snapshot_stays_out_of_memory_and_out_of_the_way_of_heartbeats() {
    let test = concat!(module_path!(), "::a_large_snapshot_stays_out_of_memory_and_out_of_the_way_of_heartbeats");
    let test = test.trim_start_matches("net::"); // libtest's names omit the crate.
    if std::env::var_os(CHILD_PROCESS_VAR).is_some() {
        return tokio::runtime::Runtime::new().unwrap().block_on(send_snapshot_and_heartbeats());
    }
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    let done = child.args(["--exact", test, "--nocapture"]).env(CHILD_PROCESS_VAR, "1").output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    assert!(
        String::from_utf8_lossy(&done.stdout).contains(" 1 passed;"),
        "libtest succeeded, but found no test {test}"
    );
}

async fn send_snapshot_and_heartbeats() {
    const SNAPSHOT_BYTES: u64 = 150 * MIB;
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let network = PeerClientFactory::new(Arc::clone(&a.local));
    let snapshot = make_sparse_snapshot(&temp, 3, SNAPSHOT_BYTES);
    let before = resident_memory_bytes();

    let addr = b.addr.clone();
    let mut client =
        network.clone().new_heartbeat_client(b.id, &Peer { name: "peer".into(), addr: addr.clone() }).await;
    let beats = async {
        let mut peak_memory = 0;
        for _ in 0..20 {
            let vote = Vote::new_committed(4, 7);
            let beat = AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
            client.append_entries(beat, RPCOption::new(WAIT_TIMEOUT)).await.expect("it gets a response").unwrap();
            peak_memory = peak_memory.max(resident_memory_bytes());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert!(take_installed_snapshots(&b).is_empty(), "all heartbeats must be answered before the snapshot arrives");
        peak_memory
    };

    let began = Instant::now();
    let (sent, peak_memory) = tokio::join!(timeout(WAIT_TIMEOUT, send_snapshot(&network, &b, &addr, snapshot)), beats);
    sent.expect("in time").unwrap();
    let growth = peak_memory.max(resident_memory_bytes()).saturating_sub(before);
    assert!(growth < 64 * MIB, "memory grew by {} MiB", growth / MIB);
    assert!(began.elapsed() >= Duration::from_millis(2500), "snapshots are limited to 50 MiB/s: {:?}", began.elapsed());
    let files = take_installed_snapshots(&b);
    assert_eq!(files[0].path.metadata().unwrap().len(), SNAPSHOT_BYTES);
}
