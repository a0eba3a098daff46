//! Decides whether a checkpoint is appended to the journal, or merged into sled together with the journal.
//!
//! A merge writes each leaf that has a change, so it costs about the same whether a room has one new message or ten. It is due once
//! the journal is as large as the leaves that the last merge has written. So scattered changes are collected, and changes that
//! fill their leaves go to sled at once.
//!
//! A disk that is short of space postpones a merge, because a compaction needs that space, and needs no merge. The larger the journal,
//! the less that counts, because the memtable needs a bound.

/// Size of the journal at which a merge is due however much it writes. It keeps the memtable small, and a start quick.
const JOURNAL_FULL_BYTES: u64 = 32 << 20;
/// Size of the journal at which a merge is due even on a full disk.
const JOURNAL_BYTES_MAX: u64 = 2 * JOURNAL_FULL_BYTES;
/// Guess for the first merge after a start: the bytes that it writes for each pair of the state.
const FIRST_MERGE_BYTES_PER_PAIR: u64 = 32;

/// The changes that wait for a merge.
#[derive(Clone, Copy, Debug, Default)]
pub struct MergeBacklog {
    /// Size of the journal with the new checkpoint.
    pub journal_bytes: u64,
    /// Steps of scans over deleted keys, which only a merge removes. Each takes about as long as a byte of a merge.
    pub skipped_tombstones: u64,
    /// True if sled has a part of the changes. An earlier version cannot use it until the merge is complete.
    pub was_interrupted: bool,
}

/// Free space of the disk, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MergeSpace {
    TooLittle,
    ForMerge,
    ForMergeAndSnapshot,
}

#[derive(Clone, Copy, Debug)]
pub struct MergePolicy {
    /// Size of the leaves that the next merge is expected to write.
    pub merge_bytes: u64,
}

impl MergePolicy {
    /// The policy before the first merge into a state with this many pairs.
    pub fn for_pairs(pairs: u64) -> Self {
        Self { merge_bytes: pairs.saturating_mul(FIRST_MERGE_BYTES_PER_PAIR).min(JOURNAL_FULL_BYTES) }
    }

    /// Records the size of the leaves that a merge has written. The estimate falls slowly, because a merge is also small if it
    /// comes early, as it does before a snapshot.
    pub fn record_merge(&mut self, written: u64) {
        self.merge_bytes = written.max(self.merge_bytes / 4 * 3);
    }

    pub fn is_due(self, backlog: MergeBacklog, space: MergeSpace) -> bool {
        let MergeBacklog { journal_bytes, skipped_tombstones, was_interrupted } = backlog;
        match space {
            MergeSpace::TooLittle => journal_bytes >= JOURNAL_BYTES_MAX,
            MergeSpace::ForMerge => journal_bytes >= JOURNAL_FULL_BYTES,
            MergeSpace::ForMergeAndSnapshot => {
                was_interrupted || journal_bytes + skipped_tombstones >= self.merge_bytes.min(JOURNAL_FULL_BYTES)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{MergeSpace::*, *};

    fn journal_of(mib: u64) -> MergeBacklog {
        MergeBacklog { journal_bytes: mib << 20, ..MergeBacklog::default() }
    }

    #[test]
    fn a_merge_is_due_by_its_cost_and_within_a_bound() {
        let is_due =
            |merge: u64, backlog| MergePolicy { merge_bytes: merge << 20 }.is_due(backlog, ForMergeAndSnapshot);
        assert!(is_due(1, journal_of(2)) && !is_due(20, journal_of(2)) && is_due(20, journal_of(20)));
        assert!(is_due(20, MergeBacklog { skipped_tombstones: 18 << 20, ..journal_of(2) }), "scans are slow");
        assert!(is_due(20, MergeBacklog { was_interrupted: true, ..journal_of(2) }));
        assert!(!is_due(1000, journal_of(31)) && is_due(1000, journal_of(32)));
        assert!(MergePolicy::for_pairs(0).is_due(journal_of(0), ForMergeAndSnapshot));
        assert!(!MergePolicy::for_pairs(1 << 20).is_due(journal_of(2), ForMergeAndSnapshot));
    }

    #[test]
    fn a_lack_of_space_postpones_a_merge_within_a_bound() {
        let first_due = |space| (0..100).find(|mib| MergePolicy { merge_bytes: 0 }.is_due(journal_of(*mib), space));
        assert_eq!([ForMergeAndSnapshot, ForMerge, TooLittle].map(first_due), [Some(0), Some(32), Some(64)]);
    }
}
