//! A write-ahead log: an ordered stream of records in numbered files, synced in groups by one thread (group commit).
//!
//! Every guarantee depends on this log, because it holds Raft's entries and vote. It is therefore kept small, and
//! refuses to open rather than guess. Its files are called *segments*, and a *job* is a list of records to write. The
//! thread, called the *flusher*, takes the queued jobs as one *group*, which shares a write and a sync.
//!
//! # Invariants
//!
//! * Jobs complete in submission order, and succeed only after everything up to them is synced.
//! * A *commit point* records how far the log is committed. It is a hint that nobody waits for, and is written after
//!   the entries that it covers, with the next group or when the mark (see below) moves.
//! * The first failed write or sync is fatal, and fails that job and all later ones. Nothing is retried.
//! * A segment is synced before the next one is created. The directory is synced when a file is created or removed.
//! * The last segment may end with zeros ([`WalOptions::ahead_bytes`]), which are never a valid record. Older segments,
//!   and the last one of a closed log, end with their last record.
//! * Each segment starts with the current vote, purge, commit point and index range, so that a file can be removed once
//!   its entries are purged, and a missing file is noticed.
//!
//! # Damage found on opening
//!
//! A crash may damage the unsynced end of the log. Any other damage makes the log refuse to open, with a one-line
//! reason. Three things tell the two cases apart:
//!
//! 1. Each group starts with an empty record, written only after the previous group was synced. Damaged bytes before
//!    such a record were therefore once synced.
//! 2. Each segment records the length of the previous one.
//! 3. The *mark*, a separate file, records how far the log was synced. It advances on opening, with each new segment,
//!    in [`Wal::close`], and within [`WalOptions::mark_every`] of a write. A log that ends before the mark, or has lost
//!    its last segment, refuses to open.
//!
//! If the process exits without [`Wal::close`], two kinds of damage after the mark go *undetected*. They affect at most
//! the last [`WalOptions::mark_every`] (one second) of writes, or on a slow disk the duration of ten syncs:
//!
//! * damage to the last group, which looks like an interrupted write and is dropped;
//! * the loss of whole groups, if the file was truncated or its end zeroed, which looks like a shorter log.
//!
//! Both take a disk that loses synced data, or somebody editing the files.

mod flusher;
mod log_summary;
mod reader;
pub mod record;
mod recovery;
mod segment;
mod sync_mark;
mod sync_timer;

use std::{
    fmt,
    fs::{self, File},
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{self, Sender},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

pub use self::reader::{WalRecordExtent, read_wal_records};
pub(crate) use self::sync_timer::SyncTimer;
use self::{
    flusher::WalFlusher,
    record::{WalPosition, WalRecord},
};
use crate::error::{Error, Result};

#[doc(hidden)]
pub use crate::aliases::disk_wal::*;

/// With this many bytes queued, [`Wal::reserve_queue`] waits, applying backpressure to the writer.
pub const WAL_QUEUE_BYTES_MAX: usize = 64 << 20;
/// A group is closed once it has this many bytes. The remaining jobs form the next group.
pub const GROUP_BYTES_MAX: usize = 8 << 20;

pub type LogFailure = Arc<str>;
pub type SyncFn = Arc<dyn Fn(&File) -> io::Result<()> + Send + Sync>;

#[derive(Clone)]
pub struct WalOptions {
    /// A new segment begins once the current one reaches this size, which it can overshoot by one group. Only whole
    /// segments are deleted, so the log's files may exceed its entries by this much.
    pub segment_bytes: u64,
    /// Memory for caching the newest entries in [`crate::disk::log`], including overhead.
    pub cache_bytes: usize,
    /// How many zeros to preallocate past the end of the log. A sync is a third faster if the file does not grow.
    pub ahead_bytes: u64,
    /// How often the mark advances, and so the most that it lags behind the log.
    pub mark_every: Duration,
    /// Defaults to [`File::sync_data`]. Tests replace it to count, delay or fail syncs.
    pub sync: SyncFn,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 8 << 20,
            cache_bytes: 32 << 20,
            ahead_bytes: 1 << 20,
            mark_every: Duration::from_secs(1),
            sync: Arc::new(File::sync_data),
        }
    }
}

