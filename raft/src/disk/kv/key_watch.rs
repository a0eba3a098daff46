//! Collects the keys created and deleted in selected tables, so that their index can be updated in one place.

use super::KeyBytes;

#[derive(Debug, Default)]
pub(super) struct KeyWatch {
    /// Groups of tables to watch. A table is the first byte of a key.
    pub tables: &'static [&'static [u8]],
    pub keys: Vec<KeyBytes>,
}

impl KeyWatch {
    pub fn record(&mut self, key: &[u8]) {
        if key.first().is_some_and(|table| self.tables.iter().any(|group| group.contains(table))) {
            self.keys.push(key.into());
        }
    }
}
