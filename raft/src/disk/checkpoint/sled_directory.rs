//! Opens, reads and writes one checkpoint directory, which holds a sled instance and its journal.

use std::{
    fs, io, iter,
    ops::Bound,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use bytes::Bytes;

use super::{
    AppliedPoint, CheckpointReader, SledBytes, SledCallHeartbeat, SledHealth,
    exec_filter::run_without_exec,
    journal::{Journal, StoredJournal},
    large_rows::LargeRowMeter,
    leaf_repair::flush_and_repair,
    leaf_split::SplittingBatch,
    leak_guard::LeakGuard,
    scan::{SledPair, SledScan},
    sled_point::SledPoint,
};
use crate::{
    disk::{self, sorted_merge::merge_sorted},
    error::{Error, Result},
};

/// Key of the row that holds the applied point. No table begins with this byte, so it sorts before all pairs.
pub const APPLIED_POINT_KEY: &[u8] = &[0];

/// Pairs per leaf. Large leaves compress better, but small ones make random changes and short scans cheaper, because a
/// scan copies its whole first leaf. Reading 100 rows took 8 µs with 128, and 24 µs with 1024.
pub const SLED_LEAF_FANOUT: usize = 128;
/// Most leaves hold at least this many pairs, because a full leaf is split in half.
pub const LEAF_PAIRS: usize = SLED_LEAF_FANOUT / 2;
/// Cache for leaves that were only read; written ones stay in memory until sled is [reopened](super::reopen). sled's
/// accounting is rough, and it may use four times this much.
const SLED_CACHE_BYTES: usize = 64 << 20;
/// Long enough that sled's flush thread never runs. Disabling the thread would make every dropped handle flush.
const SLED_FLUSH_INTERVAL_MS: usize = 1 << 50;
/// A directory that stays locked for longer is unusable.
pub const SLED_LOCK_TIMEOUT: Duration = Duration::from_secs(2);
/// Higher levels save little on such small pairs.
const ZSTD_LEVEL: i32 = 1;
pub const SLED_LEAF_DIRECTORY: &str = "slabs";

/// Pairs in one batch of a bulk load.
pub const SLED_BATCH_PAIRS: usize = 1024;
const SCAN_BATCH_BYTES: usize = 512 << 10;
/// How much a deleted key counts towards a batch, since the scan still reads its old value from sled.
const SCAN_TOMBSTONE_BYTES: usize = 1 << 10;

pub type SledDb = sled::Db<SLED_LEAF_FANOUT>;
pub type SledRows = sled::Iter<SLED_LEAF_FANOUT>;

#[derive(Clone)]
pub struct SledDirectory {
    pub db: SledDb,
    pub path: PathBuf,
    /// Point of the newest checkpoint, which may be in the journal.
    pub point: Option<AppliedPoint>,
    /// Point of the pairs in sled alone.
    pub sled_point: SledPoint,
    pub journal: Journal,
    pub large_rows: LargeRowMeter,
}

impl SledDirectory {
    pub fn new(db: SledDb, path: PathBuf, sled_point: SledPoint) -> Self {
        let point = match &sled_point {
            SledPoint::At(point) => point.clone(),
            SledPoint::MergingTo(_) => None,
        };
        Self { db, path, point, sled_point, journal: Journal::default(), large_rows: LargeRowMeter::default() }
    }

    pub fn reader(&self, health: &SledHealth) -> CheckpointReader {
        CheckpointReader::new(self.clone(), health)
    }

    pub fn parent(&self) -> &Path {
        self.path.parent().expect("made below a directory")
    }

    pub fn create(path: PathBuf) -> Result<Self> {
        let db = open_sled_db(&path)?;
        Ok(Self::new(db, path, SledPoint::At(None)))
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<SledBytes>> {
        let read_sled = || self.db.get(key).map_err(|e| sled_error("read", &self.path, &e));
        self.journal.memtable.get(key).map_or_else(read_sled, Ok)
    }

    /// Reads the next pairs after `cursor`, and advances it. For a full scan, start with [`APPLIED_POINT_KEY`]. Returns
    /// `None` at the end. An empty batch only means that the journal has deleted all of its pairs.
    ///
    /// # Errors
    /// `Refused` if the directory is damaged.
    pub fn read_batch(&self, cursor: &mut Vec<u8>) -> Result<Option<Vec<SledPair>>> {
        let range = (Bound::Excluded(cursor.as_slice()), Bound::Unbounded);
        let is_descending = false;
        let report_read_to_cache = |key: &[u8]| _ = self.db.get(key);
        let mut scan = SledScan::new(self, range, is_descending, report_read_to_cache);
        // `merge_sorted` cannot handle errors, so an error ends the stored pairs early, and is returned after the loop.
        let mut failure = None;
        let next_until_failure = || {
            scan.next_row().unwrap_or_else(|e| {
                failure = Some(e);
                None
            })
        };
        let stored = iter::from_fn(next_until_failure).fuse();
        let changes = self.journal.memtable.range(range).map(|(key, value)| (key.into(), value.map(SledBytes::from)));

        // A change overrides the stored value of its key, and `None` marks a deletion.
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut last_key = None;
        for (key, value) in merge_sorted(stored.map(|(key, value)| (key, Some(value))), changes, SledBytes::cmp) {
            bytes += value.as_ref().map_or(SCAN_TOMBSTONE_BYTES, |value| key.len() + value.len());
            if let Some(value) = value {
                batch.push((key.clone(), value));
            }
            last_key = Some(key);
            if bytes >= SCAN_BATCH_BYTES {
                break;
            }
        }
        if let Some(e) = failure {
            return Err(Error::refused(sled_error_text(&e)));
        }
        let Some(last_key) = last_key else { return Ok(None) };
        *cursor = last_key.to_vec();
        Ok(Some(batch))
    }

    /// Returns the size of the leaves written.
    pub fn flush(&self, reader: &CheckpointReader, heartbeat: &SledCallHeartbeat) -> Result<u64> {
        flush_and_repair(&self.db, &self.path, Some(reader), heartbeat).map_err(|e| sled_error("write", &self.path, &e))
    }

    pub fn remove(&self, key: &[u8]) -> Result<()> {
        self.db.remove(key).map(|_| ()).map_err(|e| sled_error("write", &self.path, &e))
    }

    pub fn apply_batch(&self, batch: &mut SplittingBatch) -> Result<()> {
        batch.apply(&self.db).map_err(|e| sled_error("write", &self.path, &e))
    }

    /// Changes sled's point. The next flush writes it.
    pub fn set_sled_point(&mut self, point: SledPoint) -> Result<()> {
        self.db.apply_batch(point.to_batch()?).map_err(|e| sled_error("write", &self.path, &e))?;
        self.sled_point = point;
        Ok(())
    }

    pub fn append_to_journal(&mut self, blocks: impl Iterator<Item = Bytes>, point: &AppliedPoint) -> Result<()> {
        self.journal.append(&self.path, self.point.as_ref(), blocks, point)?;
        self.point = Some(point.clone());
        Ok(())
    }

    /// Number of leaves read from disk since sled was opened.
    pub fn leaves_read(&self) -> u64 {
        self.db.stats().cache.cache_misses
    }
}

pub fn sled_error(what: &str, path: &Path, error: &io::Error) -> Error {
    disk::fatal_io_error(&format!("{what} the checkpoint"), path, &io::Error::new(error.kind(), sled_error_text(error)))
}

/// Strips the source locations that sled puts before an error, which are useless to an operator.
pub fn sled_error_text(error: &io::Error) -> String {
    let text = error.to_string();
    text.rsplit(" -> ").next().unwrap_or_default().to_owned()
}

/// Waits for sled's lock, because a child process that is being spawned can briefly hold a closed directory's lock.
pub fn open_sled_db(path: &Path) -> Result<SledDb> {
    open_sled_files(path).map_err(|e| sled_error("open", path, &e))
}

fn open_sled_files(path: &Path) -> io::Result<SledDb> {
    let config = sled::Config::new()
        .path(path)
        .cache_capacity_bytes(SLED_CACHE_BYTES)
        .flush_every_ms(Some(SLED_FLUSH_INTERVAL_MS))
        .zstd_compression_level(ZSTD_LEVEL);
    let cookie = path.join("durability_cookie");
    let is_new = !cookie.exists();
    let db = run_without_exec(|| disk::retry_while_locked(SLED_LOCK_TIMEOUT, || config.open().map(Box::new)))?;
    if is_new {
        // sled never syncs this file, and fails to open if a power cut leaves it empty.
        fs::File::open(cookie)?.sync_all()?;
    }
    Ok(*db)
}

/// Opens sled and its journal. Returns `Refused` if they are damaged.
pub fn load_sled_dir_with_journal(path: &Path, heartbeat: &SledCallHeartbeat) -> Result<SledDirectory> {
    // Read the journal while sled opens, because clients wait for both during an upgrade in place.
    let (directory, stored) = thread::scope(|scope| {
        let reading = thread::Builder::new()
            .name("journal read".to_owned())
            .spawn_scoped(scope, || StoredJournal::read(path))
            .map_err(|e| Error::fatal(format!("cannot start the thread that reads the journal: {e}")))?;
        Result::Ok((load_sled_dir(path, heartbeat)?, reading.join().ok().flatten()))
    })?;
    match stored.and_then(|stored| stored.take_if_continuing(&directory.sled_point)) {
        Some((journal, point)) => Ok(SledDirectory { journal, point: Some(point), ..directory }),
        None if matches!(directory.sled_point, SledPoint::MergingTo(_)) => {
            // Closing would flush, which is unsafe in a damaged directory.
            LeakGuard::leak(directory.db);
            Err(Error::refused(format!("{} lacks the journal of an unfinished merge", path.display())))
        }
        None => {
            // Delete any journal that does not continue from sled's point.
            Journal::default().clear(path)?;
            Ok(directory)
        }
    }
}

/// Opens sled without its journal, and reads its point under the watchdog. Returns `Refused` if the files are damaged.
pub fn load_sled_dir(path: &Path, heartbeat: &SledCallHeartbeat) -> Result<SledDirectory> {
    let io = |e| classify_sled_open_error(path, &e);
    let db = LeakGuard::new(open_sled_files(path).map_err(io)?);
    // The panic is resumed outside `watch_call`, which would otherwise never record the call's end, and report a hang.
    let read = heartbeat.watch_call(|| catch_unwind(AssertUnwindSafe(|| SledPoint::read(&db, io))));
    match read.unwrap_or_else(|panic| resume_unwind(panic))? {
        Some(point) => Ok(SledDirectory::new(db.disarm(), path.to_path_buf(), point)),
        None => Err(Error::refused(format!("{} holds pairs from an unknown log position", path.display()))),
    }
}

/// sled writes on opening, so a full disk or a missing permission is `Fatal`. Other errors mean damage (`Refused`).
fn classify_sled_open_error(path: &Path, error: &io::Error) -> Error {
    use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    let failed = sled_error("open", path, error);
    match error.kind() {
        StorageFull | QuotaExceeded | PermissionDenied | ReadOnlyFilesystem => Error::fatal(format!(
            "{}. Free up space, or let this user write there, then start this node again: no data is lost",
            failed.why()
        )),
        _ => Error::refused(failed.why()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::fs::{FlockOperation, flock};

    use super::*;

    #[test]
    fn damaged_directory_is_not_closed() {
        let dir = tempfile::tempdir().expect("a directory");
        open_sled_db(dir.path()).expect("an empty one").insert(APPLIED_POINT_KEY, b"no point").expect("it is written");
        assert!(load_sled_dir(dir.path(), &SledCallHeartbeat::default()).is_err());
        let lock = fs::File::open(dir.path()).expect("it is there");
        assert!(flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err(), "sled still has its lock");
    }
}
