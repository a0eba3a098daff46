//! The only thread that writes to sled and the journal. It runs the jobs of [`Checkpoints`](super::Checkpoints) in
//! order. Between jobs, it verifies the checksum or continues a *rewrite*, which copies all pairs to a new
//! directory to purge deleted data. It also reopens sled whenever sled holds too much memory.

mod merge;

use std::{
    cell::Cell,
    mem,
    ops::ControlFlow,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::Duration,
};

use tokio::sync::oneshot;

use super::{
    AppliedPoint, CheckpointReader, LoadedCheckpoint, SledDirectory, SledHealth, checksum_verifier::CheckpointVerifier,
    leak_guard::LeakGuard, memtable, merge_policy::MergePolicy, reopen, rewrite::CheckpointRewrite, scan::SledPair,
    size_file, sled_directory::APPLIED_POINT_KEY, state_directory,
};
use crate::{
    disk::{
        self,
        kv::{Kv, Overlay},
        quarantine,
        snapshot::{SnapshotReader, Snapshots, verify_snapshot},
    },
    error::{Error, Result},
    fail,
    raft::LogId,
    wire::WireLogId,
};

const DISK_FAILURE_ADVICE: &str =
    "Free up space or repair the disk, then start this node again: acknowledged writes are safe";

const READ_MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[cfg(target_os = "linux")]
const CHECKPOINT_THREAD_NICENESS: i32 = 5;

pub enum CheckpointJob {
    Checkpoint(Arc<Overlay>, AppliedPoint),
    Merge,
    Discard(Arc<Overlay>),
    Snapshot(oneshot::Sender<Result<(PathBuf, AppliedPoint)>>),
    Install { file: PathBuf, expected: Option<WireLogId>, respond: oneshot::Sender<Result<LoadedCheckpoint>> },
    Retire(Box<Kv>),
    Export(oneshot::Sender<Result<[SnapshotReader; 2]>>),
    Rewrite(oneshot::Sender<Result<()>>),
}

pub struct CheckpointWriter {
    current: SledDirectory,
    snapshots: Snapshots,
    health: SledHealth,
    stopping: Arc<AtomicBool>,
    /// `None` once the checksum is verified.
    verifier: Option<CheckpointVerifier>,
    reader: CheckpointReader,
    /// Size of all changes merged since sled was opened.
    changed_bytes: u64,
    merge_policy: MergePolicy,
    rewrite: Option<RunningRewrite>,
}

struct RunningRewrite {
    copier: CheckpointRewrite,
    respond: oneshot::Sender<Result<()>>,
}

impl CheckpointWriter {
    pub fn new(
        current: SledDirectory,
        reader: CheckpointReader,
        snapshots: Snapshots,
        health: SledHealth,
        stopping: Arc<AtomicBool>,
    ) -> Self {
        let merge_policy = MergePolicy::for_pairs(current.point.as_ref().map_or(0, |point| point.pairs));
        health.state_size.record_journal(current.journal.bytes, merge_policy.merge_bytes);
        Self {
            merge_policy,
            current,
            snapshots,
            health,
            stopping,
            verifier: Some(CheckpointVerifier::new()),
            reader,
            changed_bytes: 0,
            rewrite: None,
        }
    }

    pub fn run(mut self, jobs: &Receiver<CheckpointJob>) {
        lower_thread_priority();
        self.health.cpu_wait.measure_this_thread();
        loop {
            let received = jobs.recv_timeout(self.delay_before_background_work());
            // sled sometimes panics instead of returning an error. Uncaught, that would look like a call that hangs.
            let heartbeat = self.health.write_heartbeat.clone();
            let step = || self.run_step(received);
            match heartbeat.watch_call(|| catch_unwind(AssertUnwindSafe(step))) {
                Ok(Ok(ControlFlow::Continue(()))) => continue,
                Ok(Ok(ControlFlow::Break(()))) => return,
                Ok(Err(damage @ Error::Refused(_))) => self.health.report_damage(&self.current.path, damage.why()),
                Ok(Err(e)) => self.health.report_failure(&format!("{}. {DISK_FAILURE_ADVICE}", e.why())),
                Err(_panic) => self.health.report_damage(&self.current.path, "sled panicked"),
            }
            // Only a failure gets here. Closing sled would flush it, which aborts the process if that fails too.
            LeakGuard::leak(self.current.db);
            return;
        }
    }

    fn delay_before_background_work(&self) -> Duration {
        if self.rewrite.is_some() {
            Duration::ZERO
        } else {
            self.verifier.as_ref().map_or(READ_MEMORY_CHECK_INTERVAL, |verifier| verifier.delay)
        }
    }

