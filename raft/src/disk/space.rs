//! Free disk space: how a node reacts before it runs out.
//!
//! A node exits when its log cannot be written. So it stops accepting work while some space is still free: it refuses
//! commands that add data, transfers leadership (see `leadership`) and is not ready. Deletions still work, and so do
//! compactions and backups (`compaction_reserve`). It resumes by itself once there is free space again. It continues to
//! write what its leader replicates, because the other nodes would have to wait for a follower that refused entries.
//!
//! Invariants: the thresholds have hysteresis, so a node near one of them does not switch back and forth. A start has
//! to write some files (an incarnation, sled's own). So the data directory has a [reserve](RESERVE_BYTES) that is deleted
//! when a node starts on a full disk.

mod compaction_reserve;
mod usage;

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{sync::watch, time::timeout};

use self::{
    compaction_reserve::CompactionReserve,
    usage::{DiskResource, DiskUsage},
};
pub use self::{compaction_reserve::ReserveGuard, usage::used_percent};
use crate::{
    disk::{self, DiskCapacity, quarantine, state_size::StateSize},
    error::{Error, Result},
};

#[doc(hidden)]
pub use crate::aliases::disk_space::*;

/// Size of the file that is deleted when a node starts on a full disk.
pub const RESERVE_BYTES: u64 = 4 << 20;

const SPACE_RESERVE_FILE: &str = "reserve";
/// Free space below which a leader appends nothing at all. The log preallocates this much at a time.
const EXHAUSTED_FREE_BYTES: u64 = 1 << 20;
const DISK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Usage in percent above which a file system counts as low on space, and as full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskThresholds {
    pub warn: u64,
    pub stop: u64,
}

/// Hysteresis: a state that was entered above one of the [`DiskThresholds`] is left this many percent below it.
const DISK_HYSTERESIS_PERCENT: u64 = 5;

impl Default for DiskThresholds {
    fn default() -> Self {
        Self { warn: 80, stop: 90 }
    }
}

/// Free space on the disk, classified by the [`DiskThresholds`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DiskSpaceLevel {
    #[default]
    Enough,
    /// The operator is warned, and the node continues.
    Low,
    /// The node accepts nothing that adds data.
    None,
}

impl DiskThresholds {
    /// State of a file system of which `used` percent are in use, and which was in the state `before`.
    fn classify(self, before: DiskSpaceLevel, used: u64) -> DiskSpaceLevel {
        let is_above = |threshold: u64, was_above: bool| {
            used > threshold || (was_above && used + DISK_HYSTERESIS_PERCENT >= threshold)
        };
        if is_above(self.stop, before == DiskSpaceLevel::None) {
            DiskSpaceLevel::None
        } else if is_above(self.warn, before >= DiskSpaceLevel::Low) {
            DiskSpaceLevel::Low
        } else {
            DiskSpaceLevel::Enough
        }
    }
}

/// Monitors the free space on the file system of the data directory. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SpaceMonitor(Arc<SpaceMonitorInner>);

struct SpaceMonitorInner {
    dir: PathBuf,
    thresholds: DiskThresholds,
    free_space: watch::Sender<DiskSpaceLevel>,
    /// Resource of which the disk has the least left.
    scarcest: Mutex<DiskResource>,
    /// Time at which `free_space` last changed.
    changed_at: Mutex<Instant>,
    is_exhausted: AtomicBool,
    would_snapshot_fill: AtomicBool,
    state: StateSize,
    /// Locked during file operations, so never on a thread of the runtime.
    reserve: Mutex<CompactionReserve>,
}

impl SpaceMonitor {
    /// Deletes the compaction reserve until the first poll, and the other one if the disk is full.
    ///
    /// # Errors
    /// `Fatal` when the file system cannot be queried.
    pub fn make_space_for_start(dir: &Path, thresholds: DiskThresholds) -> Result<()> {
        let usage = DiskUsage::of(dir, 0).map_err(|e| disk::fatal_io_error("read the free space in", dir, &e))?;
        // A start may have to rebuild the checkpoint.
        CompactionReserve::remove_file(dir);
        if usage.effective_percent() > thresholds.stop && fs::remove_file(dir.join(SPACE_RESERVE_FILE)).is_ok() {
            tracing::warn!("the disk is full. The reserve file was deleted so that the node can start");
        }
        Ok(())
    }

    pub fn new(dir: &Path, thresholds: DiskThresholds, state: StateSize) -> Self {
        Self(Arc::new(SpaceMonitorInner {
            dir: dir.to_path_buf(),
            thresholds,
            free_space: watch::Sender::default(),
            scarcest: Mutex::new(DiskResource::Bytes),
            changed_at: Mutex::new(Instant::now()),
            is_exhausted: AtomicBool::new(false),
            would_snapshot_fill: AtomicBool::new(false),
            reserve: Mutex::new(CompactionReserve::new(dir, state.clone())),
            state,
        }))
    }

