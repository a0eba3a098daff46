//! Deduplication by `mid`, which makes sending a message idempotent: a retry with the same `mid` gets the position and
//! time of the first message.
//!
//! Invariants: a user's `mid`s are deleted in order of arrival, when they are older than the window or too many. Each
//! row of that order has its `mid`, and each `mid` its row. Old ones are deleted when the user's next `mid` arrives.
//! Since level 2, the leader also scans for those of users who no longer write.

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::{State, decode};
use crate::{
    command::{Namespace, Position, Refusal, Reply, Said, Stamp, User},
    keys::{self, Table, TableKey},
    level,
};

/// Largest number of `mid`s that one `ForgetMids` deletes.
const FORGET_MAX: u64 = 1000;

/// Record of the first message that was sent with a `mid`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mid {
    pub position: Position,
    pub at: Stamp,
    /// Hash of namespace, room or receiver, text and fields. The same `mid` with other content is a mistake, not a retry.
    pub content: u64,
}

/// Number and age of a user's stored `mid`s.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MidsOf {
    pub count: u64,
    /// Position and time of the oldest.
    pub oldest: Position,
    pub oldest_at: Stamp,
}

impl State {
    /// Returns the first message with the same `mid`, if there was one within the window. `scope` identifies its
    /// receivers.
    pub(super) fn repeated(
        &self,
        ns: &Namespace,
        scope: &str,
        user: &User,
        said: &Said,
    ) -> Result<Option<Mid>, Refusal> {
        let known = said.mid.and_then(|mid| self.get::<Mid>(&keys::mid(user, mid)));
        match known.filter(|known| self.in_window(known.at)) {
            Some(known) if !self.is_retry(&known, ns, scope, said) => Err(Refusal::MidReused),
            known => Ok(known),
        }
    }

    /// Hash of a message, which distinguishes a retry from a reused `mid`. Messages have no fields below level 3.
    pub(super) fn content(&self, ns: &Namespace, scope: &str, said: &Said) -> u64 {
        content_hash(ns, scope, said.text, self.supports(level::MESSAGE_FIELDS).then_some(said.fields))
    }

    /// True if this is the message that was first sent with the `mid`. Fields are not compared if that was below
    /// level 3, where they were dropped: the client may retry after the upgrade.
    fn is_retry(&self, known: &Mid, ns: &Namespace, scope: &str, said: &Said) -> bool {
        known.content == self.content(ns, scope, said) || known.content == content_hash(ns, scope, said.text, None)
    }

    pub(super) fn remember_mid(&mut self, user: &User, mid: &str, content: u64) {
        let mut of = self.get::<MidsOf>(&keys::mids_of(user)).unwrap_or_default();
        self.forget_mids(user, &mut of);
        // The same `mid` may still be stored although it is past the window: if the time of day was set back, it can
        // come after a younger one in the order.
        if let Some(old) = self.get::<Mid>(&keys::mid(user, mid)) {
            self.kv.delete(&keys::mid_order(user, old.position));
            of.count -= 1;
        }
        if of.count == 0 {
            (of.oldest, of.oldest_at) = (self.position, self.time());
        }
        of.count += 1;
        self.put(keys::mids_of(user), &of);
        self.put(keys::mid(user, mid), &Mid { position: self.position, at: self.time(), content });
        self.put(keys::mid_order(user, self.position), &mid);
    }

    /// Deletes `mid`s that are older than the window, and the oldest if one more would exceed the limit.
    fn forget_mids(&mut self, user: &User, of: &mut MidsOf) {
        let too_many = (of.count + 1).saturating_sub(self.limits.mids_per_user);
        if of.count > 0 && (too_many > 0 || !self.in_window(of.oldest_at)) {
            self.forget_oldest(user, of, too_many, u64::MAX);
        }
    }