    /// Runs the received job, or one batch of background work if none has arrived. Breaks once the queue is closed.
    fn run_step(&mut self, received: std::result::Result<CheckpointJob, RecvTimeoutError>) -> Result<ControlFlow<()>> {
        match received {
            Ok(job) => self.run_job(job)?,
            Err(RecvTimeoutError::Timeout) if self.rewrite.is_some() => self.rewrite_next_batch()?,
            Err(RecvTimeoutError::Timeout) => self.verify_next_batch()?,
            Err(RecvTimeoutError::Disconnected) => return Ok(ControlFlow::Break(())),
        }
        self.reopen_if_large_rows_pile_up()?;
        Ok(ControlFlow::Continue(()))
    }

    fn run_job(&mut self, job: CheckpointJob) -> Result<()> {
        match job {
            CheckpointJob::Checkpoint(changes, point) => {
                self.write_checkpoint(&changes, &point)?;
                self.health.state_size.record_checkpoint(changes.growth);
                self.store_state_size();
                self.health.progress.send_modify(|progress| progress.written += 1);
                // A running rewrite must receive the changes too, because it may have copied these keys already.
                self.step_rewrite_or_cancel(|copier, _| copier.apply(&changes));
            }
            CheckpointJob::Merge => self.merge_journal()?,
            CheckpointJob::Discard(changes) => drop(changes),
            CheckpointJob::Snapshot(respond) => {
                let is_harmless = |e: &Error| matches!(e, Error::Unavailable(_));
                send_checkpoint_job_result(respond, self.write_snapshot(), is_harmless)?;
            }
            CheckpointJob::Export(respond) => {
                let exported =
                    self.newest_point().and_then(|point| self.snapshots.clone().write_unnamed(self.all_rows(), &point));
                let is_harmless = |e: &Error| matches!(e, Error::Unavailable(_));
                send_checkpoint_job_result(respond, exported, is_harmless)?;
            }
            CheckpointJob::Rewrite(respond) => {
                quarantine::remove_quarantined_sled_dir(self.current.parent())?;
                match CheckpointRewrite::begin(&self.current, &self.health.write_heartbeat) {
                    Ok(copier) => self.rewrite = Some(RunningRewrite { copier, respond }),
                    Err(e) => _ = respond.send(Err(e)),
                }
            }
            CheckpointJob::Install { file, expected, respond } => {
                self.cancel_rewrite(Error::unavailable("a snapshot is being installed"));
                let result = self.install_snapshot(&file, expected);
                // `Refused` means that the file was bad and nothing has changed.
                let is_harmless = |e: &Error| matches!(e, Error::Refused(_));
                send_checkpoint_job_result(respond, result, is_harmless)?;
            }
            CheckpointJob::Retire(old_state) => {
                // Drop the state first: its last sled handle flushes, and aborts the process if the files are gone.
                drop(old_state);
                state_directory::remove_other_sled_dirs(self.current.parent(), Some(&self.current.path))?;
            }
        }
        Ok(())
    }

    fn write_checkpoint(&mut self, changes: &Overlay, point: &AppliedPoint) -> Result<()> {
        fail::point("checkpoint-before-batch")?;
        if let Some(verifier) = &mut self.verifier {
            for (key, value) in changes.iter() {
                verifier.record_change(&self.current, key, value)?;
                self.health.write_heartbeat.report_progress();
            }
        }
        if self.is_merge_due(changes) {
            self.merge(changes, point)?;
        } else {
            let blocks = Vec::from_iter(memtable::encode_blocks(changes.iter()));
            self.current.append_to_journal(blocks.iter().cloned(), point)?;
            self.current.journal.add_to_memtable(&blocks);
            self.publish_journal();
        }
        fail::point("checkpoint-after-flush")
    }

