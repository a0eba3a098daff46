//! Bulk load: fills a new directory of sled with the pairs of a snapshot.
//!
//! Invariants: memory does not grow with the snapshot. The directory has no readers yet, so it can be flushed, closed
//! and opened again at any time.

use std::{
    cell::Cell,
    path::{Path, PathBuf},
};

use super::{
    Directory, Pulse,
    directory::{self, BATCH_PAIRS, Db, POINT, open_db},
};
use crate::{
    codec::{self, Kind},
    disk::snapshot::SnapshotReader,
    error::{Error, Result},
};

/// Bytes of pairs between two flushes. These pairs are in memory twice until they are flushed.
const FLUSH_BYTES: usize = 16 << 20;
/// Bytes of pairs after which sled is closed and opened again, because it never frees a leaf that it has written.
const REOPEN_BYTES: usize = 128 << 20;

/// Loads a snapshot into the directory. The pairs are verified and on disk when this returns; after an error, some of
/// them may be there. Progress is reported to `heartbeat`.
pub fn fill(path: &Path, reading: SnapshotReader, pulse: &Pulse) -> Result<Directory> {
    let point = reading.point().clone();
    let mut filling = Filling::new(path, pulse)?;
    reading.for_each(|key, value| {
        if key.first().is_none_or(|table| *table == POINT[0]) {
            return Err(Error::refused("a snapshot with a key of no table"));
        }
        filling.push(key, value)
    })?;
    filling.batch.insert(POINT, codec::encode(Kind::Meta, &point)?);
    let db = filling.finish()?;
    Ok(Directory { db, path: path.to_path_buf(), point: Some(point) })
}

struct Filling {
    /// `None` only while the files are being opened again.
    db: Option<Db>,
    path: PathBuf,
    pulse: Pulse,
    batch: sled::Batch,
    pairs: usize,
    /// Bytes since the last flush, and since the files were opened.
    unflushed: usize,
    held: usize,
    /// True once a call of sled has failed.
    broken: Cell<bool>,
}

impl Filling {
    fn new(path: &Path, pulse: &Pulse) -> Result<Self> {
        let db = Some(open(path, pulse)?);
        Ok(Self {
            db,
            path: path.to_path_buf(),
            pulse: pulse.clone(),
            batch: sled::Batch::default(),
            pairs: 0,
            unflushed: 0,
            held: 0,
            broken: Cell::default(),
        })
    }

    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.batch.insert(key, value);
        let bytes = key.len() + value.len();
        (self.pairs, self.unflushed, self.held) = (self.pairs + 1, self.unflushed + bytes, self.held + bytes);
        if self.pairs == BATCH_PAIRS || self.unflushed >= FLUSH_BYTES {
            self.apply()?;
            self.pulse.step();
        }
        if self.unflushed >= FLUSH_BYTES {
            self.flush()?;
        }
        if self.held >= REOPEN_BYTES {
            self.reopen()?;
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Db> {
        self.apply()?;
        self.flush()?;
        self.db.take().ok_or_else(gone)
    }

    fn apply(&mut self) -> Result<()> {
        let batch = std::mem::take(&mut self.batch);
        self.pairs = 0;
        let db = self.db.as_ref().ok_or_else(gone)?;
        db.apply_batch(batch).map_err(|e| self.failed(&e))
    }

    fn flush(&mut self) -> Result<()> {
        self.unflushed = 0;
        let db = self.db.as_ref().ok_or_else(gone)?;
        db.flush().map(|_| ()).map_err(|e| self.failed(&e))
    }

    fn reopen(&mut self) -> Result<()> {
        self.apply()?;
        self.flush()?;
        self.held = 0;
        // The old handle must be dropped first, because it locks the files.
        self.db = None;
        self.db = Some(open(&self.path, &self.pulse)?);
        Ok(())
    }

    fn failed(&self, error: &std::io::Error) -> Error {
        self.broken.set(true);
        directory::failed("write", &self.path, error)
    }
}

impl Drop for Filling {
    /// Leaks the handle after a failure. The last handle to be dropped flushes: after a failed flush it would wait
    /// forever, and if it fails itself, sled aborts the process.
    fn drop(&mut self) {
        if self.broken.get() || std::thread::panicking() {
            std::mem::forget(self.db.take());
        }
    }
}

/// Opens sled's files without a timeout, because [`open_db`] waits for every disk of the machine.
fn open(path: &Path, pulse: &Pulse) -> Result<Db> {
    pulse.unwatched(|| open_db(path))
}

fn gone() -> Error {
    Error::fatal("the files of a checkpoint were not opened again")
}
