//! Deduplication by `mid`, the id that a sender gives its message. It makes sending idempotent: a retry with the same
//! `mid` returns the position and time of the first message.
//!
//! Invariants: a user's `mid`s are deleted in arrival order, once they are older than `mid.window` or too many. The
//! `Mids` table (by `mid`) and the `MidOrder` table (by arrival) always hold the same `mid`s. Expired ones are deleted
//! when the user's next `mid` arrives. Since level 2, the leader also scans for those of inactive users.

use std::{borrow::Cow, ops::Bound};

use serde::{Deserialize, Serialize};

use crate::{
    command::{MessageContent, Namespace, Position, Refusal, Reply, Stamp, User},
    keys::{self, Table, TableKeyBuilder},
    level,
    state::{State, decode_state_value_or_panic},
};

const MID_EXPIRY_BATCH: u64 = 1000;

/// Record of the first message that was sent with a `mid`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MidRecord {
    pub position: Position,
    pub at: Stamp,
    /// Hash of namespace, scope, text and fields. The same `mid` with different content is a mistake, not a retry.
    pub content: u64,
}

/// The number of one user's `mid`s, and the position and time of the oldest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MidSummary {
    pub count: u64,
    pub oldest: Position,
    pub oldest_at: Stamp,
}

struct DeletionBounds {
    even_if_unexpired: u64,
    at_most: u64,
}

impl State {
    /// Returns the first message with the same `mid` within the window, or `MidReused` if its content differs. `scope`
    /// names the destination. A direct conversation has two names, its room and its recipient, and a retry may use
    /// either, so `alias` is its other name.
    pub(in crate::state) fn find_message_by_mid(
        &self,
        ns: &Namespace,
        scope: &str,
        alias: Option<&str>,
        user: &User,
        message: &MessageContent,
    ) -> Result<Option<MidRecord>, Refusal> {
        let Some(mid) = message.mid else { return Ok(None) };
        let alias = if self.cluster_supports(level::SCOPED_MIDS) { alias } else { None };
        let is_retry_of = |record: &MidRecord| {
            self.matches_recorded_hash(record, ns, scope, message)
                || alias.is_some_and(|alias| self.matches_recorded_hash(record, ns, alias, message))
        };
        let stored_as = self.mid_in_namespace(ns, mid);
        match self.unexpired_mid(user, &stored_as) {
            Some(record) if is_retry_of(&record) => Ok(Some(record)),
            Some(_) => Err(Refusal::MidReused),
            // Just before `SCOPED_MIDS` took effect, the first message may have been stored under the bare `mid`.
            // Different content is not refused here, because that record may belong to another namespace.
            None if stored_as != mid => Ok(self.unexpired_mid(user, mid).filter(is_retry_of)),
            None => Ok(None),
        }
    }

    /// True if `user` has sent a message with this `mid` within the deduplication window.
    pub(in crate::state) fn is_mid_taken(&self, ns: &Namespace, user: &User, mid: Option<&str>) -> bool {
        mid.is_some_and(|mid| self.unexpired_mid(user, &self.mid_in_namespace(ns, mid)).is_some())
    }

    fn unexpired_mid(&self, user: &User, stored_as: &str) -> Option<MidRecord> {
        self.get_row::<MidRecord>(&keys::mid_row_key(user, stored_as)).filter(|record| self.is_in_mid_window(record.at))
    }