    fn store_state_size(&self) {
        if let Err(e) = size_file::write(self.current.parent(), self.health.state_size.checkpointed_bytes()) {
            tracing::debug!("the next start has to estimate the size of the state: {e}");
        }
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Tells the readers and the disk space reserve about a changed journal.
    fn publish_journal(&self) {
        self.reader.set_journal(&self.current.journal);
        self.health.state_size.record_journal(self.current.journal.bytes, self.merge_policy.merge_bytes);
    }

    fn newest_point(&self) -> Result<AppliedPoint> {
        self.current.point.clone().ok_or_else(|| Error::unavailable("there is no checkpoint yet"))
    }

    fn write_snapshot(&mut self) -> Result<(PathBuf, AppliedPoint)> {
        // Merge first. An older binary ignores the journal, so it would find sled behind the snapshot and rebuild it.
        if !self.is_stopping() {
            self.merge_journal()?;
        }
        let point = self.newest_point()?;
        let bytes = Cell::new(0);
        let count = |(key, value): &SledPair| bytes.set(bytes.get() + (key.len() + value.len()) as u64);
        let path = self.snapshots.clone().write(self.all_rows().map(|row| row.inspect(count)), &point)?;
        // Writing the snapshot read all pairs and verified their checksum.
        self.set_verified(bytes.get());
        Ok((path, point))
    }

    /// Reads all pairs. This can take long, so it reopens sled as needed, and fails if the node is stopping.
    fn all_rows(&mut self) -> impl Iterator<Item = Result<SledPair>> {
        let mut cursor = APPLIED_POINT_KEY.to_vec(); // It sorts before all pairs.
        let mut batch = Vec::new().into_iter();
        let mut next_row = move || {
            while batch.as_slice().is_empty() {
                self.health.write_heartbeat.report_progress();
                if self.is_stopping() {
                    return Err(Error::unavailable("the node is stopping"));
                }
                self.reopen_if_large_rows_pile_up()?;
                let Some(next) = self.current.read_batch(&mut cursor)? else { return Ok(None) };
                self.health.state_size.record_copied(&next);
                batch = next.into_iter();
            }
            Ok(batch.next())
        };
        std::iter::from_fn(move || next_row().transpose())
    }

    fn verify_next_batch(&mut self) -> Result<()> {
        if let Some(verifier) = &mut self.verifier
            && verifier.verify_batch(&self.current)?
        {
            let bytes = verifier.bytes;
            self.set_verified(bytes);
        }
        Ok(())
    }

    fn set_verified(&mut self, total_pair_bytes: u64) {
        self.health.state_size.record_scan(total_pair_bytes);
        self.store_state_size();
        self.verifier = None;
        self.health.progress.send_modify(|progress| progress.verified = true);
    }

    /// sled's cache counts leaves rather than bytes, so reading large rows can fill the memory.
    fn reopen_if_large_rows_pile_up(&mut self) -> Result<()> {
        if self.current.large_rows.bytes() >= reopen::LARGE_ROWS_BYTES_MAX { self.reopen() } else { Ok(()) }
    }

    /// Switches to a second sled instance on the same files. That is the only way to free the leaves in sled's memory.
    fn reopen(&mut self) -> Result<()> {
        if self.is_stopping() {
            return Ok(());
        }
        self.changed_bytes = 0;
        self.current.large_rows.reset();
        // Opening takes longer the larger the state is, and must not count as a hang.
        match self.health.write_heartbeat.run_unwatched(|| reopen::open_linked_copy(&self.current)) {
            Ok(copy) => self.switch_to(copy)?,
            Err(e) => tracing::warn!("memory grows until the next compaction or restart: {}", e.why()),
        }
        Ok(())
    }

    /// `None` if no rewrite is running or `step` fails. A failure only cancels the rewrite, which nothing uses yet.
    fn step_rewrite_or_cancel<T>(
        &mut self,
        step: impl FnOnce(&mut CheckpointRewrite, &SledDirectory) -> Result<T>,
    ) -> Option<T> {
        let rewrite = self.rewrite.as_mut()?;
        match step(&mut rewrite.copier, &self.current) {
            Ok(result) => Some(result),
            Err(error) => {
                self.cancel_rewrite(error);
                None
            }
        }
    }

    fn cancel_rewrite(&mut self, why: Error) {
        if let Some(RunningRewrite { copier, respond }) = self.rewrite.take() {
            drop(copier);
            _ = respond.send(Err(why));
        }
    }

    fn rewrite_next_batch(&mut self) -> Result<()> {
        let state_size = self.health.state_size.clone();
        let is_complete =
            self.step_rewrite_or_cancel(|copier, current| copier.copy_batch(current, &state_size)) == Some(true);
        if !is_complete {
            return Ok(());
        }
        let Some(RunningRewrite { copier, respond }) = self.rewrite.take() else { return Ok(()) };
        match copier.finish(&self.current) {
            Ok(copy) => {
                self.switch_to(copy)?;
                self.verifier = Some(CheckpointVerifier::new());
                _ = respond.send(Ok(()));
            }
            Err(e) => _ = respond.send(Err(e)),
        }
        Ok(())
    }

    /// Switches to another directory with the same pairs, and deletes the old one.
    fn switch_to(&mut self, copy: SledDirectory) -> Result<()> {
        self.reader.switch_to(&copy);
        let SledDirectory { db: old_db, path: old_path, .. } = mem::replace(&mut self.current, copy);
        drop(old_db);
        self.changed_bytes = 0;
        self.publish_journal();
        state_directory::set_current_sled_dir(self.current.parent(), &self.current)?;
        disk::remove_dir_if_exists(&old_path)
    }

    /// After a crash before `add_received`, the next start uses the old state. After a later crash, it rebuilds the new
    /// state from the snapshot. The old directory stays until [`CheckpointJob::Retire`].
    fn install_snapshot(&mut self, file: &Path, expected: Option<WireLogId>) -> Result<LoadedCheckpoint> {
        let dir = self.current.parent().to_path_buf();
        let added_early = self.replace_snapshots_if_space_is_short(file, expected)?;
        let built = state_directory::build_sled_from_snapshot(
            &dir,
            Some(&self.current.path),
            added_early.as_deref().unwrap_or(file),
            &self.health.write_heartbeat,
        )?;
        let point = built.point.clone().expect("a snapshot has a point");
        if point.applied.map(LogId::from) != expected.map(LogId::from) {
            let path = built.path.clone();
            drop(built);
            disk::remove_dir_if_exists(&path)?;
            return Err(Error::refused("the snapshot's log position differs from the one offered"));
        }
        let snapshot_file = added_early.map_or_else(|| self.snapshots.add_received(file, &point), Ok)?;
        fail::point("install-before-current")?;
        state_directory::set_current_sled_dir(&dir, &built)?;
        fail::point("install-after-current")?;

        self.reader = built.reader(&self.health);
        self.current = built;
        self.changed_bytes = 0;
        self.merge_policy = MergePolicy::for_pairs(point.pairs);
        self.publish_journal();
        let growth_of_new_state = 0;
        self.health.state_size.record_applied(growth_of_new_state);
        self.health.state_size.record_checkpoint(growth_of_new_state);
        let estimated_bytes = snapshot_file.metadata().map_or(0, |file| file.len());
        self.set_verified(estimated_bytes);
        tracing::info!(file = %snapshot_file.display(), "installed a snapshot");
        Ok(LoadedCheckpoint { kv: Kv::backed_by_checkpoint(self.reader.clone(), point.sum()), point: Some(point) })
    }

    /// Frees the space of the old snapshots if the checkpoint to be built from `file` may need it. The received file
    /// takes their place first, so that the node always has a snapshot. Returns its new path in that case.
    fn replace_snapshots_if_space_is_short(&self, file: &Path, expected: Option<WireLogId>) -> Result<Option<PathBuf>> {
        let bytes = file.metadata().map_or(0, |file| file.len());
        if disk::check_free_space(self.snapshots.dir(), state_directory::REBUILD_SPACE_FACTOR * bytes).is_ok() {
            return Ok(None);
        }
        self.health.write_heartbeat.run_unwatched(|| verify_snapshot(file, expected))?;
        let added = self.snapshots.add_received(file, SnapshotReader::open(file)?.point())?;
        self.snapshots.remove_all_but_newest()?;
        Ok(Some(added))
    }
}

/// Lets commits, which should take milliseconds, run ahead of checkpoints, which may take seconds. With three nodes on
/// two cores and 256 proposers on a follower, this cut p99 latency by a quarter and applied 10% more joins. The
/// priority is no lower because `apply` waits for checkpoints that fall far behind.
fn lower_thread_priority() {
    // Other systems would change the priority of the whole process.
    #[cfg(target_os = "linux")]
    if let Err(e) = rustix::process::nice(CHECKPOINT_THREAD_NICENESS) {
        tracing::warn!("checkpoints are written with normal priority, because it could not be lowered: {e}");
    }
}

/// Sends a job's result to its requester. Unless the error is harmless, also returns it, which stops this thread.
fn send_checkpoint_job_result<T>(
    respond: oneshot::Sender<Result<T>>,
    result: Result<T>,
    is_harmless: impl Fn(&Error) -> bool,
) -> Result<()> {
    let outcome = match &result {
        Err(e) if !is_harmless(e) => Err(e.clone()),
        _ => Ok(()),
    };
    // openraft stops listening when it shuts down.
    _ = respond.send(result);
    outcome
}

#[cfg(test)]
mod journal_tests;
#[cfg(test)]
mod tests;
