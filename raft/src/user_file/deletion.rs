//! Tells a deleted file apart from one whose directory has gone missing.
//!
//! An operator deletes a key file to revoke the key, but a missing directory is a fault and must revoke nothing. An
//! unmounted volume leaves an empty mount point behind, so an empty directory counts as missing, unless it has the same
//! inode as when the file was last read.
//!
//! It also detects a *stale mount*: a bind-mounted file, common in containers, stays readable after the host deletes or
//! replaces it. Only its hard link count of 0 reveals that.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use super::link_chain;

#[derive(Clone, Default)]
pub(super) struct DeletionDetector {
    /// The directories of the file and of its symbolic links at the last successful read. Empty before that read.
    directories_at_last_read: Vec<DirectoryId>,
    /// True if the file is missing but its directory exists.
    pub is_deleted: bool,
    /// Number of consecutive polls that found a hard link count of 0.
    unlinked_polls: u8,
}

#[derive(Clone, Copy, PartialEq)]
struct DirectoryId {
    device: u64,
    inode: u64,
}

impl DeletionDetector {
    pub fn observe(&mut self, file: &Path, was_read: bool) {
        let directories_now: Vec<PathBuf> = link_chain(file).map(|link| directory_of(&link)).collect();
        let is_missing = !was_read && matches!(file.try_exists(), Ok(false));
        let target_directory = directories_now.last();
        self.is_deleted = is_missing && target_directory.is_some_and(|directory| self.is_directory_present(directory));
        if was_read {
            self.directories_at_last_read =
                directories_now.iter().filter_map(|directory| DirectoryId::of(directory)).collect();
        }
        let is_unlinked = was_read && fs::metadata(file).is_ok_and(|metadata| metadata.nlink() == 0);
        self.unlinked_polls = if is_unlinked { self.unlinked_polls.saturating_add(1) } else { 0 };
    }

    /// True only on the second consecutive poll that finds a stale mount, so that it is reported once. The first poll
    /// may merely have raced with a rename.
    pub fn has_found_stale_mount(&self) -> bool {
        self.unlinked_polls == 2
    }

    fn is_directory_present(&self, directory: &Path) -> bool {
        let Some(id) = DirectoryId::of(directory) else { return false };
        let was_never_read = self.directories_at_last_read.is_empty();
        let has_entries = || fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some());
        was_never_read || self.directories_at_last_read.contains(&id) || has_entries()
    }
}

impl DirectoryId {
    fn of(directory: &Path) -> Option<Self> {
        fs::metadata(directory).ok().map(|metadata| Self { device: metadata.dev(), inode: metadata.ino() })
    }
}

fn directory_of(file: &Path) -> PathBuf {
    // A bare file name has an empty parent, which is not a valid path.
    Path::new(".").join(file.parent().unwrap_or(file))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn poll(detector: &mut DeletionDetector, file: &Path) -> bool {
        detector.observe(file, fs::read(file).is_ok());
        detector.is_deleted
    }

    fn is_deleted_at_start(file: &Path) -> bool {
        poll(&mut DeletionDetector::default(), file)
    }

    #[test]
    fn a_file_is_deleted_only_while_its_directory_is_present() {
        let temp = tempfile::tempdir().unwrap();
        let [directory, away] = ["keys", "away"].map(|name| temp.path().join(name));
        let key = directory.join("key");
        fs::create_dir(&directory).unwrap();
        fs::write(&key, "key").unwrap();
        let mut detector = DeletionDetector::default();
        let mut is_deleted = || poll(&mut detector, &key);
        assert!(!is_deleted());
        fs::rename(&directory, &away).unwrap();
        assert!(!is_deleted() && !is_deleted_at_start(&key), "the directory is missing");
        fs::create_dir(&directory).unwrap();
        for _ in 0..2 {
            assert!(!is_deleted(), "only its mount point is left, however often that is seen");
        }
        fs::write(directory.join("other"), "other").unwrap();
        assert!(is_deleted(), "a directory with other files has replaced it");
        fs::remove_dir_all(&directory).unwrap();
        fs::rename(&away, &directory).unwrap();
        fs::remove_file(&key).unwrap();
        assert!(is_deleted() && is_deleted_at_start(&key), "it was the only file in its directory");
    }

    /// Kubernetes links each file of a secret through `..data`, and swaps that link.
    #[test]
    fn the_directory_of_a_link_is_that_of_its_target() {
        let temp = tempfile::tempdir().unwrap();
        let path = |name| temp.path().join(name);
        for (directory, file) in [("..1", "..1/old"), ("..2", "..2/new")] {
            fs::create_dir(path(directory)).unwrap();
            fs::write(path(file), "key").unwrap();
        }
        symlink("..1", path("..data")).unwrap();
        symlink("..data/old", path("old")).unwrap();
        let mut detector = DeletionDetector::default();
        let mut is_deleted = || poll(&mut detector, &path("old"));
        assert!(!is_deleted());
        fs::remove_file(path("..data")).unwrap();
        assert!(!path("old").exists() && !is_deleted(), "the target's directory is missing during the swap");
        symlink("..2", path("..data")).unwrap();
        assert!(is_deleted(), "the new directory lacks the file");
        fs::remove_file(path("old")).unwrap();
        assert!(is_deleted(), "the link is gone too");
    }

    /// An open file's `/dev/fd` path behaves like a bind mount, and needs no root.
    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn a_deleted_file_that_stays_readable_is_reported_once() {
        let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        let mount = PathBuf::from(format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file)));
        let mut detector = DeletionDetector::default();
        let mut is_reported = || !poll(&mut detector, &mount) && detector.has_found_stale_mount();
        for _ in 0..3 {
            assert!(!is_reported(), "the file still exists");
        }
        path.close().unwrap();
        assert!(!is_reported(), "the first sighting could be a rename");
        assert!(is_reported());
        assert!(!is_reported(), "it is reported only once");
    }

    #[test]
    fn a_bare_name_is_in_the_working_directory() {
        assert!(is_deleted_at_start(Path::new("no-such-key")));
    }
}
