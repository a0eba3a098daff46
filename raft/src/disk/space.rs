//! Free disk space: how a node reacts before it runs out.
//!
//! A node exits when its log cannot be written. So it stops accepting work while some space is still free: it refuses
//! proposals, transfers leadership (see `leadership`) and is not ready. It resumes by itself once there is free space
//! again. But it continues to write what its leader replicates, because the other nodes would have to wait for a
//! follower that refused entries.
//!
//! Invariants: the thresholds have hysteresis, so a node near one of them does not switch back and forth. A start has
//! to write some files (an incarnation, sled's own). So the data folder has a [reserve](RESERVE_BYTES) that is deleted
//! when a node starts on a full disk.

mod usage;

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::watch, time::sleep};

pub use self::usage::used_percent;
use self::usage::{DiskResource, DiskUsage};
use crate::{
    disk,
    error::{Error, Result},
};

#[doc(hidden)]
pub use crate::aliases::disk_space::*;

/// Size of the file that is deleted when a node starts on a full disk.
pub const RESERVE_BYTES: u64 = 4 << 20;

const SPACE_RESERVE_FILE: &str = "reserve";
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
enum DiskSpaceLevel {
    #[default]
    Enough,
    /// The operator is warned, and the node continues.
    Low,
    /// The node accepts no work.
    None,
}

impl DiskThresholds {
    /// State of a file system of which `used` percent are in use, and which was in the state `before`.
    fn classify(self, before: DiskSpaceLevel, used: u64) -> DiskSpaceLevel {
        let is_above =
            |threshold: u64, was: bool| used > threshold || was && used + DISK_HYSTERESIS_PERCENT >= threshold;
        match () {
            () if is_above(self.stop, before == DiskSpaceLevel::None) => DiskSpaceLevel::None,
            () if is_above(self.warn, before >= DiskSpaceLevel::Low) => DiskSpaceLevel::Low,
            () => DiskSpaceLevel::Enough,
        }
    }
}

/// Monitors the free space on the file system of the data folder. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SpaceMonitor(Arc<SpaceMonitorInner>);

struct SpaceMonitorInner {
    dir: PathBuf,
    thresholds: DiskThresholds,
    free_space: watch::Sender<DiskSpaceLevel>,
    /// Resource of which the disk has the least left.
    scarcest: Mutex<DiskResource>,
}

impl SpaceMonitor {
    /// Checks the usage of the file system, and deletes the reserve if it is full.
    ///
    /// # Errors
    /// `Fatal` when the file system cannot be queried.
    pub fn open(dir: &Path, thresholds: DiskThresholds) -> Result<Self> {
        let usage = DiskUsage::of(dir, 0).map_err(|e| disk::fatal_io_error("read the free space in", dir, &e))?;
        let (used, scarcest) = usage.effective_percent();
        let free_space = thresholds.classify(DiskSpaceLevel::Enough, used);
        if free_space == DiskSpaceLevel::None && fs::remove_file(dir.join(SPACE_RESERVE_FILE)).is_ok() {
            tracing::warn!("the disk is full. The reserve file was deleted so that the node can start");
        }
        // A disk that is low on space is reported by the first poll.
        let free_space = if free_space == DiskSpaceLevel::None { free_space } else { DiskSpaceLevel::Enough };
        let (dir, free_space) = (dir.to_path_buf(), watch::channel(free_space).0);
        Ok(Self(Arc::new(SpaceMonitorInner { dir, thresholds, free_space, scarcest: Mutex::new(scarcest) })))
    }

    /// Reason why the node accepts no work; `None` unless the disk is full.
    pub fn full_reason(&self) -> Option<String> {
        let (DiskThresholds { stop, .. }, scarcest) = (self.0.thresholds, *self.0.scarcest.lock());
        (*self.0.free_space.borrow() == DiskSpaceLevel::None).then(|| {
            format!(
                "the disk of this node's data folder {} {} (disk.stop): make room until it is below {} %, or {}; then the node \
                 resumes by itself",
                self.0.dir.display(),
                scarcest.describe_usage(stop),
                stop.saturating_sub(DISK_HYSTERESIS_PERCENT),
                scarcest.describe_ample_threshold()
            )
        })
    }

    /// Warning that the disk will soon be full; `None` while there is enough space, and when it is full already.
    pub fn low_warning(&self) -> Option<String> {
        let (DiskThresholds { warn, stop }, scarcest) = (self.0.thresholds, *self.0.scarcest.lock());
        (*self.0.free_space.borrow() == DiskSpaceLevel::Low).then(|| {
            format!(
                "the disk of this node's data folder {} {} (disk.warn): make room, because the node takes no clients above \
                 {stop} %",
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
            sleep(DISK_POLL_INTERVAL).await;
        }
    }

    fn poll_usage(&self) {
        let usage = match DiskUsage::of(&self.0.dir, 0) {
            Ok(usage) => usage,
            Err(e) => return tracing::warn!("the free space in {} cannot be read: {e}", self.0.dir.display()),
        };
        let before = *self.0.free_space.borrow();
        let (used, scarcest) = usage.effective_percent();
        let free_space = self.0.thresholds.classify(before, used);
        if free_space != before {
            *self.0.scarcest.lock() = scarcest;
            self.0.free_space.send_replace(free_space);
            match (self.full_reason(), self.low_warning()) {
                (Some(why), _) => tracing::error!("{why}"),
                (None, Some(why)) => tracing::warn!("{why}"),
                (None, None) => tracing::info!("the disk has free space again"),
            }
        }
        // The reserve must not fill the disk up again.
        let used_with_reserve = || DiskUsage::of(&self.0.dir, RESERVE_BYTES).map(|usage| usage.effective_percent().0);
        let reserve_fits =
            || used_with_reserve().is_ok_and(|used| used + DISK_HYSTERESIS_PERCENT < self.0.thresholds.stop);
        if free_space != DiskSpaceLevel::None
            && !has_reserve_file(&self.0.dir)
            && reserve_fits()
            && let Err(e) = create_reserve_file(&self.0.dir.join(SPACE_RESERVE_FILE))
        {
            tracing::warn!("the reserve file, with which a node can start on a full disk, could not be written: {e}");
        }
    }
}

fn has_reserve_file(dir: &Path) -> bool {
    fs::metadata(dir.join(SPACE_RESERVE_FILE)).is_ok_and(|found| found.len() == RESERVE_BYTES)
}

/// Writes real zeros, because a file with holes reserves nothing.
fn create_reserve_file(path: &Path) -> io::Result<()> {
    let mut file = File::create(path)?;
    let made = file.write_all(&vec![0; RESERVE_BYTES as usize]).and_then(|()| file.sync_data());
    if made.is_err() {
        _ = fs::remove_file(path);
    }
    made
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
