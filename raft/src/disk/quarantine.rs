//! Deletes the last damaged checkpoint and snapshot, which are otherwise kept for inspection.
//!
//! Each is as large as the state and the node never reads it, so both go as soon as disk space runs low.

use std::path::Path;

use super::{remove_dir_if_exists, remove_file_if_exists, truncate_files};
use crate::error::Result;

pub(super) const SLED_QUARANTINE_DIR: &str = "aside";
pub(super) const SNAPSHOT_QUARANTINE_FILE: &str = "damaged";

pub(super) fn reclaim_checkpoint_space(state_dir: &Path) {
    reclaim_space(&state_dir.join(SLED_QUARANTINE_DIR), |_| remove_quarantined_sled_dir(state_dir));
}

/// Deletes the quarantined snapshot to free space. Only a running node may do this, because after a failed start it may
/// be all that is left of the data.
pub(super) fn reclaim_snapshot_space(snapshot_dir: &Path) {
    reclaim_space(&snapshot_dir.join(SNAPSHOT_QUARANTINE_FILE), remove_file_if_exists);
}

pub(super) fn remove_quarantined_sled_dir(state_dir: &Path) -> Result<()> {
    let path = state_dir.join(SLED_QUARANTINE_DIR);
    // sled keeps the files of a damaged checkpoint open, so only truncating them frees their space before a restart.
    _ = truncate_files(&path);
    remove_dir_if_exists(&path)
}

fn reclaim_space(path: &Path, remove: impl FnOnce(&Path) -> Result<()>) {
    if !path.exists() {
        return;
    }
    match remove(path) {
        Ok(()) => tracing::info!("deleted the damaged copy {}, because the disk is short of space", path.display()),
        Err(e) => tracing::debug!("a damaged copy still takes disk space: {}", e.why()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;
    use crate::{
        disk::{
            checkpoint::{AppliedPoint, Checkpoints},
            snapshot::Snapshots,
            space::{DiskSpaceLevel, DiskThresholds, SpaceMonitor},
            state_size::StateSize,
        },
        raft::StoredMembership,
        test_file_systems::Mount,
    };

    fn with_100_mib_disk(test: impl FnOnce(&Path)) {
        let temp = tempfile::tempdir().unwrap();
        test(&Mount::tmpfs(temp.path().join("disk"), "100m").unwrap().path);
    }

    fn write_mib(path: &Path, mib: usize) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, vec![1; mib << 20]).unwrap();
    }

    #[test]
    #[ignore = "needs mount"]
    fn damaged_copies_are_kept_until_the_disk_is_short_of_space() {
        with_100_mib_disk(|data| {
            let copies = [data.join("state/aside/slabs/64"), data.join("snapshots/damaged")];
            copies.iter().for_each(|copy| write_mib(copy, 15));
            let _leaked_by_sled = File::open(&copies[0]).unwrap();
            let space = SpaceMonitor::new(data, DiskThresholds::default(), StateSize::default());
            space.poll_usage();
            assert!(copies.iter().all(|copy| copy.exists()));
            write_mib(&data.join("other"), 65);
            space.poll_usage();
            assert_eq!(space.level(), DiskSpaceLevel::Enough, "deleting the copies has freed 30 of 95 MiB");
        });
    }

    #[test]
    fn a_removal_keeps_the_contents_of_linked_files() {
        let temp = tempfile::tempdir().unwrap();
        let [aside, hard, symbolic] = [SLED_QUARANTINE_DIR, "hard", "symbolic"].map(|name| temp.path().join(name));
        write_mib(&aside.join("file"), 1);
        fs::hard_link(aside.join("file"), &hard).unwrap();
        write_mib(&symbolic, 1);
        std::os::unix::fs::symlink(&symbolic, aside.join("link")).unwrap();
        remove_quarantined_sled_dir(temp.path()).unwrap();
        assert!(!aside.exists());
        assert_eq!([hard, symbolic].map(|file| file.metadata().unwrap().len()), [1 << 20; 2]);
    }

    /// Starts from a checkpoint of `mib` MiB that is marked as damaged, and returns true if it stays in quarantine.
    fn start_keeps_checkpoint(data: &Path, mib: usize) -> bool {
        let state = data.join("state");
        let snapshots = Snapshots::open(&data.join("snapshots")).unwrap();
        remove_dir_if_exists(&state).unwrap();
        write_mib(&state.join("1/slabs/64"), mib);
        fs::write(state.join("CURRENT"), "1").unwrap();
        fs::write(state.join("unusable"), "1").unwrap();
        Checkpoints::open(&state, &snapshots).unwrap();
        state.join(SLED_QUARANTINE_DIR).exists()
    }

    #[test]
    #[ignore = "needs mount"]
    fn a_start_deletes_a_damaged_checkpoint_only_if_that_helps_the_rebuild() {
        with_100_mib_disk(|data| {
            assert!(start_keeps_checkpoint(data, 10), "the disk has space");
            assert!(!start_keeps_checkpoint(data, 98), "without snapshots, the log has all data");

            let point =
                AppliedPoint { applied: None, membership: (&StoredMembership::default()).into(), hash: 0, pairs: 0 };
            let snapshots = Snapshots::open(&data.join("snapshots")).unwrap();
            let snapshot = snapshots.write_from_callback(&point, |_| Ok(())).unwrap();
            assert!(!start_keeps_checkpoint(data, 98), "the snapshot is intact");
            fs::write(&snapshot, "damaged").unwrap();
            assert!(start_keeps_checkpoint(data, 98), "the snapshot is damaged");
            snapshots.quarantine(&snapshot).unwrap();
            assert!(start_keeps_checkpoint(data, 98), "the snapshot is quarantined");
        });
    }
}
