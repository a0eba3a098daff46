//! Tests damaged or missing snapshot files: a node that needs a snapshot eventually receives an intact one, and a
//! starting node recovers from the remaining files. A node normally starts from its *checkpoint*, the state on disk.

use std::{
    fs,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::atomic::Ordering,
};

use moim_raft::{
    command::SessionEpoch,
    disk::{log::Log, snapshot::SnapshotReader, wal::WalOptions},
    wire::{WireEntry, WireLogId, WirePayload},
};
use openraft::storage::{IOFlushed, RaftLogStorage};
use tokio::time::timeout;

use crate::harness::{ENTRIES_PER_SNAPSHOT, InProcessCluster, InProcessNode, TEST_WAIT_TIMEOUT, wait_until};

/// Returns the complete snapshot files, newest first.
fn snapshot_files(data: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(data.join("snapshots")).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<PathBuf> = files.filter(|path| path.extension().is_some_and(|e| e == "moim")).collect();
    // The names sort like the indexes that they cover.
    files.sort_unstable_by(|a, b| b.cmp(a));
    files
}

fn snapshot_file_log_index(snapshot: &Path) -> u64 {
    SnapshotReader::open(snapshot).unwrap().point().index().unwrap()
}

/// Writes more than one snapshot interval of entries, waits for all snapshots that become due, and returns the newest.
async fn write_until_next_snapshot(node: &InProcessNode, session: &SessionEpoch, data: &Path) -> PathBuf {
    let previous = snapshot_files(data).first().cloned();
    node.write_filler_entries(session, ENTRIES_PER_SNAPSHOT + 50).await;
    let is_new = |newest: &PathBuf| previous.as_ref().is_none_or(|previous| newest > previous);
    let is_next_one_due =
        |newest: &PathBuf| snapshot_file_log_index(newest) + ENTRIES_PER_SNAPSHOT <= node.store.status().applied;
    wait_until(|| snapshot_files(data).first().is_some_and(|newest| is_new(newest) && !is_next_one_due(newest))).await;
    snapshot_files(data).remove(0)
}

async fn stopped_log_indexes(data: &Path) -> RangeInclusive<u64> {
    let log = Log::open(&data.join("log"), WalOptions::default()).unwrap();
    let last = log.last_index().unwrap();
    let (_cached, entries) = log.counts();
    log.close().await.unwrap();
    (last + 1 - entries as u64)..=last
}

/// Replaces all of a stopped node's entries with a slightly longer run of entries from an earlier term.
async fn rewrite_log_with_old_term(data: &Path) {
    let mut log = Log::open(&data.join("log"), WalOptions::default()).unwrap();
    let id = |index| WireLogId { term: 0, node: 1, index };
    let entry = |index| WireEntry { id: id(index), payload: WirePayload::Blank }.try_into().unwrap();
    let entries: Vec<_> = (0..log.last_index().unwrap() + 5).map(entry).collect();
    log.truncate_after(None).await.unwrap();
    log.append(entries, IOFlushed::noop()).await.unwrap();
    log.close().await.unwrap();
}

fn corrupt_file(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
}

