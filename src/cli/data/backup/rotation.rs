//! Manages the directory for `moim backup --keep`: names each new backup and deletes the oldest ones.
//!
//! Invariants:
//! - Backups are ordered by the sequence number in their name. The timestamp is only for humans, since clocks can be
//!   wrong.
//! - Only regular files with a [`BackupName`] are deleted, and only if they belong to the new backup's cluster. A
//!   cluster that lost its data and started afresh therefore cannot replace good backups with empty ones.
//! - One run uses the directory at a time. If a run is killed, its lock is released, and the next run deletes its
//!   *draft*, the unfinished download.

use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io,
    num::NonZeroUsize,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use chrono::{DateTime, NaiveDateTime};
use moim_raft::backup::BackupHeader;

use crate::cli::{
    CliError,
    data::file_argument::{DRAFT_SUFFIX, STANDARD_STREAM_ARGUMENT},
    pluralize, print_stdout,
};

const ROTATION_DRAFT_PREFIX: &str = ".moim-backup-";
const NAME_TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// A locked directory of backups.
pub struct BackupDirectory {
    path: PathBuf,
    keep: NonZeroUsize,
    /// The backups from before this run, oldest first.
    earlier: Vec<BackupName>,
    _lock: File,
}

impl BackupDirectory {
    /// Locks the directory and deletes drafts left by killed runs. Creates the directory but not its parent, which may
    /// be on an unmounted disk.
    pub fn open(path: &Path, keep: NonZeroUsize) -> Result<Self, CliError> {
        let name = path.display();
        if path == STANDARD_STREAM_ARGUMENT || (path.exists() && !path.is_dir()) {
            return Err(CliError::Usage(format!("--keep needs a directory, but {name} is not one")));
        }
        let unusable = |error| CliError::failed(format!("cannot use the directory {name}: {error}"));
        if let Err(error) = DirBuilder::new().mode(0o700).create(path)
            && !path.is_dir()
        {
            return Err(unusable(error));
        }

        let lock = File::open(path).map_err(unusable)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => {
                CliError::failed(format!("another backup to {name} is running; wait until it ends"))
            }
            TryLockError::Error(error) => unusable(error),
        })?;

        let files = list_regular_files(path).map_err(unusable)?;
        let drafts =
            files.iter().filter(|file| file.starts_with(ROTATION_DRAFT_PREFIX) && file.ends_with(DRAFT_SUFFIX));
        for draft in drafts {
            delete_file(&path.join(draft))?;
        }
        let mut earlier: Vec<_> = files.iter().filter_map(|file| BackupName::parse(file)).collect();
        earlier.sort();
        Ok(Self { path: path.to_owned(), keep, earlier, _lock: lock })
    }

    /// Returns a path to use until the backup's header is known. It is random because, on a network file system, the
    /// lock may not exclude other machines.
    pub fn provisional_path(&self) -> Result<PathBuf, CliError> {
        let random = getrandom::u64().map_err(CliError::failed)?;
        Ok(self.path.join(format!("{ROTATION_DRAFT_PREFIX}{random:016x}")))
    }

    pub fn final_path(&self, header: &BackupHeader) -> Result<PathBuf, CliError> {
        let number = self.earlier.last().map_or(1, |last| last.number.saturating_add(1));
        let name = BackupName::new(number, header.made_at, &header.cluster);
        let name = name
            .ok_or_else(|| CliError::failed("the backup has an invalid time or cluster id; check the node's clock"))?;
        Ok(self.path.join(name.file))
    }

    /// Deletes `cluster`'s surplus backups. Call this only once the new backup is verified and on disk.
    pub fn delete_oldest(&self, cluster: &str) -> Result<(), CliError> {
        let (of_cluster, foreign): (Vec<_>, Vec<_>) = self.earlier.iter().partition(|name| name.cluster == cluster);
        let earlier_to_keep = self.keep.get() - 1;
        for name in of_cluster.iter().rev().skip(earlier_to_keep) {
            delete_file(&self.path.join(&name.file))?;
            print_stdout(&format!("Deleted {}.\n", name.file));
        }
        if !foreign.is_empty() {
            let count = pluralize(foreign.len() as u64, "backup");
            print_stdout(&format!(
                "The directory also contains {count} from other clusters, which --keep never deletes.\n"
            ));
        }
        Ok(())
    }
}

fn list_regular_files(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            names.extend(entry.file_name().into_string());
        }
    }
    Ok(names)
}

/// Deletes a file. It is not an error if another process has moved it in the meantime.
fn delete_file(path: &Path) -> Result<(), CliError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(CliError::failed(format!("cannot delete {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}

/// A file name of the form `moim-NUMBER-TIME-CLUSTER.backup`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BackupName {
    number: u64,
    cluster: String,
    file: String,
}

impl BackupName {
    /// Returns `None` if a later run could not parse the name.
    fn new(number: u64, made_at_ms: u64, cluster: &str) -> Option<Self> {
        let time = DateTime::from_timestamp_millis(made_at_ms.try_into().ok()?)?.format(NAME_TIME_FORMAT);
        Self::parse(&format!("moim-{number:06}-{time}-{cluster}.backup"))
    }

    fn parse(file: &str) -> Option<Self> {
        let (number, rest) = file.strip_prefix("moim-")?.strip_suffix(".backup")?.split_once('-')?;
        let (time, cluster) = rest.split_once('-')?;
        NaiveDateTime::parse_from_str(time, NAME_TIME_FORMAT).ok()?;
        let name = Self { number: number.parse().ok()?, cluster: cluster.to_owned(), file: file.to_owned() };
        cluster.bytes().all(|byte| byte.is_ascii_alphanumeric()).then_some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_contains_number_utc_time_and_cluster() {
        let name = BackupName::new(12, 1_700_000_000_000, "t4bd").unwrap();
        assert_eq!(name.file, "moim-000012-20231114T221320Z-t4bd.backup");
        assert_eq!(BackupName::new(12, 0, "../t4bd"), None);
    }

    #[test]
    fn numbers_stay_in_order_when_they_get_longer() {
        assert!(BackupName::new(999_999, 5000, "a").unwrap() < BackupName::new(1_000_000, 0, "a").unwrap());
    }
}
