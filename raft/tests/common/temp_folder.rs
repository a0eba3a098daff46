//! Temporary folders for tests. They are in memory, where a sync takes no time and no other program interferes.

#![allow(dead_code, reason = "each program uses its part")]

use std::{env, path::Path, sync::Once};

use tempfile::TempDir;

/// Creates a temporary folder, in memory if there is enough free space for large states. Only a power cut shows the
/// difference to a disk.
pub fn temp_dir() -> TempDir {
    const TMPFS_FREE_BYTES_MIN: u64 = 4 << 30;
    let shm = Path::new("/dev/shm");
    let has_space = rustix::fs::statvfs(shm).is_ok_and(|all| all.f_bavail * all.f_frsize >= TMPFS_FREE_BYTES_MIN);
    tempfile::tempdir_in(if has_space { shm.to_owned() } else { env::temp_dir() }).expect("a temporary folder")
}

/// Keeps sled from running the `sync` command. sled starts it twice at each opening, and it waits for all disks of the
/// machine. With an empty `PATH`, sled does not find it and continues.
pub fn disable_sync_command() {
    static DISABLE_SYNC_ONCE: Once = Once::new();
    // SAFETY: in these programs only the start of a command reads the environment, and Rust guards that.
    DISABLE_SYNC_ONCE.call_once(|| unsafe { env::set_var("PATH", PATH_WITHOUT_COMMANDS) });
}

/// A `PATH` without any command. If `PATH` were unset, the system would search its default folders.
pub const PATH_WITHOUT_COMMANDS: &str = "/dev/null";
