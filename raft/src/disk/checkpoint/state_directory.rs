//! Manages the `state` directory (`dir` below). Each checkpoint is a sled database in a numbered subdirectory, and the
//! `CURRENT` file names the one in use. A damaged checkpoint is quarantined in `aside` and rebuilt from a snapshot.

use std::{
    ffi::OsStr,
    fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
};

use parking_lot::Mutex;

use super::{
    SledCallHeartbeat,
    bulk_load::load_snapshot_into_sled,
    size_file,
    sled_directory::{SledDirectory, load_sled_dir_with_journal},
};
use crate::{
    disk::{
        self,
        quarantine::{self, SLED_QUARANTINE_DIR},
        remove_dir_if_exists,
        snapshot::{SnapshotReader, Snapshots},
    },
    error::{Error, Result},
};

const CURRENT_SLED_POINTER_FILE: &str = "CURRENT";
/// `CURRENT` contains this from a quarantine until the rebuild ends, so that a start trusts no numbered directory.
const REBUILDING_POINTER: &str = "rebuilding";
const UNUSABLE_SLED_MARKER_FILE: &str = "unusable";
/// The disk space that a rebuild needs, as a multiple of the state's size. It covers sled's padding and the journal.
pub const REBUILD_SPACE_FACTOR: u64 = 2;

/// Opens the current checkpoint, rebuilds it if a snapshot is newer, or creates an empty one if neither exists.
pub fn open_or_rebuild_sled(dir: &Path, snapshots: &Snapshots, heartbeat: &SledCallHeartbeat) -> Result<SledDirectory> {
    fs::create_dir_all(dir).map_err(|e| disk::fatal_io_error("create", dir, &e))?;
    let pointer_target = current_sled_dir_path(dir)?;
    let usable = match &pointer_target {
        Some(path) => open_sled_dir_if_usable(dir, path, heartbeat)?,
        None => None,
    };
    if usable.is_none() {
        quarantine_sled_dir(dir, pointer_target.as_deref())?;
    }
    remove_other_sled_dirs(dir, usable.as_ref().map(|usable| usable.path.as_path()))?;
    make_space_for_rebuild(dir, snapshots);
    let rebuilds_after_quarantine = usable.is_none() && dir.join(SLED_QUARANTINE_DIR).exists();
    if rebuilds_after_quarantine {
        disk::write_atomically(&dir.join(CURRENT_SLED_POINTER_FILE), REBUILDING_POINTER.as_bytes())?;
    }

    let applied_index = usable.as_ref().and_then(|usable| usable.point.as_ref()?.index());
    if let Some(rebuilt) = build_from_newer_snapshot(dir, pointer_target.as_deref(), applied_index, snapshots)? {
        set_current_sled_dir(dir, &rebuilt)?;
        drop(usable);
        remove_other_sled_dirs(dir, Some(&rebuilt.path))?;
        return Ok(rebuilt);
    }
    if let Some(usable) = usable {
        return Ok(usable);
    }
    let empty = SledDirectory::create(next_sled_dir_path(dir, pointer_target.as_deref()))?;
    set_current_sled_dir(dir, &empty)?;
    Ok(empty)
}

/// Builds a checkpoint from the newest usable snapshot, unless the `previous` one, at `applied_index`, is as new.
fn build_from_newer_snapshot(
    dir: &Path,
    previous: Option<&Path>,
    applied_index: Option<u64>,
    snapshots: &Snapshots,
) -> Result<Option<SledDirectory>> {
    for file in snapshots.newest_first() {
        let snapshot_index = match SnapshotReader::open(&file) {
            Ok(reader) => reader.point().index(),
            Err(e) => {
                tracing::error!("the snapshot is not usable: {e}");
                continue;
            }
        };
        let is_checkpoint_up_to_date = applied_index.is_some() && applied_index >= snapshot_index;
        if is_checkpoint_up_to_date {
            break;
        }
        match build_sled_from_snapshot(dir, previous, &file, &SledCallHeartbeat::default()) {
            Ok(built) => {
                tracing::warn!(index = snapshot_index, "rebuilt the checkpoint from a snapshot");
                return Ok(Some(built));
            }
            Err(e @ Error::Refused(_)) => {
                tracing::error!("the snapshot is not usable: {e}");
                // Raft reads only the header, which is intact, so it would mistake the file for a valid snapshot.
                snapshots.quarantine(&file)?;
            }
            Err(e) => return Err(e),
        }
    }
    Ok(None)
}

