//! The single thread that writes to sled.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, RecvTimeoutError},
    },
};

use tokio::sync::oneshot;

use super::{
    Directory, Found, Point, SledHealth, Stored,
    directory::{self, BATCH_PAIRS, POINT},
    verify::Verify,
};
use crate::{
    codec::{self, Kind},
    disk::{
        kv::{Kv, Overlay},
        snapshot::Snapshots,
    },
    error::{Error, Result},
    fail,
    raft::LogId,
    wire::WireLogId,
};

/// Advice for a disk that failed.
const FAILED: &str = "Make room or repair the disk, then start this node again: what it has acknowledged is kept";

/// Nice value of this thread: the higher, the lower its priority.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 5;

/// A request to the thread. Requests are executed in order.
pub enum CheckpointJob {
    Checkpoint(Arc<Overlay>, Point),
    Discard(Arc<Overlay>),
    Snapshot(oneshot::Sender<Result<(PathBuf, Point)>>),
    Install { file: PathBuf, expected: Option<WireLogId>, tell: oneshot::Sender<Result<Found>> },
    Retire(Box<Kv>),
}

pub struct CheckpointWriter {
    on: Directory,
    snapshots: Snapshots,
    health: SledHealth,
    stopping: Arc<AtomicBool>,
    /// `None` once all pairs were read and match the checksum.
    verify: Option<Verify>,
}

impl CheckpointWriter {
    pub fn new(on: Directory, snapshots: Snapshots, health: SledHealth, stopping: Arc<AtomicBool>) -> Self {
        Self { on, snapshots, health, stopping, verify: Some(Verify::new()) }
    }

