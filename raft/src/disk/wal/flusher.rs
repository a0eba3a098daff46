//! The single thread that writes the log, as a series of files called *segments*. It also moves the *mark*, a file that
//! records how far the log is synced, and writes the *commit point*, a hint of how far it is committed.
//!
//! The thread batches all queued jobs into a *group*: one write, one sync, then all callbacks in order. The next group
//! accumulates during the sync, so a busy log syncs for many callers at once, while an idle one never waits for more.
//!
//! The first error is fatal, and all later jobs fail with it. What reached the disk is then unknown, and a retried
//! `fdatasync` can succeed without having written anything.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::Receiver,
    },
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    GROUP_BYTES_MAX, LogFailure, PendingCommitPoint, SyncTimer, WalJob, WalOptions, WalWriteProgress,
    log_summary::WalState,
    record::{self, WalPosition, WalRecord},
    recovery::RecoveredLog,
    segment::{self, SegmentHeader},
    sync_mark::WalSyncMark,
};
use crate::fail;

/// The mark waits at least this many sync durations between moves, or syncing it would double a slow disk's latency.
const SYNCS_PER_MARK_MIN: u32 = 10;

enum Work {
    Group {
        jobs: Vec<WalJob>,
        is_mark_due: bool,
    },
    /// No job has arrived for a whole mark interval, but the mark lags behind or a commit point waits to be written.
    CatchUp,
}

pub struct WalFlusher {
    pub timer: Arc<SyncTimer>,
    dir: PathBuf,
    options: WalOptions,
    mark: WalSyncMark,
    marked_at: Instant,
    state: WalState,
    header: SegmentHeader,
    file: File,
    /// Position of the next record. Everything before it is synced.
    end: WalPosition,
    /// The file is zeroed from `end` up to this length.
    file_len: u64,
    commit_point: Arc<Mutex<PendingCommitPoint>>,
    taken_jobs: u64,
    buffer: Vec<u8>,
    total_file_bytes: Arc<AtomicU64>,
    failure: Arc<watch::Sender<Option<LogFailure>>>,
}

impl WalFlusher {
    /// Continues from the end of the recovered log, in a new segment if the last one cannot be appended to.
    pub fn new(
        dir: PathBuf,
        options: WalOptions,
        recovered: RecoveredLog,
        commit_point: Arc<Mutex<PendingCommitPoint>>,
        total_file_bytes: Arc<AtomicU64>,
        failure: Arc<watch::Sender<Option<LogFailure>>>,
    ) -> io::Result<Self> {
        let RecoveredLog { mut mark, mut state, open_segment, end } = recovered;
        mark.set(end)?;
        let (header, file, end) = match open_segment {
            Some((header, file)) => (header, file, end),
            None => start_next_wal_segment(&dir, &mut mark, &mut state, end)?,
        };
        total_file_bytes.store(state.total_file_bytes(), Ordering::Relaxed);
        Ok(Self {
            timer: Arc::default(),
            dir,
            options,
            mark,
            marked_at: Instant::now(),
            state,
            header,
            file,
            end,
            file_len: end.offset,
            commit_point,
            taken_jobs: 0,
            buffer: Vec::new(),
            total_file_bytes,
            failure,
        })
    }

    /// Runs until the queue is closed and empty.
    pub fn run(mut self, queue: &Receiver<WalJob>) {
        while let Some(work) = self.wait_for_work(queue) {
            let outcome = match work {
                Work::Group { jobs, is_mark_due } => self.flush(jobs, is_mark_due),
                Work::CatchUp => {
                    let is_mark_due = true;
                    self.flush(Vec::new(), is_mark_due)
                }
            };
            if let Err(failure) = outcome {
                for later_job in queue {
                    later_job.complete(Some(&failure));
                }
                return;
            }
        }
        if let Err(e) = self.trim_preallocated() {
            self.record_failure("closed", &e);
        }
    }

    fn flush(&mut self, mut group: Vec<WalJob>, is_mark_due: bool) -> Result<(), LogFailure> {
        let timer = Arc::clone(&self.timer);
        let written = timer.watch(|| self.write_group(&mut group)).map_err(|e| self.record_failure("written", &e));
        group.into_iter().for_each(|job| job.complete(written.as_ref().err()));
        written?;
        timer.watch(|| self.run_housekeeping(is_mark_due)).map_err(|e| self.record_failure("kept in order", &e))
    }

    fn record_failure(&self, participle: &str, error: &io::Error) -> LogFailure {
        let failure = LogFailure::from(format!(
            "the log in {} cannot be {participle}: {error}. Free up space or repair the disk, then start this node \
             again: acknowledged writes are safe",
            self.dir.display()
        ));
        tracing::error!("{failure}");
        self.failure.send_replace(Some(LogFailure::clone(&failure)));
        failure
    }

    /// Takes up to [`GROUP_BYTES_MAX`] of jobs from the queue. Returns `None` once it is closed and no work is left.
    fn wait_for_work(&mut self, queue: &Receiver<WalJob>) -> Option<Work> {
        let first = if self.try_go_idle() {
            queue.recv().ok()?
        } else {
            // A closed queue ends this wait too, so the flusher catches up before it stops.
            let Ok(job) = queue.recv_timeout(self.mark_interval()) else { return Some(Work::CatchUp) };
            job
        };
        self.commit_point.lock().flusher_idle = false;
        let mut bytes = first.bytes();
        let mut group = vec![first];
        while bytes < GROUP_BYTES_MAX
            && let Ok(job) = queue.try_recv()
        {
            bytes += job.bytes();
            group.push(job);
        }
        self.taken_jobs += group.len() as u64;
        Some(Work::Group { jobs: group, is_mark_due: self.marked_at.elapsed() >= self.mark_interval() })
    }

