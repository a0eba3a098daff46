//! Full disks. A node without space for a checkpoint exits with one clear line for its operator. A node without space
//! for a snapshot continues, because a snapshot only shortens the log.

use std::{fs, path::Path, sync::mpsc, thread};

use moim_raft::{
    Error,
    checkpoint::{Checkpoints, Found, Point},
    kv::Kv,
    snapshot::Snapshots,
    wire::{WireMembership, WireStoredMembership},
};

use crate::cluster::{Cluster, PATIENCE, SNAPSHOT_EVERY, say, until};
use crate::mount::Mount;

/// Enough space for an empty checkpoint and little more.
const DISK: &str = "1m";
const PAIRS: u64 = 2000;

/// Bytes that do not compress.
fn noise(seed: u64) -> Vec<u8> {
    let step = |state: &mut u64| {
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        Some((*state >> 33) as u8)
    };
    std::iter::repeat_n((), 1000).scan(seed, |state, ()| step(state)).collect()
}

/// A state with many pairs that no checkpoint contains, and their point.
fn filled(state: &Path, snapshots: &Snapshots) -> (Checkpoints, Kv, Point) {
    let (checkpoints, Found { mut kv, .. }) = Checkpoints::open(state, snapshots).unwrap();
    (0..PAIRS).for_each(|n| kv.put([&[0x30][..], &n.to_be_bytes()].concat().into(), noise(n).into()));
    let membership = WireStoredMembership { id: None, membership: WireMembership { voters: vec![], nodes: vec![] } };
    let point = Point { applied: None, membership, hash: kv.sum().hash, pairs: kv.sum().pairs };
    (checkpoints, kv, point)
}

#[tokio::test]
async fn a_checkpoint_without_room_says_so_in_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let disk = match Mount::tmpfs(dir.path().join("small"), DISK) {
        Ok(disk) => disk,
        Err(why) => return eprintln!("SKIPPED, needs root: {why}"),
    };
    let snapshots = Snapshots::open(&dir.path().join("snapshots")).unwrap();
    let (mut checkpoints, mut kv, point) = filled(&disk.path.join("state"), &snapshots);
    checkpoints.checkpoint(kv.freeze(), point);
    let why = checkpoints.idle().await.unwrap_err().to_string();
    assert!(why.starts_with("fatal: cannot write the checkpoint"), "{why}");
    assert!(why.contains("os error 28") && why.contains("Make room"), "{why}");
    assert!(!why.contains(".rs") && !why.contains('\n'), "{why}");
}

#[tokio::test]
async fn a_start_without_room_says_so_and_leaves_the_checkpoint_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let disk = match Mount::tmpfs(dir.path().join("small"), "8m") {
        Ok(disk) => disk,
        Err(why) => return eprintln!("SKIPPED, needs root: {why}"),
    };
    let (state, snapshots) = (disk.path.join("state"), Snapshots::open(&dir.path().join("snapshots")).unwrap());
    let (mut checkpoints, mut kv, point) = filled(&state, &snapshots);
    checkpoints.checkpoint(kv.freeze(), point.clone());
    checkpoints.idle().await.unwrap();
    drop((checkpoints, kv));
    let ballast = disk.path.join("ballast");
    fs::write(&ballast, vec![1; 16 << 20]).unwrap_err();

    let why = Checkpoints::open(&state, &snapshots).err().expect("the disk is full").to_string();
    assert!(why.starts_with("fatal: cannot open the checkpoint"), "{why}");
    assert!(why.contains("os error 28") && why.contains("Make room") && !why.contains('\n'), "{why}");
    // The file is truncated, not removed: a child process that is being spawned holds it open, and would keep its space
    // in use for a moment.
    fs::write(&ballast, "").unwrap();
    let (_base, found) = Checkpoints::open(&state, &snapshots).unwrap();
    assert_eq!(found.point, Some(point));
}

#[test]
fn a_checkpoint_that_finds_no_room_while_it_is_rebuilt_ends_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let disk = match Mount::tmpfs(dir.path().join("small"), DISK) {
        Ok(disk) => disk,
        Err(why) => return eprintln!("SKIPPED, needs root: {why}"),
    };
    let snapshots = Snapshots::open(&dir.path().join("snapshots")).unwrap();
    let (mut checkpoints, mut kv, point) = filled(&dir.path().join("state"), &snapshots);
    checkpoints.checkpoint(kv.freeze(), point);
    checkpoints.snapshot().blocking_recv().unwrap().expect("there is free space");

    let (state, (tell, told)) = (disk.path.join("state"), mpsc::channel());
    let start = thread::spawn(move || tell.send(Checkpoints::open(&state, &snapshots).err()));
    let why = told.recv_timeout(PATIENCE).expect("it ends").expect("the disk is full").to_string();
    assert!(why.starts_with("fatal: cannot write the checkpoint") && why.contains("os error 28"), "{why}");
    start.join().unwrap().unwrap();
}

#[tokio::test]
async fn a_snapshot_without_room_leaves_nothing_behind_and_comes_when_there_is_some() {
    let dir = tempfile::tempdir().unwrap();
    let disk = match Mount::tmpfs(dir.path().join("small"), DISK) {
        Ok(disk) => disk,
        Err(why) => return eprintln!("SKIPPED, needs root: {why}"),
    };
    let snapshots = Snapshots::open(&disk.path).unwrap();
    let (mut checkpoints, mut kv, point) = filled(&dir.path().join("state"), &snapshots);
    checkpoints.checkpoint(kv.freeze(), point.clone());
    let refused = checkpoints.snapshot().await.unwrap();
    assert!(matches!(&refused, Err(Error::Unavailable(why)) if why.contains("os error 28")), "{refused:?}");
    assert_eq!(fs::read_dir(&disk.path).unwrap().count(), 0);
    disk.resize("8m");
    let (path, of) = checkpoints.snapshot().await.unwrap().expect("there is free space");
    assert!(path.exists() && of == point);
    assert_eq!(checkpoints.health().failed(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_room_for_a_snapshot_goes_on_and_writes_it_when_there_is_some() {
    let mut c = Cluster::new(1).await;
    let by = c.node(0).open_in_lobby("client").await;
    c.stop(0).await;
    let snapshots = c.data(0).join("snapshots");
    let disk = match Mount::tmpfs(snapshots.clone(), "168k") {
        Ok(disk) => disk,
        Err(why) => return eprintln!("SKIPPED, needs root: {why}"),
    };
    c.reopen(0).await;
    c.all_started().await;
    for n in 0..SNAPSHOT_EVERY * 3 {
        c.node(0).call(say(&by, format!("{n} {}", "x".repeat(1000)))).await;
    }
    assert_eq!(fs::read_dir(&snapshots).unwrap().count(), 0, "one was begun");
    disk.resize("128m");
    until(|| fs::read_dir(&snapshots).unwrap().count() > 0).await;
    c.stop(0).await;
}
