//! Decides whether a checkpoint is appended to the journal, or merged into sled together with the journal.
//!
//! A merge writes each leaf that has a change, so it costs about the same whether a room has one new message or ten. It is due once
//! the journal is as large as the leaves that the last merge has written. So scattered changes are collected, and changes that
//! fill their leaves go to sled at once.

/// Size of the journal at which a merge is due at any cost. It bounds the memtable, and the time that a start takes to load it.
pub const JOURNAL_BYTES_MAX: u64 = 32 << 20;
/// Guess for the first merge after a start: the bytes that it writes for each pair of the state.
const FIRST_MERGE_BYTES_PER_PAIR: u64 = 32;

#[derive(Clone, Copy, Debug)]
pub struct MergePolicy {
    /// Size of the leaves that the next merge is expected to write.
    pub merge_bytes: u64,
}

impl MergePolicy {
    /// The policy before the first merge into a state with this many pairs.
    pub fn for_pairs(pairs: u64) -> Self {
        Self { merge_bytes: pairs.saturating_mul(FIRST_MERGE_BYTES_PER_PAIR).min(JOURNAL_BYTES_MAX) }
    }

    /// Records the size of the leaves that a merge has written. The estimate falls slowly, because a merge is also small if it
    /// comes early, as it does before a snapshot.
    pub fn record_merge(&mut self, written: u64) {
        self.merge_bytes = written.max(self.merge_bytes / 4 * 3);
    }

    /// `journal_bytes` includes the new checkpoint. Scans have to step over deleted keys until the merge, and each step takes about
    /// as long as a byte of a merge.
    pub fn is_due(self, journal_bytes: u64, skipped_tombstones: u64) -> bool {
        journal_bytes + skipped_tombstones >= self.merge_bytes.min(JOURNAL_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_is_due_by_its_cost_and_within_a_bound() {
        let is_due = |merge: u64, journal: u64, skipped: u64| {
            MergePolicy { merge_bytes: merge << 20 }.is_due(journal << 20, skipped << 20)
        };
        assert!(is_due(1, 2, 0) && !is_due(20, 2, 0) && is_due(20, 20, 0));
        assert!(is_due(20, 2, 18), "scans are slow");
        assert!(is_due(1000, JOURNAL_BYTES_MAX >> 20, 0));
        assert!(MergePolicy::for_pairs(0).is_due(0, 0) && !MergePolicy::for_pairs(1 << 20).is_due(2 << 20, 0));
    }
}