    pub fn run(mut self, jobs: &Receiver<CheckpointJob>) {
        give_way();
        self.health.cpu_wait.measure_this_thread();
        loop {
            let job = match &self.verify {
                Some(verify) => jobs.recv_timeout(verify.pause),
                None => jobs.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            // sled panics in some cases where it could return an error. Such a checkpoint would otherwise seem to run
            // forever.
            let pulse = self.health.writing.clone();
            let work = || match job {
                Ok(job) => self.carry_out(job).map(|()| true),
                Err(RecvTimeoutError::Timeout) => self.verify_more().map(|()| true),
                Err(RecvTimeoutError::Disconnected) => Ok(false),
            };
            let done = pulse.within(|| catch_unwind(AssertUnwindSafe(work)));
            match done {
                Ok(Ok(true)) => {}
                Ok(Ok(false)) => return,
                Ok(Err(e @ Error::Refused(_))) => break self.health.damaged(&self.on.path, e.why()),
                Ok(Err(e)) => break self.health.fail(&format!("{}. {FAILED}", e.why())),
                Err(_) => break self.health.damaged(&self.on.path, "sled panicked"),
            }
        }
        // The last handle to be dropped flushes what remains of a failed checkpoint, and aborts the process if it
        // cannot.
        std::mem::forget(self.on.db);
    }

    fn carry_out(&mut self, job: CheckpointJob) -> Result<()> {
        match job {
            CheckpointJob::Checkpoint(changes, point) => {
                self.checkpoint(&changes, point)?;
                self.health.progress.send_modify(|progress| progress.written += 1);
            }
            CheckpointJob::Discard(changes) => drop(changes),
            CheckpointJob::Snapshot(tell) => answer(tell, self.snapshot(), |e| matches!(e, Error::Unavailable(_)))?,
            CheckpointJob::Install { file, expected, tell } => {
                let done = self.install(&file, expected);
                // `Refused` means that the file was at fault and nothing has changed.
                answer(tell, done, |e| matches!(e, Error::Refused(_)))?;
            }
            CheckpointJob::Retire(before) => {
                // Dropped before the files are deleted: the last handle flushes, and aborts the process if its files
                // are gone.
                drop(before);
                directory::sweep(&self.dir(), Some(&self.on.path))?;
            }
        }
        Ok(())
    }

    /// Writes a checkpoint in several batches, so that readers never wait for all of them. It is atomic because sled
    /// writes them in one flush. The first batch also removes the point, and the last one writes it back, so half a
    /// checkpoint is never taken for a whole one. Keys are removed one by one, because a batch would leave empty leaves
    /// behind forever.
    fn checkpoint(&mut self, changes: &Overlay, point: Point) -> Result<()> {
        fail::point("checkpoint-before-batch")?;
        let mut batch = sled::Batch::default();
        batch.remove(POINT);
        for (nth, (key, value)) in changes.iter().enumerate() {
            if let Some(verify) = &mut self.verify {
                verify.note(&self.on, key, value)?;
            }
            match value {
                Some(value) => batch.insert(key, value),
                None => self.on.remove(key)?,
            }
            if nth % BATCH_PAIRS == BATCH_PAIRS - 1 {
                self.on.apply(std::mem::take(&mut batch))?;
                self.health.writing.step();
            }
        }
        batch.insert(POINT, codec::encode(Kind::Meta, &point)?);
        self.on.apply(batch)?;
        self.on.flush()?;
        fail::point("checkpoint-after-flush")?;
        self.on.point = Some(point);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<(PathBuf, Point)> {
        let point = self.on.point.clone().ok_or_else(|| Error::unavailable("there is no checkpoint yet"))?;
        let path = self.snapshots.write(self.read(self.on.rows()), &point)?;
        // Writing the snapshot has read all pairs, and they match the checksum.
        self.verified();
        Ok((path, point))
    }

    /// Converts rows into results. There may be very many rows, so this is cancelled when the node is stopping.
    fn read(&self, rows: directory::SledRows) -> impl Iterator<Item = Result<(Stored, Stored)>> {
        rows.map(|row| {
            self.health.writing.step();
            match self.stopping.load(Ordering::Relaxed) {
                true => Err(Error::unavailable("the node is stopping")),
                false => row.map_err(|e| Error::refused(directory::reason(&e))),
            }
        })
    }

    fn verify_more(&mut self) -> Result<()> {
        if let Some(verify) = &mut self.verify
            && verify.step(&self.on)?
        {
            self.verified();
        }
        Ok(())
    }

    fn verified(&mut self) {
        self.verify = None;
        self.health.progress.send_modify(|progress| progress.verified = true);
    }

    fn dir(&self) -> PathBuf {
        self.on.path.parent().expect("made below a folder").to_path_buf()
    }

    /// Installs a snapshot. A start can continue from the folder after each step: with the old state before
    /// `add_received`, and once the file has its final name, by building the new state again. The old directory stays
    /// until it is retired.
    fn install(&mut self, file: &Path, expected: Option<WireLogId>) -> Result<Found> {
        let dir = self.dir();
        let built = directory::build(&dir, Some(&self.on.path), file, &self.health.writing)?;
        let point = built.point.clone().expect("a built one has its point");
        if point.applied.map(LogId::from) != expected.map(LogId::from) {
            let path = built.path.clone();
            drop(built);
            directory::remove(&path)?;
            return Err(Error::refused("the snapshot is of another point than its offer said"));
        }
        let kept = self.snapshots.adopt(file, &point)?;
        fail::point("install-before-current")?;
        directory::adopt(&dir, &built)?;
        fail::point("install-after-current")?;
        self.on = built;
        self.verified();
        tracing::info!(file = %kept.display(), "installed a snapshot");
        Ok(Found { kv: Kv::on(self.on.reader(&self.health), point.sum()), point: Some(point) })
    }
}

/// Lowers the priority of this thread. A checkpoint may take seconds, but a commit should take milliseconds. The p99
/// latency of three nodes on two cores, with 256 proposers on a follower, fell by a quarter, and 10 % more joins were
/// applied. The priority is not lower still, because apply waits for checkpoints that are far behind.
fn give_way() {
    // Other systems would change the priority of the whole process.
    #[cfg(target_os = "linux")]
    if let Err(e) = rustix::process::nice(NICENESS) {
        tracing::warn!("checkpoints are written with normal priority, because it could not be lowered: {e}");
    }
}

/// Responds to a request, and returns the error if it is one that ends the thread. The requester gets the error too,
/// and may end the node first.
fn answer<T>(tell: oneshot::Sender<Result<T>>, done: Result<T>, harmless: impl Fn(&Error) -> bool) -> Result<()> {
    let fatal = done.as_ref().err().filter(|e| !harmless(e)).cloned();
    // openraft does not wait any more while it is being stopped.
    _ = tell.send(done);
    fatal.map_or(Ok(()), Err)
}