/// Deletes the quarantined checkpoint if a rebuild may need its space. If all snapshots are damaged too, the checkpoint
/// is kept, because it may be the best remaining copy.
fn make_space_for_rebuild(dir: &Path, snapshots: &Snapshots) {
    if dir.join(SLED_QUARANTINE_DIR).exists()
        && disk::check_free_space(dir, REBUILD_SPACE_FACTOR * size_file::read_or_estimate(dir, snapshots)).is_err()
        && !snapshots.has_only_damaged_files()
    {
        quarantine::reclaim_checkpoint_space(dir);
    }
}

/// Builds, verifies and syncs a new checkpoint. It takes effect only with [`set_current_sled_dir`].
pub fn build_sled_from_snapshot(
    dir: &Path,
    previous: Option<&Path>,
    file: &Path,
    heartbeat: &SledCallHeartbeat,
) -> Result<SledDirectory> {
    let reader = SnapshotReader::open(file)?;
    let path = next_sled_dir_path(dir, previous);
    let built = load_snapshot_into_sled(&path, reader, heartbeat);
    if built.is_err() {
        remove_dir_if_exists(&path)?;
    }
    built
}

pub fn set_current_sled_dir(dir: &Path, directory: &SledDirectory) -> Result<()> {
    let name = directory.path.file_name().expect("the path ends in a number").to_string_lossy();
    disk::write_atomically(&dir.join(CURRENT_SLED_POINTER_FILE), name.as_bytes())
}

/// Writes a damaged checkpoint's name to the `unusable` file, so that the next start quarantines it.
pub fn mark_sled_dir_unusable(path: &Path) -> Result<()> {
    // Several threads can find the damage at once, and their writes use the same temporary file.
    static MARKER_LOCK: Mutex<()> = Mutex::new(());
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    let _guard = MARKER_LOCK.lock();
    disk::write_atomically(&dir.join(UNUSABLE_SLED_MARKER_FILE), name.as_encoded_bytes())
}

/// Returns `None` if the checkpoint is marked as damaged or fails to open. sled can panic on damaged files.
///
/// # Errors
/// `Fatal` if the checkpoint may be intact, and just cannot be opened right now.
fn open_sled_dir_if_usable(dir: &Path, path: &Path, heartbeat: &SledCallHeartbeat) -> Result<Option<SledDirectory>> {
    let name = path.file_name().map(OsStr::as_encoded_bytes);
    if fs::read(dir.join(UNUSABLE_SLED_MARKER_FILE)).is_ok_and(|marked| Some(marked.as_slice()) == name) {
        tracing::error!("the checkpoint in {} was found damaged and will be rebuilt", path.display());
        return Ok(None);
    }
    if !path.is_dir() {
        tracing::error!("there is no checkpoint in {}; it will be rebuilt", path.display());
        return Ok(None);
    }
    match catch_unwind(AssertUnwindSafe(|| load_sled_dir_with_journal(path, heartbeat))) {
        Ok(Ok(opened)) => return Ok(Some(opened)),
        Ok(Err(e @ Error::Fatal(_))) => return Err(e),
        Ok(Err(e)) => tracing::error!("the checkpoint is not usable and will be rebuilt: {e}"),
        Err(_) => {
            tracing::error!("sled panicked on its files in {}; the checkpoint will be rebuilt", path.display());
        }
    }
    Ok(None)
}

/// The directory that `CURRENT` names, or `None` if that file is missing or damaged.
pub fn current_sled_dir_path(dir: &Path) -> Result<Option<PathBuf>> {
    let file = dir.join(CURRENT_SLED_POINTER_FILE);
    let number = |name: Vec<u8>| std::str::from_utf8(&name).ok()?.trim().parse::<u64>().ok();
    let name = disk::read_if_exists(&file).map_err(|e| disk::fatal_io_error("read", &file, &e))?;
    Ok(name.and_then(number).map(|number| dir.join(number.to_string())))
}

/// Moves an unusable checkpoint aside for inspection, replacing the previous one there. If `CURRENT` names no existing
/// directory, the oldest checkpoint is chosen, because newer ones may be incomplete.
fn quarantine_sled_dir(dir: &Path, pointer_target: Option<&Path>) -> Result<()> {
    let aside = dir.join(SLED_QUARANTINE_DIR);
    let pointer = dir.join(CURRENT_SLED_POINTER_FILE);
    let unusable = match pointer_target.filter(|path| path.exists()) {
        Some(path) => Some(path.to_path_buf()),
        // An interrupted rebuild leaves an incomplete directory, which must not replace the quarantined one.
        None if fs::read(&pointer).is_ok_and(|content| content == REBUILDING_POINTER.as_bytes()) => None,
        None => list_sled_dirs(dir)?.min_by_key(|path| sled_dir_number(path)),
    };
    if let Some(path) = unusable {
        let is_pointer_damaged = pointer_target != Some(&path);
        if is_pointer_damaged {
            tracing::warn!("{} is missing or damaged, so the checkpoint will be rebuilt", pointer.display());
        }
        remove_dir_if_exists(&aside)?;
        fs::rename(&path, &aside).map_err(|e| disk::fatal_io_error("move aside", &path, &e))?;
        tracing::warn!("moved the checkpoint {} to {}", path.display(), aside.display());
    }
    disk::remove_file_if_exists(&dir.join(UNUSABLE_SLED_MARKER_FILE))
}

