//! Collects the keys that are created and deleted in some tables, so that an index of them is updated in one place.

use super::KeyBytes;

#[derive(Debug, Default)]
pub(super) struct KeyWatch {
    /// First bytes of the keys to collect.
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