impl fmt::Debug for WalOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "segments of {} bytes, mark every {:?}", self.segment_bytes, self.mark_every)
    }
}

/// Reserved queue capacity, released when its job completes.
pub struct WalQueuePermit(#[allow(dead_code, reason = "held for its drop")] OwnedSemaphorePermit);

type WalWrittenFn = dyn FnOnce(io::Result<WalPosition>) + Send;

/// Receives a job's outcome exactly once. It runs on the flusher thread, so it must not block. The position is that of
/// the job's first record, and the others follow contiguously; it is meaningless for a job without records. If the
/// callback is dropped instead, it receives the error that the log is closed.
pub struct WalJobCallback(Option<Box<WalWrittenFn>>);

impl WalJobCallback {
    pub fn new(call: impl FnOnce(io::Result<WalPosition>) + Send + 'static) -> Self {
        Self(Some(Box::new(call)))
    }

    pub fn none() -> Self {
        Self(None)
    }

    fn complete(mut self, outcome: io::Result<WalPosition>) {
        if let Some(call) = self.0.take() {
            call(outcome);
        }
    }
}

impl Drop for WalJobCallback {
    fn drop(&mut self) {
        if let Some(call) = self.0.take() {
            call(Err(io::Error::other("the log is closed")));
        }
    }
}

struct WalJob {
    records: Vec<WalRecord<'static>>,
    /// Position of the first record, once it is written.
    position: WalPosition,
    /// Sync the file even if there are no records.
    forces_sync: bool,
    /// Start a new segment before this job's group.
    starts_segment: bool,
    callback: WalJobCallback,
    _permit: WalQueuePermit,
}

impl WalJob {
    fn new(records: Vec<WalRecord<'static>>, permit: WalQueuePermit, callback: WalJobCallback) -> Self {
        Self {
            records,
            position: WalPosition::default(),
            forces_sync: false,
            starts_segment: false,
            callback,
            _permit: permit,
        }
    }

    fn bytes(&self) -> usize {
        self.records.iter().map(WalRecord::bytes).sum()
    }

    fn complete(self, failure: Option<&LogFailure>) {
        let outcome = match failure {
            None => Ok(self.position),
            Some(why) => Err(io::Error::other(why.to_string())),
        };
        self.callback.complete(outcome);
    }
}

/// How far the flusher has got, or must get before a commit point may be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct WalWriteProgress {
    /// Index after the last entry.
    next_index: u64,
    /// Number of jobs since the log was opened.
    jobs: u64,
}

impl WalWriteProgress {
    fn has_reached(self, other: Self) -> bool {
        // The index alone is not enough, because a queued job may truncate the entry there.
        self.next_index >= other.next_index && self.jobs >= other.jobs
    }
}

struct CommitPoint {
    record: WalRecord<'static>,
    /// Until the flusher gets this far, the files may lack the committed entries or hold others at their indexes.
    required: WalWriteProgress,
}

/// Passes the newest commit point to the flusher, outside the queue of jobs.
#[derive(Default)]
struct PendingCommitPoint {
    newest: Option<CommitPoint>,
    /// True while the flusher sleeps until a job arrives, and so would not notice a new commit point.
    flusher_idle: bool,
}

impl PendingCommitPoint {
    fn is_writable(&self, progress: WalWriteProgress) -> bool {
        self.newest.as_ref().is_some_and(|point| progress.has_reached(point.required))
    }

    fn take_writable(&mut self, progress: WalWriteProgress) -> Option<WalRecord<'static>> {
        self.newest.take_if(|point| progress.has_reached(point.required)).map(|point| point.record)
    }
}

pub struct Wal {
    /// `None` once the log is closed.
    queue: Mutex<Option<Sender<WalJob>>>,
    commit_point: Arc<Mutex<PendingCommitPoint>>,
    /// Only changed under the queue's lock.
    submitted_jobs: AtomicU64,
    thread: Mutex<Option<JoinHandle<()>>>,
    queue_capacity: Arc<Semaphore>,
    total_file_bytes: Arc<AtomicU64>,
    failure: Arc<watch::Sender<Option<LogFailure>>>,
    pub(super) sync_timer: Arc<SyncTimer>,
}

