//! Limits the size of a history page in bytes, because apply waits while the page is read.

use std::ops::Bound;

use crate::{
    command::{Namespace, Position, Room},
    keys::{self, Table},
    state::State,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageStart {
    Before(Position),
    After(Position),
    /// The messages that were edited or reacted to after this position.
    ChangedAfter(Position),
}

impl State {
    /// Lowers a page's `limit`, so that it ends with the message that takes it above `bytes_max`. No text is copied.
    pub fn page_size_within(
        &self,
        (ns, room): (&Namespace, &Room),
        start: PageStart,
        limit: usize,
        bytes_max: usize,
    ) -> usize {
        if self.room(ns, room).is_none_or(|record| record.bytes <= bytes_max as u64) {
            return limit;
        }
        let rows = keys::room_entries_key_prefix(Table::History, ns, room);
        let key = |position| keys::room_entry_key(Table::History, ns, room, position);
        let sizes: Box<dyn Iterator<Item = usize>> = match start {
            PageStart::Before(at) => Box::new(self.kv.scan_back(&rows, &key(at)).map(|(_, row)| row.len())),
            PageStart::After(at) => {
                Box::new(self.kv.scan_from(&rows, Bound::Excluded(&key(at))).map(|(_, row)| row.len()))
            }
            PageStart::ChangedAfter(at) => {
                let size = |(_, message)| self.kv.get(&key(message)).map_or(0, |row| row.len());
                Box::new(self.change_index_after(ns, room, at).map(size))
            }
        };
        let mut total = 0;
        for (index, size) in sizes.take(limit).enumerate() {
            total += size;
            if total > bytes_max {
                return index + 1;
            }
        }
        limit
    }
}
