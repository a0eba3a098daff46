//! Remembers across a restart that the disk is full.
//!
//! Two things that keep a disk full are otherwise only in memory: the hysteresis, and the largest merge, which counts
//! as used space. A rolling restart would make one node after another forget them, until the last one stepped aside as
//! the only full node and blocked the deploy.

use std::{
    fs,
    path::{Path, PathBuf},
};

pub(in crate::disk) const FULL_MARKER_FILE: &str = "full";

/// A one-line file that exists while the disk is full.
pub(super) struct FullMarker {
    path: PathBuf,
    /// The `disk.stop` setting. A marker that was written under another value is ignored.
    stop: u64,
    largest_merge: Option<u64>,
}

impl FullMarker {
    /// Blocks.
    pub fn read(dir: &Path, stop: u64) -> Self {
        let path = dir.join(FULL_MARKER_FILE);
        let line = fs::read_to_string(&path).unwrap_or_default();
        let largest_merge = line.trim().strip_prefix(&format!("{stop} ")).and_then(|bytes| bytes.parse().ok());
        if largest_merge.is_none() {
            _ = fs::remove_file(&path);
        }
        Self { path, stop, largest_merge }
    }

    /// `None` unless the disk is marked as full.
    pub fn largest_merge(&self) -> Option<u64> {
        self.largest_merge
    }

    /// Marks the disk as full, or with `None` as not full. Blocks.
    pub fn set(&mut self, largest_merge: Option<u64>) {
        if largest_merge == self.largest_merge {
            return;
        }
        self.largest_merge = largest_merge;
        let changed = match largest_merge {
            Some(bytes) => fs::write(&self.path, format!("{} {bytes}\n", self.stop)),
            None => fs::remove_file(&self.path),
        };
        if let Err(e) = changed {
            tracing::debug!("{} was not updated: {e}", self.path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_lasts_until_it_is_cleared_or_the_threshold_changes() {
        let dir = tempfile::tempdir().unwrap();
        let read = |stop| FullMarker::read(dir.path(), stop);
        read(90).set(Some(7));
        assert_eq!(read(90).largest_merge(), Some(7));
        read(90).set(None);
        assert_eq!(read(90).largest_merge(), None);
        read(90).set(Some(7));
        assert_eq!((read(95).largest_merge(), read(90).largest_merge()), (None, None));
    }
}