    /// The stored form of a `mid` includes the namespace, because one user name in two namespaces may be two people.
    pub(super) fn mid_in_namespace<'a>(&self, ns: &Namespace, mid: &'a str) -> Cow<'a, str> {
        if ns.as_str() != "/" && self.cluster_supports(level::SCOPED_MIDS) {
            format!("{ns}\0{mid}").into()
        } else {
            mid.into()
        }
    }

    /// Messages have no extra fields below level 3, so the hash covers fields only from that level on.
    pub(super) fn message_hash(&self, ns: &Namespace, scope: &str, message: &MessageContent) -> u64 {
        fnv1a_64_hash(ns, scope, message.text, self.cluster_supports(level::MESSAGE_FIELDS).then_some(message.fields))
    }

    /// A hash without fields matches too, because the first message may predate level 3 while its retry does not.
    fn matches_recorded_hash(&self, record: &MidRecord, ns: &Namespace, scope: &str, message: &MessageContent) -> bool {
        let hash_without_fields = || fnv1a_64_hash(ns, scope, message.text, None);
        record.content == self.message_hash(ns, scope, message) || record.content == hash_without_fields()
    }

    pub(super) fn store_mid(&mut self, user: &User, mid: &str, content: u64) {
        let mut summary = self.get_row::<MidSummary>(&keys::mid_summary_key(user)).unwrap_or_default();
        self.evict_mids_before_adding_one(user, &mut summary);
        // An expired record of this `mid` may have survived the eviction, which stops at the first unexpired `mid`. If
        // the time of day was set back, an expired `mid` can come after that one.
        if let Some(old) = self.get_row::<MidRecord>(&keys::mid_row_key(user, mid)) {
            self.kv.delete(&keys::mid_row_key(user, mid));
            self.kv.delete(&keys::mid_order_key(user, old.position));
            summary.count -= 1;
        }
        if summary.count == 0 {
            summary.oldest = self.position;
            summary.oldest_at = self.time();
        }
        summary.count += 1;
        self.put_row(keys::mid_summary_key(user), &summary);
        self.put_new_row(
            keys::mid_row_key(user, mid),
            &MidRecord { position: self.position, at: self.time(), content },
        );
        self.put_new_row(keys::mid_order_key(user, self.position), &mid);
    }

    fn evict_mids_before_adding_one(&mut self, user: &User, summary: &mut MidSummary) {
        let excess = (summary.count + 1).saturating_sub(self.limits.mids_per_user);
        if summary.count > 0 && (excess > 0 || !self.is_in_mid_window(summary.oldest_at)) {
            self.delete_oldest_mids(user, summary, DeletionBounds { even_if_unexpired: excess, at_most: u64::MAX });
        }
    }

    /// Deletes the expired `mid`s of inactive users, up to [`MID_EXPIRY_BATCH`]; the next command deletes the rest. Age
    /// is checked here, so a late command deletes nothing that is still within the window.
    pub(in crate::state) fn expire_mids(&mut self, users: &[User]) -> Result<Reply, Refusal> {
        let mut remaining = MID_EXPIRY_BATCH;
        for user in users {
            let key = keys::mid_summary_key(user);
            let Some(mut summary) = self.get_row::<MidSummary>(&key) else { continue };
            if self.is_in_mid_window(summary.oldest_at) {
                continue;
            }
            let before = summary.count;
            self.delete_oldest_mids(user, &mut summary, DeletionBounds { even_if_unexpired: 0, at_most: remaining });
            remaining -= before - summary.count;
            if summary.count == 0 {
                self.kv.delete(&key);
            } else {
                self.put_row(key, &summary);
            }
        }
        Ok(Reply::Done)
    }

    /// Deletes the oldest `mid`s while they are expired or `bounds` demands it. The caller must store `summary`.
    fn delete_oldest_mids(&mut self, user: &User, summary: &mut MidSummary, bounds: DeletionBounds) {
        let mut due = Vec::new();
        for (nth, (order_key, mid)) in (0..).zip(self.mids_in_arrival_order(user, summary.oldest)) {
            let record: MidRecord =
                self.get_row(&keys::mid_row_key(user, &mid)).expect("each row of the order has its `mid`");
            let is_due = nth < bounds.even_if_unexpired || !self.is_in_mid_window(record.at);
            if nth >= bounds.at_most || !is_due {
                summary.oldest = record.position;
                summary.oldest_at = record.at;
                break;
            }
            due.push((order_key, mid));
        }
        summary.count -= due.len() as u64;
        for (order_key, mid) in due {
            self.kv.delete(&order_key);
            self.kv.delete(&keys::mid_row_key(user, &mid));
        }
    }

    pub(super) fn delete_all_mids(&mut self, user: &User) {
        let key = keys::mid_summary_key(user);
        if let Some(mut summary) = self.get_row::<MidSummary>(&key) {
            let all = DeletionBounds { even_if_unexpired: u64::MAX, at_most: u64::MAX };
            self.delete_oldest_mids(user, &mut summary, all);
            self.kv.delete(&key);
        }
    }

    /// Scans the next `limit` users. Returns those with expired `mid`s, and a cursor if there may be more.
    pub fn users_with_old_mids(&self, after: Option<&User>, limit: usize) -> (Vec<User>, Option<User>) {
        const SERVER_USER_NAME: &str = "";
        let prefix = TableKeyBuilder::new(Table::MidSummaries).finish();
        let from = after.map(keys::mid_summary_key);
        let from = from.as_deref().map_or(Bound::Included(prefix.as_slice()), Bound::Excluded);
        let mut old = Vec::new();
        let mut last = None;
        let mut scanned = 0;
        for (key, value) in self.kv.scan_from(&prefix, from).take(limit) {
            scanned += 1;
            let user = match keys::last_text_in_key(&prefix, &key) {
                Some(SERVER_USER_NAME) => Some(User::SERVER),
                name => name.and_then(User::new),
            };
            let Some(user) = user else { continue };
            if !self.is_in_mid_window(decode_state_value_or_panic::<MidSummary>(&value).oldest_at) {
                old.push(user.clone());
            }
            last = Some(user);
        }
        let cursor = if scanned == limit { last } else { None };
        (old, cursor)
    }

    /// Each `mid` with its `MidOrder` key. The scan starts at the oldest, to avoid stepping over deleted rows.
    fn mids_in_arrival_order(&self, user: &User, oldest: Position) -> impl Iterator<Item = (Vec<u8>, String)> {
        let prefix = keys::mid_order_key_prefix(user);
        let from = keys::mid_order_key(user, oldest);
        self.kv
            .scan_from(&prefix, Bound::Included(&from))
            .map(|(order_key, mid)| (order_key.to_vec(), decode_state_value_or_panic(&mid)))
    }

    pub(super) fn is_in_mid_window(&self, at: Stamp) -> bool {
        at.saturating_add(self.limits.mid_window_ms) >= self.time_of_day_for_expiry(self.limits.mid_window_ms)
    }
}

/// 64-bit FNV-1a. It is implemented here rather than taken from a library, because its result is stored and must never
/// change. A client that forces a collision loses only its own message.
fn fnv1a_64_hash(ns: &Namespace, scope: &str, text: &str, fields: Option<&str>) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    let parts = [ns.as_str(), "\0", scope, "\0", text];
    let fields = fields.into_iter().flat_map(|fields| ["\0", fields]);
    let bytes = parts.into_iter().chain(fields).flat_map(str::bytes);
    bytes.fold(OFFSET_BASIS, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(PRIME))
}
