//! The single thread that writes the log.
//!
//! The thread batches everything that is queued into one group: one write, one sync, then all callbacks in order. The
//! next group collects in the queue during the sync. So a busy log syncs for many callers at once, and an idle one
//! never waits for more.
//!
//! The first error is fatal. It is unknown then what has reached the disk, and `fdatasync` must not be retried, because
//! a second call can succeed without having written anything. So all later jobs get the same error.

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
    time::Instant,
};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    GROUP_BYTES_MAX, Hint, LogFailure, LogJob, Options, SyncedTo,
    mark::Mark,
    record::{self, LogPlace, Record},
    recover::RecoveredLog,
    segment::{self, SegmentHeader},
    state::LogState,
};
use crate::fail;

pub struct Flusher {
    dir: PathBuf,
    options: Options,
    mark: Mark,
    marked: Instant,
    state: LogState,
    header: SegmentHeader,
    file: File,
    /// Position of the next record. Everything before it is synced.
    end: LogPlace,
    /// End of the file. There are zeros between `end` and this.
    file_end: u64,
    hint: Arc<Mutex<Hint>>,
    /// Number of jobs that were taken from the queue.
    jobs: u64,
    buffer: Vec<u8>,
    bytes: Arc<AtomicU64>,
    failure: Arc<watch::Sender<Option<LogFailure>>>,
}

impl Flusher {
    /// Continues after the end of the recovered log. Begins a new segment if the last one cannot be used.
    pub fn new(
        dir: PathBuf,
        options: Options,
        recovered: RecoveredLog,
        hint: Arc<Mutex<Hint>>,
        bytes: Arc<AtomicU64>,
        failure: Arc<watch::Sender<Option<LogFailure>>>,
    ) -> io::Result<Self> {
        let RecoveredLog { mut mark, mut state, open, end } = recovered;
        mark.set(end)?;
        let (header, file, end) = match open {
            Some((header, file)) => (header, file, end),
            None => begin_segment(&dir, &mut mark, &mut state, end)?,
        };
        bytes.store(state.bytes(), Ordering::Relaxed);
        let marked = Instant::now();
        Ok(Self {
            dir,
            options,
            mark,
            marked,
            state,
            header,
            file,
            end,
            file_end: end.offset,
            hint,
            jobs: 0,
            buffer: Vec::new(),
            bytes,
            failure,
        })
    }

    /// Works until the queue is closed and empty.
    pub fn run(mut self, queue: &Receiver<LogJob>) {
        while let Some((mut group, mark_is_due)) = self.next(queue) {
            let failed = self.write(&mut group).err().map(|e| self.fail("written", &e));
            group.into_iter().for_each(|job| job.answer(failed.as_ref()));
            let failed = failed.or_else(|| self.tidy(mark_is_due).err().map(|e| self.fail("kept in order", &e)));
            if let Some(failure) = failed {
                return queue.iter().for_each(|job| job.answer(Some(&failure)));
            }
        }
        if let Err(e) = self.trim() {
            self.fail("closed", &e);
        }
    }

    fn fail(&self, what: &str, error: &io::Error) -> LogFailure {
        let failure = LogFailure::from(format!(
            "the log in {} cannot be {what}: {error}. Make room or repair the disk, then start this node again: what it has \
             acknowledged is kept",
            self.dir.display()
        ));
        tracing::error!("{failure}");
        self.failure.send_replace(Some(LogFailure::clone(&failure)));
        failure
    }

    /// Takes the next group from the queue: up to [`GROUP_BYTES_MAX`]. If nothing comes for [`Options::mark_every`], or
    /// the queue is closed, the group is empty and only the mark is moved. `None` when the queue is closed and the mark
    /// is at the end.
    fn next(&mut self, queue: &Receiver<LogJob>) -> Option<(Vec<LogJob>, bool)> {
        let first = if self.rests() {
            queue.recv().ok()?
        } else {
            match queue.recv_timeout(self.options.mark_every) {
                Ok(job) => job,
                Err(_) => return Some((vec![], true)),
            }
        };
        self.hint.lock().resting = false;
        let mut bytes = first.bytes();
        let mut group = vec![first];
        while bytes < GROUP_BYTES_MAX
            && let Ok(job) = queue.try_recv()
        {
            bytes += job.bytes();
            group.push(job);
        }
        self.jobs += group.len() as u64;
        Some((group, self.marked.elapsed() >= self.options.mark_every))
    }

