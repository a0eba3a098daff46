//! The policy for snapshots and purges, as functions of the state of the log.

/// A snapshot is due after this many bytes of log, or after half the size of the last snapshot if that is more.
pub const SNAPSHOT_BYTES: u64 = 64 << 20;
/// Log that is kept behind a snapshot, in bytes and in entries. The smaller one counts.
pub const KEEP_BYTES: u64 = 64 << 20;
pub const KEEP_ENTRIES: u64 = 200_000;
/// Largest part of the log that is kept for other nodes, and for the older snapshot. A node that is further behind gets
/// a snapshot.
pub const HOLD_BYTES: u64 = 1 << 30;

/// State of the log. Indexes name the last entry that is included.
#[derive(Clone, Copy, Debug, Default)]
pub struct Look {
    pub applied: u64,
    /// Last index of the newest snapshot.
    pub snapshot: Option<u64>,
    pub snapshot_bytes: u64,
    /// Last index that was purged.
    pub purged: Option<u64>,
    pub bytes_since_snapshot: u64,
    /// Lowest index from which the log up to the snapshot has no more than [`TRAILING_BYTES`].
    pub keep_from: u64,
    /// First entry that must be kept, for another node or to continue from the older snapshot.
    pub held_from: Option<u64>,
    pub is_sending: bool,
    /// Rank of this node among all nodes by id, and the number of nodes.
    pub turn: (u64, u64),
}

/// The policy, with its one setting.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    /// Number of entries that bounds both the log before a snapshot and the log behind it. It matters for many tiny
    /// entries, each of which takes memory, and for tests.
    pub snapshot_every: u64,
}

impl Rule {
    pub fn is_due(self, look: &Look) -> bool {
        let (turn, nodes) = look.turn;
        // The threshold of the last node is up to 1.5 times that of the first.
        let staggered = |bound: u64| bound + bound / 2 * turn / nodes.max(1);
        let entries = look.snapshot.map_or(look.applied, |snapshot| look.applied.saturating_sub(snapshot));
        let bytes = SNAPSHOT_BYTES.max(look.snapshot_bytes / 2);
        let long = look.bytes_since_snapshot >= staggered(bytes) || entries >= staggered(self.snapshot_every);
        let may = !look.is_sending || look.bytes_since_snapshot >= HOLD_BYTES;
        entries > 0 && long && may
    }

    /// Last entry to purge; `None` if there is nothing to purge.
    pub fn purge_upto(self, look: &Look) -> Option<u64> {
        let snapshot = look.snapshot?;
        let entries = KEEP_ENTRIES.min(self.snapshot_every);
        let first = look.keep_from.max((snapshot + 1).saturating_sub(entries)).min(snapshot + 1);
        let upto = first.min(look.held_from.unwrap_or(first)).checked_sub(1)?;
        look.purged.is_none_or(|purged| upto > purged).then_some(upto)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANY: Rule = Rule { snapshot_every: 1 << 30 };

    #[test]
    fn a_snapshot_is_due_by_bytes_of_log_and_large_ones_are_rarer() {
        let look = |since, size| Look {
            applied: 900,
            snapshot: Some(100),
            bytes_since_snapshot: since,
            snapshot_bytes: size,
            turn: (0, 3),
            ..Look::default()
        };
        assert!(!MANY.is_due(&look(SNAPSHOT_BYTES - 1, 0)));
        assert!(MANY.is_due(&look(SNAPSHOT_BYTES, 0)));
        assert!(!MANY.is_due(&look(SNAPSHOT_BYTES, 1 << 30)));
        assert!(MANY.is_due(&look(1 << 29, 1 << 30)));
        assert!(Rule { snapshot_every: 800 }.is_due(&look(1, 0)));
        assert!(!Rule { snapshot_every: 801 }.is_due(&look(1, 0)));
        let nothing_new = Look { applied: 100, ..look(SNAPSHOT_BYTES, 0) };
        assert!(!MANY.is_due(&nothing_new));
    }

    #[test]
    fn nodes_take_turns() {
        let due = |turn, bytes| {
            MANY.is_due(&Look { applied: 9, bytes_since_snapshot: bytes, turn: (turn, 3), ..Look::default() })
        };
        assert!(due(0, SNAPSHOT_BYTES) && !due(1, SNAPSHOT_BYTES) && !due(2, SNAPSHOT_BYTES + SNAPSHOT_BYTES / 6));
        assert!((0..3).all(|turn| due(turn, SNAPSHOT_BYTES * 3 / 2)));
    }

    #[test]
    fn while_one_is_sent_no_other_is_written_within_bounds() {
        let look = |since| Look { applied: 9, bytes_since_snapshot: since, is_sending: true, ..Look::default() };
        assert!(!MANY.is_due(&look(HOLD_BYTES - 1)));
        assert!(MANY.is_due(&look(HOLD_BYTES)));
    }

    #[test]
    fn the_log_keeps_a_stretch_behind_a_snapshot_and_what_is_held() {
        let look = Look { applied: 5000, snapshot: Some(4000), keep_from: 3000, purged: Some(10), ..Look::default() };
        assert_eq!(MANY.purge_upto(&look), Some(2999));
        assert_eq!(Rule { snapshot_every: 300 }.purge_upto(&look), Some(3700));
        assert_eq!(MANY.purge_upto(&Look { held_from: Some(51), ..look }), Some(50));
        assert_eq!(MANY.purge_upto(&Look { held_from: Some(11), ..look }), None);
        assert_eq!(MANY.purge_upto(&Look { held_from: Some(0), purged: None, ..look }), None, "nor its first entry");
        assert_eq!(MANY.purge_upto(&Look { held_from: Some(4500), ..look }), Some(2999));
        assert_eq!(MANY.purge_upto(&Look { purged: Some(2999), ..look }), None);
        assert_eq!(MANY.purge_upto(&Look { snapshot: None, ..look }), None);
        assert_eq!(MANY.purge_upto(&Look { keep_from: 0, ..look }), None, "the whole log is small");
        // Even if nothing had to be kept, the log is purged no further than the snapshot reaches.
        assert_eq!(Rule { snapshot_every: 0 }.purge_upto(&Look { keep_from: 9999, ..look }), Some(4000));
    }
}