impl Wal {
    /// Opens or creates the log in `dir`, and passes every record and its position to `visit`, in order. Blocks while
    /// it reads, one segment at a time.
    ///
    /// Returns `Refused` if the log is damaged, in use, or shorter than what was synced. Errors from `visit` are
    /// returned unchanged.
    pub fn open(
        dir: &Path,
        options: WalOptions,
        visit: impl FnMut(WalRecord<'_>, WalPosition) -> Result<()>,
    ) -> Result<Self> {
        let fatal = |e: io::Error| Error::fatal(format!("cannot open the log in {}: {e}", dir.display()));
        if !dir.exists() {
            fs::create_dir(dir).map_err(fatal)?;
            let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
            segment::sync_dir(parent).map_err(fatal)?;
        }
        let recovered = recovery::recover_log(dir, visit)?;
        let failure = Arc::new(watch::channel(None).0);
        let total_file_bytes = Arc::new(AtomicU64::new(0));
        let commit_point = Arc::<Mutex<PendingCommitPoint>>::default();
        let flusher = WalFlusher::new(
            dir.to_path_buf(),
            options,
            recovered,
            Arc::clone(&commit_point),
            Arc::clone(&total_file_bytes),
            Arc::clone(&failure),
        )
        .map_err(fatal)?;
        let sync_timer = Arc::clone(&flusher.timer);
        let (queue, jobs) = mpsc::channel();
        let run = move || flusher.run(&jobs);
        let thread = thread::Builder::new().name("log".into()).spawn(run).map_err(fatal)?;
        Ok(Self {
            queue: Mutex::new(Some(queue)),
            commit_point,
            submitted_jobs: AtomicU64::new(0),
            thread: Mutex::new(Some(thread)),
            #[expect(clippy::disallowed_methods, reason = "the node alone writes its log")]
            queue_capacity: Arc::new(Semaphore::new(WAL_QUEUE_BYTES_MAX)),
            total_file_bytes,
            failure,
            sync_timer,
        })
    }

    /// Waits until `bytes` fit in the queue. A request larger than the queue waits until it is empty.
    pub async fn reserve_queue(&self, bytes: usize) -> WalQueuePermit {
        let permits = bytes.clamp(1, WAL_QUEUE_BYTES_MAX) as u32;
        WalQueuePermit(
            Arc::clone(&self.queue_capacity).acquire_many_owned(permits).await.expect("the semaphore is never closed"),
        )
    }

    /// Queues records to be written after all earlier ones. Never blocks. No record may exceed
    /// [`record::BODY_BYTES_MAX`].
    ///
    /// A record that would leave a gap is a bug, and stops the log with an error.
    pub fn submit(&self, records: Vec<WalRecord<'static>>, permit: WalQueuePermit, done: WalJobCallback) {
        self.queue_job(WalJob::new(records, permit, done));
    }

    /// Queues a sync without a write, to measure the disk. Does nothing if the queue is full.
    pub(super) fn request_sync(&self) {
        if let Ok(permit) = Arc::clone(&self.queue_capacity).try_acquire_owned() {
            let job = WalJob::new(Vec::new(), WalQueuePermit(permit), WalJobCallback::none());
            self.queue_job(WalJob { forces_sync: true, ..job });
        }
    }

    /// Starts a new segment, so that purging all current entries removes every file that holds any.
    pub(super) async fn start_segment(&self) -> io::Result<()> {
        // Flush the queued entries first, or they could share this job's group and land in the new segment.
        self.wait_for_queued_jobs().await?;
        let starts_segment = true;
        self.run_empty_job(starts_segment).await
    }

    /// Waits until the files that earlier purges made obsolete are removed. The flusher removes them only after it has
    /// completed the purge's group. The first wait may end with that very group, but the second needs a later group.
    pub(super) async fn wait_for_removals(&self) -> io::Result<()> {
        self.wait_for_queued_jobs().await?;
        self.wait_for_queued_jobs().await
    }

    async fn wait_for_queued_jobs(&self) -> io::Result<()> {
        let starts_segment = false;
        self.run_empty_job(starts_segment).await
    }

    async fn run_empty_job(&self, starts_segment: bool) -> io::Result<()> {
        let (done, outcome) = oneshot::channel();
        let done = WalJobCallback::new(|outcome| _ = done.send(outcome.map(|_| ())));
        self.queue_job(WalJob { starts_segment, ..WalJob::new(Vec::new(), self.reserve_queue(0).await, done) });
        outcome.await.map_err(io::Error::other)?
    }

    fn queue_job(&self, job: WalJob) {
        if let Some(queue) = &*self.queue.lock() {
            self.submitted_jobs.fetch_add(1, Ordering::Relaxed);
            // If the thread is gone, the job is dropped, which fails it.
            let _ = queue.send(job);
        }
    }

    /// Hands the flusher a commit point: the entries submitted so far are committed up to `index`. The flusher is only
    /// woken if it would otherwise sleep forever, because a wake-up costs as much as a message to a peer.
    pub async fn queue_commit_point(&self, index: u64, committed: WalRecord<'static>) {
        let must_wake = {
            let mut commit_point = self.commit_point.lock();
            let jobs = self.submitted_jobs.load(Ordering::Relaxed);
            let required = WalWriteProgress { next_index: index + 1, jobs };
            commit_point.newest = Some(CommitPoint { record: committed, required });
            std::mem::take(&mut commit_point.flusher_idle)
        };
        if must_wake {
            let wake_up_job = WalJob::new(Vec::new(), self.reserve_queue(0).await, WalJobCallback::none());
            self.queue_job(wake_up_job);
        }
    }

    pub fn bytes(&self) -> u64 {
        self.total_file_bytes.load(Ordering::Relaxed)
    }

    /// Subscribes to the first error, which is fatal.
    pub fn failure(&self) -> watch::Receiver<Option<LogFailure>> {
        self.failure.subscribe()
    }

    /// Stops the log because records could not be read back. That is fatal, like a failed write.
    pub fn fail(&self, why: &Error) {
        let why = why.why();
        tracing::error!("{why}");
        self.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            if is_first {
                *failure = Some(LogFailure::from(why));
            }
            is_first
        });
    }

    /// Writes what is queued, moves the mark to the end, and stops the thread. Later jobs fail. Blocks; idempotent.
    pub fn close(&self) -> Result<()> {
        drop(self.queue.lock().take());
        if let Some(thread) = self.thread.lock().take() {
            // If the thread has panicked, `failure` reports it.
            let _ = thread.join();
        }
        match &*self.failure.borrow() {
            None => Ok(()),
            Some(why) => Err(Error::fatal(why)),
        }
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        let _ = self.close();
    }
}

