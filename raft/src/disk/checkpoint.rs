//! Stores the applied state in sled. This *checkpoint* is derived data: it only saves memory, and spares a start from
//! reapplying the whole log. "A checkpoint" is also one write, which brings the stored state to a later point.
//!
//! ```text
//! state/CURRENT      the number of the current directory, or "rebuilding"
//! state/7/           sled: all key-value pairs at one point in the log, and that point
//! state/7/journal    the changes since that point
//! state/size         the total size of the pairs, as an estimate for the next start
//! state/unusable     the number of a directory that was found damaged
//! state/aside/       the last damaged directory, kept for inspection while the disk has space
//! state/scratch      written briefly, to probe whether the disk responds
//! ```
//!
//! sled rewrites a whole B-tree leaf for each change. To keep scattered changes cheap, most checkpoints only append to
//! the `journal` and are merged into sled later (`merge_policy`), and leaves with long values are kept small
//! (`leaf_split`). Invariants:
//! - Between checkpoints, sled and the journal together hold the state at one point in the log. A single thread writes
//!   them, one job at a time: it writes a checkpoint, snapshots the current one, or installs a received snapshot.
//! - A checkpoint is atomic: a start finds all of its changes and its point, or none.
//! - sled alone holds an older checkpoint or, during a merge, is marked as having no point. An older moim, which
//!   ignores the journal, therefore never misreads sled.
//! - No guarantee depends on sled. A start uses the checkpoint immediately and verifies it in the background. Any
//!   damage stops the node with a clear message, and the next start rebuilds the checkpoint.
//! - An installed snapshot goes into a new directory, which takes effect once `CURRENT` names it. The old one is
//!   deleted after its last reader. Reopening sled to free memory (`reopen`) and purging deleted pairs (`rewrite`) work
//!   the same way.
//!
//! # Workarounds for sled
//!
//! sled is pinned. After updating it, check each workaround against its source, and remove those whose upstream fix has
//! landed. The journal is not listed, because any tree that rewrites whole leaves needs one.
//!
//! - `leaf_repair`: sled overwrites the last byte of a leaf that compresses to exactly 65,529 bytes. moim **searches
//!   sled's files** for such leaves after each flush, and resizes them. Fix: `<` instead of `<=` at the 16-bit bound of
//!   `overhead_for_size`.
//! - `exec_filter`: sled runs the `sync` command twice on opening, which waits for every disk. moim opens it on a
//!   thread whose seccomp filter forbids exec. Fix: remove both calls.
//! - `sled_directory`: sled never syncs its `durability_cookie`, so without the `sync` command a power cut can leave
//!   that file empty. moim syncs it in `open_sled_files`. Fix: sync it on creation.
//! - `sled_directory`: without its flush thread, sled flushes whenever a handle is dropped. moim enables the thread
//!   with an interval that never elapses. Fix: a mode with only explicit flushes.
//! - `sled_watchdog`, `thread_scheduling_delay`: sled searches damaged files forever for a missing leaf, holding locks.
//!   moim marks the checkpoint as damaged and exits. Fix: bounded retries, above all in `page_in`.
//! - `leak_guard`: sled flushes on closing, which hangs after a failed flush and aborts if it fails itself. moim closes
//!   it only after a successful flush, and otherwise leaks it. Fix: closing neither flushes nor aborts.
//! - `leaf_split`: sled splits leaves only by key count, so long values make megabyte leaves. moim forces splits with
//!   **filler keys**, removed before the flush. Fix: `split_if_full` also splits by bytes.
//! - `reopen`, `bulk_load`: sled never evicts a leaf that it has written. moim reopens sled, on hard links to its files
//!   if it has readers. Fix: a flush clears `max_unflushed_epoch`.
//! - `large_rows`: sled caches 512 leaves whatever their size. moim measures the large rows read, and reopens sled.
//!   Fix: a cache that respects its byte limit.
//! - `scan`: each handle reports reads to the cache in groups of 32, so a scan's last leaves are never evicted. moim
//!   looks up some scanned keys through a long-lived handle. Fix: report the rest on drop.

