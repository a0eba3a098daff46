//! A count that is taken once, in batches, and then adjusted by each change. It is local to a node and never stored.
//!
//! Invariant: names are counted in order, and a count is exact for the names that it covers.

/// Number of rows that one batch reads. Fewer than that are counted on each request instead.
pub(super) const COUNT_BATCH_ROWS: usize = if cfg!(test) { 3 } else { 100 };

#[derive(Debug)]
pub(super) struct RunningCount {
    pub count: usize,
    pub coverage: Coverage,
}

/// The names that a count covers. The variants are ordered from fewer to more.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Coverage {
    UpToName(String),
    Complete,
}

impl RunningCount {
    /// `cursor` is the batch's last name, if there may be more.
    pub fn of_batch(count: usize, cursor: Option<String>) -> Self {
        Self { count, coverage: cursor.map_or(Coverage::Complete, Coverage::UpToName) }
    }

    /// The count, once it is complete.
    pub fn total(&self) -> Option<usize> {
        (self.coverage == Coverage::Complete).then_some(self.count)
    }

    /// Adds the next batch, if there is one. `count_after` gets the last name that is covered.
    pub fn advance(&mut self, count_after: impl FnOnce(&str) -> Self) {
        if let Coverage::UpToName(last) = &self.coverage {
            let batch = count_after(last);
            self.count += batch.count;
            self.coverage = batch.coverage;
        }
    }

    /// Ignores a name that is not covered yet, because a later batch will see the change.
    pub fn adjust(&mut self, name: &str, change: isize) {
        let is_covered = match &self.coverage {
            Coverage::UpToName(last) => name <= last.as_str(),
            Coverage::Complete => true,
        };
        if is_covered {
            self.count = self.count.saturating_add_signed(change);
        }
    }
}
