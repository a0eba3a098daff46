//! Polls a key file, and tells a file that was deleted from one whose folder is missing.
//!
//! An operator deletes a file to end its key. A folder that is missing is a fault, and must end none. An unmounted volume
//! leaves its mount point behind, so an empty folder counts as missing if it is another one than the file was in.

use std::{
    fs, iter,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use moim_raft::user_file::{self, FileReadResult};

/// Largest number of symbolic links that are followed. Links may form a cycle.
const LINKS_MAX: usize = 8;

/// The result of the last poll of a file.
#[derive(Clone)]
pub(super) struct PolledFile {
    path: PathBuf,
    /// The folders of the file and of the links to it, when it was last read. Empty if it never was.
    folders: Vec<FolderId>,
    pub content: FileReadResult,
    /// True if the file does not exist, while its folder does.
    pub is_deleted: bool,
}

#[derive(Clone, Copy, PartialEq)]
struct FolderId {
    device: u64,
    inode: u64,
}

impl PolledFile {
    pub fn new(path: &Path) -> Self {
        Self::read(path, &[])
    }

    /// Reads the file again.
    pub fn poll(&self) -> Self {
        Self::read(&self.path, &self.folders)
    }

    fn read(path: &Path, known: &[FolderId]) -> Self {
        let (content, folders) = (user_file::read(path), folders_along_links(path));
        let is_deleted = content.is_err()
            && matches!(path.try_exists(), Ok(false))
            && folders.last().is_some_and(|folder| is_folder_present(folder, known));
        let folders = match content {
            Ok(_) => folders.iter().filter_map(|folder| FolderId::of(folder)).collect(),
            Err(_) => known.to_vec(),
        };
        Self { path: path.to_owned(), folders, content, is_deleted }
    }
}

impl FolderId {
    fn of(folder: &Path) -> Option<Self> {
        fs::metadata(folder).ok().map(|found| Self { device: found.dev(), inode: found.ino() })
    }
}

/// Returns the folder of `file`, and then that of each link's target.
fn folders_along_links(file: &Path) -> Vec<PathBuf> {
    // A bare file name has an empty parent, which names no folder.
    let folder_of = |file: &Path| Path::new(".").join(file.parent().unwrap_or(file));
    let files = iter::successors(Some(file.to_owned()), |file| Some(folder_of(file).join(fs::read_link(file).ok()?)));
    files.take(LINKS_MAX).map(|file| folder_of(&file)).collect()
}

fn is_folder_present(folder: &Path, known: &[FolderId]) -> bool {
    let has_entries = || fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some());
    FolderId::of(folder).is_some_and(|id| known.is_empty() || known.contains(&id) || has_entries())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_file_is_deleted_only_while_its_folder_is_present() {
        let temp = tempfile::tempdir().unwrap();
        let [folder, away] = ["keys", "away"].map(|name| temp.path().join(name));
        let key = folder.join("key");
        fs::create_dir(&folder).unwrap();
        fs::write(&key, "key").unwrap();
        let file = PolledFile::new(&key);
        assert!(!file.is_deleted);
        fs::rename(&folder, &away).unwrap();
        assert!(!file.poll().is_deleted && !PolledFile::new(&key).is_deleted, "the folder is missing");
        fs::create_dir(&folder).unwrap();
        assert!(!file.poll().poll().is_deleted, "only its mount point is left");
        fs::write(folder.join("other"), "other").unwrap();
        assert!(file.poll().is_deleted, "a folder with other files has replaced it");
        fs::remove_dir_all(&folder).unwrap();
        fs::rename(&away, &folder).unwrap();
        fs::remove_file(&key).unwrap();
        assert!(file.poll().is_deleted && PolledFile::new(&key).is_deleted, "it was the only file in its folder");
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
        let file = PolledFile::new(&path("old"));
        fs::remove_file(path("..data")).unwrap();
        assert!(file.poll().content.is_err() && !file.poll().is_deleted);
        symlink("..2", path("..data")).unwrap();
        assert!(file.poll().is_deleted);
        fs::remove_file(path("old")).unwrap();
        assert!(file.poll().is_deleted);
    }

    #[test]
    fn a_bare_name_is_in_the_working_folder() {
        assert!(PolledFile::new(Path::new("no-such-key")).is_deleted);
    }
}