async fn assert_new_node_joins_by_snapshot(c: &mut InProcessCluster) {
    let new = c.add_node("new").await;
    c.wait_started().await;
    c.assert_converged().await;
    assert!(
        c.node(new).installed_snapshots.load(Ordering::SeqCst) > 0,
        "the log was purged, so the state came as a snapshot"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_writes_a_snapshot_if_the_log_begins_after_the_newest_readable_one() {
    let mut c = InProcessCluster::new(1).await;
    let session = c.node(0).open_lobby_session("client").await;
    let data = c.data_dir(0);
    let first_snapshot = write_until_next_snapshot(c.node(0), &session, &data).await;
    let first_copy = data.join("copy-of-first-snapshot");
    fs::copy(&first_snapshot, &first_copy).unwrap();

    // Write until there is a gap between the first snapshot and the log, which is purged in the background.
    loop {
        write_until_next_snapshot(c.node(0), &session, &data).await;
        c.stop_node(0).await;
        let log_start = *stopped_log_indexes(&data).await.start();
        if log_start > snapshot_file_log_index(&first_copy) + 1 {
            break;
        }
        c.reopen_node(0).await;
        c.wait_started().await;
    }

    // Leave only the first snapshot, from which a new node could not continue with the log.
    snapshot_files(&data).iter().for_each(|newer| fs::remove_file(newer).unwrap());
    fs::rename(&first_copy, &first_snapshot).unwrap();

    c.reopen_node(0).await;
    c.wait_started().await;
    assert_new_node_joins_by_snapshot(&mut c).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_writes_a_snapshot_if_the_checkpoint_is_ahead_of_the_log() {
    let mut c = InProcessCluster::new(1).await;
    let session = c.node(0).open_lobby_session("client").await;
    let data = c.data_dir(0);
    let snapshot = write_until_next_snapshot(c.node(0), &session, &data).await;
    c.node(0).write_filler_entries(&session, 10).await;
    c.stop_node(0).await;

    let shorter_log = data.join("shorter-log");
    fs::create_dir(&shorter_log).unwrap();
    for file in fs::read_dir(data.join("log")).unwrap().map(|file| file.unwrap()) {
        fs::copy(file.path(), shorter_log.join(file.file_name())).unwrap();
    }
    c.reopen_node(0).await;
    c.wait_started().await;
    c.node(0).write_filler_entries(&session, 10).await;
    c.stop_node(0).await;

    // Simulate a power cut that lost the last ten entries from the log, but not from the checkpoint.
    fs::remove_dir_all(data.join("log")).unwrap();
    fs::rename(&shorter_log, data.join("log")).unwrap();
    assert_eq!(snapshot_files(&data).first(), Some(&snapshot), "ten more entries are not enough for a newer one");
    let log_end = *stopped_log_indexes(&data).await.end();
    assert!(snapshot_file_log_index(&snapshot) < log_end, "the snapshot does not cover the lost entries either");

    c.reopen_node(0).await;
    c.wait_started().await;
    assert_new_node_joins_by_snapshot(&mut c).await;
}

/// Simulates a power cut that undid an unsynced overwrite, so that the log holds entries of an earlier term again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_continues_from_the_checkpoint_if_the_log_conflicts_with_it() {
    let mut c = InProcessCluster::new(1).await;
    let session = c.node(0).open_lobby_session("client").await;
    let data = c.data_dir(0);
    c.node(0).write_filler_entries(&session, 10).await;
    let texts = c.node(0).lobby_texts();
    c.stop_node(0).await;
    rewrite_log_with_old_term(&data).await;

    c.reopen_node(0).await;
    c.wait_started().await;
    assert_eq!(c.node(0).lobby_texts(), texts);
    assert_new_node_joins_by_snapshot(&mut c).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_rewrites_its_damaged_snapshot_for_a_node_that_needs_it() {
    // A single voter leads for as long as it runs, so no other node can send its snapshot instead.
    let mut c = InProcessCluster::new(1).await;
    let session = c.node(0).open_lobby_session("client").await;
    let data = c.data_dir(0);
    for _ in 0..3 {
        write_until_next_snapshot(c.node(0), &session, &data).await;
    }
    let newest = snapshot_files(&data).remove(0);
    corrupt_file(&newest);
    let damaged = fs::read(&newest).unwrap();

    assert_new_node_joins_by_snapshot(&mut c).await;
    assert!(snapshot_files(&data).iter().all(|file| fs::read(file).unwrap() != damaged), "the damaged file is gone");
}

/// Restarts node 0 and returns the first index in its log, which can be inspected only while the node is stopped.
async fn restart_and_read_log_start(c: &mut InProcessCluster) -> u64 {
    c.stop_node(0).await;
    let log_start = *stopped_log_indexes(&c.data_dir(0)).await.start();
    c.reopen_node(0).await;
    c.wait_started().await;
    log_start
}

async fn restart_until_log_is_purged(c: &mut InProcessCluster) {
    let purged = async { while restart_and_read_log_start(c).await == 0 {} };
    timeout(TEST_WAIT_TIMEOUT, purged).await.expect("the log is purged up to the first snapshot");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_without_checkpoint_and_newest_snapshot_falls_back_to_the_previous_one() {
    // With only one snapshot, the fallback is the start of the log.
    for snapshot_count in [1, 2] {
        let mut c = InProcessCluster::new(1).await;
        let session = c.node(0).open_lobby_session("client").await;
        let data = c.data_dir(0);
        for _ in 0..snapshot_count {
            write_until_next_snapshot(c.node(0), &session, &data).await;
        }

        if snapshot_count == 1 {
            timeout(TEST_WAIT_TIMEOUT, restart_and_read_log_start(&mut c)).await.expect("the node restarts");
        } else {
            restart_until_log_is_purged(&mut c).await;
        }
        c.node(0).write_filler_entries(&session, 10).await;

        let newest_index = None;
        let (index, hash) = c.store(0).hash_at(newest_index).unwrap();
        c.stop_node(0).await;
        let newest = snapshot_files(&data).remove(0);
        corrupt_file(&newest);
        let checkpoint_pointer = data.join("state").join("CURRENT");
        fs::write(checkpoint_pointer, "damaged").unwrap();

        c.reopen_node(0).await;
        c.wait_started().await;
        assert_eq!(c.store(0).hash_at(Some(index)), Ok((index, hash)), "the same state is rebuilt");
        assert!(!newest.exists(), "the damaged snapshot is moved aside");
    }
}
