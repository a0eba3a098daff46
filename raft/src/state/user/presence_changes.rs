//! Stores the position of each user's last presence change, for replays. Added in level 8. Since level 21, a change
//! of its profile counts too.
//!
//! Invariant: a user has one row and one index row, so a change costs the same for any number of rooms. They exist from
//! the first change that a room was notified of, until the user has neither a session nor a room.

use std::ops::Bound;

use crate::{
    command::{Effect, Namespace, Position, User},
    keys::{self, Table},
    level,
    state::{State, decode_state_value_or_panic},
};

impl State {
    /// Moves to the next position if the current command has written a room entry since its last presence change. If
    /// the next change shared the entry's position, a client that had received only the entry would not recover it.
    pub(super) fn advance_past_room_entry(&mut self, effects_so_far: &[Effect]) {
        if !self.cluster_supports(level::PRESENCE_REPLAY) {
            return;
        }
        let mut since_last_change =
            effects_so_far.iter().rev().take_while(|effect| !matches!(effect, Effect::Presence { .. }));
        if since_last_change.any(|effect| matches!(effect, Effect::Entry { .. })) {
            self.position.0 += 1;
        }
    }

    pub(super) fn record_presence_change(&mut self, ns: &Namespace, user: &User) {
        if !self.cluster_supports(level::PRESENCE_REPLAY) {
            return;
        }
        let position = self.position;
        self.delete_presence_change(ns, user);
        self.put_row(keys::per_user_key(Table::PresenceChanges, ns, user), &position);
        self.put_row(keys::presence_index_key(ns, position, user), &(position, user));
    }

    pub(super) fn delete_presence_change(&mut self, ns: &Namespace, user: &User) {
        if let Some(position) = self.last_presence_change(ns, user) {
            self.kv.delete(&keys::per_user_key(Table::PresenceChanges, ns, user));
            self.kv.delete(&keys::presence_index_key(ns, position, user));
        }
    }

    /// Position of the user's last `online`, `offline` or change of profile, if it can be replayed.
    pub fn last_presence_change(&self, ns: &Namespace, user: &User) -> Option<Position> {
        self.get_row(&keys::per_user_key(Table::PresenceChanges, ns, user))
    }

    /// The users of a namespace whose presence last changed after a position, in the order of these changes.
    pub(in crate::state) fn presence_changes_after(
        &self,
        ns: &Namespace,
        after: Position,
    ) -> impl Iterator<Item = (Position, User)> {
        let rows = keys::namespace_key_prefix(Table::PresenceIndex, ns);
        // `User::SERVER` is the empty name, so this is the lowest possible key at the next position.
        let first = keys::presence_index_key(ns, Position(after.0 + 1), &User::SERVER);
        self.kv.scan_from(&rows, Bound::Included(&first)).map(|(_, value)| decode_state_value_or_panic(&value))
    }
}
