//! Checkpoints: the applied state in sled. A checkpoint is derived data and can always be rebuilt.
//!
//! ```text
//! state/CURRENT      the number of the current directory, or "rebuilding"
//! state/7/           sled: all pairs of one point of the log, and that point
//! state/7/journal    the changes of the checkpoints since that point
//! state/size         the bytes of all pairs, as an estimate for the next start
//! state/unusable     the number of a directory that was found damaged
//! state/aside/       the last damaged directory, kept for examination while the disk has space
//! state/scratch      written briefly, to probe whether the disk responds
//! ```
//!
//! The log and the snapshot files are the primary data. The checkpoint saves a start from applying all of the log
//! again, and saves memory.
//!
//! sled writes a whole leaf for each change. Two things keep that cheap when changes are scattered over a large state. Most
//! checkpoints only append to the `journal`, and are merged into sled together later (`merge_policy`). And leaves with long values
//! are kept small (`leaf_split`). Invariants:
//! - sled and the journal together hold the state at one point of the log between two checkpoints. One thread writes to them, and
//!   does one thing at a time: it writes a checkpoint, writes a snapshot of the present one (the next checkpoint waits), or
//!   installs a received snapshot.
//! - A checkpoint is atomic: a start finds all of its changes and its point, or none of them.
//! - sled alone is an older checkpoint, or has no point during a merge. So a version without a journal never misreads it.
//! - No guarantee depends on sled. A start uses the checkpoint at once and verifies it in the background. Damage that
//!   is found at any time ends the node with a clear message, and the next start rebuilds the checkpoint by itself.
//! - An installed snapshot goes to a new directory, which takes effect as soon as `CURRENT` names it. The old one is
//!   deleted when it has no readers any more. The same holds when sled is reopened to free memory (`reopen`), and when
//!   its files are rewritten without deleted pairs (`rewrite`).
//!
//! # Workarounds for sled
//!
//! sled is pinned to one version. After an update, check this table against its source. A workaround can be removed
//! once sled has the change in the last column. The journal is not listed, because any tree that rewrites whole leaves needs one.
//!
//! | module | sled | moim | upstream change that would end this |
//! | --- | --- | --- | --- |
//! | `leaf_repair` | overwrites the last byte of a leaf that compresses to exactly 65,529 bytes | **searches sled's files for such leaves** after each flush, and writes them again with another size | `<` instead of `<=` at the 16-bit bound of `overhead_for_size` |
//! | `exec_filter` | runs the `sync` command twice when it opens, which waits for every disk of the machine | opens it on a thread whose seccomp filter forbids exec | both calls are removed |
//! | `sled_directory` | never syncs its `durability_cookie` file, so without that command a power cut can leave it empty | syncs the file in `open_sled_files` | the file is synced when it is created |
//! | `sled_directory` | flushes whenever a handle is dropped, if its flush thread is disabled | enables the thread, with an interval that never elapses | a mode with explicit flushes only |
//! | `sled_watchdog`, `thread_scheduling_delay` | searches damaged files forever for a missing leaf, while holding locks | marks the checkpoint as damaged, and exits the process | bounded retry loops that return an error, above all in `page_in` |
//! | `leak_guard` | flushes when it closes. That hangs after a failed flush, and aborts the process if it fails itself | closes it only after a successful flush, and leaks the handle otherwise | closing neither flushes nor aborts |
//! | `leaf_split` | splits a leaf only by its number of keys, so long values make leaves of megabytes | **inserts filler keys** to force a split, and removes them before the flush | `split_if_full` also splits by bytes |
//! | `reopen`, `bulk_load` | never evicts a leaf that it has written | reopens it to free the memory, on hard links if there are readers | a flush clears `max_unflushed_epoch` |
//! | `large_rows` | caches 512 leaves whatever their size | counts the large rows that were read, and reopens it | a cache that keeps to its limit in bytes |
//! | `scan` | reports reads to its cache in groups of 32 per handle, so a scan's last leaves are never evicted | looks up some of the scan's keys through a long-lived handle | a dropped handle reports its remaining reads |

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

/// A point of the log at which a checkpoint or snapshot was taken, and the checksum of its pairs. The value is stored,
/// so fields may only be added at the end.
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

/// Progress of the checkpoints since the start.
#[derive(Clone, Debug, Default)]
struct CheckpointProgress {
    written: u64,
    /// The first failure, which is fatal for the node.
    failure: Option<String>,
    /// True once all pairs were read back and match the checksum, whether they were found at the start or built since.
    verified: bool,
}

/// Health of sled's files. Every user of the files watches it and reports to it.
#[derive(Clone, Debug)]
pub struct SledHealth {
    progress: Arc<watch::Sender<CheckpointProgress>>,
    read_heartbeat: SledCallHeartbeat,
    write_heartbeat: SledCallHeartbeat,
    /// Time that the writing thread has waited for a processor.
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

    /// Waits for the first failure, which is fatal for the node. If sled hangs, the watchdog exits the process and this
    /// does not return.
    pub async fn failure(&self) -> String {
        let mut progress = self.progress.subscribe();
        let failed = progress.wait_for(|progress| progress.failure.is_some()).await;
        failed.ok().and_then(|progress| progress.failure.clone()).unwrap_or_default()
    }

    /// The first failure, if there was one.
    pub fn failed(&self) -> Option<String> {
        self.progress.borrow().failure.clone()
    }

