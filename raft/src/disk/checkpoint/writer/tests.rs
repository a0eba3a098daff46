//! Tests a disk that fills up during a *rewrite*, which copies the checkpoint from `state/1` to `state/2`. The risk is
//! that sled aborts the process if it cannot flush the copy on closing.

use std::{fs::File, io, sync::mpsc::channel};

use super::*;
use crate::{
    disk::checkpoint::sled_directory::SLED_BATCH_PAIRS,
    test_file_systems::Mount,
    wire::{WireMembership, WireStoredMembership},
};

fn checkpoint_of_new_pairs(kv: &mut Kv) -> CheckpointJob {
    let first = kv.sum().pairs;
    let two_batches = 2 * SLED_BATCH_PAIRS as u64;
    for n in first..first + two_batches {
        kv.put(format!("key {n}").into_bytes().into(), n.to_be_bytes().to_vec().into());
    }
    let membership = WireStoredMembership { id: None, membership: WireMembership { voters: vec![], nodes: vec![] } };
    let point = AppliedPoint { applied: None, membership, hash: kv.sum().hash, pairs: kv.sum().pairs };
    CheckpointJob::Checkpoint(kv.freeze(), point)
}

/// Runs `test` on a full disk, with a writer whose rewrite has unflushed pairs. The test must end that rewrite, for
/// example with `rewrite_next_batch`, which cancels it for lack of space.
fn with_rewrite_on_full_disk(test: impl FnOnce(CheckpointWriter, &mut Kv)) {
    let temp = tempfile::tempdir().unwrap();
    let disk = Mount::tmpfs(temp.path().join("disk"), "16m").unwrap();
    let dir = disk.path.join("state");
    let snapshots = Snapshots::open(&disk.path.join("snapshots")).unwrap();
    let current = state_directory::open_or_rebuild_sled(&dir, &snapshots, &Default::default()).unwrap();
    let health = SledHealth::new();
    let reader = current.reader(&health);
    let mut writer = CheckpointWriter::new(current, reader, snapshots, health, Arc::default());
    let mut kv = Kv::default();
    let (respond, mut response) = oneshot::channel();
    writer.run_job(checkpoint_of_new_pairs(&mut kv)).unwrap();
    writer.run_job(CheckpointJob::Rewrite(respond)).unwrap();
    writer.rewrite_next_batch().unwrap();
    assert!(dir.join("2").exists() && writer.rewrite.is_some());

    let filled = io::copy(&mut io::repeat(1), &mut File::create(disk.path.join("ballast")).unwrap());
    assert_eq!(filled.unwrap_err().kind(), io::ErrorKind::StorageFull);
    test(writer, &mut kv);
    assert!(!matches!(response.try_recv(), Ok(Ok(()))), "the rewrite does not succeed");
    assert!(dir.join("1").exists() && !dir.join("2").exists(), "only the copy is deleted");
}

#[test]
#[ignore = "needs mount"]
fn checkpoint_that_fails_during_a_rewrite_is_reported() {
    with_rewrite_on_full_disk(|writer, kv| {
        let health = writer.health.clone();
        let (sender, jobs) = channel();
        sender.send(checkpoint_of_new_pairs(kv)).unwrap();
        drop(sender);
        writer.run(&jobs);
        let why = health.failed().unwrap();
        assert!(why.contains("os error 28") && why.ends_with(DISK_FAILURE_ADVICE), "{why}");
    });
}

#[test]
#[ignore = "needs mount"]
fn rewrite_without_space_ends_and_the_writer_continues() {
    with_rewrite_on_full_disk(|mut writer, kv| {
        writer.rewrite_next_batch().unwrap();
        assert_eq!(writer.all_rows().map(Result::unwrap).count() as u64, kv.sum().pairs);
        assert!(writer.rewrite.is_none());
    });
}

#[test]
#[ignore = "needs mount"]
fn copy_that_cannot_be_closed_frees_its_space() {
    with_rewrite_on_full_disk(|mut writer, _| {
        let dir = writer.current.parent().to_path_buf();
        let leaf_files = dir.join("2/slabs").read_dir().unwrap().map(|file| File::open(file.unwrap().path()).unwrap());
        let leaf_files = Vec::from_iter(leaf_files);
        // One free page lets the flush write some of the leaves.
        let ballast = File::options().write(true).open(dir.with_file_name("ballast")).unwrap();
        ballast.set_len(ballast.metadata().unwrap().len() - 4096).unwrap();
        writer.rewrite_next_batch().unwrap();
        let largest = leaf_files.iter().map(|file| file.metadata().unwrap().len()).max();
        assert_eq!(largest, Some(0), "the files are emptied, since deleting open files frees nothing");
    });
}

#[test]
#[ignore = "needs mount"]
fn writer_stops_during_a_rewrite_on_a_full_disk() {
    with_rewrite_on_full_disk(|writer, _| {
        let health = writer.health.clone();
        let (_, closed_queue) = channel();
        writer.run(&closed_queue);
        assert_eq!(health.failed(), None);
    });
}

#[test]
#[ignore = "needs mount"]
fn a_disk_without_space_for_a_merge_still_gets_a_snapshot() {
    with_rewrite_on_full_disk(|mut writer, kv| {
        // End the rewrite and empty the ballast. Then claim a state as large as the disk, so no merge seems to fit.
        writer.rewrite_next_batch().unwrap();
        File::create(writer.current.parent().with_file_name("ballast")).unwrap();
        writer.health.state_size.record_scan(16 << 20);

        let last_merge = writer.current.sled_point.clone();
        writer.run_job(checkpoint_of_new_pairs(kv)).unwrap();
        let (_, snapshot_point) = writer.write_snapshot().unwrap();
        assert_eq!(snapshot_point.sum(), kv.sum());
        assert_eq!(writer.current.sled_point, last_merge, "nothing more was merged");
    });
}