    /// Free space as compaction sees it: a disk without space for an ordinary snapshot is low, even below the warning.
    pub fn level(&self) -> DiskSpaceLevel {
        let least = if self.would_snapshot_fill_disk() { DiskSpaceLevel::Low } else { DiskSpaceLevel::Enough };
        least.max(*self.0.free_space.borrow())
    }

    /// Time for which the disk has been full; `None` unless it is.
    pub fn full_for(&self) -> Option<Duration> {
        (self.level() == DiskSpaceLevel::None).then(|| self.0.changed_at.lock().elapsed())
    }

    /// True during the first moment of a full disk, in which the reserve must not be released.
    pub fn has_just_filled(&self) -> bool {
        self.full_for().is_some_and(|time| time < compaction_reserve::RESERVE_RELEASE_DELAY)
    }

    /// True if so little is free that even deletions could fill the disk, which would end the node.
    pub fn is_exhausted(&self) -> bool {
        self.0.is_exhausted.load(Ordering::Relaxed)
    }

    /// Size of the state's pairs.
    pub fn state_bytes(&self) -> u64 {
        self.0.state.bytes()
    }

    /// `Unavailable` if the disk is full, or if a checkpoint may not fit beside the reserve. Blocks.
    pub fn check_space_for_checkpoint(&self) -> Result<()> {
        self.check_not_full()?;
        disk::check_free_space(&self.0.dir, self.0.state.checkpoint_margin_bytes())
    }

    /// Space that a snapshot needs, with the checkpoint before it.
    pub fn snapshot_bytes(&self) -> u64 {
        self.state_bytes() + self.0.state.pending_disk_bytes()
    }

    /// True if the disk would count as full with one more snapshot beside the reserve.
    pub fn would_snapshot_fill_disk(&self) -> bool {
        self.0.would_snapshot_fill.load(Ordering::Relaxed)
    }

    /// Releases the reserve for one more copy of the state. Blocks.
    pub fn release_reserve(&self) -> ReserveGuard {
        self.0.reserve.lock().release()
    }

    /// Reason why the node accepts no work; `None` unless the disk is full.
    pub fn full_reason(&self) -> Option<String> {
        let DiskThresholds { stop, .. } = self.0.thresholds;
        let scarcest = *self.0.scarcest.lock();
        (*self.0.free_space.borrow() == DiskSpaceLevel::None).then(|| {
            format!(
                "the disk holding this node's data directory {} {} (disk.stop): free up space until it is below {} %, \
                 or {}; then the node resumes automatically. {} MiB are reserved for compaction and count as used, so \
                 you can still delete rooms or lower the retention",
                self.0.dir.display(),
                scarcest.describe_usage(stop),
                stop.saturating_sub(DISK_HYSTERESIS_PERCENT),
                scarcest.describe_ample_threshold(),
                (self.state_bytes() + self.0.state.checkpoint_margin_bytes()).div_ceil(1 << 20)
            )
        })
    }

    /// Warning that the disk will soon be full; `None` while there is enough space, and when it is full already.
    pub fn low_warning(&self) -> Option<String> {
        let DiskThresholds { warn, stop } = self.0.thresholds;
        let scarcest = *self.0.scarcest.lock();
        (*self.0.free_space.borrow() == DiskSpaceLevel::Low).then(|| {
            format!(
                "the disk holding this node's data directory {} {} (disk.warn): free up space, because the node \
                 refuses clients above {stop} %",
                self.0.dir.display(),
                scarcest.describe_usage(warn)
            )
        })
    }

    /// `Unavailable` while the disk is full.
    pub fn check_not_full(&self) -> Result<()> {
        self.full_reason().map_or(Ok(()), |why| Err(Error::unavailable(why)))
    }

    /// Polls the usage of the disk. Never returns.
    pub async fn run(self) {
        loop {
            let space = self.clone();
            // Runs on another thread, so that a file system that hangs does not block anything else.
            if let Err(e) = tokio::task::spawn_blocking(move || space.poll_usage()).await {
                tracing::error!("the free space on the disk cannot be read: {e}");
            }
            _ = timeout(DISK_POLL_INTERVAL, self.0.state.changed()).await;
        }
    }