/// True if the directory contains a log, intact or not. A log always has at least one segment.
///
/// Returns `Fatal` if the directory cannot be read.
pub fn folder_has_wal(dir: &Path) -> Result<bool> {
    match segment::list_segment_numbers(dir) {
        Ok(numbers) => Ok(!numbers.is_empty()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(e) => Err(Error::fatal(format!("cannot list {}: {e}", dir.display()))),
    }
}

fn damaged_wal_error<T>(dir: &Path, what: impl fmt::Display) -> Result<T> {
    Err(Error::refused(format!(
        "the log in {} is damaged: {what}. Move the data directory aside and start with an empty one, so that this \
         node joins its cluster as a new node. A single node needs a backup (\"moim restore\")",
        dir.display()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_point_waits_for_its_entries_and_for_queued_truncations() {
        let required = WalWriteProgress { next_index: 5, jobs: 3 };
        let newest = Some(CommitPoint { record: WalRecord::Committed(b"4".into()), required });
        let mut commit_point = PendingCommitPoint { newest, flusher_idle: false };
        let entry_is_missing = WalWriteProgress { next_index: 4, jobs: 3 };
        let truncation_is_queued = WalWriteProgress { next_index: 9, jobs: 2 };
        for early in [entry_is_missing, truncation_is_queued] {
            assert!(!commit_point.is_writable(early) && commit_point.take_writable(early).is_none());
        }
        assert!(commit_point.is_writable(required) && commit_point.take_writable(required).is_some());
        assert!(!commit_point.is_writable(required) && commit_point.take_writable(required).is_none(), "it was taken");
    }
}
