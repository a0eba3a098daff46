//! Reserves disk space for a compaction or backup, which both write another copy of the state.
//!
//! The reserve is a file, so that other programs cannot take the space. It is as large as the state plus the *margin*,
//! which is the space that checkpoints may need. It is *released* (deleted) during a compaction or backup, and when
//! deletions on a full disk need it. Its size always counts as used, so releasing it does not admit more messages.

use std::{
    fs::{self, OpenOptions},
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use rustix::fs::{FallocateFlags, fallocate};

use super::{EXHAUSTED_FREE_BYTES, usage::AMPLE_FREE_BYTES};
use crate::disk::{DiskCapacity, state_size::StateSize};

pub(in crate::disk) const COMPACTION_RESERVE_FILE: &str = "reserve-2";
const RESERVE_STEP_BYTES: u64 = 1 << 20;
/// A full disk keeps the reserve this long, so that another program that is rapidly filling the disk fails first.
pub(super) const RESERVE_RELEASE_DELAY: Duration = Duration::from_millis(500);
/// A new row takes space in the log, the checkpoint, the margin and the reserve: about five times its size.
const COPIES_OF_NEW_ROW: u64 = 5;

/// Keeps the reserve released until it is dropped.
pub struct ReserveGuard(#[allow(dead_code, reason = "held for its drop")] Arc<UsageAtRelease>);

struct UsageAtRelease {
    /// Free space, excluding the reserve.
    unreserved_bytes: u64,
    state_bytes: u64,
}

pub(super) struct CompactionReserve {
    dir: PathBuf,
    state: StateSize,
    /// Alive for as long as a [`ReserveGuard`] exists.
    usage_at_release: Weak<UsageAtRelease>,
}

impl CompactionReserve {
    pub fn new(dir: &Path, state: StateSize) -> Self {
        Self { dir: dir.to_path_buf(), state, usage_at_release: Weak::new() }
    }

    pub fn remove_file(dir: &Path) {
        _ = fs::remove_file(dir.join(COMPACTION_RESERVE_FILE));
    }

    /// The part of the reserve that its file does not occupy. These bytes are free on disk, but count as used.
    pub fn unallocated_bytes(&self) -> u64 {
        let state_bytes = self.state.bytes();
        let next_checkpoint_bytes = self.state.pending_disk_bytes();
        let Some(at_release) = self.usage_at_release.upgrade() else {
            let reserve_bytes = state_bytes + self.state.checkpoint_margin_bytes();
            return reserve_bytes.saturating_sub(self.file_bytes());
        };
        // The reserve is released, and a copy of the state is being written into its space. That copy must not count
        // twice, so the space that counts as free stays what it was at the release, less what the state's growth has
        // used since. All other free space is what remains of the reserve.
        let used_by_growth = COPIES_OF_NEW_ROW * state_bytes.saturating_sub(at_release.state_bytes);
        let counted_as_free = at_release.unreserved_bytes.saturating_sub(used_by_growth);
        let remaining_reserve = self.free_bytes().saturating_sub(counted_as_free);
        remaining_reserve.max(next_checkpoint_bytes)
    }

    /// The free space that a release would leave. `None` while the reserve is released.
    pub fn available_bytes(&self) -> Option<u64> {
        (self.usage_at_release.strong_count() == 0).then(|| self.free_bytes() + self.file_bytes())
    }

    pub fn release(&mut self) -> ReserveGuard {
        let usage = self.usage_at_release.upgrade().unwrap_or_else(|| {
            let unreserved_bytes = self.free_bytes().saturating_sub(self.unallocated_bytes());
            Arc::new(UsageAtRelease { unreserved_bytes, state_bytes: self.state.bytes() })
        });
        self.usage_at_release = Arc::downgrade(&usage);
        Self::remove_file(&self.dir);
        ReserveGuard(usage)
    }

    /// `full_for` is how long the disk has been full, if it is.
    pub fn resize_file(&self, full_for: Option<Duration>) {
        let current_size = self.file_bytes();
        let wanted_size = self.wanted_file_bytes(current_size, full_for);
        if wanted_size == current_size {
            return;
        }
        let file = OpenOptions::new().create(true).append(true).open(self.dir.join(COMPACTION_RESERVE_FILE));
        let resized = file.and_then(|file| match wanted_size.checked_sub(current_size) {
            Some(more) => Ok(fallocate(&file, FallocateFlags::empty(), current_size, more)?),
            None => file.set_len(wanted_size),
        });
        if let Err(e) = resized {
            tracing::debug!("the reserve is only counted, because its file cannot be resized: {e}");
        }
    }

    fn wanted_file_bytes(&self, current_size: u64, full_for: Option<Duration>) -> u64 {
        let state_bytes = self.state.bytes();
        let (free, headroom) =
            DiskCapacity::of(&self.dir).map_or((0, 0), |disk| (disk.free_bytes, disk.headroom_bytes()));
        let margin = self.state.checkpoint_margin_bytes();
        let free_without_file = free.saturating_add(current_size);
        let has_ample_space = free_without_file >= 2 * (AMPLE_FREE_BYTES + state_bytes);
        let is_released = self.usage_at_release.strong_count() > 0;
        let is_state_tiny = state_bytes < RESERVE_STEP_BYTES;
        if has_ample_space || is_released || is_state_tiny {
            return 0;
        }

        // A copy may only start if `headroom` stays free after it (see `check_free_space`), so the reserve must cover
        // both. The margin usually exceeds the headroom, but not just after the node has started.
        let size_for_copy = (state_bytes + headroom).next_multiple_of(RESERVE_STEP_BYTES);
        let largest_size = (state_bytes + margin).max(size_for_copy);
        // Checkpoints and snapshots do not release the reserve, so leave space for one of each if possible.
        let affordable_size = free_without_file.saturating_sub(margin + state_bytes);
        let unrounded_size = affordable_size.clamp(state_bytes, largest_size);
        let normal_size = unrounded_size - unrounded_size % RESERVE_STEP_BYTES;

        let Some(full_for) = full_for else { return normal_size };
        let deletions_need_space = free < margin + 2 * EXHAUSTED_FREE_BYTES;
        let may_release = full_for >= RESERVE_RELEASE_DELAY || free < EXHAUSTED_FREE_BYTES;
        let size_without_growing = normal_size.min(current_size);
        if deletions_need_space && may_release { 0 } else { size_without_growing }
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
        let mut other_file = fs::File::create(disk.path.join("other")).unwrap();
        io::copy(&mut io::repeat(1), &mut other_file).expect_err("another program fills the disk");
        let _released = reserve.release();
        check_free_space(&disk.path, state.bytes()).unwrap();
    }
}