    /// Classifies the usage now. Blocks.
    pub fn poll_usage(&self) {
        let reserve = self.0.reserve.lock();
        let unallocated = reserve.unallocated_bytes();
        let would_snapshot_exceed = |threshold| {
            let with_snapshot = DiskUsage::of(&self.0.dir, unallocated + self.state_bytes());
            with_snapshot.is_ok_and(|usage| usage.effective_percent() > threshold)
        };
        if would_snapshot_exceed(self.0.thresholds.warn) {
            quarantine::reclaim_checkpoint_space(&self.0.dir.join("state"));
            quarantine::reclaim_snapshot_space(&self.0.dir.join("snapshots"));
        }
        let usage = match DiskUsage::of(&self.0.dir, unallocated) {
            Ok(usage) => usage,
            Err(e) => return tracing::warn!("the free space in {} cannot be read: {e}", self.0.dir.display()),
        };
        let before = *self.0.free_space.borrow();
        let (used, scarcest) = usage.scarcest();
        let free_space = self.0.thresholds.classify(before, used);
        let would_fill = would_snapshot_exceed(self.0.thresholds.stop);
        self.0.would_snapshot_fill.store(would_fill || free_space == DiskSpaceLevel::None, Ordering::Relaxed);
        if free_space != before {
            *self.0.changed_at.lock() = Instant::now();
            *self.0.scarcest.lock() = scarcest;
            self.0.free_space.send_replace(free_space);
            match (self.full_reason(), self.low_warning()) {
                (Some(why), _) => tracing::error!("{why}"),
                (None, Some(why)) => tracing::warn!("{why}"),
                (None, None) => tracing::info!("the disk has free space again"),
            }
        }
        reserve.resize_file(self.full_for());
        let is_exhausted = DiskCapacity::of(&self.0.dir).is_some_and(|disk| disk.free_bytes < EXHAUSTED_FREE_BYTES);
        self.0.is_exhausted.store(is_exhausted, Ordering::Relaxed);
        // Recreate the start reserve, unless that would fill the disk again.
        let reserve_fits = || {
            DiskUsage::of(&self.0.dir, unallocated + RESERVE_BYTES)
                .is_ok_and(|usage| usage.effective_percent() + DISK_HYSTERESIS_PERCENT < self.0.thresholds.stop)
        };
        if free_space != DiskSpaceLevel::None
            && !has_reserve_file(&self.0.dir)
            && reserve_fits()
            && let Err(e) = create_reserve_file(&self.0.dir.join(SPACE_RESERVE_FILE))
        {
            tracing::warn!("the reserve file, which lets a node start on a full disk, could not be written: {e}");
        }
    }
}

fn has_reserve_file(dir: &Path) -> bool {
    fs::metadata(dir.join(SPACE_RESERVE_FILE)).is_ok_and(|file| file.len() == RESERVE_BYTES)
}

/// Writes real zeros, because a file with holes reserves nothing.
fn create_reserve_file(path: &Path) -> io::Result<()> {
    let mut file = File::create(path)?;
    let written = file.write_all(&vec![0; RESERVE_BYTES as usize]).and_then(|()| file.sync_data());
    if written.is_err() {
        _ = fs::remove_file(path);
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_usage_thresholds_have_hysteresis() {
        let mut free_space = DiskSpaceLevel::Enough;
        let seen = [50, 76, 80, 81, 86, 90, 91, 99, 90, 86, 85, 84, 90, 75, 74, 80].map(|used| {
            free_space = DiskThresholds::default().classify(free_space, used);
            free_space
        });
        use DiskSpaceLevel::{Enough, Low, None};
        let (rises, falls) = seen.split_at(8);
        assert_eq!(rises, [Enough, Enough, Enough, Low, Low, Low, None, None]);
        assert_eq!(falls, [None, None, None, Low, Low, Low, Enough, Enough]);
    }

    #[test]
    fn a_periodic_checkpoint_needs_space_and_a_disk_that_is_not_full() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateSize::default();
        let space = SpaceMonitor::new(dir.path(), DiskThresholds::default(), state.clone());
        let fits = |level, growth| {
            space.0.free_space.send_replace(level);
            state.record_applied(growth);
            space.check_space_for_checkpoint().is_ok()
        };
        assert!(fits(DiskSpaceLevel::Low, 1));
        assert!(!fits(DiskSpaceLevel::Low, 1 << 60));
        assert!(!fits(DiskSpaceLevel::None, 1));
    }

    #[test]
    fn deleted_rows_in_the_journal_need_no_free_space() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateSize::default();
        let space = SpaceMonitor::new(dir.path(), DiskThresholds::default(), state.clone());
        state.record_scan(100 << 20);
        state.record_journal(20 << 20, 30 << 20);
        assert_eq!((space.snapshot_bytes(), state.checkpoint_margin_bytes()), (100 << 20, 80 << 20));
        state.record_applied(-100 << 20);
        assert_eq!((space.snapshot_bytes(), state.checkpoint_margin_bytes()), (0, 0));
    }

    #[test]
    fn a_truncated_space_reserve_file_is_recreated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(SPACE_RESERVE_FILE);
        fs::write(&path, b"cut short").unwrap();
        assert!(!has_reserve_file(dir.path()));
        create_reserve_file(&path).unwrap();
        assert!(has_reserve_file(dir.path()));
        let percent = |more| DiskUsage::of(dir.path(), more).unwrap().bytes_percent;
        assert!(percent(0) <= 100 && percent(1 << 50) > 100);
    }
}
