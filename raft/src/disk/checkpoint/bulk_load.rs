//! Fills a new sled directory with the pairs of a snapshot or of another directory.
//!
//! Memory does not grow with the number of pairs. The directory has no readers yet, so it can be flushed and reopened
//! at any time.

use std::{
    cell::Cell,
    io,
    path::{Path, PathBuf},
};

use super::{
    AppliedPoint, SledCallHeartbeat, SledDirectory,
    leaf_repair::flush_and_repair,
    leaf_split::SplittingBatch,
    leak_guard::LeakGuard,
    sled_directory::{self, APPLIED_POINT_KEY, SLED_BATCH_PAIRS, SLED_LEAF_DIRECTORY, SledDb, open_sled_db},
    sled_point::SledPoint,
};
use crate::{
    disk::{self, snapshot::SnapshotReader},
    error::{Error, Result},
};

/// Minimum bytes between flushes. Unflushed pairs are held in memory twice.
const BULK_LOAD_FLUSH_BYTES: usize = 4 << 20;
/// sled never frees a leaf that it has written.
const REOPEN_SLED_AFTER_BYTES: usize = 64 << 20;

/// Loads a snapshot into `path`, reporting progress to `heartbeat`. On success the pairs are verified and on disk. An
/// error may leave some of them behind.
pub fn load_snapshot_into_sled(
    path: &Path,
    reader: SnapshotReader,
    heartbeat: &SledCallHeartbeat,
) -> Result<SledDirectory> {
    let point = reader.point().clone();
    let mut loader = SledBulkLoader::new(path, heartbeat)?;
    reader.for_each(|key, value| {
        let is_reserved_key = key.is_empty() || key.starts_with(APPLIED_POINT_KEY);
        if is_reserved_key {
            return Err(Error::refused("a snapshot contains a key that belongs to no table"));
        }
        loader.push(key, value)
    })?;
    loader.finish(point)
}

pub struct SledBulkLoader {
    /// `None` only while sled is being reopened.
    db: Option<SledDb>,
    path: PathBuf,
    heartbeat: SledCallHeartbeat,
    batch: SplittingBatch,
    unflushed_bytes: usize,
    bytes_since_open: usize,
    has_sled_failed: Cell<bool>,
}

impl SledBulkLoader {
    pub fn new(path: &Path, heartbeat: &SledCallHeartbeat) -> Result<Self> {
        let db = Some(open_sled_without_watchdog(path, heartbeat)?);
        Ok(Self {
            db,
            path: path.to_path_buf(),
            heartbeat: heartbeat.clone(),
            batch: SplittingBatch::default(),
            unflushed_bytes: 0,
            bytes_since_open: 0,
            has_sled_failed: Cell::default(),
        })
    }

    pub fn push(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.batch.insert(key, value);
        let bytes = key.len() + value.len();
        self.unflushed_bytes += bytes;
        self.bytes_since_open += bytes;
        if self.batch.key_count() >= SLED_BATCH_PAIRS {
            self.apply_batch()?;
            self.heartbeat.report_progress();
            if self.unflushed_bytes >= BULK_LOAD_FLUSH_BYTES {
                self.flush()?;
            }
        }

        if self.bytes_since_open >= REOPEN_SLED_AFTER_BYTES {
            self.reopen()?;
        }
        Ok(())
    }

    pub fn remove(&mut self, key: &[u8]) -> Result<()> {
        // The key may still be in the batch, which would insert it again after the removal.
        if self.batch.key_count() > 0 {
            self.apply_batch()?;
        }
        let db = self.db.as_ref().ok_or_else(sled_not_reopened_error)?;
        db.remove(key).map(|_| ()).map_err(|e| self.record_failure(&e))
    }

    pub fn unflushed_bytes(&self) -> usize {
        self.unflushed_bytes
    }

    /// Records the pairs' point in the log, and syncs the directory.
    pub fn finish(mut self, point: AppliedPoint) -> Result<SledDirectory> {
        self.apply_batch()?;
        let point = SledPoint::At(Some(point));
        let db = self.db.as_ref().ok_or_else(sled_not_reopened_error)?;
        db.apply_batch(point.to_batch()?).map_err(|e| self.record_failure(&e))?;
        self.flush()?;
        disk::sync_parent_dir(&self.path)?;
        let db = self.db.take().ok_or_else(sled_not_reopened_error)?;
        Ok(SledDirectory::new(db, self.path.clone(), point))
    }

    fn apply_batch(&mut self) -> Result<()> {
        let db = self.db.as_ref().ok_or_else(sled_not_reopened_error)?;
        self.batch.apply(db).map_err(|e| self.record_failure(&e))
    }

    fn flush(&mut self) -> Result<()> {
        self.unflushed_bytes = 0;
        let db = self.db.as_ref().ok_or_else(sled_not_reopened_error)?;
        let concurrent_reader = None;
        flush_and_repair(db, &self.path, concurrent_reader, &self.heartbeat)
            .map(|_| ())
            .map_err(|e| self.record_failure(&e))
    }

    fn reopen(&mut self) -> Result<()> {
        self.apply_batch()?;
        self.flush()?;
        self.bytes_since_open = 0;
        self.heartbeat.report_progress();
        // The old handle must be dropped first, because it locks the files.
        self.db = None;
        self.db = Some(open_sled_without_watchdog(&self.path, &self.heartbeat)?);
        Ok(())
    }

    fn record_failure(&self, error: &io::Error) -> Error {
        self.has_sled_failed.set(true);
        sled_directory::sled_error("write", &self.path, error)
    }
}

impl Drop for SledBulkLoader {
    /// Closing sled flushes, which can hang or abort after a failure. Unless a trial flush succeeds, the `LeakGuard`
    /// leaks the handle, and the files are truncated to free their space.
    fn drop(&mut self) {
        let Some(db) = self.db.take().map(LeakGuard::new) else { return };
        let is_safe_to_close = !self.has_sled_failed.get() && !std::thread::panicking() && db.flush().is_ok();
        if is_safe_to_close {
            drop(db.disarm());
        } else if let Err(e) = disk::truncate_files(&self.path.join(SLED_LEAF_DIRECTORY)) {
            tracing::warn!("the disk space of {} is not freed until this node restarts: {e}", self.path.display());
        }
    }
}

/// Opens sled with the watchdog's timeout suspended, because [`open_sled_db`] may wait for every disk on the machine.
fn open_sled_without_watchdog(path: &Path, heartbeat: &SledCallHeartbeat) -> Result<SledDb> {
    heartbeat.run_unwatched(|| open_sled_db(path))
}

fn sled_not_reopened_error() -> Error {
    Error::fatal("the checkpoint files were not reopened")
}