    /// Deletes expired `mid`s of users who no longer write. It stops at [`EXPIRY_BATCH`]; the next command deletes the
    /// remainder. Age is checked here, so a late command deletes nothing that is still within the window.
    pub(super) fn forget_old_mids(&mut self, users: &[User]) -> Result<Reply, Refusal> {
        let mut left = FORGET_MAX;
        for user in users {
            let key = keys::mids_of(user);
            let Some(mut of) = self.get::<MidsOf>(&key).filter(|of| !self.in_window(of.oldest_at)) else { continue };
            let before = of.count;
            self.forget_oldest(user, &mut of, 0, left);
            left -= before - of.count;
            match of.count {
                0 => _ = self.kv.delete(&key),
                _ => self.put(key, &of),
            }
        }
        Ok(Reply::Done)
    }

    /// Deletes the first `too_many` `mid`s, and then those older than the window, but no more than `max`.
    fn forget_oldest(&mut self, user: &User, of: &mut MidsOf, too_many: u64, most: u64) {
        let mut forgotten = Vec::new();
        for (nth, (order, mid)) in (0..).zip(self.mids_from(user, of.oldest)) {
            let known: Mid = self.get(&keys::mid(user, &mid)).expect("each row of the order has its `mid`");
            if nth >= most || (nth >= too_many && self.in_window(known.at)) {
                (of.oldest, of.oldest_at) = (known.position, known.at);
                break;
            }
            forgotten.push((order, mid));
        }
        of.count -= forgotten.len() as u64;
        for (order, mid) in forgotten {
            self.kv.delete(&order);
            self.kv.delete(&keys::mid(user, &mid));
        }
    }

    /// Deletes all `mid`s of a user.
    pub(super) fn forget_all_mids(&mut self, user: &User) {
        let key = keys::mids_of(user);
        if let Some(mut of) = self.get::<MidsOf>(&key) {
            self.forget_oldest(user, &mut of, u64::MAX, u64::MAX);
            self.kv.delete(&key);
        }
    }

    /// Scans the next `limit` users after a name. Returns those with `mid`s older than the window, and a cursor if
    /// there may be more.
    pub fn users_with_old_mids(&self, after: Option<&User>, look: usize) -> (Vec<User>, Option<User>) {
        let prefix = TableKey::new(Table::MidsOf).done();
        let from = after.map(keys::mids_of);
        let from = from.as_deref().map_or(Bound::Included(prefix.as_slice()), Bound::Excluded);
        let (mut old, mut last, mut seen) = (Vec::new(), None, 0);
        for (key, value) in self.kv.scan_from(&prefix, from).take(look) {
            seen += 1;
            let user = match keys::last_text(&prefix, &key) {
                Some("") => Some(User::SERVER),
                name => name.and_then(User::new),
            };
            let Some(user) = user else { continue };
            if !self.in_window(decode::<MidsOf>(&value).oldest_at) {
                old.push(user.clone());
            }
            last = Some(user);
        }
        (old, last.filter(|_| seen == look))
    }

    /// A user's `mid`s in order of arrival. The scan starts at the oldest one, to skip recently deleted rows that it
    /// would otherwise have to step over.
    fn mids_from(&self, user: &User, oldest: Position) -> impl Iterator<Item = (Vec<u8>, String)> {
        let (prefix, from) = (keys::mid_order_prefix(user), keys::mid_order(user, oldest));
        self.kv.scan_from(&prefix, Bound::Included(&from)).map(|(order, mid)| (order.to_vec(), decode(&mid)))
    }

    fn in_window(&self, at: Stamp) -> bool {
        at.saturating_add(self.limits.mid_window_ms) >= self.time_for_age(self.limits.mid_window_ms)
    }
}

/// 64-bit FNV-1a. It is written here and not taken from a library, because its result is stored and may never change.
/// A client that makes a collision on purpose loses its own message and no other.
fn content_hash(ns: &Namespace, scope: &str, text: &str, fields: Option<&str>) -> u64 {
    let parts = [ns.as_str(), "\0", scope, "\0", text];
    let fields = fields.into_iter().flat_map(|fields| ["\0", fields]);
    parts
        .into_iter()
        .chain(fields)
        .flat_map(str::bytes)
        .fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3))
}
