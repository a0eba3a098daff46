//! Measures how much of a file system's bytes and inodes are in use.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

/// With this much free space a disk never counts as full, because 10% of a large disk is more than a node ever writes.
pub(super) const AMPLE_FREE_BYTES: u64 = 4 << 30;
/// Likewise for inodes. A node needs a few hundred.
const AMPLE_FREE_INODES: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiskResource {
    Bytes,
    Files,
}

impl DiskResource {
    /// Describes a disk that has used `percent` of this resource.
    pub fn describe_usage(self, percent: u64) -> String {
        match self {
            Self::Bytes => format!("is more than {percent} % full"),
            Self::Files => format!("has used up more than {percent} % of its files (inodes, see `df -i`)"),
        }
    }

    pub fn describe_ample_threshold(self) -> String {
        match self {
            Self::Bytes => format!("{} GiB are left", AMPLE_FREE_BYTES >> 30),
            Self::Files => format!("{AMPLE_FREE_INODES} more files can be created"),
        }
    }
}

/// The usage of `dir`'s file system as `df` reports it, in percent of bytes or inodes, whichever is higher.
///
/// # Errors
/// If the file system cannot be queried.
pub fn used_percent(dir: &Path) -> io::Result<u64> {
    DiskUsage::of(dir, 0).map(|usage| usage.bytes_percent.max(usage.files_percent))
}

/// The space that the files below `dir` take, as `du` reports it. Files that cannot be read are skipped.
pub(super) fn allocated_bytes(dir: &Path) -> u64 {
    const BLOCK_BYTES: u64 = 512;
    let bytes_of = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => allocated_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * BLOCK_BYTES,
        Err(_) => 0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(bytes_of).sum()
}

/// Usage of a file system. Space reserved for root counts as neither used nor free.
pub(super) struct DiskUsage {
    pub bytes_percent: u64,
    has_ample_bytes: bool,
    files_percent: u64,
    has_ample_files: bool,
}

impl DiskUsage {
    /// The usage that `dir`'s file system would have after writing `more` bytes.
    pub fn of(dir: &Path, more: u64) -> io::Result<Self> {
        let stats = rustix::fs::statvfs(dir)?;
        let used_blocks = stats.f_blocks.saturating_sub(stats.f_bfree);
        let more_blocks = more / stats.f_frsize.max(1);
        let free_bytes = stats.f_bavail.saturating_mul(stats.f_frsize);
        let used_files = stats.f_files.saturating_sub(stats.f_ffree);
        let has_unlimited_files = stats.f_files == 0;
        Ok(Self {
            bytes_percent: percent_rounded_up(used_blocks + more_blocks, used_blocks + stats.f_bavail),
            has_ample_bytes: free_bytes >= more.saturating_add(AMPLE_FREE_BYTES),
            files_percent: percent_rounded_up(used_files, used_files + stats.f_favail),
            has_ample_files: has_unlimited_files || stats.f_favail >= AMPLE_FREE_INODES,
        })
    }

    /// The highest usage percentage, and its resource. An ample resource counts as 0.
    pub fn scarcest(&self) -> (u64, DiskResource) {
        let bytes = if self.has_ample_bytes { 0 } else { self.bytes_percent };
        let files = if self.has_ample_files { 0 } else { self.files_percent };
        if files > bytes { (files, DiskResource::Files) } else { (bytes, DiskResource::Bytes) }
    }

    /// The percentage to compare with the thresholds.
    pub fn effective_percent(&self) -> u64 {
        let (percent, _) = self.scarcest();
        percent
    }
}

fn percent_rounded_up(used: u64, all: u64) -> u64 {
    (100 * used).div_ceil(all.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_without_free_inodes_is_full() {
        let ample = DiskUsage { bytes_percent: 50, has_ample_bytes: true, files_percent: 99, has_ample_files: true };
        assert_eq!(DiskUsage { has_ample_files: false, ..ample }.scarcest(), (99, DiskResource::Files));
        assert_eq!(DiskUsage { has_ample_bytes: false, ..ample }.scarcest(), (50, DiskResource::Bytes));
        assert_eq!(ample.scarcest(), (0, DiskResource::Bytes));
    }
}
