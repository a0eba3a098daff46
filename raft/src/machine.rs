//! The state machine that openraft drives. It decodes and applies committed entries, and sends the changes through a
//! queue, the *feed*, to the server's *player*, which writes them to the sockets.
//!
//! It also asks the [checkpoint thread](crate::disk::checkpoint) to write the state to disk: as a *checkpoint*, which
//! this node restarts from, or as a *snapshot*, a single file that can be sent. Apply continues meanwhile. Changes
//! collect in an in-memory *overlay*. Each checkpoint freezes the overlay, which is dropped once it is written.
//!
//! Invariants:
//! - The feed loses nothing: it is bounded, and apply waits while it is full (backpressure).
//! - A change is visible to readers before it is fed, so a player never knows more than the state.
//! - An entry that does not decode or holds an unknown command stops the node, since skipping it would fork the state.
//! - Installing a snapshot skips entries; the feed reports that with [`Play::Installed`].
//! - Changes that are not checkpointed yet are bounded: apply waits while the checkpoints are far behind.

mod applied_state;
mod feed_times;

use std::{io, path::PathBuf, sync::Arc, time::Instant};

use futures_util::{Stream, TryStreamExt};
use openraft::{
    RaftSnapshotBuilder, storage::EntryResponder, storage::RaftStateMachine, storage::Snapshot,
    type_config::alias::SnapshotOf,
};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

pub use self::applied_state::Replica;
use crate::{
    command::NodeId,
    disk::{
        checkpoint::{AppliedPoint, Checkpoints, LoadedCheckpoint, SledHealth},
        log::PayloadLoader,
        snapshot::{SnapshotReader, Snapshots},
    },
    error::{Error, Result},
    level::{Level, Levels},
    net::SnapshotFile,
    propose::{Proposals, Ticket},
    raft::{EmptyApplyResponse, LogEntry, LogId, SnapshotMeta, StoredMembership, TypeConfig},
    state::AppliedCommand,
    store_thread::block_in_place,
    wire::WireSnapshotMeta,
};

#[doc(hidden)]
pub use crate::aliases::machine::*;

/// A checkpoint is written immediately once the changes in memory reach this size.
const CHECKPOINT_AFTER_BYTES: usize = 32 << 20;
/// Apply waits for the running checkpoint once the changes in memory reach this size. Writing them takes about three
/// times as much memory.
const APPLY_BACKLOG_BYTES_MAX: usize = 3 * CHECKPOINT_AFTER_BYTES;
/// Bulk writers, such as imports, wait earlier, so that apply seldom has to. So does a node that is still
/// catching up, because it has no clients to delay.
const BULK_BACKLOG_BYTES_MAX: usize = 2 * CHECKPOINT_AFTER_BYTES;
/// Capacity of the feed.
pub const FEED_ENTRIES: usize = 256;

/// Item of the feed, which the player receives in log order.
pub enum Play {
    /// Commands of one entry. Each has a ticket, which reports its outcome if this node proposed it.
    Commands(Vec<(AppliedCommand, Ticket)>),
    /// The leader of this term has written its first entry.
    Led(u64),
    /// The state was replaced by a snapshot. Everything that was attached to this node must be released.
    Installed,
}

#[derive(PartialEq)]
enum When {
    Now,
    IfDue,
}

/// The writing side of the state. openraft owns it.
pub struct StateMachine {
    replica: Arc<Replica>,
    checkpoints: Checkpoints,
    snapshots: Snapshots,
    feed: mpsc::Sender<Play>,
    stop: CancellationToken,
    /// Last log entry and level of the newest checkpoint, whether requested or loaded at startup.
    checkpointed_id: Option<LogId>,
    checkpointed_level: Option<Level>,
    /// Number of written checkpoints whose overlay was dropped from memory.
    dropped_overlays: u64,
    /// Loads each entry's batch just before it is applied, if the log omits batches to save memory.
    payloads: Option<PayloadLoader>,
    /// Dropped after all other fields, and therefore after a clean stop has written its last checkpoint.
    _alive: oneshot::Sender<()>,
}

impl StateMachine {
    /// Starts from the `loaded` state; openraft then applies the rest of the log. Once `stop` is cancelled, apply no
    /// longer waits for the player. The returned receiver completes when the machine has been dropped and its last
    /// checkpoint is written.
    #[allow(clippy::too_many_arguments, reason = "the machine takes ownership of each part")]
    pub fn open(
        node: NodeId,
        levels: Levels,
        checkpoints: Checkpoints,
        loaded: LoadedCheckpoint,
        snapshots: Snapshots,
        proposals: Arc<Proposals>,
        feed: mpsc::Sender<Play>,
        stop: CancellationToken,
    ) -> Result<(Self, oneshot::Receiver<()>)> {
        let replica = Arc::new(Replica::open(node, levels, proposals, loaded, feed.downgrade())?);
        let checkpointed_id = replica.lock().applied;
        let checkpointed_level = replica.read(|state| state.level());
        let (alive, dropped) = oneshot::channel();
        let machine = Self {
            replica,
            checkpoints,
            snapshots,
            feed,
            stop,
            checkpointed_id,
            checkpointed_level,
            dropped_overlays: 0,
            payloads: None,
            _alive: alive,
        };
        Ok((machine, dropped))
    }