    /// Runs `work`, which reads the checkpoint. A read of damaged files panics, and this returns the damage as an error instead.
    pub(crate) async fn catch_damage<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(|panic| match self.failed() {
            Some(why) => Err(Error::fatal(why)),
            None => resume_unwind(panic),
        })
    }

    /// True if all pairs that were found at the start were read back and match the checksum.
    pub fn is_verified(&self) -> bool {
        self.progress.borrow().verified
    }

    pub(crate) fn report_failure(&self, why: &str) {
        self.progress.send_if_modified(|progress| {
            let first = progress.failure.is_none();
            if first {
                tracing::error!("{why}");
                progress.failure = Some(why.to_owned());
            }
            first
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

/// Handle on the thread that writes to sled.
pub struct Checkpoints {
    jobs: Option<Sender<CheckpointJob>>,
    thread: Option<JoinHandle<()>>,
    watchdog: Option<(Sender<()>, JoinHandle<()>)>,
    health: SledHealth,
    requested: u64,
    stopping: Arc<AtomicBool>,
}

/// State from which a start continues.
pub struct LoadedCheckpoint {
    pub kv: Kv,
    /// `None` before the first checkpoint.
    pub point: Option<AppliedPoint>,
}

impl Checkpoints {
    /// Opens the checkpoint below `dir`, or the newest usable snapshot if that is newer; it is built into a checkpoint
    /// first. The pairs are not read here: a background task verifies their checksum.
    ///
    /// # Errors
    /// `Fatal` when the disk fails.
    pub fn open(dir: &Path, snapshots: &Snapshots) -> Result<(Self, LoadedCheckpoint)> {
        Self::open_with_timeouts(dir, snapshots, SledTimeouts::default())
    }

    /// Like [`Checkpoints::open`], with these timeouts for sled.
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
        let checkpoints =
            Self { jobs: Some(jobs), thread: Some(thread), watchdog: Some(watchdog), health, requested: 0, stopping };
        Ok((checkpoints, LoadedCheckpoint { kv, point }))
    }

    /// Number of checkpoints that were written since the start.
    pub fn written(&self) -> u64 {
        self.health.progress.borrow().written
    }

    /// True while a checkpoint is waiting or being written. Changes that are made meanwhile go into the next one.
    pub fn is_busy(&self) -> bool {
        self.requested > self.written()
    }

    /// Queues a checkpoint of these changes.
    pub fn checkpoint(&mut self, changes: Arc<Overlay>, point: AppliedPoint) {
        self.requested += 1;
        self.send_job(CheckpointJob::Checkpoint(changes, point));
    }

    /// Merges the checkpoints that were requested so far into sled, where earlier versions find them too. This is the only merge that
    /// also begins during a stop.
    pub(crate) fn merge(&self) {
        self.send_job(CheckpointJob::Merge);
    }

    /// Cancels long work: snapshots and merges. Checkpoints are still written to the journal.
    pub(crate) fn begin_stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    /// Drops changes on the writer thread, because that takes time and the thread is off the critical path.
    pub fn discard(&self, changes: Arc<Overlay>) {
        self.send_job(CheckpointJob::Discard(changes));
    }

    /// Writes a snapshot of the checkpoint that was requested last. The next checkpoint waits until it is complete.
    pub fn snapshot(&self) -> oneshot::Receiver<Result<(PathBuf, AppliedPoint)>> {
        self.send_job_with_response(CheckpointJob::Snapshot)
    }

    /// Like [`Checkpoints::snapshot`], for a backup: see [`Snapshots::write_unnamed`].
    pub(crate) fn export(&self) -> oneshot::Receiver<Result<[SnapshotReader; 2]>> {
        self.send_job_with_response(CheckpointJob::Export)
    }

    /// Copies the pairs to new files and deletes the old ones, which may hold deleted pairs. Checkpoints continue.
    pub fn rewrite(&self) -> oneshot::Receiver<Result<()>> {
        self.send_job_with_response(CheckpointJob::Rewrite)
    }

    pub(crate) fn state_size(&self) -> &StateSize {
        &self.health.state_size
    }

    /// Replaces the state by a received snapshot, which becomes one of the node's own. `Refused` when the file is
    /// damaged or of another point than `expected`; nothing has changed then.
    pub fn install(&self, file: &Path, expected: Option<LogId>) -> oneshot::Receiver<Result<LoadedCheckpoint>> {
        let file = file.to_path_buf();
        let expected = expected.as_ref().map(WireLogId::from);
        self.send_job_with_response(|respond| CheckpointJob::Install { file, expected, respond })
    }

    /// Drops the view that an installation has replaced, and deletes its directory. The old pairs can be read until
    /// then.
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
            // If the thread is gone, it has reported the reason.
            _ = jobs.send(job);
        }
    }

    /// Waits until no checkpoint is waiting or being written.
    pub async fn wait_idle(&self) -> Result<()> {
        self.requested_are_written().await
    }

    /// Waits for the checkpoints that were requested so far.
    pub(crate) fn requested_are_written(&self) -> impl Future<Output = Result<()>> + use<> {
        let requested = self.requested;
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

    /// Writes the checkpoints that are waiting, then ends the thread.
    pub fn close(&mut self) {
        self.begin_stop();
        self.jobs = None;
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
