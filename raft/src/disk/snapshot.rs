//! Manages a node's snapshot files. Each holds the whole state at one point in the log, and Raft sends it to nodes that
//! are too far behind.
//!
//! ```text
//! [header envelope] [rows envelope] … [end envelope]      each preceded by its length (u32, big-endian)
//! row: shared prefix length, suffix length, key suffix, value length, value      the prefix is the previous key's
//! ```
//!
//! A *row* is one encoded key-value pair. Rows are written in key order, in checksummed *parts* of about a megabyte,
//! one part in memory at a time. The header holds the *point*: the last applied entry and the checksum of all pairs.
//! The end holds the checksum of what was written. A file is synced before it gets its final name, so it is complete,
//! but is still verified before use.

mod file;
mod row_encoding;
mod table_cursor;

use std::{
    fs,
    path::{Path, PathBuf},
};

use tokio::sync::watch;

pub use self::file::{KeyValueSink, SnapshotReader, verify_snapshot};
use self::file::{snapshot_write_error, write_snapshot_file};
pub(crate) use self::{
    file::SnapshotWriter,
    table_cursor::{SnapshotTables, TableCursor},
};
use super::{checkpoint::AppliedPoint, quarantine::SNAPSHOT_QUARANTINE_FILE};
use crate::{
    disk,
    error::{Error, Result},
    fail,
};

#[doc(hidden)]
pub use crate::aliases::disk_snapshot::*;

/// The newest file, and the previous one in case the newest is damaged. The log reaches back to the older one (see
/// `cluster::log_retention`).
const SNAPSHOTS_KEPT: usize = 2;
const UNNAMED_SNAPSHOT_FILE: &str = "backup.tmp";

#[derive(Clone, Debug)]
pub struct Snapshots {
    dir: PathBuf,
    last_failure: watch::Sender<Option<Error>>,
}

impl Snapshots {
    pub fn open(dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir).map_err(|e| disk::fatal_io_error("create", dir, &e))?;
        for unfinished in list_files(dir).filter(|path| path.extension().is_some_and(|e| e == "tmp")) {
            fs::remove_file(&unfinished).map_err(|e| disk::fatal_io_error("remove", &unfinished, &e))?;
        }
        Ok(Self { dir: dir.to_path_buf(), last_failure: watch::Sender::default() })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Subscribes to failed writes, which Raft does not report.
    pub(crate) fn write_failures(&self) -> watch::Receiver<Option<Error>> {
        self.last_failure.subscribe()
    }

    /// Writes a snapshot of `pairs`, which must be in key order, and returns its path.
    ///
    /// # Errors
    /// `Refused` if the pairs do not match the checksum in `point`. `Unavailable` if the disk is full, in which case
    /// the unfinished file is deleted. Errors in `pairs` are returned unchanged.
    pub fn write<B: AsRef<[u8]>>(
        &self,
        pairs: impl Iterator<Item = Result<(B, B)>>,
        point: &AppliedPoint,
    ) -> Result<PathBuf> {
        self.write_from_callback(point, |file| push_pairs(pairs, file))
    }

    /// Like [`Snapshots::write`], but unlinks the file, so that it only takes space while its readers exist. There are
    /// two readers because a backup reads it twice.
    pub(crate) fn write_unnamed<B: AsRef<[u8]>>(
        &self,
        pairs: impl Iterator<Item = Result<(B, B)>>,
        point: &AppliedPoint,
    ) -> Result<[SnapshotReader; 2]> {
        let path = self.dir.join(UNNAMED_SNAPSHOT_FILE);
        let readers = write_snapshot_file(&path, point, |file| push_pairs(pairs, file))
            .and_then(|()| Ok([SnapshotReader::open(&path)?, SnapshotReader::open(&path)?]));
        disk::remove_file_if_exists(&path).and(readers)
    }

    /// Deletes the older snapshots and the quarantined file.
    pub(crate) fn remove_all_but_newest(&self) -> Result<()> {
        let newest = self.newest_header().map(|(path, _)| path);
        let quarantined = self.dir.join(SNAPSHOT_QUARANTINE_FILE);
        // File names sort by log index.
        let older = self.oldest_first().into_iter().filter(|path| Some(path) < newest.as_ref());
        older.chain([quarantined.clone()]).try_for_each(|path| disk::remove_file_if_exists(&path))?;
        disk::sync_parent_dir(&quarantined)
    }