mod bulk_load;
mod checksum_verifier;
mod exec_filter;
mod journal;
mod key_filter;
mod large_rows;
mod leaf_repair;
mod leaf_split;
mod leak_guard;
mod memtable;
mod merge_policy;
mod reader;
mod reopen;
mod rewrite;
mod scan;
mod size_file;
mod sled_directory;
mod sled_point;
mod sled_watchdog;
mod state_directory;
mod thread_scheduling_delay;
mod writer;

use std::{
    panic::{AssertUnwindSafe, resume_unwind},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Sender, channel},
    },
    thread::JoinHandle,
};

use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

pub(crate) use memtable::{Change, Memtable};
pub use reader::{CheckpointReader, SledBytes};
pub use sled_directory::LEAF_PAIRS;
pub use sled_watchdog::SledTimeouts;

use super::{
    kv::{Kv, KvChecksum, Overlay},
    snapshot::{SnapshotReader, Snapshots},
    state_size::StateSize,
};
use crate::{
    error::{Error, Result},
    raft::LogId,
    wire::{WireLogId, WireStoredMembership},
};
use sled_directory::SledDirectory;
use sled_watchdog::SledCallHeartbeat;
use thread_scheduling_delay::ThreadCpuWait;
use writer::{CheckpointJob, CheckpointWriter};

#[doc(hidden)]
pub use crate::aliases::disk_checkpoint::*;

/// A *point*: how far the log is applied, and the checksum of the pairs. It is stored, so add fields only at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedPoint {
    pub applied: Option<WireLogId>,
    pub membership: WireStoredMembership,
    pub hash: u128,
    pub pairs: u64,
}

impl AppliedPoint {
    pub fn sum(&self) -> KvChecksum {
        KvChecksum { pairs: self.pairs, hash: self.hash }
    }

    pub fn index(&self) -> Option<u64> {
        self.applied.map(|id| id.index)
    }
}

#[derive(Clone, Debug, Default)]
struct CheckpointProgress {
    written: u64,
    /// The first failure, which is fatal for the node.
    failure: Option<String>,
    /// True once all pairs, whether loaded at startup or built since, have been read back and match the checksum.
    verified: bool,
}

/// Shared health of sled's files. Everything that uses them watches it and reports to it.
#[derive(Clone, Debug)]
pub struct SledHealth {
    progress: Arc<watch::Sender<CheckpointProgress>>,
    read_heartbeat: SledCallHeartbeat,
    write_heartbeat: SledCallHeartbeat,
    cpu_wait: ThreadCpuWait,
    pub(crate) state_size: StateSize,
}

impl SledHealth {
    fn new() -> Self {
        let progress = Arc::new(watch::channel(CheckpointProgress::default()).0);
        Self {
            progress,
            read_heartbeat: SledCallHeartbeat::default(),
            write_heartbeat: SledCallHeartbeat::default(),
            cpu_wait: ThreadCpuWait::default(),
            state_size: StateSize::default(),
        }
    }

    /// Waits for the first failure, which is fatal for the node. If sled hangs, the watchdog exits the process instead.
    pub async fn failure(&self) -> String {
        let mut progress = self.progress.subscribe();
        let failed = progress.wait_for(|progress| progress.failure.is_some()).await;
        failed.ok().and_then(|progress| progress.failure.clone()).unwrap_or_default()
    }

    pub fn failed(&self) -> Option<String> {
        self.progress.borrow().failure.clone()
    }

    /// Runs `work`, which reads the checkpoint, and turns a panic caused by damaged files into an error.
    pub(crate) async fn catch_damage<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(|panic| match self.failed() {
            Some(why) => Err(Error::fatal(why)),
            None => resume_unwind(panic),
        })
    }

    pub fn is_verified(&self) -> bool {
        self.progress.borrow().verified
    }

    pub(crate) fn report_failure(&self, why: &str) {
        self.progress.send_if_modified(|progress| {
            let is_first = progress.failure.is_none();
            if is_first {
                tracing::error!("{why}");
                progress.failure = Some(why.to_owned());
            }
            is_first
        });
    }

    /// Reports damage. The directory is never used again.
    fn report_damage(&self, path: &Path, what: &str) {
        if let Err(e) = state_directory::mark_sled_dir_unusable(path) {
            tracing::error!("the damage could not be recorded for the next start, which will check for it again: {e}");
        }
        self.report_failure(&format!(
            "the checkpoint in {} is damaged: {what}; this node rebuilds it automatically on its next start",
            path.display()
        ));
    }
}

