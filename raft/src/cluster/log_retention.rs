//! Retention: when a snapshot is written, and how much of the log is kept behind it.
//!
//! A snapshot is due when a restart would have too much log to apply: `max(64 MiB, half of the state)`, or too many
//! entries. Snapshots thus cost at most twice as much as the log, and a small cluster rarely writes one. The nodes
//! stagger their snapshots by id.
//!
//! Invariants:
//!
//! * Purged entries are in a snapshot file that is synced and has its final name. (openraft only checks the snapshot
//!   that it knows; this module also checks the directory.)
//! * Two snapshots are kept, and within a size limit the log reaches back to the older one (or to the beginning, while
//!   there is only one). Startup uses the older one if the newest and the checkpoint (the state on disk) are damaged.
//! * Trailing entries stay behind each snapshot, so that a restarted node can catch up from the log alone.
//! * Within limits of time and bytes, the log that a reachable node still needs is kept.
//! * Within the limit of bytes, no snapshot is written while a transfer makes progress, and the log after the sent one
//!   is kept. Otherwise a slow node would never catch up, because each snapshot would be too old on arrival.
//! * A damaged snapshot is not sent forever. When a node rejects one, the file is verified, and rewritten if damaged.
//! * No snapshot starts without enough free space, because it would fail and take the space that the log needs. The log
//!   grows until there is space again, or until the disk runs low and the node compacts.
//! * A compaction (`store::compaction`) also deletes the older snapshot and the trailing entries.

mod policy;

use std::{sync::Arc, time::Duration};

use tokio::{task::spawn_blocking, time::Instant};

use self::policy::{LOG_HOLD_BYTES_MAX, LogStats, NodeRank, RetentionPolicy, TRAILING_LOG_BYTES};
use super::raft_handle::RaftHandle;
use crate::{
    command::NodeId,
    disk::{
        check_free_space,
        checkpoint::AppliedPoint,
        log::Log,
        snapshot::{self, Snapshots},
    },
    error::{Error, Result},
    net::OutgoingSnapshots,
    store_thread::{block_in_place, poll_blocking},
    tick::next_tick,
};

/// The log is not held for a snapshot transfer that has made no progress for this long.
const SNAPSHOT_SEND_STALL_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const RETENTION_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Delay before a snapshot is requested again if the last request had no result.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Delay before the same snapshot file is verified again. The node that rejected it may be at fault.
const SNAPSHOT_VERIFY_INTERVAL: Duration = Duration::from_secs(60);
const SPACE_WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct LogRetention {
    pub node: NodeId,
    pub consensus: RaftHandle,
    pub log: Log,
    pub snapshots: Snapshots,
    pub transfers: Arc<OutgoingSnapshots>,
    /// A snapshot is due after this many entries, however small. It also caps the entries kept behind the newest
    /// snapshot, except for any that another node needs.
    pub snapshot_every: u64,
}

/// The snapshot files, as they were when Raft learned of the newest one.
#[derive(Clone, Copy)]
struct SnapshotFilesSummary {
    /// Last index of the newest snapshot that Raft knows.
    newest: u64,
    /// Last index of the snapshot before it.
    older: Option<u64>,
}

#[derive(Default)]
struct LogRetentionHistory {
    files: Option<SnapshotFilesSummary>,
    last_request: Option<SnapshotAttempt>,
    last_verified: Option<SnapshotAttempt>,
    last_space_warning: Option<Instant>,
}

/// An attempt to write or verify the snapshot that ends at `index`.
#[derive(Clone, Copy)]
struct SnapshotAttempt {
    index: u64,
    at: Instant,
}

impl LogRetention {
    pub async fn run(self: Arc<Self>) {
        let policy = RetentionPolicy { snapshot_every: self.snapshot_every };
        let mut history = LogRetentionHistory::default();
        loop {
            next_tick(RETENTION_CHECK_INTERVAL).await;
            if let Some(index) = self.transfers.take_rejected_index() {
                poll_blocking(self.repair_rejected_snapshot(index, &mut history)).await;
            }
            let stats = self.refresh_log_stats(&mut history.files);
            if policy.is_snapshot_due(&stats) {
                poll_blocking(self.request_snapshot(&stats, &mut history)).await;
            }
            if let Some(upto) = policy.last_index_to_purge(&stats) {
                tracing::debug!(upto, look = ?stats, "the log was purged");
                // An error means that Raft has stopped, which is reported elsewhere.
                _ = self.consensus.raft.trigger().purge_log(upto).await;
            }
        }
    }

    /// Requests a snapshot, unless one is being written or the disk is short of space.
    async fn request_snapshot(&self, stats: &LogStats, history: &mut LogRetentionHistory) {
        let is_pending = history.last_request.is_some_and(|request| {
            let is_written = stats.snapshot.is_some_and(|newest| newest >= request.index);
            !is_written && request.at.elapsed() < SNAPSHOT_RETRY_DELAY
        });
        // If a snapshot would fill the disk, leave it to a compaction, which has reserved space for one.
        if is_pending || self.consensus.space.would_snapshot_fill_disk() {
            return;
        }
        match check_free_space(self.snapshots.dir(), self.consensus.space.snapshot_bytes()) {
            Ok(()) => {
                history.last_request = Some(SnapshotAttempt { index: stats.applied, at: Instant::now() });
                _ = self.consensus.raft.trigger().snapshot().await;
            }
            Err(why) if history.last_space_warning.is_none_or(|at| at.elapsed() >= SPACE_WARNING_INTERVAL) => {
                history.last_space_warning = Some(Instant::now());
                tracing::warn!("a snapshot is due but cannot be written, so the log grows: {}", why.why());
            }
            Err(_) => {}
        }
    }

