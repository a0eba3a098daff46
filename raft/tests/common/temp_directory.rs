//! Temporary directories for tests, in memory if possible, where syncs are instant and nothing else interferes.

#![allow(dead_code, reason = "each program uses its part")]

use std::{env, path::Path};

use tempfile::TempDir;

/// Uses `/dev/shm` if large states fit there. Only a power cut could tell it from a disk.
pub fn temp_dir() -> TempDir {
    const TMPFS_FREE_BYTES_MIN: u64 = 4 << 30;
    let shm = Path::new("/dev/shm");
    let has_space = rustix::fs::statvfs(shm).is_ok_and(|stats| stats.f_bavail * stats.f_frsize >= TMPFS_FREE_BYTES_MIN);
    tempfile::tempdir_in(if has_space { shm.to_owned() } else { env::temp_dir() }).expect("a temporary directory")
}
