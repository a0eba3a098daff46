//! File helpers: atomic writes of small files, retries on briefly locked files, and free space checks for large files.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use crate::error::{Error, Result};

/// Free space that a large file must leave for the log and the checkpoints written meanwhile: one part in this
/// many of the disk, within the two bounds. An estimate.
const DISK_HEADROOM_DIVISOR: u64 = 32;
const DISK_HEADROOM_BYTES_MIN: u64 = 2 << 20;
const DISK_HEADROOM_BYTES_MAX: u64 = 64 << 20;
/// Delay between two attempts to get a lock.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Replaces the contents of `path` atomically: the file is old or new, never a mix, even after a power cut. Only this
/// user can read the file. It is written under a temporary name, synced and renamed, and then the directory is synced.
pub fn write_atomically(path: &Path, bytes: &[u8]) -> Result<()> {
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".tmp");
    let write = || {
        let mut file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&temp_path)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temp_path, path)
    };
    write().map_err(|e| fatal_io_error("write", path, &e))?;
    sync_parent_dir(path)
}

/// Contents of a file; `None` if it does not exist.
pub fn read_if_exists(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

pub fn remove_file_if_exists(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(fatal_io_error("remove", path, &e)),
        _ => Ok(()),
    }
}

/// Deletes a directory if it exists.
pub fn remove_dir_if_exists(path: &Path) -> Result<()> {
    match fs::remove_dir_all(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(fatal_io_error("remove", path, &e)),
        _ => Ok(()),
    }
}

/// Empties all files below `path`. Unlike a deletion, that also frees the space of files that are still open. Symbolic and hard links
/// are skipped, because their contents have another owner.
pub fn truncate_files(path: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| truncate_files(&entry?.path()))?;
    } else if metadata.is_file() && metadata.nlink() == 1 {
        File::options().write(true).truncate(true).open(path)?;
    }
    Ok(())
}

/// Makes a creation, renaming or removal in the directory of `path` survive a power cut.
pub fn sync_parent_dir(path: &Path) -> Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(parent).and_then(|directory| directory.sync_all()).map_err(|e| fatal_io_error("sync", parent, &e))
}

/// Retries `open` while another process holds the file's lock. That may happen briefly: a process that is being started
/// holds its parent's files until it runs its own program, and a killed one holds its own until it is gone. Returns
/// `WouldBlock` if the file is still locked after `timeout`. Blocks.
pub fn retry_while_locked<T>(timeout: Duration, open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let began = Instant::now();
    loop {
        match open() {
            Err(e) if e.kind() == io::ErrorKind::WouldBlock && began.elapsed() < timeout => {
                thread::sleep(LOCK_RETRY_DELAY)
            }
            opened => return opened,
        }
    }
}

/// Converts an I/O error into a fatal error of the node that names the path.
pub fn fatal_io_error(what: &str, path: &Path, error: &io::Error) -> Error {
    Error::fatal(format!("cannot {what} {}: {error}", path.display()))
}

/// Capacity of a file system, and the part of it that this process may still use.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskCapacity {
    pub bytes: u64,
    pub free_bytes: u64,
    /// Number of files (inodes). 0 if there is no limit.
    pub files: u64,
    pub free_files: u64,
}

impl DiskCapacity {
    /// Capacity of the file system that a directory is on. `None` if the system does not report it.
    pub fn of(dir: &Path) -> Option<Self> {
        let stats = rustix::fs::statvfs(dir).ok()?;
        Some(Self {
            bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
            free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
            files: stats.f_files,
            free_files: stats.f_favail,
        })
    }

    /// Free space that [`check_free_space`] demands beside the file.
    pub fn headroom_bytes(&self) -> u64 {
        (self.bytes / DISK_HEADROOM_DIVISOR).clamp(DISK_HEADROOM_BYTES_MIN, DISK_HEADROOM_BYTES_MAX)
    }
}

/// Checks that this many bytes fit on the disk and leave some free space for other files.
///
/// # Errors
/// `Unavailable` when they do not. If the file system cannot be queried, the check passes: the write will reveal a full
/// disk.
pub fn check_free_space(dir: &Path, bytes: u64) -> Result<()> {
    let Some(disk) = DiskCapacity::of(dir) else { return Ok(()) };
    let left = disk.free_bytes;
    let headroom = disk.headroom_bytes();
    if left >= bytes.saturating_add(headroom) {
        return Ok(());
    }
    Err(Error::unavailable(format!(
        "it may take {} MiB and {} MiB must stay free, but only {} MiB are left: free up space",
        bytes.div_ceil(1 << 20),
        headroom.div_ceil(1 << 20),
        left >> 20
    )))
}