    /// Like [`Snapshots::write`], with pairs that `fill` pushes.
    pub fn write_from_callback(
        &self,
        point: &AppliedPoint,
        fill: impl FnOnce(&mut dyn KeyValueSink) -> Result<()>,
    ) -> Result<PathBuf> {
        let path = self.path_of(point);
        let temp_path = path.with_extension("tmp");
        let rename = || fail::io("snapshot-before-rename").and_then(|()| fs::rename(&temp_path, &path));
        let written = write_snapshot_file(&temp_path, point, fill)
            .and_then(|()| rename().map_err(|e| snapshot_write_error("rename", &temp_path, &e)));
        if let Err(error) = &written {
            // If the removal fails, a retry overwrites the file or the next start deletes it.
            _ = fs::remove_file(&temp_path);
            self.last_failure.send_replace(Some(error.clone()));
        }
        written?;
        fail::point("snapshot-after-rename")?;
        disk::sync_parent_dir(&path)?;
        self.remove_beyond_kept();
        Ok(path)
    }

    /// Adds a received file, which must already be verified.
    pub fn add_received(&self, received: &Path, point: &AppliedPoint) -> Result<PathBuf> {
        let path = self.path_of(point);
        fs::rename(received, &path).map_err(|e| disk::fatal_io_error("rename", received, &e))?;
        disk::sync_parent_dir(&path)?;
        self.remove_beyond_kept();
        Ok(path)
    }

    /// Sets a damaged file aside for inspection, replacing any earlier one.
    pub fn quarantine(&self, damaged: &Path) -> Result<()> {
        fs::rename(damaged, self.dir.join(SNAPSHOT_QUARANTINE_FILE))
            .map_err(|e| disk::fatal_io_error("move aside", damaged, &e))?;
        disk::sync_parent_dir(damaged)
    }

    /// True if there is a damaged file, quarantined or not, and no intact one. Reads whole files.
    pub(super) fn has_only_damaged_files(&self) -> bool {
        let is_intact =
            |path: &PathBuf| SnapshotReader::open(path).and_then(|file| file.for_each(|_, _| Ok(()))).is_ok();
        match self.newest_first().as_slice() {
            [] => self.dir.join(SNAPSHOT_QUARANTINE_FILE).exists(),
            files => !files.iter().any(is_intact),
        }
    }

    /// Size of the complete files.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.oldest_first().iter().filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum()
    }

    /// The size of the file that [`Snapshots::write_unnamed`] is writing, while it runs.
    pub(crate) fn unnamed_bytes(&self) -> Option<u64> {
        self.dir.join(UNNAMED_SNAPSHOT_FILE).metadata().ok().map(|file| file.len())
    }

    pub fn newest_first(&self) -> Vec<PathBuf> {
        let mut paths = self.oldest_first();
        paths.reverse();
        paths
    }

    pub fn newest_header(&self) -> Option<(PathBuf, AppliedPoint)> {
        self.headers().next()
    }

    /// Paths and points of the complete files, newest first. Skips files with an unreadable header.
    pub fn headers(&self) -> impl Iterator<Item = (PathBuf, AppliedPoint)> {
        self.newest_first().into_iter().filter_map(|path| {
            let point = SnapshotReader::open(&path).ok()?.point().clone();
            Some((path, point))
        })
    }

    fn path_of(&self, point: &AppliedPoint) -> PathBuf {
        let (index, term) = point.applied.map_or((0, 0), |id| (id.index, id.term));
        self.dir.join(format!("snap-{index:020}-{term:020}.moim"))
    }

    /// Complete files only.
    fn oldest_first(&self) -> Vec<PathBuf> {
        let mut paths: Vec<PathBuf> =
            list_files(&self.dir).filter(|path| path.extension().is_some_and(|e| e == "moim")).collect();
        paths.sort_unstable();
        paths
    }

    fn remove_beyond_kept(&self) {
        let paths = self.oldest_first();
        for path in &paths[..paths.len().saturating_sub(SNAPSHOTS_KEPT)] {
            // A transfer to a peer that has the file open can still read it to the end.
            _ = fs::remove_file(path);
        }
    }
}

