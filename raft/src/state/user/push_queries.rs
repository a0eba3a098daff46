//! Two queries that let a backend send exactly one push notification for each unread message.
//!
//! At a message's position, each member is either offline or online. `offline_recipients` finds the former. For the
//! latter, `messages_above_read_mark` finds the message once they go offline. Both compare positions, so they never
//! overlap, however late they run. A banned user keeps its memberships but may read nothing, so both skip it.

use crate::{
    command::{Namespace, Position, Room, RoomEntry, User},
    keys::Table,
    state::{State, decode_state_value_or_panic, room::room_membership::MembershipSpans},
};

impl State {
    /// Scans the next `limit` members. Returns those that were members at `message` and have been offline since before
    /// it, and a cursor if there may be more.
    pub fn offline_recipients(
        &self,
        (ns, room): (&Namespace, &Room),
        message: Position,
        after: Option<&User>,
        limit: usize,
    ) -> (Vec<User>, Option<User>) {
        let mut recipients = Vec::new();
        let mut cursor = None;
        for (nth, (user, value)) in (1..=limit).zip(self.member_rows(ns, room, after)) {
            if nth == limit {
                cursor = Some(user.clone());
            }
            let MembershipSpans { spans, .. } = decode_state_value_or_panic(&value);
            let was_member = spans.last().is_some_and(|span| span.joined <= message);
            let was_offline =
                || !self.is_online(ns, &user) && self.presence_since(ns, &user).is_none_or(|since| since < message);
            if was_member && was_offline() && self.active_ban(&user).is_none() {
                recipients.push(user);
            }
        }
        (recipients, cursor)
    }

    /// The messages in `(after, upto]` above a member's read mark, oldest first, including those that it wrote.
    pub fn messages_above_read_mark(
        &self,
        (ns, room): (&Namespace, &Room),
        user: &User,
        (after, upto): (Position, Position),
    ) -> impl Iterator<Item = RoomEntry> {
        let is_banned = self.active_ban(user).is_some();
        let skipped_upto = if is_banned { upto } else { self.unread_floor(ns, user, room) };
        // The live ranges leave out imported messages.
        let ranges = self.live_ranges(ns, room, after.max(skipped_upto), upto);
        let entries = ranges
            .into_iter()
            .flat_map(move |(after, upto)| self.room_entries_in_range(Table::History, ns, room, after, upto));
        entries.filter(|entry| entry.what.message().is_some())
    }
}
