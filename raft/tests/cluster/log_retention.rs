//! Tests log retention: a node that was down briefly needs no snapshot, and one that does need a snapshot gets it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use moim_raft::{Store, Ticket, command::SessionEpoch};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};

use crate::harness::{ENTRIES_PER_SNAPSHOT, InProcessCluster, ports, publish_command, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_briefly_absent_node_catches_up_from_the_log() {
    let mut c = InProcessCluster::new(3).await;
    let leader = c.leader_index().await;
    let away = (leader + 1) % 3;
    let by = c.node(leader).open_lobby_session("client").await;
    // Write enough to create snapshots and purge the start of the log.
    c.node(leader).write_filler_entries(&by, ENTRIES_PER_SNAPSHOT * 3).await;
    for _ in 0..3 {
        c.stop_node(away).await;
        c.node(leader).write_filler_entries(&by, ENTRIES_PER_SNAPSHOT / 2).await;
        c.reopen_node(away).await;
        c.wait_started().await;
        c.assert_converged().await;
        assert_eq!(c.node(away).installed_snapshots.load(Ordering::SeqCst), 0);
    }
}

const MAGIC_AND_VERSIONS_BYTES: usize = 12;
const FRAME_HEADER_BYTES: usize = 10;
const STEP_KIND_AND_LANE_BYTES: usize = 2;
const BULK_LANE: u8 = 3;

/// Runs a TCP proxy that throttles and counts the connections of the bulk lane, which carries snapshots.
async fn run_throttling_proxy(
    listener: TcpListener,
    to: String,
    snapshot_connections: Arc<AtomicUsize>,
    unthrottled: watch::Receiver<bool>,
) {
    loop {
        let (dialer, _) = listener.accept().await.unwrap();
        tokio::spawn(proxy_connection(dialer, to.clone(), snapshot_connections.clone(), unthrottled.clone()));
    }
}

async fn proxy_connection(
    mut dialer: TcpStream,
    to: String,
    snapshot_connections: Arc<AtomicUsize>,
    unthrottled: watch::Receiver<bool>,
) {
    let Ok(mut node) = TcpStream::connect(to).await else { return };
    // Read up to the byte of the handshake that says which lane the connection is for.
    let mut preamble = [0; MAGIC_AND_VERSIONS_BYTES + FRAME_HEADER_BYTES + STEP_KIND_AND_LANE_BYTES];
    if dialer.read_exact(&mut preamble).await.is_err() || node.write_all(&preamble).await.is_err() {
        return;
    }
    let [.., lane] = preamble;
    if lane == BULK_LANE {
        snapshot_connections.fetch_add(1, Ordering::SeqCst);
        copy_throttled(dialer, node, unthrottled).await;
    } else {
        _ = tokio::io::copy_bidirectional(&mut dialer, &mut node).await;
    }
}

async fn copy_throttled(dialer: TcpStream, node: TcpStream, mut unthrottled: watch::Receiver<bool>) {
    let (mut from_dialer, mut to_dialer) = dialer.into_split();
    let (mut from_node, mut to_node) = node.into_split();
    let slowly = async {
        let mut bytes = vec![0; 16 << 10];
        while let Ok(n @ 1..) = from_dialer.read(&mut bytes).await {
            // Pause after each chunk until throttling ends. At this rate the link does not yet count as broken.
            _ = timeout(Duration::from_millis(400), unthrottled.wait_for(|unthrottled| *unthrottled)).await;
            if to_node.write_all(&bytes[..n]).await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        () = slowly => {}
        _ = tokio::io::copy(&mut from_node, &mut to_dialer) => {}
    }
}

async fn publish_until_stopped(
    store: Store,
    by: SessionEpoch,
    keep_running: Arc<AtomicBool>,
    published: Arc<AtomicUsize>,
) {
    #[expect(clippy::disallowed_methods, reason = "a test")]
    let in_flight = Arc::new(tokio::sync::Semaphore::new(4));
    while keep_running.load(Ordering::SeqCst) {
        let permit = in_flight.clone().acquire_owned().await.unwrap();
        let published = published.clone();
        store.propose(
            publish_command(&by, "load"),
            Ticket::new(move |outcome| {
                if outcome.is_ok() {
                    published.fetch_add(1, Ordering::SeqCst);
                }
                drop(permit);
            }),
        );
    }
}

async fn cluster_behind_throttling_proxies(
    snapshot_connections: &Arc<AtomicUsize>,
    unthrottled: watch::Receiver<bool>,
) -> InProcessCluster {
    let mut listeners = Vec::new();
    let mut addrs = Vec::new();
    for _ in 0..3 {
        let node_listener = TcpListener::bind(ports::reserve_address()).await.unwrap();
        let proxy_listener = TcpListener::bind(ports::reserve_address()).await.unwrap();
        addrs.push(proxy_listener.local_addr().unwrap().to_string());
        let node_addr = node_listener.local_addr().unwrap().to_string();
        tokio::spawn(run_throttling_proxy(
            proxy_listener,
            node_addr,
            snapshot_connections.clone(),
            unthrottled.clone(),
        ));
        listeners.push(node_listener);
    }
    InProcessCluster::with_listeners(listeners, addrs, 3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_install_under_load_is_one_snapshot_and_the_rest_comes_from_the_log() {
    let snapshot_connections = Arc::new(AtomicUsize::new(0));
    let (end_throttling, unthrottled) = watch::channel(false);
    let mut c = cluster_behind_throttling_proxies(&snapshot_connections, unthrottled).await;

    // One node misses more than the log keeps, so that it needs a snapshot when it returns.
    let leader = c.leader_index().await;
    let away = (leader + 1) % 3;
    let by = c.node(leader).open_lobby_session("client").await;
    c.stop_node(away).await;
    c.node(leader).write_filler_entries(&by, ENTRIES_PER_SNAPSHOT * 4).await;
    c.replace_leader(leader).await;
    let leader = c.leader_index().await;
    let term = c.store(leader).status().term;
    c.reopen_node(away).await;
    wait_until(|| snapshot_connections.load(Ordering::SeqCst) > 0).await;

    // While the snapshot is on its way, write more entries than the log would normally keep.
    let keep_running = Arc::new(AtomicBool::new(true));
    let published = Arc::new(AtomicUsize::new(0));
    let loading = tokio::spawn(publish_until_stopped(c.store(leader), by, keep_running.clone(), published.clone()));
    wait_until(|| published.load(Ordering::SeqCst) as u64 > ENTRIES_PER_SNAPSHOT * 2).await;
    assert_eq!(
        c.node(away).installed_snapshots.load(Ordering::SeqCst),
        0,
        "the load came while the snapshot was on its way"
    );

    end_throttling.send_replace(true);
    wait_until(|| c.node(away).installed_snapshots.load(Ordering::SeqCst) > 0).await;
    // The node catches up while the load continues.
    c.wait_started().await;
    keep_running.store(false, Ordering::SeqCst);
    loading.await.unwrap();
    c.assert_converged().await;
    assert_eq!(snapshot_connections.load(Ordering::SeqCst), 1, "one snapshot was sent");
    assert_eq!(c.node(away).installed_snapshots.load(Ordering::SeqCst), 1);
    assert_eq!(c.store(leader).status().term, term, "there was no election");
}
