//! Writes snapshots on request, for operators, backups and compactions. `log_retention` schedules the regular ones.

use std::time::Duration;

use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::timeout;

use super::Store;
use crate::{
    command::DeletionKind,
    disk::{
        check_free_space,
        snapshot::SnapshotReader,
        space::{DiskSpaceLevel, ReserveGuard},
    },
    error::{Error, Result},
};

/// How long the caller waits for the compaction that follows a snapshot. It continues afterwards.
const COMPACTION_WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before the trigger is retried. Raft ignores it while it writes another snapshot, which may be too old.
const SNAPSHOT_TRIGGER_RETRY_DELAY: Duration = Duration::from_secs(1);

impl Store {
    /// Makes space for one more snapshot: releases the disk's *reserve*, a placeholder file, until the guard is
    /// dropped. If that is not enough, it deletes the older snapshot.
    ///
    /// # Errors
    /// `Unavailable` if there is still not enough space.
    pub(super) async fn make_space_for_snapshot(&self) -> Result<ReserveGuard> {
        let space = self.0.consensus.space.clone();
        let snapshots = self.0.snapshots.clone();
        let make_space = move || {
            let released_reserve = space.release_reserve();
            let check = || check_free_space(snapshots.dir(), space.snapshot_bytes());
            if check().is_err() {
                snapshots.remove_all_but_newest()?;
                check()?;
            }
            Ok(released_reserve)
        };
        self.0.tasks.run_blocking(make_space).await
    }

    /// Writes a snapshot of everything that this node has applied. Returns two readers, as a backup reads it twice.
    pub(crate) async fn snapshot_for_backup(&self) -> Result<([SnapshotReader; 2], ReserveGuard)> {
        let space = &self.0.consensus.space;
        let is_low_on_space = space.level() != DiskSpaceLevel::Enough;
        let _no_compaction = if is_low_on_space { Some(space.compaction_lock().lock_owned().await) } else { None };
        let released_reserve = self.make_space_for_snapshot().await?;
        let readers = self.0.consensus.run_machine_job(|machine| machine.export()).await?;
        Ok((readers, released_reserve))
    }

    /// The size of the snapshot that is being written for a backup. `None` before and after that. Blocks.
    pub(crate) fn backup_snapshot_bytes(&self) -> Option<u64> {
        self.0.snapshots.unnamed_bytes()
    }

    /// Makes Raft write a snapshot that includes this applied index, unless it has one.
    pub(super) async fn write_snapshot_through(&self, index: u64) -> Result<()> {
        let raft = &self.0.consensus.raft;
        let failures = self.0.snapshots.write_failures();
        while self.0.consensus.metrics().snapshot.is_none_or(|id| id.index < index) {
            // A failure from before this call does not count.
            let has_new_result = failures.has_changed().unwrap_or_default();
            if has_new_result && let Some(failure) = failures.borrow().clone() {
                return Err(failure);
            }
            raft.trigger().snapshot().await.map_err(Error::unavailable)?;
            let wait = raft.wait(Some(SNAPSHOT_TRIGGER_RETRY_DELAY));
            _ = wait.metrics(|metrics| metrics.snapshot.is_some_and(|id| id.index >= index), "a newer snapshot").await;
        }
        Ok(())
    }

    /// Writes a snapshot of at least everything that this node has applied. Returns its last index and its size in
    /// bytes. This node also compacts if an operator has erased data, or if the snapshot needs the disk's reserve.
    ///
    /// # Errors
    /// `Unavailable` if the disk lacks space for it.
    pub fn snapshot(&self) -> BoxFuture<'_, Result<(u64, u64)>> {
        async move {
            self.write_snapshot_or_compact().await?;
            self.newest_snapshot_index_and_bytes().ok_or_else(|| Error::unavailable("its file is gone"))
        }
        .boxed()
    }

    async fn write_snapshot_or_compact(&self) -> Result<()> {
        let (applied, has_erased_data) =
            self.read_at(|state, applied| (applied, state.first_uncompacted(DeletionKind::Erasure).is_some()));
        if self.0.consensus.space.would_snapshot_fill_disk() {
            // A compaction writes a snapshot too, and may use the reserve for it.
            return self.compact_and_wait().await;
        }
        check_free_space(self.0.snapshots.dir(), self.0.consensus.space.snapshot_bytes())?;
        self.write_snapshot_through(applied).await?;
        if has_erased_data {
            _ = timeout(COMPACTION_WAIT_TIMEOUT, self.compact_and_wait()).await;
        }
        Ok(())
    }

    fn newest_snapshot_index_and_bytes(&self) -> Option<(u64, u64)> {
        let (path, point) = self.0.snapshots.newest_header()?;
        let index = point.index()?;
        Some((index, path.metadata().ok()?.len()))
    }
}