    /// Marks the thread as idle and returns true if there is nothing to do until a job arrives. The next commit point
    /// then queues a job too, which wakes this thread.
    fn rests(&self) -> bool {
        let mut hint = self.hint.lock();
        hint.resting = hint.point(self.reach()).is_none() && self.mark.at() == self.end;
        hint.resting
    }

    fn reach(&self) -> SyncedTo {
        SyncedTo { next: self.state.span.next, jobs: self.jobs }
    }

    /// Writes and syncs the group, with the newest commit point. A commit point alone is written only when the mark is
    /// moved.
    fn write(&mut self, group: &mut [LogJob]) -> io::Result<()> {
        let alone = group.iter().all(|job| job.records.is_empty());
        if alone && (!group.is_empty() || self.hint.lock().point(self.reach()).is_none()) {
            return Ok(());
        }
        if self.end.offset >= self.options.segment_bytes {
            self.trim()?;
            (self.header, self.file, self.end) = begin_segment(&self.dir, &mut self.mark, &mut self.state, self.end)?;
            self.file_end = self.end.offset;
        }
        self.buffer.clear();
        record::frame_group(&mut self.buffer, self.header.spot(self.end.offset));
        for job in group {
            job.place = LogPlace { offset: self.end.offset + self.buffer.len() as u64, ..self.end };
            job.records.iter().try_for_each(|record| self.add(record))?;
        }
        let committed = self.hint.lock().take(self.reach());
        committed.iter().try_for_each(|record| self.add(record))?;
        fail::point("log-before-write")?;
        self.file.write_all_at(&self.buffer, self.end.offset)?;
        fail::point("log-after-write")?;
        (self.options.sync)(&self.file)?;
        fail::point("log-after-sync")?;
        self.end.offset += self.buffer.len() as u64;
        self.file_end = self.file_end.max(self.end.offset);
        Ok(())
    }

    fn add(&mut self, record: &Record<'_>) -> io::Result<()> {
        self.state.apply(record)?;
        record.frame(&mut self.buffer, self.header.spot(self.end.offset));
        Ok(())
    }

    /// Preallocates zeros after the end once half of them are used up. The sync of the next group covers them.
    fn write_ahead(&mut self) -> io::Result<()> {
        let ahead = self.options.ahead_bytes;
        if self.file_end - self.end.offset < ahead.div_ceil(2) {
            let zeros = vec![0; (self.end.offset + ahead - self.file_end) as usize];
            self.file.write_all_at(&zeros, self.file_end)?;
            self.file_end += zeros.len() as u64;
        }
        Ok(())
    }

    /// Truncates the zeros after the last record.
    fn trim(&mut self) -> io::Result<()> {
        if self.file_end > self.end.offset {
            self.file.set_len(self.end.offset)?;
            self.file.sync_all()?;
            self.file_end = self.end.offset;
        }
        Ok(())
    }

    /// Does the work that can wait until the group's jobs have completed: removes obsolete files, preallocates zeros
    /// for the next groups, and moves the mark.
    fn tidy(&mut self, mark_is_due: bool) -> io::Result<()> {
        let mut removed = false;
        while let Some(segment) = self.state.take_unneeded() {
            fs::remove_file(segment::path(&self.dir, segment.number))?;
            removed = true;
        }
        if removed {
            segment::sync_dir(&self.dir)?;
        }
        self.write_ahead()?;
        if mark_is_due {
            self.mark.set(self.end)?;
            self.marked = Instant::now();
        }
        if let Some(segment) = self.state.segments.back_mut() {
            segment.bytes = self.end.offset;
        }
        self.bytes.store(self.state.bytes(), Ordering::Relaxed);
        Ok(())
    }
}

/// Reports a panic as a fatal failure. Pending jobs fail when they are dropped.
impl Drop for Flusher {
    fn drop(&mut self) {
        if thread::panicking() {
            self.failure.send_replace(Some(Arc::from("the thread that writes the log has panicked")));
        }
    }
}

/// Makes a new segment after the one that ends at `end`, which is synced. The mark first moves to the end of the old
/// segment, and then into the new one before its first group is written. So neither can go missing unnoticed.
fn begin_segment(
    dir: &Path,
    mark: &mut Mark,
    state: &mut LogState,
    end: LogPlace,
) -> io::Result<(SegmentHeader, File, LogPlace)> {
    mark.set(end)?;
    if let Some(old) = state.segments.back_mut() {
        old.bytes = end.offset;
    }
    let header = SegmentHeader::after(end, state.span);
    let (file, offset) = segment::create(dir, &header, &state.carry)?;
    state.begin(header.number);
    let end = LogPlace { segment: header.number, offset };
    mark.set(end)?;
    Ok((header, file, end))
}