    fn mark_interval(&self) -> Duration {
        self.options.mark_every.max(self.timer.last_sync() * SYNCS_PER_MARK_MIN)
    }

    /// Returns true if no work is left until a job arrives. It then sets `flusher_idle`, so that whoever queues the
    /// next commit point wakes this thread.
    fn try_go_idle(&self) -> bool {
        let mut commit_point = self.commit_point.lock();
        let is_mark_at_end = self.mark.position() == self.end;
        commit_point.flusher_idle = is_mark_at_end && !commit_point.is_writable(self.progress());
        commit_point.flusher_idle
    }

    fn progress(&self) -> WalWriteProgress {
        WalWriteProgress { next_index: self.state.span.next, jobs: self.taken_jobs }
    }

    /// Writes and syncs the group's records, followed by the newest commit point. Without records, a commit point is
    /// only worth a sync of its own during a [`Work::CatchUp`].
    fn write_group(&mut self, group: &mut [WalJob]) -> io::Result<()> {
        if group.iter().any(|job| job.starts_segment) {
            self.start_segment()?;
        }
        let has_records = group.iter().any(|job| !job.records.is_empty());
        let is_catch_up = group.is_empty();
        let writes_commit_point_alone = is_catch_up && self.commit_point.lock().is_writable(self.progress());
        if !has_records && !writes_commit_point_alone {
            return if group.iter().any(|job| job.forces_sync) { self.sync() } else { Ok(()) };
        }
        if self.end.offset >= self.options.segment_bytes {
            self.start_segment()?;
        }

        self.buffer.clear();
        record::frame_group(&mut self.buffer, self.header.salted_offset(self.end.offset));
        for job in group {
            job.position = WalPosition { offset: self.end.offset + self.buffer.len() as u64, ..self.end };
            job.records.iter().try_for_each(|record| self.apply_and_buffer(record))?;
        }
        let committed = self.commit_point.lock().take_writable(self.progress());
        if let Some(record) = &committed {
            self.apply_and_buffer(record)?;
        }

        fail::point("log-before-write")?;
        self.file.write_all_at(&self.buffer, self.end.offset)?;
        fail::point("log-after-write")?;
        self.sync()?;
        fail::point("log-after-sync")?;
        self.end.offset += self.buffer.len() as u64;
        self.file_len = self.file_len.max(self.end.offset);
        Ok(())
    }

    fn start_segment(&mut self) -> io::Result<()> {
        self.trim_preallocated()?;
        (self.header, self.file, self.end) =
            start_next_wal_segment(&self.dir, &mut self.mark, &mut self.state, self.end)?;
        self.file_len = self.end.offset;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.timer.time_sync(|| (self.options.sync)(&self.file))
    }

    fn apply_and_buffer(&mut self, record: &WalRecord<'_>) -> io::Result<()> {
        self.state.apply(record)?;
        let buffer_start = self.header.salted_offset(self.end.offset);
        record.frame(&mut self.buffer, buffer_start);
        Ok(())
    }

    /// Tops up the preallocated zeros once half are used. The next group's sync covers them.
    fn preallocate(&mut self) -> io::Result<()> {
        let zeros_left = self.file_len - self.end.offset;
        let zeros_wanted = self.options.ahead_bytes;
        if zeros_left < zeros_wanted.div_ceil(2) {
            let zeros = vec![0; (zeros_wanted - zeros_left) as usize];
            self.file.write_all_at(&zeros, self.file_len)?;
            self.file_len += zeros.len() as u64;
        }
        Ok(())
    }

    fn trim_preallocated(&mut self) -> io::Result<()> {
        if self.file_len > self.end.offset {
            self.file.set_len(self.end.offset)?;
            self.file.sync_all()?;
            self.file_len = self.end.offset;
        }
        Ok(())
    }

    /// Does what can wait until the group has completed: removes obsolete files, preallocates, and moves the mark.
    fn run_housekeeping(&mut self, is_mark_due: bool) -> io::Result<()> {
        let mut removed = false;
        while let Some(segment) = self.state.pop_obsolete_segment() {
            fs::remove_file(segment::segment_path(&self.dir, segment.number))?;
            removed = true;
        }
        if removed {
            segment::sync_dir(&self.dir)?;
        }
        self.preallocate()?;
        if is_mark_due {
            self.mark.set(self.end)?;
            self.marked_at = Instant::now();
        }
        if let Some(segment) = self.state.segments.back_mut() {
            segment.bytes = self.end.offset;
        }
        self.total_file_bytes.store(self.state.total_file_bytes(), Ordering::Relaxed);
        Ok(())
    }
}

/// Reports a panic as a fatal failure. Pending jobs fail when they are dropped.
impl Drop for WalFlusher {
    fn drop(&mut self) {
        if thread::panicking() {
            self.failure.send_replace(Some(Arc::from("the thread that writes the log has panicked")));
        }
    }
}

/// Creates the segment after the one that ends at `end`, which must be synced. The mark moves to the end of the old
/// segment and then into the new one, so that neither can go missing unnoticed.
fn start_next_wal_segment(
    dir: &Path,
    mark: &mut WalSyncMark,
    state: &mut WalState,
    end: WalPosition,
) -> io::Result<(SegmentHeader, File, WalPosition)> {
    mark.set(end)?;
    if let Some(old) = state.segments.back_mut() {
        old.bytes = end.offset;
    }
    let header = SegmentHeader::for_next_segment(end, state.span);
    let (file, offset) = segment::create_segment(dir, &header, &state.latest)?;
    state.begin_segment(header.number);
    let end = WalPosition { segment: header.number, offset };
    mark.set(end)?;
    Ok((header, file, end))
}
