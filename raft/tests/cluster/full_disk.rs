//! Tests full disks. A node that cannot write a checkpoint exits with a clear one-line error. A node that cannot write
//! a snapshot continues, because a snapshot only shortens the log.

use std::{fs, path::Path, sync::mpsc, thread};

use moim_raft::{
    Error,
    command::Command,
    disk::{
        checkpoint::{AppliedPoint, Checkpoints, LoadedCheckpoint},
        kv::Kv,
        snapshot::Snapshots,
    },
    level,
    wire::{WireMembership, WireStoredMembership},
};

use crate::{
    harness::{ENTRIES_PER_SNAPSHOT, InProcessCluster, TEST_WAIT_TIMEOUT, publish_command, wait_until},
    mount::Mount,
};

/// Enough space for an empty checkpoint and little more.
const SMALL_DISK_SIZE: &str = "1m";
const KV_PAIR_COUNT: u64 = 2000;
const HISTORY_TABLE: u8 = 0x30;
const NO_SPACE_ERROR: &str = "os error 28";

/// Returns 1,000 incompressible bytes, from a linear congruential generator.
fn random_bytes(seed: u64) -> Vec<u8> {
    let mut state = seed;
    let next_byte = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as u8
    };
    std::iter::repeat_with(next_byte).take(1000).collect()
}

/// Returns a 2 MB state that is not in any checkpoint yet, and its applied point.
fn uncheckpointed_state(state_dir: &Path, snapshots: &Snapshots) -> (Checkpoints, Kv, AppliedPoint) {
    let (checkpoints, LoadedCheckpoint { mut kv, .. }) = Checkpoints::open(state_dir, snapshots).unwrap();
    for n in 0..KV_PAIR_COUNT {
        let key = [&[HISTORY_TABLE][..], &n.to_be_bytes()].concat();
        kv.put(key.into(), random_bytes(n).into());
    }
    let membership = WireStoredMembership { id: None, membership: WireMembership { voters: vec![], nodes: vec![] } };
    let point = AppliedPoint { applied: None, membership, hash: kv.sum().hash, pairs: kv.sum().pairs };
    (checkpoints, kv, point)
}

#[tokio::test]
#[ignore = "needs mount"]
async fn a_checkpoint_on_a_full_disk_fails_with_a_one_line_error() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Mount::tmpfs(dir.path().join("small"), SMALL_DISK_SIZE).unwrap();
    let snapshots = Snapshots::open(&dir.path().join("snapshots")).unwrap();
    let (mut checkpoints, mut kv, point) = uncheckpointed_state(&disk.path.join("state"), &snapshots);
    checkpoints.checkpoint(kv.freeze(), point);
    let why = checkpoints.wait_idle().await.unwrap_err().to_string();
    assert!(why.starts_with("fatal: cannot write the checkpoint"), "{why}");
    assert!(why.contains(NO_SPACE_ERROR) && why.contains("Free up space"), "{why}");
    assert!(!why.contains(".rs") && !why.contains('\n'), "{why}");
}

#[tokio::test]
#[ignore = "needs mount"]
async fn a_start_on_a_full_disk_fails_and_leaves_the_checkpoint_intact() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Mount::tmpfs(dir.path().join("small"), "8m").unwrap();
    let state = disk.path.join("state");
    let snapshots = Snapshots::open(&dir.path().join("snapshots")).unwrap();
    let (mut checkpoints, mut kv, point) = uncheckpointed_state(&state, &snapshots);
    checkpoints.checkpoint(kv.freeze(), point.clone());
    checkpoints.wait_idle().await.unwrap();
    drop((checkpoints, kv));
    let ballast = disk.path.join("ballast");
    fs::write(&ballast, vec![1; 16 << 20]).expect_err("the ballast fills the disk");

    let why = Checkpoints::open(&state, &snapshots).err().expect("the disk is full").to_string();
    assert!(why.starts_with("fatal: cannot open the checkpoint"), "{why}");
    assert!(why.contains(NO_SPACE_ERROR) && why.contains("Free up space") && !why.contains('\n'), "{why}");
    // Truncate instead of removing, because a child process being spawned may briefly hold the file and its space.
    fs::write(&ballast, "").unwrap();
    let (_checkpoints, loaded) = Checkpoints::open(&state, &snapshots).unwrap();
    assert_eq!(loaded.point, Some(point));
}

