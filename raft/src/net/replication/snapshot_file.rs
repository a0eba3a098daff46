//! Manages the files of incoming snapshots. A partial file is named `incoming-partial-<index>-<term>-<length>.tmp`,
//! and a complete one `incoming-<counter>.tmp`.
//!
//! Invariants:
//! * There is at most one partial file.
//! * A file is renamed only when it is complete.
//! * A partial file survives a restart only if its snapshot is newer than the node's state.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use crate::{
    error::{Error, Result},
    wire::WireSnapshotMeta,
};

const PARTIAL_SNAPSHOT_PREFIX: &str = "incoming-partial-";

/// The path of a snapshot file, as openraft passes it around. Whoever is given a received file must rename or delete
/// it. A file that still has its incoming name is deleted at the next start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    pub path: PathBuf,
}

/// A file that is being received. It is kept if the transfer breaks.
pub(super) struct IncomingSnapshot {
    pub path: PathBuf,
    pub file: File,
}

impl IncomingSnapshot {
    /// Opens the file for this snapshot, keeping any bytes from an earlier transfer. Deletes other partial files.
    pub fn open(dir: &Path, meta: &WireSnapshotMeta, len: u64) -> Result<Self> {
        let (index, term) = meta.last.map_or((0, 0), |id| (id.index, id.term));
        let name = format!("{PARTIAL_SNAPSHOT_PREFIX}{index}-{term}-{len}.tmp");
        let path = dir.join(&name);
        let create_error = |e: io::Error| Error::fatal(format!("cannot create {}: {e}", path.display()));
        let is_other_partial_file = |other: &str| other.starts_with(PARTIAL_SNAPSHOT_PREFIX) && other != name;
        remove_matching_files(dir, is_other_partial_file).map_err(create_error)?;
        let mut options = fs::OpenOptions::new();
        options.create(true).truncate(false).read(true).write(true).mode(0o600);
        let file = options.open(&path).map_err(create_error)?;
        let is_longer_than_snapshot = file.metadata().map_err(create_error)?.len() > len;
        if is_longer_than_snapshot {
            file.set_len(0).map_err(create_error)?;
        }
        Ok(Self { path, file })
    }

    /// Syncs and renames the complete file. Blocks.
    pub fn finish(self) -> Result<SnapshotFile> {
        static NEXT_SNAPSHOT_FILE_NUMBER: AtomicU64 = AtomicU64::new(0);
        self.file.sync_all().map_err(|e| Error::fatal(format!("cannot sync {}: {e}", self.path.display())))?;
        let number = NEXT_SNAPSHOT_FILE_NUMBER.fetch_add(1, Ordering::Relaxed);
        let path = self.path.with_file_name(format!("incoming-{number}.tmp"));
        fs::rename(&self.path, &path)
            .map_err(|e| Error::fatal(format!("cannot rename {}: {e}", self.path.display())))?;
        Ok(SnapshotFile { path })
    }

    /// Deletes the file so that no transfer resumes from it, and returns the reason as an error.
    pub fn discard(&self, why: impl std::fmt::Display) -> Error {
        _ = fs::remove_file(&self.path);
        Error::refused(why)
    }
}

/// At a start, deletes the files that transfers left behind. A partial snapshot beyond `applied` is kept,
/// because it may be offered again and its checksum will show whether the bytes are good.
pub(crate) fn remove_stale_snapshots(dir: &Path, applied: u64) -> io::Result<()> {
    let useful = |name: &str| partial_snapshot_last_index(name).is_some_and(|index| index > applied);
    remove_matching_files(dir, |name| name.starts_with("incoming-") && name.ends_with(".tmp") && !useful(name))
}

/// Deletes a partial snapshot that the state has overtaken. This is safe while the node runs.
pub(crate) fn remove_outdated_partial_snapshot(dir: &Path, applied: u64) -> io::Result<()> {
    remove_matching_files(dir, |name| partial_snapshot_last_index(name).is_some_and(|index| index <= applied))
}

/// Size of the partial file, if there is one. The next transfer either continues or deletes it.
pub(super) fn partial_snapshot_bytes(dir: &Path) -> u64 {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    let partial = files.filter(|file| file.file_name().to_string_lossy().starts_with(PARTIAL_SNAPSHOT_PREFIX));
    partial.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

fn partial_snapshot_last_index(name: &str) -> Option<u64> {
    name.strip_prefix(PARTIAL_SNAPSHOT_PREFIX)?.split('-').next()?.parse().ok()
}

fn remove_matching_files(dir: &Path, matches: impl Fn(&str) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(&matches) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::raft::SnapshotMeta;

    fn snapshot_meta_at(index: u64) -> WireSnapshotMeta {
        WireSnapshotMeta {
            last: Some(crate::wire::WireLogId { term: 1, node: 1, index }),
            ..(&SnapshotMeta::default()).into()
        }
    }

    #[test]
    fn a_partial_file_is_kept_only_for_the_same_snapshot() {
        let temp = tempfile::tempdir().unwrap();
        fs::write(temp.path().join("incoming-3.tmp"), b"a complete snapshot").unwrap();
        let snapshot_len = 10;
        let open = |index| IncomingSnapshot::open(temp.path(), &snapshot_meta_at(index), snapshot_len).unwrap();
        let kept_bytes = |index| open(index).file.metadata().unwrap().len();

        open(7).file.write_all_at(b"state", 0).unwrap();
        assert_eq!(kept_bytes(7), 5);
        assert_eq!(kept_bytes(8), 0);
        assert_eq!(kept_bytes(7), 0, "opening snapshot 8 deleted the file");

        open(7).file.write_all_at(b"more than ten bytes", 0).unwrap();
        assert_eq!(kept_bytes(7), 0, "a longer file cannot belong to this snapshot");

        open(7).file.write_all_at(b"state", 0).unwrap();
        open(7).discard("");
        assert_eq!(kept_bytes(7), 0, "the file was discarded");
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 2, "the complete file and one partial file");
    }

    #[test]
    fn only_stale_snapshot_files_are_deleted() {
        let temp = tempfile::tempdir().unwrap();
        let part = |index| format!("{PARTIAL_SNAPSHOT_PREFIX}{index}-1-10.tmp");
        for name in ["incoming-3.tmp", "identity", "incoming-3", "other.tmp", &part(7), &part(8)] {
            fs::write(temp.path().join(name), name).unwrap();
        }
        let applied = 7;
        remove_stale_snapshots(temp.path(), applied).unwrap();
        let mut left: Vec<_> = fs::read_dir(temp.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, ["identity", "incoming-3", &part(8), "other.tmp"]);
    }
}
