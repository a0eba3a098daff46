//! Tracks the progress of an incoming snapshot, so that the node can report how much is still missing.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

#[derive(Debug, Default)]
pub(crate) struct SnapshotReceiveProgress {
    bytes: AtomicU64,
    /// Size of the snapshot; 0 while none is being received.
    size: AtomicU64,
}

impl SnapshotReceiveProgress {
    /// Percentage that has arrived. `None` if no snapshot is being received.
    pub fn percent(&self) -> Option<u64> {
        let bytes = self.bytes.load(Relaxed);
        let size = self.size.load(Relaxed);
        (size > 0).then(|| (100 * bytes / size).min(100))
    }

    pub(in crate::net) fn begin(&self) -> SnapshotProgressGuard<'_> {
        SnapshotProgressGuard(self)
    }
}

/// Reports the progress of a running transfer, and resets it when dropped.
pub(in crate::net) struct SnapshotProgressGuard<'a>(&'a SnapshotReceiveProgress);

impl SnapshotProgressGuard<'_> {
    pub fn set_progress(&self, bytes: u64, size: u64) {
        self.0.bytes.store(bytes, Relaxed);
        self.0.size.store(size, Relaxed);
    }
}

impl Drop for SnapshotProgressGuard<'_> {
    fn drop(&mut self) {
        self.set_progress(0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_is_known_while_the_transfer_runs() {
        let progress = SnapshotReceiveProgress::default();
        let transfer = progress.begin();
        assert_eq!(progress.percent(), None);
        transfer.set_progress(35, 100);
        assert_eq!(progress.percent(), Some(35));
        drop(transfer);
        assert_eq!(progress.percent(), None);
    }
}
