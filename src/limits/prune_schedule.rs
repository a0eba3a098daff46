//! Decides when a table of rate meters is pruned: each time that it has doubled, so that an insert has a constant cost on average.

/// The schedule of a table that is not pruned while it has fewer than `MIN` entries.
#[derive(Default)]
pub struct PruneSchedule<const MIN: usize> {
    /// Number of entries that the last pruning has left.
    remaining: usize,
}

impl<const MIN: usize> PruneSchedule<MIN> {
    pub fn is_due(&self, entries: usize) -> bool {
        entries >= MIN.max(2 * self.remaining)
    }

    pub fn record_pruning(&mut self, remaining: usize) {
        self.remaining = remaining;
    }
}