    pub(crate) fn set_payload_loader(&mut self, loader: PayloadLoader) {
        self.payloads = Some(loader);
    }

    pub fn replica(&self) -> Arc<Replica> {
        self.replica.clone()
    }

    pub fn health(&self) -> SledHealth {
        self.checkpoints.health()
    }

    async fn apply_entry(&mut self, entry: LogEntry) -> Result<()> {
        let index = entry.log_id.index;
        let play = self.replica.apply(entry)?;
        if let Some(play) = play {
            self.send_to_player(play).await;
        }
        self.replica.publish_applied(index);
        Ok(())
    }

    /// Waits for the player, unless the node is stopping, which is safe because unplayed commands are not acknowledged.
    async fn send_to_player(&self, play: Play) {
        self.replica.feed_times.lock().record_item(Instant::now());
        tokio::select! {
            biased;
            _ = self.feed.send(play) => {}
            () = self.stop.cancelled() => {}
        }
    }

    /// Even if no checkpoint is due, this frees the written overlays and records the state's growth.
    fn request_checkpoint(&mut self, when: When) {
        self.drop_checkpointed_overlays();
        let mut inner = self.replica.lock();
        let kv = inner.state.kv();
        self.checkpoints.state_size().record_applied(kv.growth());
        let is_due = !self.checkpoints.is_busy() && kv.changed_bytes() >= CHECKPOINT_AFTER_BYTES;
        if when == When::IfDue && !is_due {
            return;
        }
        let point = inner.applied_point();
        let level = inner.state.level();
        let overlay = inner.state.kv_mut().freeze();
        drop(inner);

        self.checkpointed_id = point.applied.map(LogId::from);
        self.checkpoints.checkpoint(overlay, point);
        // A binary that is too old for the new level must find that level in sled, so that it refuses to start.
        if self.checkpointed_level != level {
            self.checkpointed_level = level;
            self.checkpoints.merge();
        }
    }

    /// Ensures that a checkpoint of the current state exists or was requested.
    fn ensure_checkpoint(&mut self) {
        let applied = self.replica.lock().applied;
        if applied != self.checkpointed_id {
            self.request_checkpoint(When::Now);
        }
    }

    pub(crate) fn checkpoint(&mut self) -> impl Future<Output = Result<()>> + use<> {
        self.ensure_checkpoint();
        self.checkpoints.requested_are_written()
    }

    /// Like [`StateMachine::checkpoint`], but if an earlier checkpoint is still being written, only waits for that one.
    pub(crate) fn checkpoint_unless_busy(&mut self) -> impl Future<Output = Result<()>> + use<> {
        self.drop_checkpointed_overlays();
        if !self.checkpoints.is_busy() {
            self.ensure_checkpoint();
        }
        self.checkpoints.requested_are_written()
    }

    pub fn snapshot(&mut self) -> impl Future<Output = Result<(PathBuf, AppliedPoint)>> + use<> {
        receive_checkpoint_result(self.begin_snapshot())
    }

    /// Like [`StateMachine::snapshot`], for a backup, which reads the file twice. A node that has applied nothing has
    /// no checkpoint, and so returns an error instead of an empty backup.
    pub(crate) fn export(&mut self) -> impl Future<Output = Result<[SnapshotReader; 2]>> + use<> {
        self.ensure_checkpoint();
        receive_checkpoint_result(self.checkpoints.export())
    }

    /// Rewrites the checkpoint without the pairs that were deleted before the last snapshot.
    pub(crate) fn rewrite_checkpoint(&mut self) -> impl Future<Output = Result<()>> + use<> {
        receive_checkpoint_result(self.checkpoints.rewrite())
    }

    /// Requests a checkpoint of the current state and then the snapshot. No other checkpoint comes in between, so the
    /// snapshot captures exactly this state.
    fn begin_snapshot(&mut self) -> ResultReceiver<(PathBuf, AppliedPoint)> {
        match self.checkpointed_id {
            // `ensure_checkpoint` would skip an empty state, but a snapshot needs a checkpoint even then.
            None => self.request_checkpoint(When::Now),
            Some(_) => self.ensure_checkpoint(),
        }
        self.checkpoints.snapshot()
    }

    fn drop_checkpointed_overlays(&mut self) {
        while self.dropped_overlays < self.checkpoints.written() {
            self.dropped_overlays += 1;
            let oldest = self.replica.lock().state.kv_mut().pop_frozen_overlay();
            if let Some(overlay) = oldest {
                self.checkpoints.discard(overlay);
            }
        }
    }

    /// Backpressure for bulk writers: waits for the checkpoints if they are behind, as they are during a snapshot.
    pub(crate) fn bulk_write_capacity(&self) -> impl Future<Output = Result<()>> + use<> {
        let is_behind = self.replica.lock().state.kv().changed_bytes() >= BULK_BACKLOG_BYTES_MAX;
        let written = self.checkpoints.requested_are_written();
        async move { if is_behind { written.await } else { Ok(()) } }
    }

