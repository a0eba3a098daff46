//! Reads pairs from sled. A sled handle is `Send` but not `Sync`, so the reader and the writer each have their own.

use std::{
    cell::RefCell,
    fmt, io,
    ops::Bound,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
};

use parking_lot::ReentrantMutex;

use super::{
    SledHealth,
    journal::Journal,
    memtable::Memtable,
    scan::SledScan,
    sled_directory::{self, APPLIED_POINT_KEY, SledDirectory},
};
use crate::disk::kv::KeyRange;

/// Bytes as sled returns them: shared, not copied.
pub type SledBytes = sled::InlineArray;

/// The pairs in sled. The newest checkpoint consists of these and the changes in the memtable.
#[derive(Clone)]
pub struct CheckpointReader {
    /// Reentrant, because a scan holds the lock throughout and its thread may read other pairs meanwhile.
    source: Arc<ReentrantMutex<RefCell<SledDirectory>>>,
    health: SledHealth,
}

impl CheckpointReader {
    pub(super) fn new(directory: SledDirectory, health: &SledHealth) -> Self {
        Self { source: Arc::new(ReentrantMutex::new(RefCell::new(directory))), health: health.clone() }
    }

    /// Switches this reader and its clones to another directory with the same pairs, and drops the old handle.
    pub(super) fn switch_to(&self, directory: &SledDirectory) {
        let _previous = self.source.lock().replace(directory.clone());
    }

    /// Waits for other threads' reads to finish, and blocks new ones until the guard is dropped.
    pub(super) fn pause_reads(&self) -> impl Sized + use<'_> {
        self.source.lock()
    }

    pub(super) fn set_journal(&self, journal: &Journal) {
        self.source.lock().borrow_mut().journal = journal.clone();
    }

    /// The checkpointed changes that may not be in sled yet.
    pub(crate) fn memtable(&self) -> Arc<Memtable> {
        self.source.lock().borrow().journal.memtable.clone()
    }

    pub fn get(&self, key: &[u8]) -> Option<SledBytes> {
        let lock = self.source.lock();
        let directory = lock.borrow();
        let value = self.read_or_panic(|| directory.db.get(key))?;
        directory.large_rows.record(key, &value);
        Some(value)
    }

    /// Pairs in ascending key order, or in descending order if `back` is true.
    pub fn rows(&self, range: KeyRange<'_>, back: bool) -> impl Iterator<Item = (SledBytes, SledBytes)> + use<'_> {
        let (from, to) = range;
        // The first row holds the applied point, and is not one of the pairs.
        let from = match from {
            Bound::Included(key) | Bound::Excluded(key) if key > APPLIED_POINT_KEY => from,
            _ => Bound::Excluded(APPLIED_POINT_KEY),
        };
        // A forward scan checks its end here, because sled would keep searching the rest of the tree after passing it.
        let bound_in_sled = if back { to } else { Bound::Unbounded };
        let bound_checked_here = if back { Bound::Unbounded } else { to.map(SledBytes::from) };
        // The scan calls `look_up` so that sled's cache tracks the scanned leaves. The guard moves into that closure,
        // which keeps the lock until the scan is dropped.
        let guard = self.source.lock();
        let look_up = move |key: &[u8]| _ = guard.borrow().db.get(key);
        let mut scan = SledScan::new(&self.source.lock().borrow(), (from, bound_in_sled), back, look_up);
        let next = move || self.read_or_panic(|| scan.next_row());
        std::iter::from_fn(next).take_while(move |(key, _)| match &bound_checked_here {
            Bound::Included(to) => key <= to,
            Bound::Excluded(to) => key < to,
            Bound::Unbounded => true,
        })
    }

    /// Runs a read against sled. A wrong result would make this node's state diverge, so damage causes a panic, and
    /// stops the node through [`SledHealth`].
    fn read_or_panic<T>(&self, read: impl FnOnce() -> io::Result<T>) -> T {
        let what = match self.health.read_heartbeat.watch_call(|| catch_unwind(AssertUnwindSafe(read))) {
            Ok(Ok(value)) => return value,
            Ok(Err(e)) => sled_directory::sled_error_text(&e),
            Err(_) => "sled panicked".to_owned(),
        };
        self.health.report_damage(&self.source.lock().borrow().path, &what);
        // Unlike `panic!`, this prints no message or backtrace. The damage is already logged.
        resume_unwind(Box::new(what));
    }
}

impl fmt::Debug for CheckpointReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reader({})", self.source.lock().borrow().path.display())
    }
}
