//! Decides whether a checkpoint is appended to the journal, or merged into sled together with the journal.
//!
//! A merge rewrites every changed leaf, so it costs about the same whether a room has one new message or ten. It is due
//! once the journal is as large as the leaves that the last merge wrote. Scattered changes thus accumulate, while
//! changes that fill their leaves go straight to sled.
//!
//! Low disk space postpones a merge, because a compaction needs that space and works without merging. The postponement
//! is limited, to bound the memtable.

/// At this size a merge is due whatever it costs, to keep the memtable small and starts fast.
const JOURNAL_FULL_BYTES: u64 = 32 << 20;
/// At this size a merge is due even on a full disk.
const JOURNAL_BYTES_MAX: u64 = 2 * JOURNAL_FULL_BYTES;
/// Estimated cost of the first merge after a start, per pair in the state.
const FIRST_MERGE_BYTES_PER_PAIR: u64 = 32;

/// The changes waiting to be merged.
#[derive(Clone, Copy, Debug, Default)]
pub struct MergeBacklog {
    /// Size of the journal, including the new checkpoint.
    pub journal_bytes: u64,
    /// How often scans stepped over deleted keys, which only a merge removes. Each step costs about one merged byte.
    pub skipped_tombstones: u64,
    /// True if sled holds only some of the changes. An older version cannot use it until the merge completes.
    pub was_interrupted: bool,
}

/// What the free disk space is enough for, in ascending order.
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
    pub fn for_pairs(pairs: u64) -> Self {
        Self { merge_bytes: pairs.saturating_mul(FIRST_MERGE_BYTES_PER_PAIR).min(JOURNAL_FULL_BYTES) }
    }

    /// Records the size of the leaves that a merge wrote. The estimate falls slowly, because a merge may be small only
    /// because it ran early, as it does before a snapshot.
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
            |merge_mib: u64, backlog| MergePolicy { merge_bytes: merge_mib << 20 }.is_due(backlog, ForMergeAndSnapshot);
        assert!(is_due(1, journal_of(2)), "the journal is larger than the merge");
        assert!(!is_due(20, journal_of(2)));
        assert!(is_due(20, journal_of(20)));
        assert!(is_due(20, MergeBacklog { skipped_tombstones: 18 << 20, ..journal_of(2) }), "scans are slow");
        assert!(is_due(20, MergeBacklog { was_interrupted: true, ..journal_of(2) }));
        assert!(!is_due(1000, journal_of(31)));
        assert!(is_due(1000, journal_of(32)), "the journal is full");
        assert!(MergePolicy::for_pairs(0).is_due(journal_of(0), ForMergeAndSnapshot));
        assert!(!MergePolicy::for_pairs(1 << 20).is_due(journal_of(2), ForMergeAndSnapshot));
    }

    #[test]
    fn a_lack_of_space_postpones_a_merge_within_a_bound() {
        let first_due = |space| (0..100).find(|mib| MergePolicy { merge_bytes: 0 }.is_due(journal_of(*mib), space));
        assert_eq!([ForMergeAndSnapshot, ForMerge, TooLittle].map(first_due), [Some(0), Some(32), Some(64)]);
    }
}
