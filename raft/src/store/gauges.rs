//! The store's gauges for metrics, which are read on demand.

use std::time::Duration;

use super::{StateGrowth, Store};
use crate::disk::DiskCapacity;

/// A node's disk usage and proposal backlog.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreGauges {
    /// This node's commands that are waiting for a batch.
    pub queued_commands: usize,
    pub snapshot_bytes: u64,
    /// Size of the file system that holds the data directory.
    pub disk_bytes: u64,
    /// Free bytes available to this node.
    pub disk_free_bytes: u64,
    /// Capacity of the file system in files (inodes). 0 if there is no limit.
    pub disk_files: u64,
    /// Number of files that this node can still create.
    pub disk_free_files: u64,
    /// True while full disks make the cluster refuse messages.
    pub is_cluster_full: bool,
    pub growth: StateGrowth,
}

impl Store {
    pub(crate) fn feed_age(&self, played_items: u64) -> Duration {
        self.0.replica.feed_age(played_items)
    }

    /// Queries the file system, which may take long when the disk hangs.
    pub fn gauges(&self) -> StoreGauges {
        let newest = self.0.snapshots.newest_first().into_iter().next();
        let disk = DiskCapacity::of(self.0.snapshots.dir()).unwrap_or_default();
        StoreGauges {
            queued_commands: self.0.proposals.queued(),
            snapshot_bytes: newest.and_then(|path| path.metadata().ok()).map_or(0, |file| file.len()),
            disk_bytes: disk.bytes,
            disk_free_bytes: disk.free_bytes,
            disk_files: disk.files,
            disk_free_files: disk.free_files,
            is_cluster_full: self.is_cluster_full(),
            growth: self.growth(),
        }
    }
}