/// Handle to the thread that writes to sled.
pub struct Checkpoints {
    /// `None` once closed, as are `thread` and `watchdog`.
    jobs: Option<Sender<CheckpointJob>>,
    thread: Option<JoinHandle<()>>,
    /// The watchdog's thread, which ends when the sender is dropped.
    watchdog: Option<(Sender<()>, JoinHandle<()>)>,
    health: SledHealth,
    requested_checkpoints: u64,
    stopping: Arc<AtomicBool>,
}

/// The state that a node starts from.
pub struct LoadedCheckpoint {
    pub kv: Kv,
    /// `None` before the first checkpoint.
    pub point: Option<AppliedPoint>,
}

impl Checkpoints {
    /// Opens the checkpoint in `dir`, or rebuilds it if a usable snapshot is newer. It is verified in the background.
    ///
    /// # Errors
    /// `Fatal` if the disk fails.
    pub fn open(dir: &Path, snapshots: &Snapshots) -> Result<(Self, LoadedCheckpoint)> {
        Self::open_with_timeouts(dir, snapshots, SledTimeouts::default())
    }

    pub fn open_with_timeouts(
        dir: &Path,
        snapshots: &Snapshots,
        timeouts: SledTimeouts,
    ) -> Result<(Self, LoadedCheckpoint)> {
        let health = SledHealth::new();
        let watchdog = spawn_sled_watchdog(dir, &health, timeouts)?;
        let directory = state_directory::open_or_rebuild_sled(dir, snapshots, &health.read_heartbeat)?;
        health.state_size.record_scan(size_file::read_or_estimate(dir, snapshots));
        let stopping = Arc::new(AtomicBool::new(false));
        let reader = directory.reader(&health);
        let point = directory.point.clone();
        let kv = Kv::backed_by_checkpoint(reader.clone(), point.as_ref().map(AppliedPoint::sum).unwrap_or_default());

        let (jobs, receiver) = channel();
        let writer = CheckpointWriter::new(directory, reader, snapshots.clone(), health.clone(), stopping.clone());
        let thread = std::thread::Builder::new()
            .name("checkpoint".to_owned())
            .spawn(move || writer.run(&receiver))
            .map_err(|e| Error::fatal(format!("cannot start the checkpoint thread: {e}")))?;
        let checkpoints = Self {
            jobs: Some(jobs),
            thread: Some(thread),
            watchdog: Some(watchdog),
            health,
            requested_checkpoints: 0,
            stopping,
        };
        Ok((checkpoints, LoadedCheckpoint { kv, point }))
    }

    /// Checkpoints written since opening.
    pub fn written(&self) -> u64 {
        self.health.progress.borrow().written
    }

    /// True while a checkpoint is queued or being written. Changes made meanwhile go into the next one.
    pub fn is_busy(&self) -> bool {
        self.requested_checkpoints > self.written()
    }

    pub fn checkpoint(&mut self, changes: Arc<Overlay>, point: AppliedPoint) {
        self.requested_checkpoints += 1;
        self.send_job(CheckpointJob::Checkpoint(changes, point));
    }

    /// Merges all requested checkpoints into sled, where older versions can read them. No other merge starts during
    /// shutdown.
    pub(crate) fn merge(&self) {
        self.send_job(CheckpointJob::Merge);
    }

    /// Cancels long work: snapshots and merges. Checkpoints are still written to the journal.
    pub(crate) fn begin_stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    /// Drops `changes` on the writer thread, because that is too slow for the thread that applies commands.
    pub fn discard(&self, changes: Arc<Overlay>) {
        self.send_job(CheckpointJob::Discard(changes));
    }

    /// Writes a snapshot of the last requested checkpoint. The next checkpoint waits for it.
    pub fn snapshot(&self) -> oneshot::Receiver<Result<(PathBuf, AppliedPoint)>> {
        self.send_job_with_response(CheckpointJob::Snapshot)
    }