fn push_pairs<B: AsRef<[u8]>>(
    mut pairs: impl Iterator<Item = Result<(B, B)>>,
    to: &mut dyn KeyValueSink,
) -> Result<()> {
    pairs.try_for_each(|pair| pair.and_then(|(key, value)| to.push(key.as_ref(), value.as_ref())))
}

fn list_files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries_if_readable = fs::read_dir(dir).into_iter().flatten();
    entries_if_readable.filter_map(|entry| Some(entry.ok()?.path()))
}

#[cfg(test)]
mod tests {
    use super::{row_encoding::SNAPSHOT_PART_BYTES, *};
    use crate::{
        disk::kv::KvChecksum,
        error::Error,
        wire::{WireMembership, WireStoredMembership},
    };

    type KeyValuePairs = Vec<(Vec<u8>, Vec<u8>)>;

    fn sample_snapshot_contents() -> (KeyValuePairs, AppliedPoint) {
        let key =
            |n: u32| [&b"a prefix that all of them share "[..], &(n / 3).to_be_bytes(), &[(n % 3) as u8]].concat();
        let pairs: KeyValuePairs = (0..3000).map(|n| (key(n), vec![7; n as usize % 1500])).collect();
        let mut sum = KvChecksum::default();
        pairs.iter().for_each(|(key, value)| sum.add(key, value));
        let membership =
            WireStoredMembership { id: None, membership: WireMembership { voters: vec![], nodes: vec![] } };
        (pairs, AppliedPoint { applied: None, membership, hash: sum.hash, pairs: sum.pairs })
    }

    fn write_test_snapshot(dir: &Path, pairs: &KeyValuePairs, point: &AppliedPoint) -> Result<PathBuf> {
        Snapshots::open(dir)?.write(pairs.iter().map(|(key, value)| Ok((key, value))), point)
    }

    fn read_test_snapshot(path: &Path) -> Result<(KeyValuePairs, AppliedPoint)> {
        let reader = SnapshotReader::open(path)?;
        let mut pairs = Vec::new();
        let point = reader.point().clone();
        reader.for_each(|key, value| {
            pairs.push((key.to_vec(), value.to_vec()));
            Ok(())
        })?;
        Ok((pairs, point))
    }

    #[test]
    fn a_snapshot_reads_back_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let (pairs, point) = sample_snapshot_contents();
        let path = write_test_snapshot(dir.path(), &pairs, &point).unwrap();
        assert!(fs::metadata(&path).unwrap().len() > 2 * SNAPSHOT_PART_BYTES as u64, "it has several parts");
        assert_eq!(read_test_snapshot(&path).unwrap(), (pairs, point));
    }

    #[test]
    fn a_damaged_or_cut_snapshot_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (pairs, point) = sample_snapshot_contents();
        let path = write_test_snapshot(dir.path(), &pairs, &point).unwrap();
        let whole = fs::read(&path).unwrap();
        for at in (0..whole.len()).step_by(whole.len() / 50) {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            fs::write(&path, &damaged).unwrap();
            assert!(read_test_snapshot(&path).is_err(), "byte {at}");
            fs::write(&path, &whole[..at]).unwrap();
            assert!(read_test_snapshot(&path).is_err(), "cut at {at}");
        }
        fs::write(&path, [&whole[..], &[0]].concat()).unwrap();
        assert!(read_test_snapshot(&path).is_err(), "a byte too many");
    }

    #[test]
    fn damaged_snapshot_is_overwritten_or_quarantined() {
        let dir = tempfile::tempdir().unwrap();
        let (pairs, point) = sample_snapshot_contents();
        let path = write_test_snapshot(dir.path(), &pairs, &point).unwrap();
        fs::write(&path, b"damaged").unwrap();
        assert_eq!(write_test_snapshot(dir.path(), &pairs, &point).unwrap(), path);
        assert_eq!(read_test_snapshot(&path).unwrap(), (pairs, point));

        let snapshots = Snapshots::open(dir.path()).unwrap();
        snapshots.quarantine(&path).unwrap();
        assert!(snapshots.newest_header().is_none() && dir.path().join(SNAPSHOT_QUARANTINE_FILE).exists());
    }

    #[test]
    fn checksum_mismatch_writes_no_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let (mut pairs, point) = sample_snapshot_contents();
        pairs[7].1 = b"other".to_vec();
        assert!(matches!(write_test_snapshot(dir.path(), &pairs, &point), Err(Error::Refused(_))));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
