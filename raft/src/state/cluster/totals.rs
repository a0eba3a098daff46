//! Running totals of rooms and users, so that the metrics need no scan. Added in level 17.
//!
//! Invariants:
//! - No command updates a total directly. Totals are derived from the keys that each batch creates and deletes.
//! - Rows from before the level or from a backup are backfilled, one step per batch. Until the last step, a total
//!   covers only the names up to its cursor, and is not reported.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use serde::{Deserialize, Serialize};

use crate::{
    disk::kv::{KeyBytes, Kv},
    keys::{self, Table},
    level,
    state::State,
};

pub(crate) const TOTALS_ROW: &str = "totals";
pub(in crate::state) const ROOM_TABLES: &[u8] = &[Table::Rooms as u8];
pub(in crate::state) const USER_TABLES: &[u8] =
    &[Table::UserSessions as u8, Table::JoinedRooms as u8, Table::UserConversations as u8];
const BACKFILL_NAMES_PER_BATCH: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub rooms: NameCount,
    pub users: NameCount,
}

/// Counts the names that have a row in any of a set of tables. A name is a key without its table byte.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NameCount {
    pub count: u64,
    /// The last name that the backfill has counted. `None` when it is done.
    pub cursor: Option<Vec<u8>>,
}

impl Default for NameCount {
    fn default() -> Self {
        Self { count: 0, cursor: Some(Vec::new()) }
    }
}

impl NameCount {
    fn total(&self) -> Option<u64> {
        self.cursor.is_none().then_some(self.count)
    }

    /// Counts the names that appeared or disappeared. `changed` lists a key once per creation and once per deletion.
    fn update(&mut self, kv: &Kv, tables: &[u8], changed: &[KeyBytes]) {
        let mut changed_tables_by_name: BTreeMap<&[u8], Vec<u8>> = BTreeMap::new();
        for (table, name) in changed.iter().filter_map(|key| key.split_first()) {
            let is_backfilled = self.cursor.as_deref().is_none_or(|cursor| name <= cursor);
            if tables.contains(table) && is_backfilled {
                changed_tables_by_name.entry(name).or_default().push(*table);
            }
        }
        for (name, changed_tables) in changed_tables_by_name {
            let exists = |table: &u8| kv.has(&row_key(*table, name));
            // Creations and deletions alternate, so an odd number of them has flipped the row's existence.
            let has_flipped = |table: &u8| changed_tables.iter().filter(|changed| *changed == table).count() % 2 == 1;
            let existed = |table: &u8| exists(table) != has_flipped(table);
            if tables.iter().any(exists) {
                self.count += 1;
            }
            if tables.iter().any(existed) {
                self.count -= 1;
            }
        }
    }

    fn backfill(&mut self, kv: &Kv, tables: &[u8]) {
        let Some(cursor) = &self.cursor else { return };
        let mut names = BTreeSet::new();
        for table in tables {
            let rows = kv.scan_from(&[*table], Bound::Excluded(&row_key(*table, cursor)));
            names.extend(rows.take(BACKFILL_NAMES_PER_BATCH).map(|(key, _)| key[1..].to_vec()));
        }
        // Only the smallest names count. Beyond them, one table's scan may have stopped short of another's.
        self.count += names.len().min(BACKFILL_NAMES_PER_BATCH) as u64;
        let last_of_full_step = names.into_iter().nth(BACKFILL_NAMES_PER_BATCH - 1);
        self.cursor = last_of_full_step;
    }
}

fn row_key(table: u8, name: &[u8]) -> KeyBytes {
    std::iter::once(table).chain(name.iter().copied()).collect()
}

impl State {
    /// Number of rooms and conversations in all namespaces. `None` until the cluster has counted them.
    pub fn room_total(&self) -> Option<u64> {
        self.totals().rooms.total()
    }

    /// Number of users with a session or a room, counted once per namespace. `None` until the cluster has counted them.
    pub fn user_total(&self) -> Option<u64> {
        self.totals().users.total()
    }

    pub(in crate::state) fn update_totals(&mut self, changed: &[KeyBytes]) {
        if !self.cluster_supports(level::TOTALS) {
            return;
        }
        let before = self.totals();
        let mut totals = before.clone();
        for (count, tables) in [(&mut totals.rooms, ROOM_TABLES), (&mut totals.users, USER_TABLES)] {
            count.update(&self.kv, tables, changed);
            count.backfill(&self.kv, tables);
        }
        if totals != before {
            self.put_row(keys::meta_row_key(TOTALS_ROW), &totals);
        }
    }

    pub(in crate::state) fn is_totals_backfill_due(&self) -> bool {
        self.cluster_supports(level::TOTALS) && (self.room_total().is_none() || self.user_total().is_none())
    }

    fn totals(&self) -> Totals {
        self.get_row(&keys::meta_row_key(TOTALS_ROW)).unwrap_or_default()
    }
}
