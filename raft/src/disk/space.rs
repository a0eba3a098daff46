//! Monitors free disk space, so that a node can react before it runs out.
//!
//! A node exits if it cannot write its log, so a disk counts as *full* while some space is left. `cluster::disk_quorum`
//! decides what follows from that. A full node keeps accepting replicated entries, because the other nodes would
//! otherwise have to wait for it.
//!
//! Two files hold space back. The *start reserve* is deleted when a node starts on a full disk, because starting writes
//! a few files. The *compaction reserve*, as large as the state, lets deletions, compactions and backups work on a full
//! disk.

mod compaction_reserve;
mod full_marker;
mod incoming_snapshot;
mod usage;

use std::{
    fs::{self, File},
    io::{self, Write},
    mem,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{sync::watch, time::timeout};

pub(super) use self::{compaction_reserve::COMPACTION_RESERVE_FILE, full_marker::FULL_MARKER_FILE};
use self::{
    compaction_reserve::CompactionReserve,
    full_marker::FullMarker,
    usage::{AMPLE_FREE_BYTES, DiskResource, DiskUsage, allocated_bytes},
};
pub use self::{compaction_reserve::ReserveGuard, incoming_snapshot::IncomingSnapshotSpace, usage::used_percent};
use crate::{
    command::Fullness,
    disk::{self, DiskCapacity, quarantine, state_size::StateSize},
    error::{Error, Result},
};

#[doc(hidden)]
pub use crate::aliases::disk_space::*;

/// Size of the start reserve.
pub const RESERVE_BYTES: u64 = 4 << 20;

const START_RESERVE_FILE: &str = "reserve";
/// With less free space, a leader appends nothing at all. The log preallocates this much at a time.
const EXHAUSTED_FREE_BYTES: u64 = 1 << 20;
/// The database, the snapshots, the log and the reserve together take up to this multiple of the state's size.
const DISK_BYTES_PER_STATE_BYTE: u64 = 5;
const DISK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The usage percentages above which a disk counts as low on space (`warn`) and as full (`stop`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskThresholds {
    pub warn: u64,
    pub stop: u64,
}

/// Usage must fall this many percentage points below a threshold to leave its level, so that a node does not flap.
const DISK_HYSTERESIS_PERCENT: u64 = 5;

impl Default for DiskThresholds {
    fn default() -> Self {
        Self { warn: 80, stop: 90 }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DiskSpaceLevel {
    #[default]
    Enough,
    /// The operator is warned, and the node continues.
    Low,
    /// The node accepts nothing that adds data.
    Full,
}

impl DiskThresholds {
    fn classify(self, before: DiskSpaceLevel, used_percent: u64) -> DiskSpaceLevel {
        let is_above = |threshold: u64, was_above: bool| {
            used_percent > threshold || (was_above && used_percent + DISK_HYSTERESIS_PERCENT >= threshold)
        };
        if is_above(self.stop, before == DiskSpaceLevel::Full) {
            DiskSpaceLevel::Full
        } else if is_above(self.warn, before >= DiskSpaceLevel::Low) {
            DiskSpaceLevel::Low
        } else {
            DiskSpaceLevel::Enough
        }
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct SpaceMonitor(Arc<SpaceMonitorInner>);

struct SpaceMonitorInner {
    dir: PathBuf,
    thresholds: DiskThresholds,
    /// Unlike [`SpaceMonitor::level`], this does not anticipate a snapshot.
    measured_level: watch::Sender<DiskSpaceLevel>,
    fullness: watch::Sender<Fullness>,
    scarcest: Mutex<DiskResource>,
    level_changed_at: Mutex<Instant>,
    is_exhausted: AtomicBool,
    would_snapshot_fill: AtomicBool,
    state: StateSize,
    /// Held during file operations, so never lock it on a runtime thread.
    compaction_reserve: Mutex<CompactionReserve>,
    full_marker: Mutex<FullMarker>,
    compaction_lock: Arc<tokio::sync::Mutex<()>>,
}

impl SpaceMonitor {
    /// Deletes the compaction reserve, which the first poll restores, and on a full disk also the start reserve.
    ///
    /// # Errors
    /// `Fatal` if the file system cannot be queried.
    pub fn make_space_for_start(dir: &Path, thresholds: DiskThresholds) -> Result<()> {
        let usage = DiskUsage::of(dir, 0).map_err(|e| disk::fatal_io_error("read the free space in", dir, &e))?;
        // A start may have to rebuild the checkpoint.
        CompactionReserve::remove_file(dir);
        if usage.effective_percent() > thresholds.stop && fs::remove_file(dir.join(START_RESERVE_FILE)).is_ok() {
            tracing::warn!("the disk is full. The reserve file was deleted so that the node can start");
        }
        Ok(())
    }

    pub fn new(dir: &Path, thresholds: DiskThresholds, state: StateSize) -> Self {
        let full_marker = FullMarker::read(dir, thresholds.stop);
        state.record_merge(full_marker.largest_merge().unwrap_or(0));
        Self(Arc::new(SpaceMonitorInner {
            dir: dir.to_path_buf(),
            thresholds,
            measured_level: watch::Sender::default(),
            fullness: watch::Sender::default(),
            scarcest: Mutex::new(DiskResource::Bytes),
            level_changed_at: Mutex::new(Instant::now()),
            is_exhausted: AtomicBool::new(false),
            would_snapshot_fill: AtomicBool::new(false),
            compaction_reserve: Mutex::new(CompactionReserve::new(dir, state.clone())),
            full_marker: Mutex::new(full_marker),
            compaction_lock: Arc::default(),
            state,
        }))
    }

    /// The measured level, but at least `Low` if a snapshot would fill the disk, so that compaction starts in time.
    pub fn level(&self) -> DiskSpaceLevel {
        let least = if self.would_snapshot_fill_disk() { DiskSpaceLevel::Low } else { DiskSpaceLevel::Enough };
        least.max(self.measured_level())
    }

    fn measured_level(&self) -> DiskSpaceLevel {
        *self.0.measured_level.borrow()
    }

    pub fn fullness(&self) -> Fullness {
        *self.0.fullness.borrow()
    }

    pub fn watch_fullness(&self) -> watch::Receiver<Fullness> {
        self.0.fullness.subscribe()
    }

    pub fn full_for(&self) -> Option<Duration> {
        (self.level() == DiskSpaceLevel::Full).then(|| self.0.level_changed_at.lock().elapsed())
    }

    /// True if the disk has filled up so recently that the compaction reserve is not released yet, because another
    /// program that is filling the disk might take that space as well.
    pub fn has_just_filled(&self) -> bool {
        self.full_for().is_some_and(|time| time < compaction_reserve::RESERVE_RELEASE_DELAY)
    }

    /// True if even deletions could fill the disk, which would stop the node.
    pub fn is_exhausted(&self) -> bool {
        self.0.is_exhausted.load(Ordering::Relaxed)
    }

    pub fn state_bytes(&self) -> u64 {
        self.0.state.bytes()
    }

    /// See [`StateSize::copied_bytes`].
    pub fn copied_state_bytes(&self) -> u64 {
        self.0.state.copied_bytes()
    }

    /// `Unavailable` if the disk is full, or if a checkpoint may not fit without the reserves. Blocks.
    pub fn check_space_for_checkpoint(&self) -> Result<()> {
        self.check_not_full()?;
        disk::check_free_space(&self.0.dir, self.0.state.checkpoint_margin_bytes())
    }

    /// Space needed for a snapshot and the checkpoint before it.
    pub fn snapshot_bytes(&self) -> u64 {
        self.state_bytes() + self.0.state.pending_disk_bytes()
    }

    pub fn would_snapshot_fill_disk(&self) -> bool {
        self.0.would_snapshot_fill.load(Ordering::Relaxed)
    }

    /// Releases the compaction reserve, so that another copy of the state fits. Blocks.
    pub fn release_reserve(&self) -> ReserveGuard {
        self.0.compaction_reserve.lock().release()
    }

    /// The lock that a compaction holds. Other work takes it if a second copy of the state might not fit.
    pub fn compaction_lock(&self) -> Arc<tokio::sync::Mutex<()>> {
        Arc::clone(&self.0.compaction_lock)
    }

    /// Explains what to do, if the disk is full.
    pub fn full_reason(&self) -> Option<String> {
        let DiskThresholds { stop, .. } = self.0.thresholds;
        let scarcest = *self.0.scarcest.lock();
        (self.measured_level() == DiskSpaceLevel::Full).then(|| {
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

    pub fn low_warning(&self) -> Option<String> {
        let DiskThresholds { warn, stop } = self.0.thresholds;
        let scarcest = *self.0.scarcest.lock();
        (self.measured_level() == DiskSpaceLevel::Low).then(|| {
            format!(
                "the disk holding this node's data directory {} {} (disk.warn): free up space, because it takes \
                 no messages above {stop} %",
                self.0.dir.display(),
                scarcest.describe_usage(warn)
            )
        })
    }

    /// The size that the state can reach before the disk is full, if other programs' files stay as they are. The
    /// node's own files count as free space, because they swell and shrink between compactions. Blocks.
    pub fn state_bytes_max(&self) -> Option<u64> {
        let disk = DiskCapacity::of(&self.0.dir)?;
        let kept_free = (disk.bytes / 100 * 100_u64.saturating_sub(self.0.thresholds.stop)).min(AMPLE_FREE_BYTES);
        let usable = (disk.free_bytes + allocated_bytes(&self.0.dir)).saturating_sub(kept_free);
        Some(usable / DISK_BYTES_PER_STATE_BYTE)
    }

    pub fn check_not_full(&self) -> Result<()> {
        self.full_reason().map_or(Ok(()), |why| Err(Error::unavailable(why)))
    }

    /// Polls the disk usage forever: periodically, and whenever the state's size changes noticeably.
    pub async fn run(self) {
        loop {
            let space = self.clone();
            // Use a blocking thread, so that a hung file system stalls nothing else.
            if let Err(e) = tokio::task::spawn_blocking(move || space.poll_usage()).await {
                tracing::error!("the free space on the disk cannot be read: {e}");
            }
            _ = timeout(DISK_POLL_INTERVAL, self.0.state.changed()).await;
        }
    }

    /// Deletes quarantined files if space is short, updates the level, and adjusts both reserves. Blocks.
    pub fn poll_usage(&self) {
        let compaction_reserve = self.0.compaction_reserve.lock();
        // The compaction reserve counts as used even where its file does not occupy the space.
        let unallocated = compaction_reserve.unallocated_bytes();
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
        let before = self.measured_level();
        let (used_percent, scarcest) = usage.scarcest();
        let level = self.classify_and_remember(before, used_percent);
        let would_fill = would_snapshot_exceed(self.0.thresholds.stop);
        self.0.would_snapshot_fill.store(would_fill || level == DiskSpaceLevel::Full, Ordering::Relaxed);
        if level != before {
            self.change_level(level, scarcest);
        }

        compaction_reserve.resize_file(self.full_for());
        let is_exhausted = DiskCapacity::of(&self.0.dir).is_some_and(|disk| disk.free_bytes < EXHAUSTED_FREE_BYTES);
        self.0.is_exhausted.store(is_exhausted, Ordering::Relaxed);
        let fullness = match level {
            DiskSpaceLevel::Full if is_exhausted || self.is_compaction_at_risk(&compaction_reserve) => {
                Fullness::Critical
            }
            DiskSpaceLevel::Full => Fullness::Full,
            DiskSpaceLevel::Low | DiskSpaceLevel::Enough => Fullness::HasSpace,
        };
        self.0.fullness.send_if_modified(|current| mem::replace(current, fullness) != fullness);
        if level != DiskSpaceLevel::Full && !has_start_reserve(&self.0.dir) {
            self.restore_start_reserve_if_it_fits(unallocated);
        }
    }

    /// Blocks.
    fn classify_and_remember(&self, before: DiskSpaceLevel, used_percent: u64) -> DiskSpaceLevel {
        let mut marker = self.0.full_marker.lock();
        let before = if marker.largest_merge().is_some() { DiskSpaceLevel::Full } else { before };
        let level = self.0.thresholds.classify(before, used_percent);
        marker.set((level == DiskSpaceLevel::Full).then(|| self.0.state.largest_merge()));
        level
    }

    /// True if little more is left than a compaction needs in order to start. Blocks.
    fn is_compaction_at_risk(&self, reserve: &CompactionReserve) -> bool {
        match (reserve.available_bytes(), DiskCapacity::of(&self.0.dir)) {
            (Some(available), Some(disk)) => available < self.snapshot_bytes() + disk.headroom_bytes() * 3 / 2,
            // The copy that is being written takes its space only for a while.
            _ => self.fullness() == Fullness::Critical,
        }
    }

    fn change_level(&self, level: DiskSpaceLevel, scarcest: DiskResource) {
        *self.0.level_changed_at.lock() = Instant::now();
        *self.0.scarcest.lock() = scarcest;
        self.0.measured_level.send_replace(level);
        match (self.full_reason(), self.low_warning()) {
            (Some(why), _) => tracing::error!("{why}"),
            (None, Some(why)) => tracing::warn!("{why}"),
            (None, None) => tracing::info!("the disk has free space again"),
        }
    }

    fn restore_start_reserve_if_it_fits(&self, unallocated: u64) {
        let fits = DiskUsage::of(&self.0.dir, unallocated + RESERVE_BYTES)
            .is_ok_and(|usage| usage.effective_percent() + DISK_HYSTERESIS_PERCENT < self.0.thresholds.stop);
        if fits && let Err(e) = create_start_reserve(&self.0.dir.join(START_RESERVE_FILE)) {
            tracing::warn!("the reserve file, which lets a node start on a full disk, could not be written: {e}");
        }
    }
}

fn has_start_reserve(dir: &Path) -> bool {
    fs::metadata(dir.join(START_RESERVE_FILE)).is_ok_and(|file| file.len() == RESERVE_BYTES)
}

/// Writes real zeros, because a sparse file reserves nothing.
fn create_start_reserve(path: &Path) -> io::Result<()> {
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
        use DiskSpaceLevel::{Enough, Full, Low};
        let thresholds = DiskThresholds::default();
        let rising =
            [(50, Enough), (76, Enough), (80, Enough), (81, Low), (86, Low), (90, Low), (91, Full), (99, Full)];
        let falling = [(90, Full), (86, Full), (85, Full), (84, Low), (90, Low), (75, Low), (74, Enough), (80, Enough)];
        let mut level = Enough;
        for (used_percent, expected) in rising.into_iter().chain(falling) {
            level = thresholds.classify(level, used_percent);
            assert_eq!(level, expected, "at {used_percent} %");
        }
    }

    #[test]
    fn a_periodic_checkpoint_needs_space_and_a_disk_that_is_not_full() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateSize::default();
        let space = SpaceMonitor::new(dir.path(), DiskThresholds::default(), state.clone());
        let fits = |level, growth_bytes| {
            space.0.measured_level.send_replace(level);
            state.record_applied(growth_bytes);
            space.check_space_for_checkpoint().is_ok()
        };
        assert!(fits(DiskSpaceLevel::Low, 1));
        assert!(!fits(DiskSpaceLevel::Low, 1 << 60), "no disk is that large");
        assert!(!fits(DiskSpaceLevel::Full, 1));
    }

    #[test]
    fn deleted_rows_in_the_journal_need_no_free_space() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateSize::default();
        let space = SpaceMonitor::new(dir.path(), DiskThresholds::default(), state.clone());
        let state_bytes = 100 << 20;
        let journal_bytes = 20 << 20;
        let merge_bytes = 30 << 20;
        state.record_scan(state_bytes);
        state.record_journal(journal_bytes, merge_bytes);
        assert_eq!(space.snapshot_bytes(), state_bytes);
        let margin = state.checkpoint_margin_bytes();
        assert_eq!(margin, journal_bytes + 2 * merge_bytes, "the journal, and twice the largest merge");

        state.record_applied(-(state_bytes as i64));
        assert_eq!((space.snapshot_bytes(), state.checkpoint_margin_bytes()), (0, 0), "everything is deleted");
    }

    #[test]
    fn a_truncated_space_reserve_file_is_recreated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(START_RESERVE_FILE);
        fs::write(&path, b"cut short").unwrap();
        assert!(!has_start_reserve(dir.path()));
        create_start_reserve(&path).unwrap();
        assert!(has_start_reserve(dir.path()));
    }

    #[test]
    fn usage_includes_bytes_that_are_yet_to_be_written() {
        let dir = tempfile::tempdir().unwrap();
        let percent_after_writing = |bytes| DiskUsage::of(dir.path(), bytes).unwrap().bytes_percent;
        assert!(percent_after_writing(0) <= 100 && percent_after_writing(1 << 50) > 100);
    }
}
