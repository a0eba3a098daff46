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
use self::usage::{Resource, Usage};
use crate::{
    disk,
    error::{Error, Result},
};

/// Size of the file that is deleted when a node starts on a full disk.
pub const RESERVE_BYTES: u64 = 4 << 20;

const RESERVE: &str = "reserve";
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Usage in percent above which a file system counts as low on space, and as full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub warn: u64,
    pub stop: u64,
}

/// Hysteresis: a state that was entered above one of the [`DiskThresholds`] is left this many percent below it.
const GAP_PERCENT: u64 = 5;

impl Default for Bounds {
    fn default() -> Self {
        Self { warn: 80, stop: 90 }
    }
}

/// Free space on the disk, classified by the [`DiskThresholds`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum DiskRoom {
    #[default]
    Enough,
    /// The operator is warned, and the node continues.
    Low,
    /// The node accepts no work.
    None,
}

impl Bounds {
    /// State of a file system of which `used` percent are in use, and which was in the state `before`.
    fn judge(self, before: DiskRoom, used: u64) -> DiskRoom {
        let is_above = |bound: u64, was: bool| used > bound || was && used + GAP_PERCENT >= bound;
        match () {
            () if is_above(self.stop, before == DiskRoom::None) => DiskRoom::None,
            () if is_above(self.warn, before >= DiskRoom::Low) => DiskRoom::Low,
            () => DiskRoom::Enough,
        }
    }
}

/// Monitors the free space on the file system of the data folder. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Space(Arc<SpaceInner>);

struct SpaceInner {
    dir: PathBuf,
    bounds: Bounds,
    room: watch::Sender<DiskRoom>,
    /// Resource of which the disk has the least left.
    scarce: Mutex<Resource>,
}

impl Space {
    /// Checks the usage of the file system, and deletes the reserve if it is full.
    ///
    /// # Errors
    /// `Fatal` when the file system cannot be queried.
    pub fn open(dir: &Path, bounds: Bounds) -> Result<Self> {
        let usage = Usage::of(dir, 0).map_err(|e| disk::failed("read the free space in", dir, &e))?;
        let (used, scarce) = usage.counted();
        let room = bounds.judge(DiskRoom::Enough, used);
        if room == DiskRoom::None && fs::remove_file(dir.join(RESERVE)).is_ok() {
            tracing::warn!("the disk is full. The reserve file was deleted so that the node can start");
        }
        // A disk that is low on space is reported by the first poll.
        let room = if room == DiskRoom::None { room } else { DiskRoom::Enough };
        let (dir, room) = (dir.to_path_buf(), watch::channel(room).0);
        Ok(Self(Arc::new(SpaceInner { dir, bounds, room, scarce: Mutex::new(scarce) })))
    }

    /// Reason why the node accepts no work; `None` unless the disk is full.
    pub fn full(&self) -> Option<String> {
        let (Bounds { stop, .. }, scarce) = (self.0.bounds, *self.0.scarce.lock());
        (*self.0.room.borrow() == DiskRoom::None).then(|| {
            format!(
                "the disk of this node's data folder {} {} (disk.stop): make room until it is below {} %, or {}; then the node \
                 resumes by itself",
                self.0.dir.display(),
                scarce.used(stop),
                stop.saturating_sub(GAP_PERCENT),
                scarce.plenty()
            )
        })
    }

    /// Warning that the disk will soon be full; `None` while there is enough space, and when it is full already.
    pub fn low(&self) -> Option<String> {
        let (Bounds { warn, stop }, scarce) = (self.0.bounds, *self.0.scarce.lock());
        (*self.0.room.borrow() == DiskRoom::Low).then(|| {
            format!(
                "the disk of this node's data folder {} {} (disk.warn): make room, because the node takes no clients above \
                 {stop} %",
                self.0.dir.display(),
                scarce.used(warn)
            )
        })
    }

    /// `Unavailable` while the disk is full.
    pub fn check(&self) -> Result<()> {
        self.full().map_or(Ok(()), |why| Err(Error::unavailable(why)))
    }

    /// Polls the usage of the disk. Never returns.
    pub async fn run(self) {
        loop {
            let space = self.clone();
            // Runs on another thread, so that a file system that hangs does not block anything else.
            if let Err(e) = tokio::task::spawn_blocking(move || space.look()).await {
                tracing::error!("the free space on the disk cannot be read: {e}");
            }
            sleep(LOOK_EVERY).await;
        }
    }

    fn look(&self) {
        let usage = match Usage::of(&self.0.dir, 0) {
            Ok(usage) => usage,
            Err(e) => return tracing::warn!("the free space in {} cannot be read: {e}", self.0.dir.display()),
        };
        let before = *self.0.room.borrow();
        let (used, scarce) = usage.counted();
        let room = self.0.bounds.judge(before, used);
        if room != before {
            *self.0.scarce.lock() = scarce;
            self.0.room.send_replace(room);
            match (self.full(), self.low()) {
                (Some(why), _) => tracing::error!("{why}"),
                (None, Some(why)) => tracing::warn!("{why}"),
                (None, None) => tracing::info!("the disk has free space again"),
            }
        }
        // The reserve must not fill the disk up again.
        let room_with_reserve = || Usage::of(&self.0.dir, RESERVE_BYTES).map(|usage| usage.counted().0);
        let has_room = || room_with_reserve().is_ok_and(|used| used + GAP_PERCENT < self.0.bounds.stop);
        if room != DiskRoom::None
            && !has_reserve(&self.0.dir)
            && has_room()
            && let Err(e) = make_reserve(&self.0.dir.join(RESERVE))
        {
            tracing::warn!("the reserve file, with which a node can start on a full disk, could not be written: {e}");
        }
    }
}

fn has_reserve(dir: &Path) -> bool {
    fs::metadata(dir.join(RESERVE)).is_ok_and(|found| found.len() == RESERVE_BYTES)
}

/// Writes real zeros, because a file with holes reserves nothing.
fn make_reserve(path: &Path) -> io::Result<()> {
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
    fn between_the_bounds_nothing_changes() {
        let mut room = DiskRoom::Enough;
        let seen = [50, 76, 80, 81, 86, 90, 91, 99, 90, 86, 85, 84, 90, 75, 74, 80].map(|used| {
            room = Bounds::default().judge(room, used);
            room
        });
        use DiskRoom::{Enough, Low, None};
        let (rises, falls) = seen.split_at(8);
        assert_eq!(rises, [Enough, Enough, Enough, Low, Low, Low, None, None]);
        assert_eq!(falls, [None, None, None, Low, Low, Low, Enough, Enough]);
    }

    #[test]
    fn a_reserve_that_was_cut_short_is_made_anew() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(RESERVE);
        fs::write(&path, b"cut short").unwrap();
        assert!(!has_reserve(dir.path()));
        make_reserve(&path).unwrap();
        assert!(has_reserve(dir.path()));
        let percent = |more| Usage::of(dir.path(), more).unwrap().percent;
        assert!(percent(0) <= 100 && percent(1 << 50) > 100);
    }
}