    async fn wait_for_checkpoint_backlog(&mut self) -> Result<()> {
        let unwritten_bytes = self.replica.lock().state.kv().changed_bytes();
        let bytes_max = if self.replica.is_playing() { APPLY_BACKLOG_BYTES_MAX } else { BULK_BACKLOG_BYTES_MAX };
        if unwritten_bytes >= bytes_max && self.checkpoints.is_busy() {
            self.checkpoints.wait_idle().await?;
            self.request_checkpoint(When::IfDue);
        }
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = PendingSnapshot;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let inner = self.replica.lock();
        Ok((inner.applied, inner.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let mut is_first = true;
        while let Some((mut entry, responder)) = entries.try_next().await? {
            // Heartbeats share this thread, and a node that is catching up may have thousands of entries.
            if !std::mem::take(&mut is_first) {
                tokio::task::yield_now().await;
            }
            if let Some(payloads) = &mut self.payloads {
                entry = payloads.load(entry).await?;
            }
            self.apply_entry(entry).await?;
            self.request_checkpoint(When::IfDue);
            self.wait_for_checkpoint_backlog().await?;
            if let Some(responder) = responder {
                responder.send(EmptyApplyResponse);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> PendingSnapshot {
        PendingSnapshot { requested: Some(self.begin_snapshot()), snapshots: self.snapshots.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, file: SnapshotFile) -> io::Result<()> {
        let installed =
            receive_checkpoint_result(self.checkpoints.install(&file.path, meta.last_log_id().copied())).await;
        if installed.is_err() {
            // Whoever is given a received file must rename or delete it.
            _ = std::fs::remove_file(&file.path);
        }
        let LoadedCheckpoint { kv, point } = installed?;
        let point = point.ok_or_else(|| Error::fatal("a snapshot without a log position"))?;
        self.checkpointed_id = point.applied.map(LogId::from);
        // All earlier checkpoints were written before the installation, and their overlays go away with the old state.
        self.dropped_overlays = self.checkpoints.written();
        let index = point.applied.map_or(0, |id| id.index);
        let old_kv = self.replica.install_snapshot(kv, point)?;
        self.checkpoints.retire(old_kv);
        self.send_to_player(Play::Installed).await;
        self.replica.publish_applied(index);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>> {
        Ok(newest_snapshot(&self.snapshots)?)
    }
}

impl Drop for StateMachine {
    /// Writes a last checkpoint, so that the next start has nothing to apply again. None is written after a panic,
    /// because the state may contain half an entry, and the next start would skip the other half.
    fn drop(&mut self) {
        self.checkpoints.begin_stop();
        if !std::thread::panicking() {
            self.ensure_checkpoint();
        }
        block_in_place(|| self.checkpoints.close());
    }
}

/// Waits for the snapshot that was requested when this builder was created.
pub struct PendingSnapshot {
    requested: Option<ResultReceiver<(PathBuf, AppliedPoint)>>,
    snapshots: Snapshots,
}

type ResultReceiver<T> = oneshot::Receiver<Result<T>>;

impl RaftSnapshotBuilder<TypeConfig> for PendingSnapshot {
    type SnapshotData = SnapshotFile;

    /// An error here would stop the node. If the snapshot merely cannot be written right now, this returns the newest
    /// existing snapshot or an empty one instead, and openraft ignores both.
    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, SnapshotFile>> {
        let requested = self.requested.take().ok_or_else(|| Error::fatal("a builder builds one snapshot"))?;
        match receive_checkpoint_result(requested).await {
            Ok((path, point)) => Ok(to_raft_snapshot(path, point)?),
            Err(Error::Unavailable(why)) => {
                tracing::warn!("no snapshot was written: {why}");
                let empty_snapshot =
                    || Snapshot { meta: SnapshotMeta::default(), snapshot: SnapshotFile { path: PathBuf::new() } };
                Ok(newest_snapshot(&self.snapshots)?.unwrap_or_else(empty_snapshot))
            }
            Err(e) => Err(e.into()),
        }
    }
}

async fn receive_checkpoint_result<T>(requested: ResultReceiver<T>) -> Result<T> {
    requested.await.unwrap_or_else(|_| Err(Error::fatal("the checkpoint thread is gone")))
}

fn newest_snapshot(snapshots: &Snapshots) -> Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>> {
    block_in_place(|| snapshots.newest_header()).map(|(path, point)| to_raft_snapshot(path, point)).transpose()
}

fn to_raft_snapshot(path: PathBuf, point: AppliedPoint) -> Result<SnapshotOf<TypeConfig, SnapshotFile>> {
    let wire = WireSnapshotMeta { last: point.applied, membership: point.membership };
    Ok(Snapshot { meta: wire.try_into()?, snapshot: SnapshotFile { path } })
}

#[cfg(test)]
mod tests;