    async fn repair_rejected_snapshot(&self, index: u64, history: &mut LogRetentionHistory) {
        let is_recently_verified = history
            .last_verified
            .is_some_and(|last| last.index == index && last.at.elapsed() < SNAPSHOT_VERIFY_INTERVAL);
        if is_recently_verified {
            return;
        }
        history.last_verified = Some(SnapshotAttempt { index, at: Instant::now() });
        if let Err(e) = self.rewrite_snapshot_if_damaged(index).await {
            tracing::warn!("the damaged snapshot was not replaced: {}", e.why());
        }
    }

    /// Does nothing unless the newest snapshot ends at `index`.
    async fn rewrite_snapshot_if_damaged(&self, index: u64) -> Result<()> {
        let newest = self.snapshots.newest_header().filter(|(_, point)| point.index() == Some(index));
        let Some((path, AppliedPoint { applied, .. })) = newest else { return Ok(()) };
        let file = path.clone();
        let checked = spawn_blocking(move || snapshot::verify_snapshot(&file, applied)).await.map_err(Error::fatal)?;
        let Err(why) = checked else { return Ok(()) };
        tracing::error!("the newest snapshot is damaged. Writing a new one: {}", why.why());
        let estimated_bytes = path.metadata().map_or(0, |metadata| metadata.len()) + self.log.bytes_after(index);
        check_free_space(self.snapshots.dir(), estimated_bytes)?;
        let (new_path, _) = self.consensus.run_machine_job(|machine| machine.snapshot()).await?;
        // Quarantine the damaged file only now, because openraft stops a node that has no snapshot to send.
        let is_overwritten = new_path == path;
        if is_overwritten { Ok(()) } else { self.snapshots.quarantine(&path) }
    }

    /// Rereads the directory when Raft reports a new snapshot. Until its file is there, `files` is `None`, which
    /// prevents any purge.
    fn refresh_snapshot_files(&self, files: &mut Option<SnapshotFilesSummary>, newest: u64) {
        if files.is_some_and(|files| files.newest == newest) {
            return;
        }
        *files = match block_in_place(|| self.read_snapshot_files()) {
            Some(on_disk) if on_disk.newest >= newest => Some(SnapshotFilesSummary { newest, older: on_disk.older }),
            _ => None,
        };
    }

    fn refresh_log_stats(&self, files: &mut Option<SnapshotFilesSummary>) -> LogStats {
        let metrics = self.consensus.metrics();
        if let Some(newest) = metrics.snapshot.map(|id| id.index) {
            self.refresh_snapshot_files(files, newest);
        }
        let snapshot = files.map(|files| files.newest);
        let purged = metrics.purged.map(|id| id.index);
        let is_sending_snapshot = self.transfers.oldest_index(SNAPSHOT_SEND_STALL_TIMEOUT).is_some();
        // If the newest snapshot is damaged, startup applies the log after the older one, or else the whole log.
        let first_needed_by_startup = files.map(|files| files.older.map_or(0, |index| index + 1));
        let first_needed_entries = self.first_entries_that_peers_need().into_iter().chain(first_needed_by_startup);
        let is_within_hold_limit = |first: &u64| self.log.bytes_after(first.saturating_sub(1)) < LOG_HOLD_BYTES_MAX;
        let members = self.consensus.members();
        let rank = members.iter().filter(|(node, _)| *node < self.node).count();
        LogStats {
            applied: metrics.last_applied.map_or(0, |id| id.index),
            snapshot,
            state_bytes: self.consensus.space.state_bytes(),
            purged,
            bytes_since_snapshot: snapshot.map_or_else(|| self.log.entry_bytes(), |index| self.log.bytes_after(index)),
            first_trailing_by_bytes: snapshot
                .map_or(0, |index| self.log.first_index_within_bytes(index, TRAILING_LOG_BYTES)),
            first_needed: first_needed_entries.filter(is_within_hold_limit).min(),
            is_sending_snapshot,
            node_rank: NodeRank { rank: rank as u64, nodes: members.len() as u64 },
        }
    }

    /// First entry that each reachable node still needs from this one.
    pub fn first_entries_that_peers_need(&self) -> Vec<u64> {
        let metrics = self.consensus.metrics();
        let purged = metrics.purged.map(|id| id.index);
        let others = metrics.replication.iter().flatten().filter(|(node, _)| **node != self.node);
        let reachable = others.filter(|(node, _)| self.consensus.liveness(**node).holds_log());
        let matched = reachable.filter_map(|(_, matched)| matched.map(|id| id.index));
        // Nodes that need purged entries are waiting for a snapshot, so `transfers` accounts for them.
        let catching_up_from_log = matched.filter(|index| purged.is_none_or(|purged| *index >= purged));
        let receiving_snapshot = self.transfers.oldest_index(SNAPSHOT_SEND_STALL_TIMEOUT);
        catching_up_from_log.chain(receiving_snapshot).map(|last_index| last_index + 1).collect()
    }

    fn read_snapshot_files(&self) -> Option<SnapshotFilesSummary> {
        let mut headers = self.snapshots.headers();
        let (_, point) = headers.next()?;
        let older = headers.next().and_then(|(_, point)| point.index());
        Some(SnapshotFilesSummary { newest: point.index()?, older })
    }
}
