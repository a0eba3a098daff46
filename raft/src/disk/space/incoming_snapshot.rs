//! Decides whether a snapshot from the leader fits on the disk, and keeps a compaction from taking its space.

use tokio::sync::OwnedMutexGuard;

use super::{EXHAUSTED_FREE_BYTES, RESERVE_BYTES, ReserveGuard, SpaceMonitor};
use crate::disk::DiskCapacity;

/// The space that a node may take for itself between two offers: the log preallocates, and the start reserve returns.
const GROWTH_BETWEEN_OFFERS_BYTES: u64 = EXHAUSTED_FREE_BYTES + RESERVE_BYTES;

/// The space for one incoming snapshot. Until it is dropped, the reserve stays released. The default holds nothing.
#[derive(Default)]
pub struct IncomingSnapshotSpace {
    /// The space that a compaction may still need, if one was already running.
    compaction_bytes: u64,
    _no_compaction: Option<OwnedMutexGuard<()>>,
    _released_reserve: Option<ReserveGuard>,
}

impl IncomingSnapshotSpace {
    /// The space that the operator must free for the next offer to be accepted. `None` if `needed_bytes` fit now.
    pub fn bytes_to_free(&self, disk: DiskCapacity, needed_bytes: u64) -> Option<u64> {
        let missing_bytes = disk.missing_bytes(needed_bytes.saturating_add(self.compaction_bytes));
        (missing_bytes > 0).then(|| missing_bytes.saturating_add(GROWTH_BETWEEN_OFFERS_BYTES))
    }
}

impl SpaceMonitor {
    /// Releases the reserve and takes the compaction lock if it is free, since a compaction can take minutes. Blocks.
    pub fn make_space_for_incoming_snapshot(&self) -> IncomingSnapshotSpace {
        let no_compaction = self.compaction_lock().try_lock_owned().ok();
        IncomingSnapshotSpace {
            compaction_bytes: if no_compaction.is_some() { 0 } else { self.snapshot_bytes() },
            _no_compaction: no_compaction,
            _released_reserve: Some(self.release_reserve()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{space::DiskThresholds, state_size::StateSize};

    const MIB: u64 = 1 << 20;

    fn disk_with_free(free_bytes: u64) -> DiskCapacity {
        DiskCapacity { bytes: 64 * MIB, free_bytes, ..DiskCapacity::default() }
    }

    #[test]
    fn the_named_space_is_enough_after_the_log_and_the_start_reserve_have_taken_theirs() {
        let space = IncomingSnapshotSpace::default();
        let to_free = space.bytes_to_free(disk_with_free(20 * MIB), 30 * MIB).unwrap();
        assert_eq!(space.bytes_to_free(disk_with_free(20 * MIB + to_free - 5 * MIB), 30 * MIB), None);
    }

    #[test]
    fn a_snapshot_and_a_compaction_never_count_on_the_same_space() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateSize::default();
        state.record_scan(10 * MIB);
        let monitor = SpaceMonitor::new(dir.path(), DiskThresholds::default(), state);
        let fits = |space: &IncomingSnapshotSpace, free| space.bytes_to_free(disk_with_free(free), 30 * MIB).is_none();

        let space = monitor.make_space_for_incoming_snapshot();
        assert!(fits(&space, 35 * MIB));
        assert!(monitor.compaction_lock().try_lock().is_err(), "a compaction waits for the transfer");
        drop(space);

        let _compaction = monitor.compaction_lock().try_lock_owned().unwrap();
        let space = monitor.make_space_for_incoming_snapshot();
        assert!(!fits(&space, 35 * MIB));
        assert!(fits(&space, 45 * MIB));
    }
}
