//! Tells a file that was deleted from one whose folder is missing.
//!
//! An operator deletes a file to end its key. A folder that is missing is a fault, and must end none. An unmounted volume
//! leaves its mount point behind, so an empty folder counts as missing if it is another one than the file was in.
//!
//! A file that is mounted alone, as containers often do, stays readable after the host has deleted or replaced it. Only its
//! link count shows that.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use super::link_chain;

/// Finds out whether one file was deleted.
#[derive(Clone, Default)]
pub(super) struct DeletionDetector {
    /// The folders of the file and of the links to it, when it was last read. Empty if it never was.
    folders: Vec<FolderId>,
    /// True if the file does not exist, while its folder does.
    pub is_deleted: bool,
    /// Number of consecutive polls at which the file had a link count of 0.
    unlinked_polls: u8,
}

#[derive(Clone, Copy, PartialEq)]
struct FolderId {
    device: u64,
    inode: u64,
}

impl DeletionDetector {
    /// Takes note of an attempt to read `file`.
    pub fn observe(&mut self, file: &Path, was_read: bool) {
        let folders = Vec::from_iter(link_chain(file).map(|file| folder_of(&file)));
        self.is_deleted = !was_read
            && matches!(file.try_exists(), Ok(false))
            && folders.last().is_some_and(|folder| is_folder_present(folder, &self.folders));
        if was_read {
            self.folders = folders.iter().filter_map(|folder| FolderId::of(folder)).collect();
        }
        let is_unlinked = was_read && fs::metadata(file).is_ok_and(|found| found.nlink() == 0);
        self.unlinked_polls = if is_unlinked { self.unlinked_polls.saturating_add(1) } else { 0 };
    }

    /// True once when a mount still shows a deleted file. That takes two polls, because one poll can race with a rename.
    pub fn has_found_stale_mount(&self) -> bool {
        self.unlinked_polls == 2
    }
}

impl FolderId {
    fn of(folder: &Path) -> Option<Self> {
        fs::metadata(folder).ok().map(|found| Self { device: found.dev(), inode: found.ino() })
    }
}

fn folder_of(file: &Path) -> PathBuf {
    // A bare file name has an empty parent, which names no folder.
    Path::new(".").join(file.parent().unwrap_or(file))
}

fn is_folder_present(folder: &Path, known: &[FolderId]) -> bool {
    let has_entries = || fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some());
    FolderId::of(folder).is_some_and(|id| known.is_empty() || known.contains(&id) || has_entries())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Polls the file once. Returns true if it counts as deleted.
    fn poll(detector: &mut DeletionDetector, file: &Path) -> bool {
        detector.observe(file, fs::read(file).is_ok());
        detector.is_deleted
    }

    fn is_deleted_at_start(file: &Path) -> bool {
        poll(&mut DeletionDetector::default(), file)
    }

    #[test]
    fn a_file_is_deleted_only_while_its_folder_is_present() {
        let temp = tempfile::tempdir().unwrap();
        let [folder, away] = ["keys", "away"].map(|name| temp.path().join(name));
        let key = folder.join("key");
        fs::create_dir(&folder).unwrap();
        fs::write(&key, "key").unwrap();
        let mut detector = DeletionDetector::default();
        let mut is_deleted = || poll(&mut detector, &key);
        assert!(!is_deleted());
        fs::rename(&folder, &away).unwrap();
        assert!(!is_deleted() && !is_deleted_at_start(&key), "the folder is missing");
        fs::create_dir(&folder).unwrap();
        assert!(!is_deleted() && !is_deleted(), "only its mount point is left");
        fs::write(folder.join("other"), "other").unwrap();
        assert!(is_deleted(), "a folder with other files has replaced it");
        fs::remove_dir_all(&folder).unwrap();
        fs::rename(&away, &folder).unwrap();
        fs::remove_file(&key).unwrap();
        assert!(is_deleted() && is_deleted_at_start(&key), "it was the only file in its folder");
    }

    /// Kubernetes links each file of a secret through `..data`, and swaps that link.
    #[test]
    fn the_folder_of_a_link_is_that_of_its_target() {
        let temp = tempfile::tempdir().unwrap();
        let path = |name| temp.path().join(name);
        for (folder, file) in [("..1", "..1/old"), ("..2", "..2/new")] {
            fs::create_dir(path(folder)).unwrap();
            fs::write(path(file), "key").unwrap();
        }
        symlink("..1", path("..data")).unwrap();
        symlink("..data/old", path("old")).unwrap();
        let mut detector = DeletionDetector::default();
        let mut is_deleted = || poll(&mut detector, &path("old"));
        assert!(!is_deleted());
        fs::remove_file(path("..data")).unwrap();
        assert!(!path("old").exists() && !is_deleted());
        symlink("..2", path("..data")).unwrap();
        assert!(is_deleted());
        fs::remove_file(path("old")).unwrap();
        assert!(is_deleted());
    }

    /// The path of an open file behaves like a mount of that file, and needs no root.
    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn a_deleted_file_that_stays_readable_is_reported_once() {
        let (file, name) = tempfile::NamedTempFile::new().unwrap().into_parts();
        let mount = PathBuf::from(format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file)));
        let mut detector = DeletionDetector::default();
        let mut is_reported = |()| !poll(&mut detector, &mount) && detector.has_found_stale_mount();
        assert_eq!([(); 3].map(&mut is_reported), [false; 3]);
        name.close().unwrap();
        assert_eq!([(); 3].map(is_reported), [false, true, false]);
    }

    #[test]
    fn a_bare_name_is_in_the_working_folder() {
        assert!(is_deleted_at_start(Path::new("no-such-key")));
    }
}
