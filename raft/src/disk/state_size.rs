//! Tracks the size of the state, which determines how much disk space to keep for snapshots and compactions.
//!
//! The size is a base plus the *growth*: the net change since the state was opened, which `apply` reports. Each full
//! scan of the checkpoint corrects the base. Until the first, it is estimated from a stored size or the newest
//! snapshot.

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
};

use tokio::sync::Notify;

/// A change of this size triggers an immediate check of the free space.
const SIZE_NOTIFY_STEP_BYTES: i64 = 512 << 10;

/// Size of the state. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct StateSize(Arc<StateSizeInner>);

#[derive(Debug, Default)]
struct StateSizeInner {
    base: AtomicI64,
    applied_growth: AtomicI64,
    checkpointed_growth: AtomicI64,
    notified_growth: AtomicI64,
    journal: AtomicU64,
    largest_merge: AtomicU64,
    copied: AtomicU64,
    changed: Notify,
}

impl StateSize {
    /// Total size of all keys and values.
    pub fn bytes(&self) -> u64 {
        (self.0.base.load(Relaxed) + self.0.applied_growth.load(Relaxed)).max(0) as u64
    }

    /// Like [`StateSize::bytes`], at the newest checkpoint.
    pub fn checkpointed_bytes(&self) -> u64 {
        (self.0.base.load(Relaxed) + self.0.checkpointed_growth.load(Relaxed)).max(0) as u64
    }

    /// Disk space that the next checkpoint may add: twice its growth, which is briefly in both the journal and sled.
    pub fn pending_disk_bytes(&self) -> u64 {
        2 * (self.0.applied_growth.load(Relaxed) - self.0.checkpointed_growth.load(Relaxed)).max(0) as u64
    }

    /// Disk space to keep free for checkpoints. A merge copies the journal and rewrites each changed leaf in a new
    /// slot, so even deletions take space. The estimate allows for twice the largest merge so far, but for no more than
    /// the whole state, which sled pads by up to half.
    pub fn checkpoint_margin_bytes(&self) -> u64 {
        let next_merge = self.0.journal.load(Relaxed) + 2 * self.largest_merge();
        let padded_state = self.bytes() * 3 / 2;
        self.pending_disk_bytes() + next_merge.min(padded_state)
    }

    /// Records the journal's size, and how much merging it is expected to write.
    pub fn record_journal(&self, bytes: u64, merge_bytes: u64) {
        self.0.journal.store(bytes, Relaxed);
        self.record_merge(merge_bytes);
    }

    pub fn record_merge(&self, bytes: u64) {
        self.0.largest_merge.fetch_max(bytes, Relaxed);
    }

    pub fn largest_merge(&self) -> u64 {
        self.0.largest_merge.load(Relaxed)
    }

    /// Records the [growth](super::kv::Kv::growth) of the applied state.
    pub fn record_applied(&self, growth: i64) {
        self.0.applied_growth.store(growth, Relaxed);
        if (growth - self.0.notified_growth.load(Relaxed)).abs() >= SIZE_NOTIFY_STEP_BYTES {
            self.0.notified_growth.store(growth, Relaxed);
            self.0.changed.notify_one();
        }
    }

    pub fn record_checkpoint(&self, growth: i64) {
        self.0.checkpointed_growth.store(growth, Relaxed);
        self.0.changed.notify_one();
    }

    /// Records the size of the newest checkpoint, as a full scan has measured it.
    pub fn record_scan(&self, bytes: u64) {
        self.0.base.store(bytes as i64 - self.0.checkpointed_growth.load(Relaxed), Relaxed);
    }

    /// Total size of the pairs that were copied into snapshots and rewritten checkpoints, which shows their progress.
    pub fn copied_bytes(&self) -> u64 {
        self.0.copied.load(Relaxed)
    }

    pub fn record_copied(&self, pairs: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) {
        let bytes: usize = pairs.iter().map(|(key, value)| key.as_ref().len() + value.as_ref().len()).sum();
        self.0.copied.fetch_add(bytes as u64, Relaxed);
    }

    /// Waits until the size has changed noticeably.
    pub async fn changed(&self) {
        self.0.changed.notified().await;
    }
}
