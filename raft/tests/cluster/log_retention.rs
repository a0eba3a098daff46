//! Log retention: a node that was down for a short time needs no snapshot, and one that needs a snapshot gets it.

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
    // There are snapshots, and the beginning of the log is purged.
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

/// Runs a TCP proxy that throttles snapshots until `open` is true, and forwards everything else at full speed.
async fn throttle_snapshot_lane(
    listener: TcpListener,
    to: String,
    bulk: Arc<AtomicUsize>,
    open: watch::Receiver<bool>,
) {
    loop {
        let (mut dialer, _) = listener.accept().await.unwrap();
        let to = to.clone();
        let bulk = bulk.clone();
        let mut open = open.clone();
        tokio::spawn(async move {
            let Ok(mut node) = TcpStream::connect(to).await else { return };
            // Magic and versions, the header of a frame, the kind of the handshake step, and its first field, the lane.
            let mut first = [0; 12 + 10 + 2];
            let Ok(_) = dialer.read_exact(&mut first).await else { return };
            const BULK_LANE: u8 = 3;
            if first[23] != BULK_LANE || node.write_all(&first).await.is_err() {
                _ = node.write_all(&first).await;
                _ = tokio::io::copy_bidirectional(&mut dialer, &mut node).await;
                return;
            }
            bulk.fetch_add(1, Ordering::SeqCst);
            let (mut from, mut back) = dialer.into_split();
            let (mut responses, mut there) = node.into_split();
            let slowly = async {
                let mut bytes = vec![0; 16 << 10];
                while let Ok(n @ 1..) = from.read(&mut bytes).await {
                    // The rate is high enough that the link does not count as broken.
                    _ = timeout(Duration::from_millis(400), open.wait_for(|open| *open)).await;
                    if there.write_all(&bytes[..n]).await.is_err() {
                        break;
                    }
                }
            };
            tokio::select! {
                () = slowly => {}
                _ = tokio::io::copy(&mut responses, &mut back) => {}
            }
        });
    }
}

/// Proposes messages until it is stopped, with up to four in flight.
async fn publish_until_stopped(store: Store, by: SessionEpoch, keep_running: Arc<AtomicBool>, count: Arc<AtomicUsize>) {
    #[expect(clippy::disallowed_methods, reason = "a test")]
    let window = Arc::new(tokio::sync::Semaphore::new(4));
    while keep_running.load(Ordering::SeqCst) {
        let permit = window.clone().acquire_owned().await.unwrap();
        let count = count.clone();
        store.propose(
            publish_command(&by, "load"),
            Ticket::new(move |outcome| {
                count.fetch_add(usize::from(outcome.is_ok()), Ordering::SeqCst);
                drop(permit);
            }),
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_install_under_load_is_one_snapshot_and_the_rest_comes_from_the_log() {
    let bulk = Arc::new(AtomicUsize::new(0));
    let (open, opened) = watch::channel(false);
    let mut listeners = Vec::new();
    let mut addrs = Vec::new();
    for _ in 0..3 {
        let behind = TcpListener::bind(ports::reserve_address()).await.unwrap();
        let before = TcpListener::bind(ports::reserve_address()).await.unwrap();
        addrs.push(before.local_addr().unwrap().to_string());
        let behind_at = behind.local_addr().unwrap().to_string();
        tokio::spawn(throttle_snapshot_lane(before, behind_at, bulk.clone(), opened.clone()));
        listeners.push(behind);
    }
    let mut c = InProcessCluster::with_listeners(listeners, addrs, 3).await;
    let leader = c.leader_index().await;
    let away = (leader + 1) % 3;
    let by = c.node(leader).open_lobby_session("client").await;
    c.stop_node(away).await;
    c.node(leader).write_filler_entries(&by, ENTRIES_PER_SNAPSHOT * 4).await;
    c.replace_leader(leader).await;
    let leader = c.leader_index().await;
    let term = c.store(leader).status().term;
    c.reopen_node(away).await;
    wait_until(|| bulk.load(Ordering::SeqCst) > 0).await;

    let keep_running = Arc::new(AtomicBool::new(true));
    let count = Arc::new(AtomicUsize::new(0));
    let loading = tokio::spawn(publish_until_stopped(c.store(leader), by, keep_running.clone(), count.clone()));
    wait_until(|| count.load(Ordering::SeqCst) as u64 > ENTRIES_PER_SNAPSHOT * 2).await;
    assert_eq!(
        c.node(away).installed_snapshots.load(Ordering::SeqCst),
        0,
        "the load came while the snapshot was on its way"
    );
    open.send_replace(true);
    wait_until(|| c.node(away).installed_snapshots.load(Ordering::SeqCst) > 0).await;
    // The node catches up while the load continues.
    c.wait_started().await;
    keep_running.store(false, Ordering::SeqCst);
    loading.await.unwrap();
    c.assert_converged().await;
    assert_eq!(bulk.load(Ordering::SeqCst), 1, "one snapshot was sent");
    assert_eq!(c.node(away).installed_snapshots.load(Ordering::SeqCst), 1);
    assert_eq!(c.store(leader).status().term, term, "nobody was missed");
}
