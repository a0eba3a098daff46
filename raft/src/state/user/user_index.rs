//! An index from each user to its namespaces, so that a request about a user need not read them all. Added in level 11.
//!
//! Invariants:
//! - The index pairs a user with a namespace if and only if one of [`INDEXED_TABLES`] has a row for both. No command
//!   updates it directly: it is derived from the keys that each command creates and deletes.
//! - Rows from before the level or from a backup are backfilled, one step per batch, before the index is first read.

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::{
    command::{Namespace, User},
    disk::kv::KeyBytes,
    keys::{self, Table},
    level,
    state::State,
};

/// Tables whose keys begin with a namespace and a user, in key order. A user's other rows never outlive these.
pub(in crate::state) const INDEXED_TABLES: [u8; 8] = [
    Table::UserSessions as u8,
    Table::FormerMembers as u8,
    Table::JoinedRooms as u8,
    Table::UserPairs as u8,
    Table::UserConversations as u8,
    Table::Blocks as u8,
    Table::OperatorProfiles as u8,
    Table::UserMutes as u8,
];
pub(crate) const USER_INDEX_BACKFILL_ROW: &str = "user index";
const BACKFILL_ROWS_PER_BATCH: usize = 128;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum UserIndexBackfill {
    /// The rows up to this key are indexed.
    After(Vec<u8>),
    Done,
}

impl State {
    /// Namespaces where the user may have a session, a current or former room, a conversation, a block, a mute or an
    /// operator's profile, sorted.
    pub fn namespaces_of_user(&self, user: &User) -> Vec<Namespace> {
        if self.user_index_backfill() != UserIndexBackfill::Done {
            // Without a complete index, return every namespace that is in use.
            let tables = [Table::Rooms, Table::UserSessions, Table::Blocks, Table::OperatorProfiles];
            return self.namespaces_in_tables(&tables, None).collect();
        }
        self.last_texts_of_keys(&keys::user_namespaces_key_prefix(user)).filter_map(Namespace::new).collect()
    }

    /// Updates the index after a command has created or deleted these keys.
    pub(in crate::state) fn update_user_index(&mut self, changed: &[KeyBytes]) {
        if self.cluster_supports(level::USER_INDEX) {
            self.index_users_of(changed);
        }
    }

    pub(in crate::state) fn backfill_user_index(&mut self) {
        if !self.cluster_supports(level::USER_INDEX) {
            return;
        }
        let UserIndexBackfill::After(cursor) = self.user_index_backfill() else { return };
        // Each table's prefix is one byte. Tables before the cursor yield nothing, and later ones all their rows.
        let rows_of = |prefix: &[u8]| self.kv.scan_from(prefix, Bound::Excluded(prefix.max(&cursor)));
        let rows = INDEXED_TABLES.chunks(1).flat_map(rows_of).take(BACKFILL_ROWS_PER_BATCH);
        let row_keys: Vec<KeyBytes> = rows.map(|(key, _)| KeyBytes::from_slice(&key)).collect();
        self.index_users_of(&row_keys);
        let progress = match row_keys.last() {
            Some(last) if row_keys.len() == BACKFILL_ROWS_PER_BATCH => UserIndexBackfill::After(last.to_vec()),
            _ => UserIndexBackfill::Done,
        };
        self.put_row(keys::meta_row_key(USER_INDEX_BACKFILL_ROW), &progress);
    }

    pub(in crate::state) fn is_user_index_backfill_due(&self) -> bool {
        self.cluster_supports(level::USER_INDEX) && self.user_index_backfill() != UserIndexBackfill::Done
    }

    fn user_index_backfill(&self) -> UserIndexBackfill {
        self.get_row(&keys::meta_row_key(USER_INDEX_BACKFILL_ROW)).unwrap_or(UserIndexBackfill::After(Vec::new()))
    }

    /// Adds or removes the index row for the user of each key.
    fn index_users_of(&mut self, row_keys: &[KeyBytes]) {
        let indexed = row_keys.iter().filter(|key| INDEXED_TABLES.contains(&key[0]));
        let mut users: Vec<_> = indexed.filter_map(|key| keys::user_from_key(key)).collect();
        users.sort_unstable();
        users.dedup();
        for (ns, user) in users {
            let key = keys::user_namespace_key(&user, &ns);
            if !self.has_indexed_rows(&ns, &user) {
                self.kv.delete(&key);
            } else if !self.kv.has(&key) {
                self.put_empty_row(key);
            }
        }
    }

    fn has_indexed_rows(&self, ns: &Namespace, user: &User) -> bool {
        let has_rows = |table| self.kv.scan(&keys::per_user_key(table, ns, user)).next().is_some();
        // The first check covers the three indexed tables that are not listed here.
        self.is_user_known_in_namespace(ns, user)
            || [Table::FormerMembers, Table::UserPairs, Table::Blocks, Table::OperatorProfiles, Table::UserMutes]
                .into_iter()
                .any(has_rows)
    }
}
