//! Decides from statistics about the log when to take a snapshot, and how much of the log to purge. Does no I/O.

/// A snapshot is due after this many bytes of log, or after half the size of the state if that is more.
pub const SNAPSHOT_AFTER_LOG_BYTES: u64 = 64 << 20;
/// How much log *trails* (is kept before) a snapshot, so that a restarted node can catch up. The tighter limit applies.
pub const TRAILING_LOG_BYTES: u64 = 64 << 20;
pub const TRAILING_LOG_ENTRIES: u64 = 200_000;
/// The most log that is kept for other nodes or for the older snapshot. A node further behind gets a snapshot.
pub const LOG_HOLD_BYTES_MAX: u64 = 1 << 30;

/// The state of the log. Indexes are inclusive.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogStats {
    pub applied: u64,
    /// Last index of the newest snapshot.
    pub snapshot: Option<u64>,
    pub state_bytes: u64,
    /// Last index that was purged.
    pub purged: Option<u64>,
    pub bytes_since_snapshot: u64,
    /// Where the last [`TRAILING_LOG_BYTES`] before the snapshot begin.
    pub first_trailing_by_bytes: u64,
    /// First entry that another node needs, or that startup needs to continue from the older snapshot.
    pub first_needed: Option<u64>,
    pub is_sending_snapshot: bool,
    pub node_rank: NodeRank,
}

/// This node's rank by id among all `nodes`, counted from 0.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeRank {
    pub rank: u64,
    pub nodes: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct RetentionPolicy {
    /// Limits both the entries since the last snapshot and those kept behind it, since even tiny entries take memory.
    pub snapshot_every: u64,
}

impl RetentionPolicy {
    pub fn is_snapshot_due(self, stats: &LogStats) -> bool {
        let NodeRank { rank, nodes } = stats.node_rank;
        // Nodes should not all write at once, so the threshold grows with the rank, up to 1.5 times the first node's.
        let staggered = |bound: u64| bound + bound / 2 * rank / nodes.max(1);
        let new_entries = stats.snapshot.map_or(stats.applied, |snapshot| stats.applied.saturating_sub(snapshot));
        let bytes_max = SNAPSHOT_AFTER_LOG_BYTES.max(stats.state_bytes / 2);
        let is_log_long =
            stats.bytes_since_snapshot >= staggered(bytes_max) || new_entries >= staggered(self.snapshot_every);
        let is_deferred = stats.is_sending_snapshot && stats.bytes_since_snapshot < LOG_HOLD_BYTES_MAX;
        new_entries > 0 && is_log_long && !is_deferred
    }

