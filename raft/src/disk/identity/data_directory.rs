//! Validates and locks a node's data directory, and opens the [marker](folder_marker) beside it. A *successor* is a
//! node that a restore or recovery prepares in a subdirectory, to replace the directory's contents.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio::task::spawn_blocking;

use super::{ClusterBinding, IDENTITY_FILE, StoredIdentity, data_directory_error};
use crate::{
    disk::{
        self,
        data_directory_replacement::{self, SUCCESSOR_READY_DIR, SUCCESSOR_STAGING_DIR},
        folder_marker::{self, FolderMarker},
    },
    error::{Error, Result},
};

pub(super) const DATA_DIRECTORY_LOCK_FILE: &str = "lock";
const DIRECTORY_LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const PREDECESSOR_EXIT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const LOST_AND_FOUND: &str = "lost+found";
/// The names allowed in a directory without an identity file: a node's own files, and a file system's `lost+found`.
const DATA_DIRECTORY_ALLOWED_NAMES: [&str; 17] = [
    DATA_DIRECTORY_LOCK_FILE,
    disk::address_file::ADDRESS_FILE,
    disk::last_backup_file::LAST_BACKUP_FILE,
    disk::role_file::ROLE_FILE,
    disk::served_settings_file::SERVED_SETTINGS_FILE,
    disk::size_history::SIZE_HISTORY_FILE,
    "reserve",
    disk::space::COMPACTION_RESERVE_FILE,
    disk::space::FULL_MARKER_FILE,
    "compacted",
    "events",
    "log",
    "state",
    "snapshots",
    LOST_AND_FOUND,
    SUCCESSOR_READY_DIR,
    SUCCESSOR_STAGING_DIR,
];
/// Subdirectories that a node creates after its identity file.
pub(super) const DATA_SUBDIRECTORIES: [&str; 3] = ["log", "state", "snapshots"];

/// A data directory that this process holds exclusively until the value is dropped.
#[derive(Debug)]
pub(crate) struct DataDirectory {
    pub path: PathBuf,
    pub marker: Arc<FolderMarker>,
    lock: File,
}

impl DataDirectory {
    /// Creates the directory if needed, locks it, and finishes installing any successor that is ready.
    ///
    /// # Errors
    /// `Refused` if another process uses the directory, it holds foreign files, or no marker can be created beside it.
    pub fn acquire(path: impl Into<PathBuf>) -> Result<Self> {
        let path = path_ending_in_name(path.into())?;
        refuse_foreign_directory(&path)?;
        folder_marker::check_folder_marker_writable(&path)?;
        create_private_directory(&path).map_err(|e| data_directory_error(&path, "make", &e))?;
        let lock = acquire_directory_lock(&path)?;
        let marker = Arc::new(FolderMarker::open(&path)?);
        data_directory_replacement::finish_successor_install(&path, &marker)?;
        Ok(Self { path, marker, lock })
    }

    /// Unlocks the directory, as dropping does. Call this only after the last write to it.
    pub fn unlock(&self) {
        if let Err(e) = self.lock.unlock() {
            tracing::warn!("the lock on {} is held until this process exits: {e}", self.path.display());
        }
    }
}

impl Drop for DataDirectory {
    fn drop(&mut self) {
        self.unlock();
    }
}

/// Waits until no other process uses the directory, since the previous one may still be exiting.
///
/// # Errors
/// `Unavailable` if the directory is still in use after [`PREDECESSOR_EXIT_TIMEOUT`].
pub(crate) async fn wait_until_directory_unlocked(dir: &Path) -> Result<()> {
    // If the lock file is missing, nobody holds it. `DataDirectory::acquire` reports all other errors.
    let Ok(lock) = OpenOptions::new().write(true).open(dir.join(DATA_DIRECTORY_LOCK_FILE)) else { return Ok(()) };
    let wait_for_lock = move || {
        disk::retry_while_locked(PREDECESSOR_EXIT_TIMEOUT, || lock.try_lock().map_err(io::Error::from))
            .and_then(|()| lock.unlock())
    };
    match spawn_blocking(wait_for_lock).await {
        Ok(Err(e)) if e.kind() == io::ErrorKind::WouldBlock => Err(Error::unavailable(directory_in_use_message(dir))),
        _ => Ok(()),
    }
}

/// Wall clock time since a node first opened this directory. The lock file is never written, so its mtime tells.
#[expect(clippy::disallowed_methods, reason = "a file's time is by the wall clock")]
pub(crate) fn data_directory_age(dir: &Path) -> Option<Duration> {
    dir.join(DATA_DIRECTORY_LOCK_FILE).metadata().ok()?.modified().ok()?.elapsed().ok()
}

fn directory_in_use_message(dir: &Path) -> String {
    format!("another process is using the data directory {}; each node needs its own directory", dir.display())
}

/// True if the directory is missing, or nothing was ever stored in it.
pub(crate) fn is_unused(path: &Path) -> bool {
    let is_ignored = |name: &String| name == DATA_DIRECTORY_LOCK_FILE || name == LOST_AND_FOUND;
    list_file_names(path).is_ok_and(|names| names.iter().all(is_ignored))
}

