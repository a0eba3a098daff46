//! Reserves disk space for a compaction or backup, which both write another copy of the state.
//!
//! The reserve is a file as large as the state plus the next checkpoint, so that other programs cannot take the space.
//! It is deleted during a compaction or backup, and when deletions on a full disk need it. Its size always counts
//! as used, so deleting the file does not admit more messages.

use std::{
    fs::{self, OpenOptions},
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use rustix::fs::{FallocateFlags, fallocate};

use super::{EXHAUSTED_FREE_BYTES, usage::AMPLE_FREE_BYTES};
use crate::disk::{DiskCapacity, state_size::StateSize};

const COMPACTION_RESERVE_FILE: &str = "reserve-2";
/// The file's size is a multiple of this.
const RESERVE_STEP_BYTES: u64 = 1 << 20;
/// A full disk keeps the reserve this long, so that another program that is rapidly filling it fails first.
pub(super) const RESERVE_RELEASE_DELAY: Duration = Duration::from_millis(500);
/// A new row takes space in the log, the checkpoint, its margin and the reserve. This is that count, rounded up.
const COPIES_OF_NEW_ROW: u64 = 5;

/// Keeps the reserve released until it is dropped.
pub struct ReserveGuard(#[allow(dead_code, reason = "held for its drop")] Arc<UsageAtRelease>);

struct UsageAtRelease {
    /// Free space, excluding the reserve and the next checkpoint.
    unreserved_bytes: u64,
    state_bytes: u64,
}

pub(super) struct CompactionReserve {
    dir: PathBuf,
    state: StateSize,
    in_use: Weak<UsageAtRelease>,
}

impl CompactionReserve {
    pub fn new(dir: &Path, state: StateSize) -> Self {
        Self { dir: dir.to_path_buf(), state, in_use: Weak::new() }
    }

    pub fn remove_file(dir: &Path) {
        _ = fs::remove_file(dir.join(COMPACTION_RESERVE_FILE));
    }

    /// Bytes that count as used although they are free on disk. While the reserve is released, only the state's growth
    /// changes the usage, so that the copy being written does not count twice.
    pub fn unallocated_bytes(&self) -> u64 {
        let state = self.state.bytes();
        let pending = self.state.pending_disk_bytes();
        let Some(at_release) = self.in_use.upgrade() else {
            return (state + self.state.checkpoint_margin_bytes()).saturating_sub(self.file_bytes());
        };
        let growth = COPIES_OF_NEW_ROW * state.saturating_sub(at_release.state_bytes);
        let unreserved = at_release.unreserved_bytes.saturating_sub(growth);
        pending.max(self.free_bytes().saturating_sub(unreserved))
    }

    pub fn release(&mut self) -> ReserveGuard {
        let usage = self.in_use.upgrade().unwrap_or_else(|| {
            let unreserved_bytes = self.free_bytes().saturating_sub(self.unallocated_bytes());
            Arc::new(UsageAtRelease { unreserved_bytes, state_bytes: self.state.bytes() })
        });
        self.in_use = Arc::downgrade(&usage);
        Self::remove_file(&self.dir);
        ReserveGuard(usage)
    }

    /// Resizes the file. A disk with ample space needs none, and on a full disk it only shrinks.
    pub fn resize_file(&self, full_for: Option<Duration>) {
        let state = self.state.bytes();
        let held = self.file_bytes();
        let (free, headroom) =
            DiskCapacity::of(&self.dir).map_or((0, 0), |disk| (disk.free_bytes, disk.headroom_bytes()));
        let is_ample = free.saturating_add(held) >= 2 * (AMPLE_FREE_BYTES + state);
        let margin = self.state.checkpoint_margin_bytes();
        let is_short = free < margin + 2 * EXHAUSTED_FREE_BYTES;
        // A copy also needs the disk's headroom. The margin usually covers that, but not just after a start.
        let largest = (state + margin).max((state + headroom).next_multiple_of(RESERVE_STEP_BYTES));
        // Checkpoints and snapshots do not release the reserve, so it exceeds the state's size only as far as they
        // still fit.
        let target = (free + held).saturating_sub(margin + state).clamp(state, largest);
        let target = target - target % RESERVE_STEP_BYTES;
        let is_needed = !is_ample && state >= RESERVE_STEP_BYTES && self.in_use.strong_count() == 0;
        let wanted = match full_for {
            _ if !is_needed => 0,
            Some(time) if is_short && (time >= RESERVE_RELEASE_DELAY || free < EXHAUSTED_FREE_BYTES) => 0,
            Some(_) => target.min(held),
            None => target,
        };
        if wanted == held {
            return;
        }
        let file = OpenOptions::new().create(true).append(true).open(self.dir.join(COMPACTION_RESERVE_FILE));
        let resized = file.and_then(|file| match wanted.checked_sub(held) {
            Some(more) => Ok(fallocate(&file, FallocateFlags::empty(), held, more)?),
            None => file.set_len(wanted),
        });
        if let Err(e) = resized {
            tracing::debug!("the reserve is only counted, because its file cannot be resized: {e}");
        }
    }

    fn file_bytes(&self) -> u64 {
        fs::metadata(self.dir.join(COMPACTION_RESERVE_FILE)).map_or(0, |file| file.len())
    }

    fn free_bytes(&self) -> u64 {
        DiskCapacity::of(&self.dir).map_or(0, |disk| disk.free_bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::{disk::check_free_space, test_file_systems::Mount};

    #[test]
    #[ignore = "needs mount"]
    fn the_reserve_of_an_idle_node_is_enough_for_a_copy() {
        let temp = tempfile::tempdir().unwrap();
        let disk = Mount::tmpfs(temp.path().join("disk"), "128m").unwrap();
        let state = StateSize::default();
        state.record_scan(11_500_000);
        let mut reserve = CompactionReserve::new(&disk.path, state.clone());
        reserve.resize_file(None);
        io::copy(&mut io::repeat(1), &mut fs::File::create(disk.path.join("other")).unwrap()).unwrap_err();
        let _released = reserve.release();
        check_free_space(&disk.path, state.bytes()).unwrap();
    }
}