    /// Like [`Checkpoints::snapshot`], for a backup. The file has no name, and two readers because a backup reads it
    /// twice.
    pub(crate) fn export(&self) -> oneshot::Receiver<Result<[SnapshotReader; 2]>> {
        self.send_job_with_response(CheckpointJob::Export)
    }

    /// Copies the pairs to new files and deletes the old ones, which may still hold deleted pairs. Checkpoints continue
    /// meanwhile.
    pub fn rewrite(&self) -> oneshot::Receiver<Result<()>> {
        self.send_job_with_response(CheckpointJob::Rewrite)
    }

    pub(crate) fn state_size(&self) -> &StateSize {
        &self.health.state_size
    }

    /// Replaces the state with a received snapshot, and keeps that snapshot. If the file is damaged or not at the
    /// `expected` point, returns `Refused` and changes nothing.
    pub fn install(&self, file: &Path, expected: Option<LogId>) -> oneshot::Receiver<Result<LoadedCheckpoint>> {
        let file = file.to_path_buf();
        let expected = expected.as_ref().map(WireLogId::from);
        self.send_job_with_response(|respond| CheckpointJob::Install { file, expected, respond })
    }

    /// Drops the state that [`Checkpoints::install`] replaced, and deletes its directory, which is readable until then.
    pub fn retire(&self, before: Kv) {
        self.send_job(CheckpointJob::Retire(Box::new(before)));
    }

    fn send_job_with_response<T>(
        &self,
        job: impl FnOnce(oneshot::Sender<Result<T>>) -> CheckpointJob,
    ) -> oneshot::Receiver<Result<T>> {
        let (respond, response) = oneshot::channel();
        self.send_job(job(respond));
        response
    }

    fn send_job(&self, job: CheckpointJob) {
        if let Some(jobs) = &self.jobs {
            // If the thread has exited, it has already reported why.
            _ = jobs.send(job);
        }
    }

    pub async fn wait_idle(&self) -> Result<()> {
        self.requested_are_written().await
    }

    /// Waits for the checkpoints requested so far. The future does not borrow `self`.
    pub(crate) fn requested_are_written(&self) -> impl Future<Output = Result<()>> + use<> {
        let requested = self.requested_checkpoints;
        let mut progress = self.health.progress.subscribe();
        async move {
            let done = progress.wait_for(|progress| progress.written >= requested || progress.failure.is_some()).await;
            match done.map(|progress| progress.failure.clone()) {
                Ok(None) => Ok(()),
                Ok(Some(why)) => Err(Error::fatal(why)),
                Err(_) => Err(Error::fatal("the checkpoint thread is gone")),
            }
        }
    }

    pub fn health(&self) -> SledHealth {
        self.health.clone()
    }

    /// Writes the queued checkpoints, then stops the thread.
    pub fn close(&mut self) {
        self.begin_stop();
        drop(self.jobs.take());
        if let Some(thread) = self.thread.take() {
            _ = thread.join();
        }
        if let Some((keep_alive, thread)) = self.watchdog.take() {
            drop(keep_alive);
            _ = thread.join();
        }
    }
}

fn spawn_sled_watchdog(
    dir: &Path,
    health: &SledHealth,
    timeouts: SledTimeouts,
) -> Result<(Sender<()>, JoinHandle<()>)> {
    let (keep_alive, closed) = channel();
    let dir = dir.to_path_buf();
    let health = health.clone();
    let thread = std::thread::Builder::new()
        .name("checkpoint watch".to_owned())
        .spawn(move || sled_watchdog::run_sled_watchdog(&dir, &health, timeouts, &closed))
        .map_err(|e| Error::fatal(format!("cannot start the thread that watches checkpoints: {e}")))?;
    Ok((keep_alive, thread))
}

impl Drop for Checkpoints {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_read_that_panics_on_damage_returns_the_damage() {
        let dir = tempfile::tempdir().unwrap();
        let health = SledHealth::new();
        let read = async {
            health.report_damage(&dir.path().join("1"), "a wrong checksum");
            resume_unwind(Box::new(()))
        };
        assert!(health.catch_damage::<()>(read).await.unwrap_err().why().contains("is damaged: a wrong checksum"));
    }
}
