//! Usage of a file system: of its bytes, and of its files (inodes).

use std::{io, path::Path};

/// A file system with this many free bytes is never full, however large it is. A tenth of a large disk is more than a
/// node ever writes.
const PLENTY_BYTES: u64 = 4 << 30;
/// A file system that can still create this many files is never out of files. A node has some hundreds.
const PLENTY_FILES: u64 = 10_000;

/// A resource that a file system can run out of: bytes, and often files (inodes).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Bytes,
    Files,
}

impl Resource {
    /// Describes a disk that has used up this part of the resource.
    pub fn used(self, percent: u64) -> String {
        match self {
            Self::Bytes => format!("is more than {percent} % full"),
            Self::Files => format!("has used up more than {percent} % of its files (inodes, see `df -i`)"),
        }
    }

    pub fn plenty(self) -> String {
        match self {
            Self::Bytes => format!("{} GiB are left", PLENTY_BYTES >> 30),
            Self::Files => format!("{PLENTY_FILES} more files can be made"),
        }
    }
}

/// Percentage of a folder's file system that is in use, as `df` counts it: of its bytes or of its files, whichever is more.
///
/// # Errors
/// If the file system cannot be queried.
pub fn used_percent(dir: &Path) -> io::Result<u64> {
    Usage::of(dir, 0).map(|usage| usage.percent.max(usage.files_percent))
}

/// Usage of a file system. Space that is reserved for root counts as neither used nor free.
pub(super) struct Usage {
    pub percent: u64,
    is_plenty_left: bool,
    /// Percentage of the files that are in use. Some file systems set no limit on them, and never run out.
    files_percent: u64,
    are_many_files_left: bool,
}

impl Usage {
    /// Usage of the file system that `dir` is on, if `more` bytes were written there.
    pub fn of(dir: &Path, more: u64) -> io::Result<Self> {
        let found = rustix::fs::statvfs(dir)?;
        let used = found.f_blocks.saturating_sub(found.f_bfree) + more / found.f_frsize.max(1);
        let files = found.f_files.saturating_sub(found.f_ffree);
        Ok(Self {
            percent: percent(used, found.f_blocks.saturating_sub(found.f_bfree) + found.f_bavail),
            is_plenty_left: found.f_bavail.saturating_mul(found.f_frsize) >= more.saturating_add(PLENTY_BYTES),
            files_percent: percent(files, files + found.f_favail),
            are_many_files_left: found.f_files == 0 || found.f_favail >= PLENTY_FILES,
        })
    }

    /// Percentage that is compared with the thresholds, and the resource that it measures. 0 while both are ample.
    pub fn counted(&self) -> (u64, Resource) {
        let bytes = if self.is_plenty_left { 0 } else { self.percent };
        let files = if self.are_many_files_left { 0 } else { self.files_percent };
        if files > bytes { (files, Resource::Files) } else { (bytes, Resource::Bytes) }
    }
}

fn percent(used: u64, all: u64) -> u64 {
    (100 * used).div_ceil(all.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_without_files_is_full() {
        let usage =
            |free, many| Usage { percent: 50, is_plenty_left: free, files_percent: 99, are_many_files_left: many };
        assert_eq!(usage(true, false).counted(), (99, Resource::Files));
        assert_eq!(usage(false, true).counted(), (50, Resource::Bytes));
        assert_eq!(usage(true, true).counted(), (0, Resource::Bytes));
    }
}
