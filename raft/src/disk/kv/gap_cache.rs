//! Caches *gaps*: key ranges where sled has no rows.
//!
//! A sled scan copies a whole leaf even if it finds nothing, which is typical of a replay's scans for rows newer than
//! the checkpoint. A stale gap is harmless: any row that a merge writes into it is still in a frozen overlay or the
//! memtable, and the cache is cleared when either is dropped.

use std::{collections::BTreeMap, ops::Bound};

use super::{KeyBytes, KeyRange};

const CACHED_GAPS_MAX: usize = 4096;

/// Maps each gap's lowest key to the key of the next row, if there is one.
#[derive(Debug, Default)]
pub struct CheckpointGapCache(BTreeMap<KeyBytes, Option<KeyBytes>>);

impl CheckpointGapCache {
    /// True if the range is known to be empty.
    pub fn covers(&self, (from, to): KeyRange<'_>) -> bool {
        let nearest = self.0.range(..=lowest_key(from)).next_back();
        nearest.is_some_and(|(_, next_row)| is_past_end(next_row.as_deref(), to))
    }

    /// Records a gap if `next_row`, the first row at or after the range's start, is past its end.
    pub fn record(&mut self, (from, to): KeyRange<'_>, next_row: Option<&[u8]>) {
        if is_past_end(next_row, to) {
            if self.0.len() >= CACHED_GAPS_MAX {
                self.clear();
            }
            self.0.insert(lowest_key(from), next_row.map(KeyBytes::from));
        }
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// True if `key` is past the end of a range. `None` sorts after all keys.
pub fn is_past_end(key: Option<&[u8]>, end: Bound<&[u8]>) -> bool {
    key.is_none_or(|key| match end {
        Bound::Included(end) => key > end,
        Bound::Excluded(end) => key >= end,
        Bound::Unbounded => false,
    })
}

fn lowest_key(from: Bound<&[u8]>) -> KeyBytes {
    match from {
        Bound::Included(key) => key.into(),
        Bound::Excluded(key) => key.iter().copied().chain([0]).collect(), // The very next key.
        Bound::Unbounded => KeyBytes::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::{Excluded, Included, Unbounded};

    use super::*;
    use crate::disk::{
        checkpoint::{AppliedPoint, Checkpoints, LoadedCheckpoint},
        snapshot::Snapshots,
    };

    #[test]
    fn a_gap_covers_only_the_keys_between_its_start_and_the_next_row() {
        let mut gaps = CheckpointGapCache::default();
        // One gap is between `b` and the row `f`. The other begins at `x`, and no row follows.
        gaps.record((Excluded(b"b"), Excluded(b"c")), Some(b"f"));
        gaps.record((Included(b"x"), Excluded(b"y")), None);
        assert!(gaps.covers((Excluded(b"b"), Excluded(b"f"))));
        assert!(gaps.covers((Included(b"d"), Included(b"e"))));
        assert!(gaps.covers((Included(b"z"), Unbounded)));
        assert!(!gaps.covers((Included(b"b"), Excluded(b"c"))));
        assert!(!gaps.covers((Included(b"d"), Included(b"f"))));
        assert!(!gaps.covers((Included(b"g"), Excluded(b"h"))));
        assert!(!gaps.covers((Included(b"d"), Unbounded)));
    }

    #[tokio::test]
    async fn a_scan_finds_a_row_that_a_checkpoint_writes_into_a_cached_gap() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = Snapshots::open(&dir.path().join("snapshots")).unwrap();
        let (mut checkpoints, LoadedCheckpoint { mut kv, .. }) =
            Checkpoints::open(&dir.path().join("state"), &snapshots).unwrap();
        kv.put(b"ab"[..].into(), b"1"[..].into());
        let changes = kv.freeze();
        assert_eq!(kv.scan(b"a").count(), 1);
        assert!(kv.gaps.borrow().covers((Included(b"a"), Excluded(b"b"))), "the row is not in sled yet");

        let membership = (&crate::raft::StoredMembership::default()).into();
        checkpoints.checkpoint(changes, AppliedPoint { applied: None, membership, hash: kv.sum().hash, pairs: 1 });
        checkpoints.wait_idle().await.unwrap();
        kv.pop_frozen_overlay();
        assert_eq!(kv.scan(b"a").count(), 1, "the stale gap does not hide the row");
    }
}
