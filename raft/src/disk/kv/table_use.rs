//! Remembers which tables are empty, so that reads can skip them.
//!
//! Most commands check for features that a cluster may never use, such as bans, grants and conversations. A table is
//! the first byte of a key. One that is recorded as empty has no rows in any layer.

use std::cell::Cell;

/// Whether each table may have rows. `None` until it is first read or written.
#[derive(Debug)]
pub struct TableUse([Cell<Option<bool>>; 256]);

impl Default for TableUse {
    fn default() -> Self {
        Self([const { Cell::new(None) }; 256])
    }
}

impl TableUse {
    /// Records a write. The table counts as used from then on, even if its rows are deleted.
    pub fn record_write(&mut self, key: &[u8]) {
        if let Some(&table) = key.first() {
            self.0[usize::from(table)].set(Some(true));
        }
    }

    /// False if the table of this key or prefix is empty. `is_in_checkpoint` is called at most once per table.
    pub fn may_have_rows(&self, key: &[u8], is_in_checkpoint: impl FnOnce(u8) -> bool) -> bool {
        let Some(&table) = key.first() else { return true };
        let cached = &self.0[usize::from(table)];
        let is_used = cached.get().unwrap_or_else(|| is_in_checkpoint(table));
        cached.set(Some(is_used));
        is_used
    }
}