    pub fn last_index_to_purge(self, stats: &LogStats) -> Option<u64> {
        let snapshot = stats.snapshot?;
        let trailing_entries = TRAILING_LOG_ENTRIES.min(self.snapshot_every);
        let first_after_snapshot = snapshot + 1;
        let first_by_bytes = stats.first_trailing_by_bytes.min(first_after_snapshot);
        let first_by_count = first_after_snapshot.saturating_sub(trailing_entries);
        let first_trailing = first_by_bytes.max(first_by_count);
        let first_kept = stats.first_needed.map_or(first_trailing, |needed| needed.min(first_trailing));
        let upto = first_kept.checked_sub(1)?;
        stats.purged.is_none_or(|purged| upto > purged).then_some(upto)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_ONLY: RetentionPolicy = RetentionPolicy { snapshot_every: 1 << 30 };

    #[test]
    fn a_snapshot_is_due_by_bytes_of_log_and_large_ones_are_rarer() {
        let stats = |log_bytes, state_bytes| LogStats {
            applied: 900,
            snapshot: Some(100),
            bytes_since_snapshot: log_bytes,
            state_bytes,
            node_rank: NodeRank { rank: 0, nodes: 3 },
            ..LogStats::default()
        };
        assert!(!BYTES_ONLY.is_snapshot_due(&stats(SNAPSHOT_AFTER_LOG_BYTES - 1, 0)));
        assert!(BYTES_ONLY.is_snapshot_due(&stats(SNAPSHOT_AFTER_LOG_BYTES, 0)));
        let large_state = 1 << 30;
        assert!(!BYTES_ONLY.is_snapshot_due(&stats(SNAPSHOT_AFTER_LOG_BYTES, large_state)));
        assert!(BYTES_ONLY.is_snapshot_due(&stats(large_state / 2, large_state)));
        assert!(RetentionPolicy { snapshot_every: 800 }.is_snapshot_due(&stats(1, 0)), "900 - 100 entries are new");
        assert!(!RetentionPolicy { snapshot_every: 801 }.is_snapshot_due(&stats(1, 0)));
        let nothing_new = LogStats { applied: 100, ..stats(SNAPSHOT_AFTER_LOG_BYTES, 0) };
        assert!(!BYTES_ONLY.is_snapshot_due(&nothing_new));
    }

    #[test]
    fn snapshots_of_nodes_are_staggered() {
        let due = |rank, bytes| {
            BYTES_ONLY.is_snapshot_due(&LogStats {
                applied: 9,
                bytes_since_snapshot: bytes,
                node_rank: NodeRank { rank, nodes: 3 },
                ..LogStats::default()
            })
        };
        assert!(due(0, SNAPSHOT_AFTER_LOG_BYTES));
        assert!(!due(1, SNAPSHOT_AFTER_LOG_BYTES));
        let threshold_of_rank_1 = SNAPSHOT_AFTER_LOG_BYTES + SNAPSHOT_AFTER_LOG_BYTES / 6;
        assert!(!due(2, threshold_of_rank_1));
        assert!((0..3).all(|rank| due(rank, SNAPSHOT_AFTER_LOG_BYTES * 3 / 2)));
    }

    #[test]
    fn a_transfer_defers_the_next_snapshot_up_to_a_limit() {
        let stats = |since| LogStats {
            applied: 9,
            bytes_since_snapshot: since,
            is_sending_snapshot: true,
            ..LogStats::default()
        };
        assert!(!BYTES_ONLY.is_snapshot_due(&stats(LOG_HOLD_BYTES_MAX - 1)));
        assert!(BYTES_ONLY.is_snapshot_due(&stats(LOG_HOLD_BYTES_MAX)));
    }

    fn log() -> LogStats {
        LogStats {
            applied: 5000,
            snapshot: Some(4000),
            first_trailing_by_bytes: 3000,
            purged: Some(10),
            ..LogStats::default()
        }
    }

    fn purge(stats: LogStats) -> Option<u64> {
        BYTES_ONLY.last_index_to_purge(&stats)
    }

    #[test]
    fn a_purge_keeps_trailing_entries() {
        assert_eq!(purge(log()), Some(2999));
        let by_count = RetentionPolicy { snapshot_every: 300 };
        assert_eq!(by_count.last_index_to_purge(&log()), Some(3700), "300 entries trail");
        assert_eq!(purge(LogStats { purged: Some(2999), ..log() }), None, "only trailing entries are left");
        assert_eq!(purge(LogStats { first_trailing_by_bytes: 0, ..log() }), None, "the whole log is small");
    }

    #[test]
    fn a_purge_keeps_needed_entries() {
        assert_eq!(purge(LogStats { first_needed: Some(51), ..log() }), Some(50));
        assert_eq!(purge(LogStats { first_needed: Some(11), ..log() }), None, "10 is purged");
        assert_eq!(purge(LogStats { first_needed: Some(0), purged: None, ..log() }), None, "the whole log is needed");
        assert_eq!(purge(LogStats { first_needed: Some(4500), ..log() }), Some(2999), "trailing entries still stay");
    }

    #[test]
    fn a_purge_reaches_no_further_than_the_snapshot() {
        assert_eq!(purge(LogStats { snapshot: None, ..log() }), None);
        let nothing_trails = LogStats { first_trailing_by_bytes: 9999, ..log() };
        assert_eq!(RetentionPolicy { snapshot_every: 0 }.last_index_to_purge(&nothing_trails), Some(4000));
    }
}
