//! The directories of sled: which one is current, how one is built from a snapshot, and how old ones are removed.

use std::{
    ffi::OsStr,
    fs, io, iter,
    ops::Bound,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use bytes::Bytes;

use super::{
    AppliedPoint, CheckpointReader, SledBytes, SledCallHeartbeat, SledHealth,
    bulk_load::load_snapshot_into_sled,
    exec_filter::run_without_exec,
    journal::{Journal, StoredJournal},
    large_rows::LargeRowMeter,
    leaf_split::SplittingBatch,
    leak_guard::LeakGuard,
    memtable::merge_sorted,
    scan::{SledPair, SledScan},
    sled_point::SledPoint,
};
use crate::{
    disk::{
        self,
        snapshot::{SnapshotReader, Snapshots},
    },
    error::{Error, Result},
};

const CURRENT_SLED_POINTER_FILE: &str = "CURRENT";
const UNUSABLE_SLED_MARKER_FILE: &str = "unusable";
const SLED_QUARANTINE_DIR: &str = "aside";
/// Key of the row that holds the point. No table begins with this byte, so it lies before all pairs and is not one of
/// them.
pub const APPLIED_POINT_KEY: &[u8] = &[0];

/// Pairs in one leaf. Small leaves make random changes and short scans cheaper, because a scan copies the whole leaf it
/// begins in. Large leaves compress better. A hundred rows took 8 µs to read with 128, and 24 µs with 1024.
pub const SLED_LEAF_FANOUT: usize = 128;
/// Smallest number of pairs in most leaves: a full leaf is split in halves.
pub const LEAF_PAIRS: usize = SLED_LEAF_FANOUT / 2;
/// Cache for leaves that were only read. A leaf that was written stays in memory until sled is
/// [reopened](super::reopen). sled counts roughly: it may use up to four times as much.
const SLED_CACHE_BYTES: usize = 64 << 20;
/// Interval of sled's own flush thread, so long that it never runs. If the thread were switched off, a dropped handle
/// would flush.
const SLED_FLUSH_INTERVAL_MS: usize = 1 << 50;
/// Timeout for the lock of a directory. A directory that stays locked for longer is unusable.
const SLED_LOCK_TIMEOUT: Duration = Duration::from_secs(2);
/// Level of zstd. Higher ones save little on such small pairs.
const ZSTD_LEVEL: i32 = 1;

/// Pairs in one batch of a bulk load.
pub const SLED_BATCH_PAIRS: usize = 1024;
/// Bytes of pairs after which a batch of a long scan ends.
const SCAN_BATCH_BYTES: usize = 512 << 10;
/// Bytes that a deleted key counts in such a batch. The scan has to read its former value from sled.
const SCAN_TOMBSTONE_BYTES: usize = 1 << 10;

pub type SledDb = sled::Db<SLED_LEAF_FANOUT>;
pub type SledRows = sled::Iter<SLED_LEAF_FANOUT>;

/// An open directory.
#[derive(Clone)]
pub struct SledDirectory {
    pub db: SledDb,
    pub path: PathBuf,
    /// Point of the newest checkpoint, which may be in the journal.
    pub point: Option<AppliedPoint>,
    pub sled_point: SledPoint,
    pub journal: Journal,
    pub large_rows: LargeRowMeter,
}

impl SledDirectory {
    /// A directory without a journal.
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

    /// The folder of all directories.
    pub fn parent(&self) -> &Path {
        self.path.parent().expect("made below a folder")
    }

    /// Creates an empty directory.
    fn create(path: PathBuf) -> Result<Self> {
        let db = open_sled_db(&path)?;
        Ok(Self::new(db, path, SledPoint::At(None)))
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<SledBytes>> {
        match self.journal.memtable.get(key) {
            Some((_, value)) => Ok(value.map(SledBytes::from)),
            None => self.db.get(key).map_err(|e| sled_error("read", &self.path, &e)),
        }
    }

    /// Reads the next pairs after `cursor`, and advances it. A scan of all pairs begins at [`APPLIED_POINT_KEY`], and ends with
    /// `None`. A batch is empty if the journal has deleted all of its pairs.
    ///
    /// # Errors
    /// `Refused`, because the directory is damaged.
    pub fn read_batch(&self, cursor: &mut Vec<u8>) -> Result<Option<Vec<SledPair>>> {
        let range = (Bound::Excluded(cursor.as_slice()), Bound::Unbounded);
        let mut scan = SledScan::new(self, range, false, |key| _ = self.db.get(key));
        let mut failure = None;
        let stored = iter::from_fn(|| scan.next_row().map_err(|e| failure = Some(e)).ok()?).fuse();
        let changes = self.journal.memtable.range(range).map(|(key, value)| (key.into(), value.map(SledBytes::from)));
        let (mut batch, mut bytes, mut last_key) = (Vec::new(), 0, None);
        for (key, value) in merge_sorted(stored.map(|(key, value)| (key, Some(value))), changes) {
            bytes += value.as_ref().map_or(SCAN_TOMBSTONE_BYTES, |value| key.len() + value.len());
            batch.extend(value.map(|value| (key.clone(), value)));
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

    /// Returns the size of the leaves that were written.
    pub fn flush(&self) -> Result<u64> {
        self.db
            .flush()
            .map(|stats| stats.write_batch.heap_bytes_written)
            .map_err(|e| sled_error("write", &self.path, &e))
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

    /// Writes the changes that lead to `point` to the journal's file.
    pub fn append_to_journal(&mut self, blocks: impl Iterator<Item = Bytes>, point: &AppliedPoint) -> Result<()> {
        self.journal.append(&self.path, self.point.as_ref(), blocks, point)?;
        self.point = Some(point.clone());
        Ok(())
    }

    /// Number of leaves that were read from the disk since sled was opened.
    pub fn leaves_read(&self) -> u64 {
        self.db.stats().cache.cache_misses
    }
}

/// Converts an error of sled into a fatal error of the node.
pub fn sled_error(what: &str, path: &Path, error: &io::Error) -> Error {
    disk::fatal_io_error(&format!("{what} the checkpoint"), path, &io::Error::new(error.kind(), sled_error_text(error)))
}

/// Text of an error without the source locations that sled puts in front. They are paths on the machine that built
/// sled, and are of no use to an operator.
pub fn sled_error_text(error: &io::Error) -> String {
    let text = error.to_string();
    text.rsplit(" -> ").next().unwrap_or_default().to_owned()
}

/// Opens the current directory, or builds a new one if the newest usable snapshot is newer. If there is neither, an
/// empty one is created.
pub fn open_or_rebuild_sled(dir: &Path, snapshots: &Snapshots) -> Result<SledDirectory> {
    fs::create_dir_all(dir).map_err(|e| disk::fatal_io_error("create", dir, &e))?;
    let named = current_sled_dir_path(dir)?;
    let found = named.as_deref().map(|path| open_sled_dir_if_usable(dir, path)).transpose()?.flatten();
    if found.is_none() {
        quarantine_sled_dir(dir, named.as_deref())?;
    }
    remove_other_sled_dirs(dir, found.as_ref().map(|found| found.path.as_path()))?;
    let known = found.as_ref().and_then(|found| found.point.as_ref()?.index());
    for file in snapshots.newest_first() {
        let point = match SnapshotReader::open(&file).map(|reading| reading.point().clone()) {
            Ok(point) if known.is_some() && point.index() <= known => break,
            Ok(point) => point,
            Err(e) => {
                tracing::error!("the snapshot is not usable: {e}");
                continue;
            }
        };
        match build_sled_from_snapshot(dir, named.as_deref(), &file, &SledCallHeartbeat::default()) {
            Ok(built) => {
                tracing::warn!(index = point.index(), "rebuilt the checkpoint from a snapshot");
                set_current_sled_dir(dir, &built)?;
                drop(found);
                remove_other_sled_dirs(dir, Some(&built.path))?;
                return Ok(built);
            }
            Err(e @ Error::Refused(_)) => {
                tracing::error!("the snapshot is not usable: {e}");
                // Raft reads only the header, which is intact, and would use this file as a snapshot newer than the
                // checkpoint.
                snapshots.quarantine(&file)?;
            }
            Err(e) => return Err(e),
        }
    }
    match found {
        Some(found) => Ok(found),
        None => {
            let fresh = SledDirectory::create(next_sled_dir_path(dir, named.as_deref()))?;
            set_current_sled_dir(dir, &fresh)?;
            Ok(fresh)
        }
    }
}

/// Builds a new directory from a snapshot, verified and on disk. The directory is not used before [`set_current_sled_dir`].
/// Progress is reported to `heartbeat`.
pub fn build_sled_from_snapshot(
    dir: &Path,
    before: Option<&Path>,
    file: &Path,
    pulse: &SledCallHeartbeat,
) -> Result<SledDirectory> {
    let reading = SnapshotReader::open(file)?;
    let path = next_sled_dir_path(dir, before);
    load_snapshot_into_sled(&path, reading, pulse).or_else(|e| remove_dir_if_exists(&path).and(Err(e)))
}

/// Makes this directory the current one.
pub fn set_current_sled_dir(dir: &Path, directory: &SledDirectory) -> Result<()> {
    let name = directory.path.file_name().expect("the path ends in a number").to_string_lossy();
    disk::write_atomically(&dir.join(CURRENT_SLED_POINTER_FILE), name.as_bytes())
}

/// Records that a directory must not be used again. The next start quarantines it.
pub fn mark_sled_dir_unusable(path: &Path) {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else { return };
    if let Err(e) = disk::write_atomically(&dir.join(UNUSABLE_SLED_MARKER_FILE), name.as_encoded_bytes()) {
        tracing::error!("the damage could not be recorded for the next start, which will check for it again: {e}");
    }
}

/// Deletes a directory if it exists.
pub fn remove_dir_if_exists(path: &Path) -> Result<()> {
    match fs::remove_dir_all(path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(disk::fatal_io_error("remove", path, &e)),
        _ => Ok(()),
    }
}

/// Opens sled's files. It waits for the lock, because a process that is being started may briefly hold that of a
/// directory which was just closed.
pub fn open_sled_db(path: &Path) -> Result<SledDb> {
    open_sled_files(path).map_err(|e| sled_error("open", path, &e))
}

fn open_sled_files(path: &Path) -> io::Result<SledDb> {
    let config = sled::Config::new()
        .path(path)
        .cache_capacity_bytes(SLED_CACHE_BYTES)
        .flush_every_ms(Some(SLED_FLUSH_INTERVAL_MS))
        .zstd_compression_level(ZSTD_LEVEL);
    run_without_exec(|| disk::retry_while_locked(SLED_LOCK_TIMEOUT, || config.open().map(Box::new))).map(|db| *db)
}

/// Opens a directory. `None` if it does not open, or was found damaged before. sled was seen to panic on damaged files.
///
/// # Errors
/// `Fatal` when the directory may be intact and merely cannot be opened now.
fn open_sled_dir_if_usable(dir: &Path, path: &Path) -> Result<Option<SledDirectory>> {
    let name = path.file_name().map(OsStr::as_encoded_bytes);
    if fs::read(dir.join(UNUSABLE_SLED_MARKER_FILE)).is_ok_and(|marked| Some(marked.as_slice()) == name) {
        tracing::error!("the checkpoint in {} was found damaged and will be rebuilt", path.display());
        return Ok(None);
    }
    if !path.is_dir() {
        tracing::error!("there is no checkpoint in {}; it will be rebuilt", path.display());
        return Ok(None);
    }
    match catch_unwind(AssertUnwindSafe(|| load_sled_dir_with_journal(path))) {
        Ok(Ok(found)) => return Ok(Some(found)),
        Ok(Err(e @ Error::Fatal(_))) => return Err(e),
        Ok(Err(e)) => tracing::error!("the checkpoint is not usable and will be rebuilt: {e}"),
        Err(_) => {
            tracing::error!("sled panicked on its files in {}; the checkpoint will be rebuilt", path.display());
        }
    }
    Ok(None)
}

/// Opens sled and its journal. `Refused` when they are damaged.
fn load_sled_dir_with_journal(path: &Path) -> Result<SledDirectory> {
    // The journal is read while sled opens, because clients wait for both in an upgrade in place.
    let (found, stored) = thread::scope(|scope| {
        let reading = thread::Builder::new().name("journal read".to_owned());
        let reading = reading.spawn_scoped(scope, || StoredJournal::read(path));
        let reading =
            reading.map_err(|e| Error::fatal(format!("cannot start the thread that reads the journal: {e}")))?;
        Result::Ok((load_sled_dir(path)?, reading.join().ok().flatten()))
    })?;
    match stored.and_then(|stored| stored.continuing(&found.sled_point)) {
        Some((journal, point)) => Ok(SledDirectory { journal, point: Some(point), ..found }),
        None if matches!(found.sled_point, SledPoint::MergingTo(_)) => {
            LeakGuard::leak(found.db);
            Err(Error::refused(format!("{} lacks the journal of an unfinished merge", path.display())))
        }
        None => Journal::default().clear(path).map(|()| found),
    }
}

/// Opens sled's own files and reads their point. `Refused` when they are damaged.
pub fn load_sled_dir(path: &Path) -> Result<SledDirectory> {
    let io = |e| classify_sled_open_error(path, &e);
    let db = LeakGuard::new(open_sled_files(path).map_err(io)?);
    match SledPoint::read(&db, io)? {
        Some(point) => Ok(SledDirectory::new(db.disarm(), path.to_path_buf(), point)),
        None => Err(Error::refused(format!("{} holds pairs of an unknown point", path.display()))),
    }
}

/// Classifies an error of opening. sled writes when it opens, so a full disk or a missing permission does not mean that
/// the files are damaged.
fn classify_sled_open_error(path: &Path, error: &io::Error) -> Error {
    use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    let failed = sled_error("open", path, error);
    match error.kind() {
        StorageFull | QuotaExceeded | PermissionDenied | ReadOnlyFilesystem => Error::fatal(format!(
            "{}. Make room, or let this user write there, then start this node again: nothing in it is lost",
            failed.why()
        )),
        _ => Error::refused(failed.why()),
    }
}

/// The directory that `CURRENT_SLED_POINTER_FILE` names. If the file is unreadable there is none, because the contents cannot be trusted.
pub fn current_sled_dir_path(dir: &Path) -> Result<Option<PathBuf>> {
    let file = dir.join(CURRENT_SLED_POINTER_FILE);
    let number = |name: Vec<u8>| std::str::from_utf8(&name).ok()?.trim().parse::<u64>().ok();
    let name = disk::read_if_exists(&file).map_err(|e| disk::fatal_io_error("read", &file, &e))?;
    Ok(name.and_then(number).map(|number| dir.join(number.to_string())))
}

/// Renames an unusable directory, so that it can be examined. It replaces the one that was quarantined before.
fn quarantine_sled_dir(dir: &Path, path: Option<&Path>) -> Result<()> {
    if let Some(path) = path.filter(|path| path.exists()) {
        let aside = dir.join(SLED_QUARANTINE_DIR);
        remove_dir_if_exists(&aside)?;
        fs::rename(path, &aside).map_err(|e| disk::fatal_io_error("move aside", path, &e))?;
    }
    disk::remove_file_if_exists(&dir.join(UNUSABLE_SLED_MARKER_FILE))
}

/// Deletes the directory that was quarantined last.
pub fn remove_quarantined_sled_dir(dir: &Path) -> Result<()> {
    remove_dir_if_exists(&dir.join(SLED_QUARANTINE_DIR))
}

/// Removes all directories but one: those of an interrupted installation, and those from before the last one.
pub fn remove_other_sled_dirs(dir: &Path, keep: Option<&Path>) -> Result<()> {
    let entries = fs::read_dir(dir).map_err(|e| disk::fatal_io_error("read", dir, &e))?;
    let paths = entries.flatten().map(|entry| entry.path());
    for path in paths.filter(|path| sled_dir_number(path).is_some() && Some(path.as_path()) != keep) {
        remove_dir_if_exists(&path)?;
    }
    Ok(())
}

/// Path for a new directory: the first unused number after that of `before`.
pub fn next_sled_dir_path(dir: &Path, before: Option<&Path>) -> PathBuf {
    let mut number = before.and_then(sled_dir_number).unwrap_or(0) + 1;
    while dir.join(number.to_string()).exists() {
        number += 1;
    }
    dir.join(number.to_string())
}

fn sled_dir_number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use rustix::fs::{FlockOperation, flock};

    use super::*;

    #[test]
    fn damaged_directory_is_not_closed() {
        let dir = tempfile::tempdir().expect("a folder");
        open_sled_db(dir.path()).expect("an empty one").insert(APPLIED_POINT_KEY, b"no point").expect("it is written");
        assert!(load_sled_dir(dir.path()).is_err());
        let lock = fs::File::open(dir.path()).expect("it is there");
        assert!(flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err(), "sled still has its lock");
    }

    #[test]
    fn briefly_locked_directory_is_not_rebuilt() {
        let temp = tempfile::tempdir().expect("a folder");
        let (dir, snapshots) = (temp.path().join("state"), temp.path().join("snapshots"));
        let snapshots = Snapshots::open(&snapshots).expect("a folder");
        let path = open_or_rebuild_sled(&dir, &snapshots).expect("an empty one").path;
        let lock = fs::File::open(&path).expect("it is there");
        let take = || flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(io::Error::from);
        disk::retry_while_locked(SLED_LOCK_TIMEOUT, take).expect("the lock was released");
        let lock_holder = thread::spawn(move || {
            thread::sleep(Duration::from_millis(100));
            drop(lock);
        });
        assert_eq!(open_or_rebuild_sled(&dir, &snapshots).expect("it opens").path, path);
        assert!(!dir.join(SLED_QUARANTINE_DIR).exists());
        lock_holder.join().expect("it only sleeps");
    }
}
