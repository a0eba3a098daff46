//! Decides from statistics about the log when to take a snapshot, and how much of the log to purge. Does no I/O.

/// A snapshot is due after this many bytes of log, or after half the size of the state if that is more.
pub const SNAPSHOT_AFTER_LOG_BYTES: u64 = 64 << 20;
/// How much log is kept behind a snapshot, in bytes and in entries. The tighter limit applies.
pub const TRAILING_LOG_BYTES: u64 = 64 << 20;
pub const TRAILING_LOG_ENTRIES: u64 = 200_000;
/// The most log that is kept for other nodes or for the older snapshot. A node further behind gets a snapshot.
pub const LOG_HELD_FOR_PEERS_BYTES_MAX: u64 = 1 << 30;

/// The state of the log. Indexes are inclusive.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogStats {
    pub applied: u64,
    /// Last index of the newest snapshot.
    pub snapshot: Option<u64>,
    /// Size of the state, which the next snapshot has to write.
    pub state_bytes: u64,
    /// Last index that was purged.
    pub purged: Option<u64>,
    pub bytes_since_snapshot: u64,
    /// Where the last [`TRAILING_LOG_BYTES`] before the snapshot begin.
    pub keep_from: u64,
    /// First entry that must be kept, for another node or to continue from the older snapshot.
    pub held_from: Option<u64>,
    /// True while a snapshot is being sent to another node.
    pub is_sending: bool,
    /// Rank of this node among all nodes by id, and the number of nodes.
    pub node_rank: (u64, u64),
}

#[derive(Clone, Copy, Debug)]
pub struct RetentionPolicy {
    /// Limits both the entries since the last snapshot and those kept behind it, since even tiny entries take memory.
    pub snapshot_every: u64,
}

impl RetentionPolicy {
    pub fn is_snapshot_due(self, stats: &LogStats) -> bool {
        let (rank, nodes) = stats.node_rank;
        // Nodes should not all write at once, so the threshold grows with the rank, up to 1.5 times the first node's.
        let staggered = |bound: u64| bound + bound / 2 * rank / nodes.max(1);
        let entries = stats.snapshot.map_or(stats.applied, |snapshot| stats.applied.saturating_sub(snapshot));
        let bytes = SNAPSHOT_AFTER_LOG_BYTES.max(stats.state_bytes / 2);
        let is_log_long = stats.bytes_since_snapshot >= staggered(bytes) || entries >= staggered(self.snapshot_every);
        let is_deferred = stats.is_sending && stats.bytes_since_snapshot < LOG_HELD_FOR_PEERS_BYTES_MAX;
        entries > 0 && is_log_long && !is_deferred
    }

    pub fn last_index_to_purge(self, stats: &LogStats) -> Option<u64> {
        let snapshot = stats.snapshot?;
        let trailing_entries = TRAILING_LOG_ENTRIES.min(self.snapshot_every);
        let first_after_snapshot = snapshot + 1;
        let first_by_bytes = stats.keep_from.min(first_after_snapshot);
        let first_by_count = first_after_snapshot.saturating_sub(trailing_entries);
        let first_trailing = first_by_bytes.max(first_by_count);
        let first_kept = stats.held_from.map_or(first_trailing, |held| held.min(first_trailing));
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
            node_rank: (0, 3),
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
                node_rank: (rank, 3),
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
        let stats =
            |since| LogStats { applied: 9, bytes_since_snapshot: since, is_sending: true, ..LogStats::default() };
        assert!(!BYTES_ONLY.is_snapshot_due(&stats(LOG_HELD_FOR_PEERS_BYTES_MAX - 1)));
        assert!(BYTES_ONLY.is_snapshot_due(&stats(LOG_HELD_FOR_PEERS_BYTES_MAX)));
    }

    #[test]
    fn a_purge_keeps_trailing_and_held_entries() {
        let stats =
            LogStats { applied: 5000, snapshot: Some(4000), keep_from: 3000, purged: Some(10), ..LogStats::default() };
        assert_eq!(BYTES_ONLY.last_index_to_purge(&stats), Some(2999));
        assert_eq!(
            RetentionPolicy { snapshot_every: 300 }.last_index_to_purge(&stats),
            Some(3700),
            "300 entries trail"
        );
        assert_eq!(BYTES_ONLY.last_index_to_purge(&LogStats { held_from: Some(51), ..stats }), Some(50));
        assert_eq!(BYTES_ONLY.last_index_to_purge(&LogStats { held_from: Some(11), ..stats }), None, "10 is purged");
        assert_eq!(
            BYTES_ONLY.last_index_to_purge(&LogStats { held_from: Some(0), purged: None, ..stats }),
            None,
            "the whole log is held"
        );
        assert_eq!(BYTES_ONLY.last_index_to_purge(&LogStats { held_from: Some(4500), ..stats }), Some(2999));
        assert_eq!(BYTES_ONLY.last_index_to_purge(&LogStats { purged: Some(2999), ..stats }), None);
        assert_eq!(BYTES_ONLY.last_index_to_purge(&LogStats { snapshot: None, ..stats }), None);
        assert_eq!(BYTES_ONLY.last_index_to_purge(&LogStats { keep_from: 0, ..stats }), None, "the whole log is small");
        // Even if nothing had to be kept, the log is purged no further than the snapshot reaches.
        assert_eq!(
            RetentionPolicy { snapshot_every: 0 }.last_index_to_purge(&LogStats { keep_from: 9999, ..stats }),
            Some(4000)
        );
    }
}