#[test]
#[ignore = "needs mount"]
fn a_full_disk_during_a_checkpoint_rebuild_fails_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Mount::tmpfs(dir.path().join("small"), SMALL_DISK_SIZE).unwrap();
    let snapshots = Snapshots::open(&dir.path().join("snapshots")).unwrap();
    let (mut checkpoints, mut kv, point) = uncheckpointed_state(&dir.path().join("state"), &snapshots);
    checkpoints.checkpoint(kv.freeze(), point);
    checkpoints.snapshot().blocking_recv().unwrap().expect("there is free space");

    // An empty state directory is rebuilt from that snapshot, which is too large for this disk.
    let state = disk.path.join("state");
    let (sender, receiver) = mpsc::channel();
    let start = thread::spawn(move || sender.send(Checkpoints::open(&state, &snapshots).err()));
    let why = receiver
        .recv_timeout(TEST_WAIT_TIMEOUT)
        .expect("the start does not hang")
        .expect("the disk is full")
        .to_string();
    assert!(why.starts_with("fatal: cannot write the checkpoint") && why.contains(NO_SPACE_ERROR), "{why}");
    start.join().unwrap().unwrap();
}

#[tokio::test]
#[ignore = "needs mount"]
async fn a_snapshot_on_a_full_disk_leaves_no_file_and_succeeds_once_there_is_space() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Mount::tmpfs(dir.path().join("small"), SMALL_DISK_SIZE).unwrap();
    let snapshots = Snapshots::open(&disk.path).unwrap();
    let (mut checkpoints, mut kv, point) = uncheckpointed_state(&dir.path().join("state"), &snapshots);
    checkpoints.checkpoint(kv.freeze(), point.clone());
    let refused = checkpoints.snapshot().await.unwrap();
    assert!(matches!(&refused, Err(Error::Unavailable(why)) if why.contains(NO_SPACE_ERROR)), "{refused:?}");
    assert_eq!(fs::read_dir(&disk.path).unwrap().count(), 0);
    disk.resize("8m");
    let (path, snapshot_point) = checkpoints.snapshot().await.unwrap().expect("there is free space");
    assert!(path.exists() && snapshot_point == point);
    assert_eq!(checkpoints.health().failed(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs mount"]
async fn a_node_without_space_for_a_snapshot_continues_and_writes_it_later() {
    let mut c = InProcessCluster::new(1).await;
    let by = c.node(0).open_lobby_session("client").await;
    c.stop_node(0).await;
    let snapshots = c.data_dir(0).join("snapshots");
    let too_small_for_a_snapshot = "168k";
    let disk = Mount::tmpfs(snapshots.clone(), too_small_for_a_snapshot).unwrap();
    c.reopen_node(0).await;
    c.wait_started().await;
    for n in 0..ENTRIES_PER_SNAPSHOT * 3 {
        c.node(0).execute_with_retry(publish_command(&by, format!("{n} {}", "x".repeat(1000)))).await;
    }
    assert_eq!(fs::read_dir(&snapshots).unwrap().count(), 0, "an unfinished snapshot leaves no file");
    disk.resize("128m");
    wait_until(|| fs::read_dir(&snapshots).unwrap().count() > 0).await;
    c.stop_node(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs mount"]
async fn a_compaction_reports_a_snapshot_that_failed_and_retries() {
    let mut c = InProcessCluster::new(1).await;
    c.stop_node(0).await;
    // Only inodes run out, so the free space check passes.
    let disk = Mount::tmpfs(c.data_dir(0).join("snapshots"), "256m,nr_inodes=1").unwrap();
    c.reopen_node(0).await;
    c.wait_started().await;
    wait_until(|| c.store(0).cluster_supports(level::COMPACTION)).await;
    c.node(0).execute_with_retry(Command::Compact).await;
    let status = c.store(0).compaction_status();
    wait_until(|| status.borrow().failure.as_ref().is_some_and(|why| why.contains(NO_SPACE_ERROR))).await;
    disk.resize("256m,nr_inodes=100");
    wait_until(|| status.borrow().failure.is_none()).await;
    c.stop_node(0).await;
}