/// Checks, without writing anything, that a new node may be created in a directory. The directory of a node that never
/// joined a cluster holds no data, and counts as empty.
///
/// # Errors
/// `Refused` if it is not empty, or no marker can be created beside it.
pub(crate) fn check_directory_empty(path: &Path) -> Result<()> {
    const EMPTY_DIRECTORY_IGNORED_NAMES: [&str; 3] = [DATA_DIRECTORY_LOCK_FILE, LOST_AND_FOUND, SUCCESSOR_STAGING_DIR];
    let names = list_file_names(path)?;
    let never_joined = StoredIdentity::read_from(path)
        .is_ok_and(|stored| stored.is_some_and(|identity| identity.belongs == ClusterBinding::Nowhere));
    let is_ignored =
        |name: &str| EMPTY_DIRECTORY_IGNORED_NAMES.contains(&name) || (never_joined && is_allowed_name(name));
    let Some(unexpected) = names.iter().find(|name| !is_ignored(name)) else {
        return folder_marker::check_folder_marker_writable(path);
    };
    let has_identity = names.iter().any(|name| name == IDENTITY_FILE);
    let what = if has_identity && !never_joined { "the data of a node".to_owned() } else { unexpected.clone() };
    Err(Error::refused(format!(
        "{} is not empty: it contains {what}. Choose a directory that is empty or does not exist yet, or move this one \
         aside, to another disk if space is short",
        path.display()
    )))
}

/// Deletes an unfinished successor, so that the directory's existing node continues.
///
/// # Errors
/// `Refused` if there is no existing node, which means that a restore into an empty directory was interrupted.
pub(super) fn discard_unfinished_successor(path: &Path, has_node: bool) -> Result<()> {
    let unfinished = path.join(SUCCESSOR_STAGING_DIR);
    if !unfinished.exists() {
        return Ok(());
    }
    if has_node {
        return data_directory_replacement::discard_staged_successor(path);
    }
    Err(Error::refused(format!(
        "a restore into {} did not finish: run it again, or delete {}",
        path.display(),
        unfinished.display()
    )))
}

fn list_file_names(path: &Path) -> Result<Vec<String>> {
    let failed = |e: io::Error| data_directory_error(path, "list", &e);
    let files = match fs::read_dir(path) {
        Ok(files) => files.collect::<io::Result<Vec<_>>>().map_err(failed)?,
        Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(e) => return Err(failed(e)),
    };
    Ok(files.iter().map(|file| file.file_name().to_string_lossy().into_owned()).collect())
}

/// Refuses, before anything is written or locked, a directory that holds foreign files. Also refuses one that has lost
/// its identity file, because its log needs the old id.
fn refuse_foreign_directory(dir: &Path) -> Result<()> {
    let names = list_file_names(dir)?;
    let holds_node = names.iter().any(|name| name == IDENTITY_FILE || name == SUCCESSOR_READY_DIR);
    if holds_node {
        return Ok(());
    }
    if let Some(other) = names.iter().find(|name| !is_allowed_name(name)) {
        return Err(Error::refused(format!(
            "{} is not a data directory: it contains {other}. Choose one that is empty or does not exist yet",
            dir.display()
        )));
    }
    // Only subdirectories with files count as data, because an empty one may be a mount point.
    match DATA_SUBDIRECTORIES.iter().map(|name| dir.join(name)).find(|path| directory_has_files(path)) {
        Some(leftover) => Err(missing_identity_error(dir, &leftover)),
        None => Ok(()),
    }
}

fn is_allowed_name(name: &str) -> bool {
    let is_hidden = name.starts_with('.');
    let has_allowed_prefix = name.starts_with(IDENTITY_FILE) || name.starts_with(disk::ROLLBACK_FILE_PREFIX);
    is_hidden || has_allowed_prefix || DATA_DIRECTORY_ALLOWED_NAMES.contains(&name)
}

fn directory_has_files(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|files| files.flatten().any(|file| file.file_name() != LOST_AND_FOUND))
}

/// Starting with a new id is not an option: the node would not know its cluster or be bound by its earlier votes.
fn missing_identity_error(dir: &Path, leftover: &Path) -> Error {
    Error::refused(format!(
        "the data directory {} has lost its {IDENTITY_FILE} file, which identifies the node; {} is still there. Put \
         the file back; or move the whole directory aside and start with an empty one: then the node joins its \
         cluster (--join) as a new one",
        dir.display(),
        leftover.display()
    ))
}

/// Creates a directory that only its owner can read, because it holds users' messages. If it is a volume owned by
/// another user, its mode cannot be changed and is left to the operator.
fn create_private_directory(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    match fs::set_permissions(dir, fs::Permissions::from_mode(0o700)) {
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
            let mode = fs::metadata(dir)?.permissions().mode() & 0o777;
            tracing::info!("{} belongs to another user; its mode stays {mode:o}", dir.display());
            Ok(())
        }
        done => done,
    }
}

/// Resolves a path like `.` or `..` to one that ends in a name, because the marker is named after the directory.
fn path_ending_in_name(dir: PathBuf) -> Result<PathBuf> {
    match dir.file_name() {
        Some(_) => Ok(dir),
        None => dir.canonicalize().map_err(|e| data_directory_error(&dir, "find", &e)),
    }
}

fn acquire_directory_lock(dir: &Path) -> Result<File> {
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(dir.join(DATA_DIRECTORY_LOCK_FILE));
    let file = file.map_err(|e| data_directory_error(dir, "open the lock in", &e))?;
    match disk::retry_while_locked(DIRECTORY_LOCK_TIMEOUT, || file.try_lock().map_err(io::Error::from)) {
        Ok(()) => Ok(file),
        Err(e) if e.kind() == io::ErrorKind::WouldBlock => Err(Error::refused(directory_in_use_message(dir))),
        Err(e) => Err(data_directory_error(dir, "lock", &e)),
    }
}
