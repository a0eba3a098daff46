//! Opens the files in a node's data directory, and reconciles the log, checkpoint and snapshots before Raft starts.

use std::path::Path;

use openraft::storage::RaftLogStorage;

use crate::{
    disk::{
        checkpoint::{Checkpoints, LoadedCheckpoint},
        identity::Identity,
        log::Log,
        snapshot::Snapshots,
        space::{DiskThresholds, SpaceMonitor},
        wal,
    },
    error::{Error, Result},
    events::SavedEvents,
    net::remove_stale_snapshots,
    observe::MetricsObserverHandle,
    raft::{LogId, NodeId, Vote},
};

pub(crate) struct NodeFiles {
    pub identity: Identity,
    pub space: SpaceMonitor,
    pub log: Log,
    pub snapshots: Snapshots,
    pub checkpoints: Checkpoints,
    pub initial_state: LoadedCheckpoint,
    pub events: SavedEvents,
}

impl NodeFiles {
    /// Opens all files and repairs what a crash has left half done.
    ///
    /// # Errors
    /// `Refused` for a directory that is in use, damaged, foreign or an old copy; `Fatal` when the disk fails.
    pub async fn open(data: &Path, disk: DiskThresholds, observer: &MetricsObserverHandle) -> Result<Self> {
        let identity = Identity::open(data)?;
        SpaceMonitor::make_space_for_start(data, disk)?;
        let snapshots = Snapshots::open(&data.join("snapshots"))?;
        let log_directory = data.join("log");
        if identity.is_used() && !wal::folder_has_wal(&log_directory)? {
            return Err(missing_log_error(&log_directory));
        }

        // Read the checkpoint and the events on other threads, in parallel with the log. sled, which holds the
        // checkpoint, also needs the full stack of a separate thread.
        let state_directory = data.join("state");
        let snapshots_for_rebuild = snapshots.clone();
        let opening_checkpoint =
            tokio::task::spawn_blocking(move || Checkpoints::open(&state_directory, &snapshots_for_rebuild));
        let data_directory = data.to_path_buf();
        let reading_events = tokio::task::spawn_blocking(move || SavedEvents::read(&data_directory));
        let log = Log::open(&log_directory, wal::WalOptions::default());
        let checkpoint_task = opening_checkpoint.await;
        let events = reading_events.await.unwrap_or_default();
        // Fail only now, so that neither thread outlives this call.
        let log = log?;
        log.sync_timer().report_to(observer.clone());
        let opened_checkpoint = checkpoint_task.map_err(Error::fatal)?;
        let (checkpoints, initial_state) = opened_checkpoint?;

        // Refuse a directory that is an older copy, according to the marker file beside it, or that lacks entries.
        let applied = initial_state.point.as_ref().and_then(|point| point.applied).map(LogId::from);
        let applied_index = applied.map(|id| id.index);
        let last_index = log.last_index().max(applied_index).unwrap_or_default();
        identity.marker().check_applied(data, identity.node(), last_index)?;
        let purged = last_purged_index_after_repair(&log, applied).await?;
        check_no_log_gap(purged, applied_index)?;

        // Make the files agree with each other.
        ensure_covering_snapshot(purged, &snapshots, &checkpoints).await?;
        skip_log_to_checkpoint(&log, applied).await?;
        raise_vote_to_last_term(&log, identity.node()).await?;
        remove_stale_snapshots(data, applied_index.unwrap_or_default())
            .map_err(|e| Error::fatal(format!("cannot tidy {}: {e}", data.display())))?;
        let space = SpaceMonitor::new(data, disk, checkpoints.state_size().clone());
        Ok(Self { identity, space, log, snapshots, checkpoints, initial_state, events })
    }
}

/// A node without its log would vote again, and could elect a leader that lacks entries this node acknowledged.
fn missing_log_error(directory: &Path) -> Error {
    Error::refused(format!(
        "the log in {} is gone, and with it what this node voted and acknowledged. Do not use an old copy, but move the whole data directory \
         away: then the node joins its cluster as a new one",
        directory.display()
    ))
}

/// The last entry that will be missing from the start of the log, once [`skip_log_to_checkpoint`] has run.
async fn last_purged_index_after_repair(log: &Log, applied: Option<LogId>) -> Result<Option<u64>> {
    let state = log.clone().get_log_state().await.map_err(Error::fatal)?;
    let is_checkpoint_ahead = state.last_log_id < applied;
    let purged = if is_checkpoint_ahead { applied } else { state.last_purged_log_id };
    Ok(purged.map(|id| id.index))
}

/// Refuses to start if the log has purged entries that the loaded state does not contain.
fn check_no_log_gap(purged: Option<u64>, applied: Option<u64>) -> Result<()> {
    match purged {
        Some(purged) if applied < Some(purged) => Err(Error::refused(format!(
            "neither the checkpoint nor a snapshot is usable, and the log begins after {purged}: \
             move this node's data directory away, to another disk if space is short, and let it join again. A cluster of one node \
             needs a backup instead, unless the checkpoint in state/aside of the data directory is intact: the manual's page \
             \"Troubleshooting\" says how to try it"
        ))),
        _ => Ok(()),
    }
}

/// Writes a snapshot of the checkpoint if no snapshot covers the purged part of the log. Raft relies on one: it sends
/// the newest snapshot to a node that lacks purged entries, which then continues with the log.
async fn ensure_covering_snapshot(purged: Option<u64>, snapshots: &Snapshots, checkpoints: &Checkpoints) -> Result<()> {
    let newest = snapshots.newest_header().and_then(|(_, point)| point.index());
    if newest < purged {
        tracing::warn!(
            ?newest,
            ?purged,
            "no snapshot covers the beginning of the log. A new one is written from the checkpoint"
        );
        let written = checkpoints.snapshot().await.map_err(Error::fatal)?;
        written?;
    }
    Ok(())
}

/// Makes the log continue after the checkpoint if the checkpoint is ahead. An entry is applied once a quorum has it,
/// perhaps before this node's own disk does. After a power cut, the log may therefore be too short, or still hold an
/// earlier leader's uncommitted entries at those indexes. openraft handles the first case, but mistakes the second for
/// corruption.
async fn skip_log_to_checkpoint(log: &Log, applied: Option<LogId>) -> Result<()> {
    let mut log = log.clone();
    let last = log.get_log_state().await.map_err(Error::fatal)?.last_log_id;
    let Some(applied) = applied else { return Ok(()) };
    if last.as_ref() >= Some(&applied) {
        return Ok(());
    }
    let last = last.map(|id| id.to_string());
    tracing::warn!(last, %applied, "the checkpoint is newer than the log. The log continues after it");
    log.truncate_after(Some(applied)).await.map_err(Error::fatal)?;
    log.purge(applied).await.map_err(Error::fatal)
}

/// Raises the vote to the last entry's term, which can be higher if the directory was copied while the node ran. The
/// node could otherwise campaign in a term that already had a leader. The raised vote is for the node itself, so that
/// it supports no other candidate in that term.
async fn raise_vote_to_last_term(log: &Log, node: NodeId) -> Result<()> {
    let last_term = log.last_log_id().map_or(0, |id| id.leader_id.term);
    if log.vote().map_or(0, |vote| vote.leader_id().term) < last_term {
        log.clone().save_vote(&Vote::new(last_term, node)).await.map_err(Error::fatal)?;
    }
    Ok(())
}
