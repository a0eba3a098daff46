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

/// The *headroom* that a large file must leave for the log and checkpoints is 1/32 of the disk, within these bounds.
const DISK_HEADROOM_DIVISOR: u64 = 32;
const DISK_HEADROOM_BYTES_MIN: u64 = 2 << 20;
const DISK_HEADROOM_BYTES_MAX: u64 = 64 << 20;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Replaces the contents of `path` atomically, even across a power cut: writes and syncs a temporary file, renames it,
/// and syncs the directory. Only the owner can read the file.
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

pub fn remove_dir_if_exists(path: &Path) -> Result<()> {
    match fs::remove_dir_all(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(fatal_io_error("remove", path, &e)),
        _ => Ok(()),
    }
}

/// Empties all files under `path`. Unlike deletion, this frees the space of files that are still open. Symbolic and
/// hard links are skipped, because their contents are shared.
pub fn truncate_files(path: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| truncate_files(&entry?.path()))?;
    } else if metadata.is_file() && metadata.nlink() == 1 {
        File::options().write(true).truncate(true).open(path)?;
    }
    Ok(())
}

/// Syncs the directory that contains `path`, so that a creation, rename or removal survives a power cut.
pub fn sync_parent_dir(path: &Path) -> Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(parent).and_then(|directory| directory.sync_all()).map_err(|e| fatal_io_error("sync", parent, &e))
}

/// Retries `open` while another process holds the file's lock. That can happen briefly: a forked child holds its
/// parent's files until it execs, and a killed process holds its own until it exits. Blocks, and returns `WouldBlock`
/// after `timeout`.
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

pub fn fatal_io_error(what: &str, path: &Path, error: &io::Error) -> Error {
    Error::fatal(format!("cannot {what} {}: {error}", path.display()))
}

/// Capacity of a file system, and how much of it this process may still use.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskCapacity {
    pub bytes: u64,
    pub free_bytes: u64,
    /// Number of files (inodes). 0 if there is no limit.
    pub files: u64,
    pub free_files: u64,
}

impl DiskCapacity {
    pub fn of(dir: &Path) -> Option<Self> {
        let stats = rustix::fs::statvfs(dir).ok()?;
        Some(Self {
            bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
            free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
            files: stats.f_files,
            free_files: stats.f_favail,
        })
    }

    pub fn headroom_bytes(&self) -> u64 {
        (self.bytes / DISK_HEADROOM_DIVISOR).clamp(DISK_HEADROOM_BYTES_MIN, DISK_HEADROOM_BYTES_MAX)
    }

    /// The space that must be freed before `bytes` fit, with headroom for other files.
    pub fn missing_bytes(&self, bytes: u64) -> u64 {
        bytes.saturating_add(self.headroom_bytes()).saturating_sub(self.free_bytes)
    }
}

/// Checks that `bytes` fit on the disk, with headroom for other files.
///
/// # Errors
/// `Unavailable` if they do not. If the file system cannot be queried, the check passes.
pub fn check_free_space(dir: &Path, bytes: u64) -> Result<()> {
    let Some(disk) = DiskCapacity::of(dir) else { return Ok(()) };
    let left = disk.free_bytes;
    let headroom = disk.headroom_bytes();
    if disk.missing_bytes(bytes) == 0 {
        return Ok(());
    }
    Err(Error::unavailable(format!(
        "it may take {} MiB and {} MiB must stay free, but only {} MiB are left: free up space",
        bytes.div_ceil(1 << 20),
        headroom.div_ceil(1 << 20),
        left >> 20
    )))
}
