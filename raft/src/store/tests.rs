//! Tests how the store reacts when Raft or the checkpoints fail underneath it, which only the crate itself can provoke.

use std::time::Duration;

use crate::{
    Error,
    test_cluster::{InProcessCluster, wait_until},
};

#[tokio::test]
async fn a_store_reports_that_raft_has_stopped_unexpectedly() {
    let cluster = InProcessCluster::with_voters(1, 1).await;
    let store = cluster.store(0);
    let running = tokio::time::timeout(Duration::from_millis(100), store.wait_for_fatal_error()).await;
    assert!(running.is_err(), "nothing has stopped yet: {running:?}");
    store.0.consensus.raft.shutdown().await.unwrap();
    let why =
        tokio::time::timeout(Duration::from_secs(10), store.wait_for_fatal_error()).await.expect("it is reported");
    assert!(matches!(&why, Error::Fatal(why) if why.contains("stopped")), "{why:?}");
}

#[tokio::test]
async fn a_store_closes_after_a_cancelled_wait_for_the_end_of_raft() {
    use futures_util::FutureExt;

    let cluster = InProcessCluster::with_voters(1, 1).await;
    let store = cluster.store(0);
    let raft = store.0.consensus.raft.clone();
    // Poll the shutdown once and drop it. That cancels a wait for Raft's end, as a peer does by closing its connection.
    assert!(raft.shutdown().now_or_never().is_none());
    store.wait_for_fatal_error().await;
    assert!(raft.trigger().heartbeat().await.is_err());
    store.close().await.unwrap();
}

#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
#[tokio::test]
async fn only_the_checkpoint_thread_has_a_lower_priority() {
    let _cluster = InProcessCluster::with_voters(1, 1).await;
    // The tests may run under `nice` themselves.
    let own = rustix::process::getpriority_process(None).expect("a process has one");
    // It adds 5, up to the maximum of 19. Wait, because other tests may be starting their checkpoint threads.
    wait_until(|| thread_niceness("checkpoint") == [(own + 5).min(19).to_string()]).await;
    assert_eq!(thread_niceness("log"), [own.to_string()]);
}

/// The distinct nice values of all threads with this name.
fn thread_niceness(name: &str) -> Vec<String> {
    let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
    // A thread that has since exited has no file.
    let stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    let of_name = stats.filter_map(|stat| {
        let (_, fields) = stat.split_once(&format!("({name}) "))?;
        // The nice value is field 19 in proc(5), and `fields` starts at field 3.
        fields.split(' ').nth(16).map(str::to_owned)
    });
    of_name.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}

/// The failure may stop Raft, and the batch sender may report that first.
#[tokio::test]
async fn a_checkpoint_failure_is_reported_before_the_raft_error_that_it_causes() {
    let cluster = InProcessCluster::with_voters(1, 1).await;
    let store = cluster.store(0);
    store.0.checkpoint_health.report_failure("no space");
    store.0.node_failure.send_replace(Some(Error::fatal("somebody is gone")));
    assert_eq!(store.wait_for_fatal_error().await.why(), "no space");
}

#[tokio::test]
async fn a_running_store_truncates_nothing_that_is_committed() {
    use openraft::storage::RaftLogStorage;

    let cluster = InProcessCluster::with_voters(1, 1).await;
    let mut log = cluster.store(0).0.log.clone();
    let last = log.last_index();
    let truncated_everything = log.truncate_after(None).await;
    assert!(truncated_everything.unwrap_err().to_string().contains("is committed"));
    assert!(log.last_index() >= last);
}

/// A node's main thread waits for Raft's end. Waking it for every entry would cost a thread switch.
#[tokio::test]
async fn log_entries_do_not_wake_the_wait_for_the_end_of_raft() {
    let cluster = InProcessCluster::with_long_lease(2, 2).await;
    let follower = cluster.node(1 - cluster.leader_index().await);
    let session = follower.open_lobby_session("ann").await;
    let consensus = follower.store.0.consensus.clone();
    let waiter = tokio::spawn(async move {
        let mut stopped = std::pin::pin!(consensus.wait_until_stopped());
        let mut polls = 0;
        let counting = std::future::poll_fn(|context| {
            polls += 1;
            stopped.as_mut().poll(context)
        });
        counting.await;
        polls
    });
    follower.write_filler_entries(&session, 50).await;
    follower.store.0.consensus.raft.shutdown().await.unwrap();
    assert!(waiter.await.unwrap() < 25, "it must be polled far less often than once for each of the 50 entries");
}