/// Removes every checkpoint except `keep`. The others are obsolete, or left over from an interrupted installation.
pub fn remove_other_sled_dirs(dir: &Path, keep: Option<&Path>) -> Result<()> {
    list_sled_dirs(dir)?.filter(|path| Some(path.as_path()) != keep).try_for_each(|path| remove_dir_if_exists(&path))
}

fn list_sled_dirs(dir: &Path) -> Result<impl Iterator<Item = PathBuf>> {
    let entries = fs::read_dir(dir).map_err(|e| disk::fatal_io_error("read", dir, &e))?;
    Ok(entries.flatten().map(|entry| entry.path()).filter(|path| sled_dir_number(path).is_some()))
}

/// The path for a new checkpoint: the first unused number after `previous`.
pub fn next_sled_dir_path(dir: &Path, previous: Option<&Path>) -> PathBuf {
    let mut number = previous.and_then(sled_dir_number).unwrap_or(0) + 1;
    while dir.join(number.to_string()).exists() {
        number += 1;
    }
    dir.join(number.to_string())
}

fn sled_dir_number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::{io, thread, time::Duration};

    use rustix::fs::{FlockOperation, flock};

    use super::*;
    use crate::disk::checkpoint::sled_directory::SLED_LOCK_TIMEOUT;

    /// Opens a `state` directory with this `CURRENT` and these subdirectories. Returns which one ends up in quarantine.
    fn quarantined_by_start(current: Option<&str>, names: &[&str]) -> String {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("state");
        let snapshots = Snapshots::open(&temp.path().join("snapshots")).unwrap();
        for name in names {
            fs::create_dir_all(dir.join(name)).unwrap();
            fs::write(dir.join(name).join("name"), name).unwrap();
        }
        if let Some(current) = current {
            fs::write(dir.join(CURRENT_SLED_POINTER_FILE), current).unwrap();
        }
        open_or_rebuild_sled(&dir, &snapshots, &Default::default()).unwrap();
        fs::read_to_string(dir.join(SLED_QUARANTINE_DIR).join("name")).unwrap()
    }

    #[test]
    fn a_checkpoint_is_quarantined_if_its_pointer_is_damaged() {
        let names_no_directory = Some("8");
        for damaged_pointer in [None, Some(""), Some("?"), names_no_directory] {
            assert_eq!(quarantined_by_start(damaged_pointer, &["9", "10"]), "9", "the oldest is chosen");
            assert_eq!(quarantined_by_start(damaged_pointer, &["aside", "9"]), "9", "it replaces the earlier one");
        }
    }

    #[test]
    fn an_interrupted_rebuild_does_not_replace_the_quarantined_checkpoint() {
        assert_eq!(quarantined_by_start(Some(REBUILDING_POINTER), &["aside", "9"]), "aside");
    }

    #[test]
    fn several_threads_can_mark_a_directory_at_once() {
        let temp = tempfile::tempdir().unwrap();
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..8).for_each(|_| mark_sled_dir_unusable(&temp.path().join("7")).unwrap()));
            }
        });
        assert_eq!(fs::read(temp.path().join(UNUSABLE_SLED_MARKER_FILE)).unwrap(), b"7");
    }

    #[test]
    fn briefly_locked_directory_is_not_rebuilt() {
        let temp = tempfile::tempdir().expect("a directory");
        let dir = temp.path().join("state");
        let snapshots = temp.path().join("snapshots");
        let snapshots = Snapshots::open(&snapshots).expect("a directory");
        let path = open_or_rebuild_sled(&dir, &snapshots, &Default::default()).expect("an empty one").path;
        let lock = fs::File::open(&path).expect("it is there");
        let try_lock = || flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(io::Error::from);
        disk::retry_while_locked(SLED_LOCK_TIMEOUT, try_lock).expect("the first opening has released its lock");
        let lock_holder = thread::spawn(move || {
            thread::sleep(Duration::from_millis(100));
            drop(lock);
        });
        assert_eq!(open_or_rebuild_sled(&dir, &snapshots, &Default::default()).expect("it opens").path, path);
        assert!(!dir.join(SLED_QUARANTINE_DIR).exists());
        lock_holder.join().expect("it only sleeps");
    }
}
