//! Compaction: removes deleted data from this node's files, and frees its space.
//!
//! ```text
//! new log segment ─▶ snapshot ─▶ purge older segments and snapshots ─▶ rewrite sled ─▶ store the mark
//! ```
//!
//! The *mark* is the position that the last compaction covered. A node compacts when the state contains a later request
//! ([`Command::Compact`](crate::command::Command::Compact)), and automatically when its disk is low on space.
//!
//! Invariants:
//! - No file contains anything that was deleted up to the mark. The mark is stored last, so an interrupted compaction
//!   is repeated.
//! - Commands and reads continue. A reachable node gets the entries that it lacks before they are purged.
//! - Each step needs space for at most one more copy of the state. A placeholder file, the *reserve*, holds that space
//!   and is released during a compaction.

use std::{path::Path, sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::Store;
use crate::{
    cluster::log_retention::LogRetention,
    command::Position,
    disk::{
        self,
        compaction_mark::{read_compaction_mark, write_compaction_mark},
        space::DiskSpaceLevel,
    },
    error::{Error, Result},
    net::replication::snapshot_file::remove_outdated_partial_snapshot,
    tick::next_tick,
};

const COMPACTION_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const COMPACTION_STEP_POLL_INTERVAL: Duration = Duration::from_millis(20);
const SEGMENT_COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the snapshot and the purge together, in case a node is reachable but never catches up.
const LOG_COMPACTION_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The delay after a failure is this or the duration of the failed attempt, whichever is longer.
const COMPACTION_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompactionStatus {
    /// The mark: everything deleted up to this position is gone from the node's files.
    pub position: Position,
    /// Why the last attempt failed. The node retries.
    pub failure: Option<String>,
}

pub(super) struct CompactionState {
    status: watch::Sender<CompactionStatus>,
    /// The state's position at the latest call of [`Store::compact_and_wait`].
    requested_here: watch::Sender<Position>,
    /// The count of copied state bytes at the start of the running compaction.
    copied_at_start: watch::Sender<Option<u64>>,
}

impl CompactionState {
    pub fn open(data: &Path) -> Self {
        let status = watch::Sender::new(CompactionStatus { position: read_compaction_mark(data), failure: None });
        Self { status, requested_here: watch::Sender::default(), copied_at_start: watch::Sender::default() }
    }
}

/// True if the freeable bytes justify copying the state. The fuller the disk, the fewer are enough.
fn is_compaction_worthwhile(level: DiskSpaceLevel, state_bytes: u64, freeable_bytes: u64) -> bool {
    match level {
        DiskSpaceLevel::Enough => false,
        DiskSpaceLevel::Low => freeable_bytes >= (state_bytes / 4).max(4 << 20),
        DiskSpaceLevel::Full => freeable_bytes >= (state_bytes / 64).max(256 << 10),
    }
}

impl Store {
    pub fn compaction_status(&self) -> watch::Receiver<CompactionStatus> {
        self.0.compaction.status.subscribe()
    }

    /// The progress of the running compaction, from 0 to 99 percent. It copies the state twice.
    pub fn compaction_percent(&self) -> Option<u64> {
        let copied_at_start = (*self.0.compaction.copied_at_start.borrow())?;
        let copied = self.0.consensus.space.copied_state_bytes() - copied_at_start;
        Some((100 * copied / (2 * self.state_bytes()).max(1)).min(99))
    }

    /// Size of the state's keys and values, which is what a compaction copies.
    pub fn state_bytes(&self) -> u64 {
        self.0.consensus.space.state_bytes()
    }

    /// Compacts this node without asking the others to.
    pub(super) async fn compact_and_wait(&self) -> Result<()> {
        let wanted = self.read(|state| state.position());
        let mut status = self.compaction_status();
        self.0.compaction.requested_here.send_modify(|requested| *requested = wanted.max(*requested));
        while status.borrow().position < wanted {
            status.changed().await.map_err(Error::unavailable)?;
            if let Some(why) = &status.borrow().failure {
                return Err(Error::unavailable(why));
            }
        }
        Ok(())
    }

    pub(super) async fn run_compactions(self, retention: Arc<LogRetention>) {
        let compaction = &self.0.compaction;
        let space = &self.0.consensus.space;
        let mut requested_here = compaction.requested_here.subscribe();
        // Files do not shrink with the state, so a compaction frees the difference between its peak and current size.
        let mut peak_state_bytes = 0;
        loop {
            tokio::select! {
                () = next_tick(COMPACTION_CHECK_INTERVAL) => {}
                _ = requested_here.changed() => {}
            }
            // Skip this round while apply has locked the state, because apply may be stuck on a hung disk.
            let Some((requested_by_cluster, position)) =
                self.0.replica.try_read(|state| (state.requested_compaction(), state.position()))
            else {
                continue;
            };
            let previous = compaction.status.borrow().clone();
            let state_bytes = space.state_bytes();
            peak_state_bytes = state_bytes.max(peak_state_bytes);
            let is_retry = previous.failure.is_some();
            let is_requested = requested_by_cluster.max(*requested_here.borrow()) > previous.position;
            let freeable_bytes = self.0.log.entry_bytes() + (peak_state_bytes - state_bytes);
            let is_due =
                is_retry || is_requested || is_compaction_worthwhile(space.level(), state_bytes, freeable_bytes);
            // Do not release the reserve just after the disk has filled up: the program that filled it might take that
            // space too.
            if is_due && !space.has_just_filled() {
                peak_state_bytes = state_bytes;
                self.compact_and_report(position, &previous, &retention).await;
            }
        }
    }

    /// Publishes the result in the status, and after a failure waits until the retry is due.
    async fn compact_and_report(&self, position: Position, previous: &CompactionStatus, retention: &LogRetention) {
        let CompactionState { status, copied_at_start, .. } = &self.0.compaction;
        let began = Instant::now();
        copied_at_start.send_replace(Some(self.0.consensus.space.copied_state_bytes()));
        let result = self.compact(position, retention).await;
        copied_at_start.send_replace(None);
        match result {
            Ok(()) => {
                tracing::info!(
                    %position,
                    took = ?began.elapsed(),
                    "compacted: deleted data was removed from this node's files"
                );
                status.send_replace(CompactionStatus { position, failure: None });
            }
            Err(e) => {
                if previous.failure.is_none() {
                    tracing::warn!("a compaction failed and will be retried: {}", e.why());
                }
                status.send_modify(|status| status.failure = Some(e.why().to_owned()));
                sleep(COMPACTION_RETRY_DELAY.max(began.elapsed())).await;
            }
        }
    }

    /// Removes what was deleted up to `position`, which must be applied.
    async fn compact(&self, position: Position, retention: &LogRetention) -> Result<()> {
        let _running = self.0.consensus.space.compaction_lock().lock_owned().await;
        let released_reserve = self.make_space_for_snapshot().await?;
        let last_purged = timeout(LOG_COMPACTION_TIMEOUT, self.replace_log_by_snapshot(retention))
            .await
            .map_err(|_| Error::unavailable("no snapshot was written, or a node still needs the log"))??;
        self.remove_old_snapshots(last_purged).await?;
        self.0.consensus.run_machine_job(|machine| machine.rewrite_checkpoint()).await?;
        drop(released_reserve);
        self.store_mark_and_measure_disk(position).await
    }

    async fn remove_old_snapshots(&self, last_purged: u64) -> Result<()> {
        let snapshots = self.0.snapshots.clone();
        let data = self.0.local.dir().to_path_buf();
        let remove = move || {
            remove_outdated_partial_snapshot(&data, last_purged)
                .map_err(|e| disk::fatal_io_error("tidy", &data, &e))?;
            snapshots.remove_all_but_newest()
        };
        self.0.tasks.run_blocking(remove).await
    }

    async fn store_mark_and_measure_disk(&self, mark: Position) -> Result<()> {
        let space = self.0.consensus.space.clone();
        let data = self.0.local.dir().to_path_buf();
        self.0.tasks.run_blocking(move || write_compaction_mark(&data, mark).map(|()| space.poll_usage())).await
    }

    /// Removes all current log segments. Returns the last index that was purged.
    async fn replace_log_by_snapshot(&self, retention: &LogRetention) -> Result<u64> {
        let log = &self.0.log;
        // This fails without a quorum. Fail before starting a segment, or every retry would leave another one behind.
        self.wait_until_applied(log.last_index().unwrap_or_default()).await?;
        let end_of_old_segments = log.start_segment().await?;
        let last_to_purge = end_of_old_segments.max(self.read_at(|_, applied| applied));
        self.wait_until_applied(last_to_purge).await?;
        self.write_snapshot_through(last_to_purge).await?;
        while !log.is_purged(last_to_purge) {
            let is_needed_by_peer =
                retention.first_entries_that_peers_need().iter().any(|first| *first <= last_to_purge);
            if !is_needed_by_peer {
                self.0.consensus.raft.trigger().purge_log(last_to_purge).await.map_err(Error::unavailable)?;
            }
            sleep(COMPACTION_STEP_POLL_INTERVAL).await;
        }
        log.wait_for_removals().await?;
        Ok(last_to_purge)
    }

    async fn wait_until_applied(&self, index: u64) -> Result<()> {
        let mut applied = self.0.replica.applied();
        match timeout(SEGMENT_COMMIT_TIMEOUT, applied.wait_for(|applied| *applied >= index)).await {
            Ok(Ok(_)) => Ok(()),
            _ => {
                Err(Error::unavailable("the end of the log is not applied yet: this node is behind, or has no quorum"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fuller_disk_is_compacted_for_less() {
        const STATE_BYTES: u64 = 1 << 30;
        let levels_that_compact = |freeable_mib: u64| {
            let mut levels = vec![DiskSpaceLevel::Enough, DiskSpaceLevel::Low, DiskSpaceLevel::Full];
            levels.retain(|level| is_compaction_worthwhile(*level, STATE_BYTES, freeable_mib << 20));
            levels
        };
        assert!(levels_that_compact(1).is_empty());
        assert_eq!(levels_that_compact(20), [DiskSpaceLevel::Full], "1/64 of the state is 16 MiB");
        assert_eq!(levels_that_compact(300), [DiskSpaceLevel::Low, DiskSpaceLevel::Full], "1/4 is 256 MiB");
    }
}
