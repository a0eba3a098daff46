//! Reopens sled to free its memory, while readers continue.
//!
//! sled never evicts a leaf that it has written, and caches too many [large ones](super::large_rows) that it has read.
//! Only closing it frees them. But opening takes time proportional to the state, and a directory can be open only once.
//! A second instance is therefore opened on hard links to the same files, and takes over when it is ready.
//!
//! Invariants:
//! - The first instance is flushed before the links are made, and closed before the second one writes a leaf.
//! - Closing flushes once more. That may copy leaves to free slots, but overwrites none that the second instance uses.
//! - Each instance has its own metadata once open, so both directories are intact until `CURRENT` names the second.

use std::{collections::BTreeSet, ffi::OsString, fs, io, path::Path};

use super::{
    SledCallHeartbeat,
    leak_guard::LeakGuard,
    sled_directory::{self, SledDb, SledDirectory},
    state_directory,
};
use crate::{
    disk,
    error::{Error, Result},
};

/// sled is reopened after writing this many compressed bytes of leaves, which take up to twice as much memory.
const WRITTEN_LEAVES_BYTES_MAX: u64 = 96 << 20;
/// sled is reopened after this many bytes of large rows were read.
pub const LARGE_ROWS_BYTES_MAX: u64 = 96 << 20;
/// Memory used by a leaf of ordinary messages.
const TYPICAL_LEAF_BYTES: u64 = 16 << 10;
/// With leaves this large, even a few unused slots waste disk space. sled reuses slots only in groups, or on opening.
const LARGE_LEAF_BYTES: u64 = 128 << 10;

/// True if the written leaves take too much memory or disk space. `changed_bytes` sums all changes since opening.
pub fn is_reopen_due(db: &SledDb, changed_bytes: u64, state_bytes: u64) -> bool {
    let stats = db.stats().cache;
    let leaves_written = stats.flush_sum.objects_flushed;
    let average_leaf_bytes = stats.flush_sum.write_batch.heap_bytes_written / leaves_written.max(1);
    let leaf_bytes = average_leaf_bytes.max(TYPICAL_LEAF_BYTES);
    let written_bytes = leaves_written * leaf_bytes;
    let wastes_disk = leaf_bytes >= LARGE_LEAF_BYTES && written_bytes >= state_bytes / 8;
    // Changing a leaf that was read from disk keeps all of it in memory, not only the change.
    let leaves_read_and_written = leaves_written.min(stats.cache_misses);
    let memory_bytes = changed_bytes + leaves_read_and_written * leaf_bytes;
    wastes_disk || memory_bytes >= WRITTEN_LEAVES_BYTES_MAX
}

/// Opens a second instance on the files of `current`, which must be flushed. An error leaves everything unchanged.
pub fn open_linked_copy(current: &SledDirectory) -> Result<SledDirectory> {
    let path = state_directory::next_sled_dir_path(current.parent(), Some(&current.path));
    let open = || {
        link_directory(&current.path, &path).map_err(|e| disk::fatal_io_error("link files into", &path, &e))?;
        disk::sync_parent_dir(&path)?;
        let copy = sled_directory::load_sled_dir(&path, &SledCallHeartbeat::default())?;
        if copy.sled_point == current.sled_point {
            return Ok(SledDirectory { point: current.point.clone(), journal: current.journal.clone(), ..copy });
        }
        // The copy is leaked, because closing it could write to slots that `current` uses.
        LeakGuard::leak(copy.db);
        Err(Error::refused(format!("{} is at a different log position", path.display())))
    };
    open().inspect_err(|_| _ = disk::remove_dir_if_exists(&path))
}

/// Hard-links all files under `from` into the new directory `to`. sled merges its metadata files in the background
/// after a flush, so this retries until the file names are stable.
fn link_directory(from: &Path, to: &Path) -> io::Result<()> {
    loop {
        let names = file_names(from)?;
        fs::create_dir(to)?;
        let linked = names.iter().try_for_each(|name| match from.join(name) {
            directory if directory.is_dir() => link_directory(&directory, &to.join(name)),
            file => fs::hard_link(file, to.join(name)),
        });
        if file_names(from)? == names {
            return linked;
        }
        fs::remove_dir_all(to)?;
    }
}

fn file_names(dir: &Path) -> io::Result<BTreeSet<OsString>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect()
}
