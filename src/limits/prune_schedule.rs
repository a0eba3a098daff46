//! Decides when to prune a table of rate meters: whenever it has doubled in size, so that inserts take amortized
//! constant time.

/// A table with fewer than `MIN` entries is never pruned.
#[derive(Default)]
pub struct PruneSchedule<const MIN: usize> {
    /// Entries left after the last pruning.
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
