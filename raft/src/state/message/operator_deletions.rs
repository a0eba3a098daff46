//! Deletions by operators: of messages, of rooms, and of everything that mentions a user. Added in level 3.
//! The scan that finds a user's entries in all rooms is here too.
//!
//! Invariants:
//! - A deleted message leaves a tombstone: an entry with only its id. The tombstone is replayed like a message, so
//!   clients that were disconnected learn of the deletion too. Below level 6 it is in the history, and since then in a
//!   separate list.
//! - A deletion does not count as a loss: it never makes a replay incomplete.
//! - One command deletes only a bounded number of a room's or user's rows, because later commands wait for it.

use std::{
    collections::BTreeSet,
    ops::{Bound, RangeInclusive},
};

use super::oldest_entry_cache::EntryTrimInfo;
use crate::{
    command::{
        Effect, MemberRoom, Namespace, Position, Refusal, Reply, Room, RoomEntry, RoomEntryBody, Sid, User, UserChange,
    },
    disk::kv::KeyBytes,
    keys::{self, Table},
    level,
    state::{
        State, decode_state_value_or_panic,
        room::room_membership::{MembershipSpans, RoomName, RoomRecord},
    },
};

/// Maximum number of rows that one command deletes from a room, or from a user's memberships or conversations.
const DELETE_BATCH_ROWS: usize = 500;
const LAST_ROOM_DELETION_ROW: &str = "room deleted";

#[derive(Clone, Debug)]
pub struct UserEntryScanCursor(KeyBytes);

impl State {
    /// Deletes entries. The room is notified of each deleted message, but not of deleted joins and leaves.
    pub(in crate::state) fn delete_room_entries(
        &mut self,
        ns: &Namespace,
        room: &Room,
        entries: &[Position],
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let mut record = self.room(ns, room).ok_or(Refusal::NotFound)?;
        self.move_member_events_out_of_history(ns, room, &mut record);
        self.put_row(keys::room_row_key(ns, room), &record);
        self.remember_who_has_written(ns, room);

        let mut deleted_messages = 0;
        let mut deleted_member_events = 0;
        // Each deletion looks up the oldest message or event again. These cursors skip the rows deleted so far.
        let mut message_scan_from = Position(0);
        let mut event_scan_from = Position(0);
        for position in entries {
            if self.delete_message(ns, room, *position, &mut message_scan_from) {
                // The first tombstone takes the command's position, and each further one needs its own.
                if deleted_messages > 0 {
                    self.advance_to_unused_position();
                }
                deleted_messages += 1;
                self.announce_deletion(ns, room, *position, effects);
            } else if self.delete_member_event(ns, room, *position, &mut event_scan_from) {
                deleted_member_events += 1;
            }
        }
        if deleted_messages + deleted_member_events == 0 {
            return Err(Refusal::NotFound);
        }
        // `put_room` deletes the room if nothing is left in it.
        let record = self.room_record_or_new(ns, room);
        self.put_room(ns, room, &record);
        Ok(Reply::Done)
    }

    fn announce_deletion(&mut self, ns: &Namespace, room: &Room, message: Position, effects: &mut Vec<Effect>) {
        if self.cluster_supports(level::DELETIONS) {
            self.add_tombstone(ns, room, message, effects);
        } else {
            let tombstone = RoomEntryBody::Deleted { message };
            self.append_room_entry(ns, room, &User::SERVER, tombstone, |_| {}, effects);
        }
    }

    /// Returns false if there is no such message.
    fn delete_message(&mut self, ns: &Namespace, room: &Room, position: Position, scan_from: &mut Position) -> bool {
        let Some((message, mut record)) = self.message(ns, room, position).zip(self.room(ns, room)) else {
            return false;
        };
        self.remove_room_entry(ns, room, &mut record.trim_counters_mut(), &message, scan_from);
        self.put_row(keys::room_row_key(ns, room), &record);
        true
    }

    fn delete_member_event(
        &mut self,
        ns: &Namespace,
        room: &Room,
        position: Position,
        scan_from: &mut Position,
    ) -> bool {
        let entry: Option<RoomEntry> = self.get_row(&keys::room_entry_key(Table::MemberEvents, ns, room, position));
        let Some((event, mut counts)) = entry.zip(self.member_event_counts(ns, room)) else { return false };
        self.remove_room_entry(ns, room, &mut counts.trim_counters_mut(), &event, scan_from);
        self.put_row(keys::member_event_counts_key(ns, room), &counts);
        if self.cluster_supports(level::PRESENCE_REPLAY) && position > self.last_deleted_member_event(ns, room) {
            self.put_row(keys::per_room_key(Table::DeletedMemberEvents, ns, room), &position);
        }
        if event.what == RoomEntryBody::Left {
            self.drop_ended_membership_spans(ns, room, &event.user, position..=position);
        }
        true
    }

    /// Position of the room's newest deleted join or leave. A client that missed it would keep showing the user.
    pub(in crate::state) fn last_deleted_member_event(&self, ns: &Namespace, room: &Room) -> Position {
        self.get_row(&keys::per_room_key(Table::DeletedMemberEvents, ns, room)).unwrap_or_default()
    }

    /// Deletes a room: first its members and former members, so that no replay needs the entries, then the entries. If
    /// the budget of rows runs out, it replies `Unfinished`, and the caller repeats the command.
    pub(in crate::state) fn delete_room(
        &mut self,
        ns: &Namespace,
        room: &Room,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        // A session's right to rejoin can outlive the room's record, and must be deleted even then.
        let rejoinable =
            self.sids_under_key_prefix(&keys::per_room_key(Table::RejoinRights, ns, room), DELETE_BATCH_ROWS);
        let record = self.room(ns, room);
        if record.is_none() && rejoinable.is_empty() {
            return Err(Refusal::NotFound);
        }
        let mut record = record.unwrap_or_default();
        self.move_member_events_out_of_history(ns, room, &mut record);
        let mut budget = DELETE_BATCH_ROWS - rejoinable.len();
        for sid in &rejoinable {
            self.remove_rejoin_right(ns, room, sid);
        }
        let members = self.remove_members_of_deleted_room(ns, room, &mut record, budget, effects);
        budget -= members.len();
        budget -= self.remove_entered_sessions(ns, room, &mut record, &members, budget, effects);
        budget -= self.remove_silences_of_room(ns, room, budget);
        budget -= self.remove_former_members(ns, room, budget);
        budget -= self.remove_mutes_of_room(ns, room, budget);

        let any_entry = |_: &EntryTrimInfo| true;
        self.remove_oldest_entries_while(ns, room, &mut record.trim_counters_mut(), &mut budget, any_entry);
        let mut event_counts = self.member_event_counts(ns, room).unwrap_or_default();
        self.remove_oldest_entries_while(ns, room, &mut event_counts.trim_counters_mut(), &mut budget, any_entry);
        if let Some(mut changes) = self.room_change_counts(ns, room) {
            self.remove_oldest_entries_while(ns, room, &mut changes.trim_counters_mut(), &mut budget, any_entry);
            self.put_room_change_counts(ns, room, &changes);
        }
        budget -= self.delete_import_keys(ns, room, budget);

        let may_have_rows_left = budget == 0;
        if may_have_rows_left {
            self.put_row(keys::room_row_key(ns, room), &record);
            self.put_row(keys::member_event_counts_key(ns, room), &event_counts);
            return Ok(Reply::Unfinished);
        }
        // Unlike `put_room`, do not remember how far the room was trimmed, because that would refuse replays.
        self.delete_room_records(ns, room);
        if self.cluster_supports(level::DELETIONS) {
            self.put_row(keys::meta_row_key(LAST_ROOM_DELETION_ROW), &self.position.clone());
        }
        Ok(Reply::Done)
    }

    fn remove_members_of_deleted_room(
        &mut self,
        ns: &Namespace,
        room: &Room,
        record: &mut RoomRecord,
        limit: usize,
        effects: &mut Vec<Effect>,
    ) -> Vec<User> {
        let members = self.members(ns, room, None, limit);
        for user in members.iter().cloned() {
            record.members -= 1;
            self.record_room_deletion(ns, &user, room, effects);
            self.kv.delete(&keys::room_member_key(ns, room, &user));
            self.remove_room_from_user_rows(ns, &user, room);
            effects.push(self.room_deleted_effect(ns, room, user));
        }
        members
    }

    /// Removes sessions that have entered the room individually, and returns how many.
    fn remove_entered_sessions(
        &mut self,
        ns: &Namespace,
        room: &Room,
        record: &mut RoomRecord,
        notified_members: &[User],
        limit: usize,
        effects: &mut Vec<Effect>,
    ) -> usize {
        let sids = self.sids_under_key_prefix(&keys::entered_sessions_key_prefix(ns, room), limit);
        let count = sids.len();
        let mut notified_non_members = BTreeSet::new();
        for sid in sids {
            record.entered -= 1;
            self.kv.delete(&keys::entered_session_key(ns, room, &sid));
            let Some(mut session) = self.session(&sid) else { continue };
            session.entered.retain(|(entered, _)| entered != room);
            self.put_session(&session);
            if notified_members.contains(&session.user) {
                continue;
            }
            // Each session gets a user event for its replay, but each user gets only one effect.
            self.store_user_event(ns, &session.user, UserChange::Removed { room: room.clone(), sid: Some(sid) });
            if notified_non_members.insert(session.user.clone()) {
                effects.push(self.room_deleted_effect(ns, room, session.user));
            }
        }
        count
    }

    fn remove_silences_of_room(&mut self, ns: &Namespace, room: &Room, limit: usize) -> usize {
        let sids = self.sids_under_key_prefix(&keys::silenced_sessions_key_prefix(ns, room), limit);
        for sid in &sids {
            self.kv.delete(&keys::silenced_session_key(ns, room, sid));
            let mut silences = self.silenced_ranges(sid);
            silences.retain(|silence| silence.room != *room);
            self.put_row(keys::session_silences_key(sid), &silences);
        }
        sids.len()
    }

    fn remove_mutes_of_room(&mut self, ns: &Namespace, room: &Room, limit: usize) -> usize {
        let users: Vec<User> = self.mutes_after(ns, room, None).take(limit).map(|(user, _)| user).collect();
        for user in &users {
            self.delete_mute(ns, room, user);
        }
        users.len()
    }

    fn remove_former_members(&mut self, ns: &Namespace, room: &Room, limit: usize) -> usize {
        let leave_index = keys::room_entries_key_prefix(Table::LeaveIndex, ns, room);
        let leaves: Vec<(KeyBytes, User)> = self
            .kv
            .scan(&leave_index)
            .take(limit)
            .map(|(key, user)| (KeyBytes::from_slice(&key), decode_state_value_or_panic(&user)))
            .collect();
        for (row, user) in &leaves {
            self.kv.delete(row);
            self.kv.delete(&keys::former_member_key(ns, user, room));
        }
        leaves.len()
    }

    /// Records a room's deletion in a member's user events. A conversation takes two events: `Left` only takes it off
    /// the user's list, and `Removed` says that it is gone.
    fn record_room_deletion(&mut self, ns: &Namespace, user: &User, room: &Room, effects: &mut Vec<Effect>) {
        let member_room = self.member_room(ns, user, room);
        let joined = self.joined_at(ns, user, room).unwrap_or_default();
        let is_conversation = matches!(member_room, MemberRoom::Conversation { .. });
        let left = UserChange::Left { room: member_room, joined, last_message: Position(0), is_room_deleted: true };
        if is_conversation {
            self.publish_user_event(ns, user, left, effects);
            self.advance_past_user_event();
            self.store_user_event(ns, user, UserChange::Removed { room: room.clone(), sid: None });
        } else {
            self.store_user_event(ns, user, left);
        }
    }

    pub(super) fn last_room_deletion_position(&self) -> Position {
        self.get_row(&keys::meta_row_key(LAST_ROOM_DELETION_ROW)).unwrap_or_default()
    }

    fn room_deleted_effect(&self, ns: &Namespace, room: &Room, user: User) -> Effect {
        let entry = RoomEntry { position: self.position, at: self.time(), user, what: RoomEntryBody::Left };
        Effect::RoomDeleted { ns: ns.clone(), room: room.clone(), entry }
    }

    fn sids_under_key_prefix(&self, prefix: &[u8], limit: usize) -> Vec<Sid> {
        let rows = self.kv.scan(prefix).take(limit);
        rows.filter_map(|(key, _)| Sid::parse(keys::last_text_in_key(prefix, &key)?)).collect()
    }

    /// Deletes all that the state stores about a user, except room entries, reactions, a ban and other users' blocks.
    pub(in crate::state) fn delete_user(&mut self, user: &User, effects: &mut Vec<Effect>) -> Result<Reply, Refusal> {
        self.disconnect_user(user, effects)?;
        let mut conversation_budget = DELETE_BATCH_ROWS;
        let mut room_budget = if self.cluster_supports(level::BOUNDED_WORK) { DELETE_BATCH_ROWS } else { usize::MAX };
        for ns in self.namespaces_of_user(user) {
            self.delete_memberships(&ns, user, &mut room_budget, effects);
            for room in self.muted_rooms(&ns, user, room_budget) {
                room_budget -= 1;
                self.delete_mute(&ns, &room, user);
                self.update_room(&ns, &room, |_| {});
            }
            if room_budget == 0 {
                return Ok(Reply::Unfinished);
            }
            self.kv.delete(&keys::dropped_spans_key(&ns, user));
            self.kv.delete(&keys::per_user_key(Table::Blocks, &ns, user));
            self.kv.delete(&keys::per_user_key(Table::OperatorProfiles, &ns, user));
            self.remove_from_conversations(&ns, user, &mut conversation_budget, effects);
        }
        self.delete_all_mids(user);
        Ok(if conversation_budget == 0 { Reply::Unfinished } else { Reply::Done })
    }

    /// Ends a user's memberships, and then deletes the records of past ones. Each room is deducted from `budget`.
    fn delete_memberships(&mut self, ns: &Namespace, user: &User, budget: &mut usize, effects: &mut Vec<Effect>) {
        for room in self.rooms_of_user(ns, user).into_iter().take(*budget) {
            *budget -= 1;
            self.advance_to_unused_position();
            self.remove_member(ns, user, &room, effects);
        }
        let former: Vec<_> = self.former_memberships(ns, user).take(*budget).collect();
        *budget -= former.len();
        for (room, MembershipSpans { spans, .. }) in former {
            for end in spans.iter().filter_map(|span| span.left) {
                self.kv.delete(&keys::leave_index_key(ns, &room, end));
            }
            self.kv.delete(&keys::former_member_key(ns, user, &room));
        }
    }

    /// Scans the next `limit` entries of all rooms for the user's messages, joins and leaves. Returns them, and a
    /// cursor if there may be more.
    pub fn scan_user_entries(
        &self,
        user: &User,
        after: Option<&UserEntryScanCursor>,
        limit: usize,
    ) -> (Vec<(RoomName, RoomEntry)>, Option<UserEntryScanCursor>) {
        self.scan_room_rows(Table::History..=Table::MemberEvents, after, limit, |_, value| {
            Some(decode_state_value_or_panic::<RoomEntry>(value)).filter(|entry| entry.user == *user)
        })
    }

    /// Passes the key and value of the next `limit` rows of these tables to `find`. A key must be the table's byte,
    /// followed by a namespace and a room.
    pub(super) fn scan_room_rows<T>(
        &self,
        tables: RangeInclusive<Table>,
        after: Option<&UserEntryScanCursor>,
        limit: usize,
        find: impl Fn(&[u8], &[u8]) -> Option<T>,
    ) -> (Vec<(RoomName, T)>, Option<UserEntryScanCursor>) {
        let first_table = [*tables.start() as u8];
        let last_table = *tables.end() as u8;
        let from = match after {
            Some(UserEntryScanCursor(key)) => Bound::Excluded(key.as_slice()),
            None => Bound::Included(&first_table[..]),
        };
        let rows = self.kv.scan_from(&[], from).take_while(|(key, _)| key[0] <= last_table).take(limit);
        let mut items = Vec::new();
        let mut cursor = None;
        for (nth, (key, value)) in (1..).zip(rows) {
            if let Some(item) = find(&key, &value)
                && let Some(room) = keys::room_from_entry_key(&key)
            {
                items.push((room, item));
            }
            if nth == limit {
                cursor = Some(UserEntryScanCursor(KeyBytes::from_slice(&key)));
            }
        }
        (items, cursor)
    }
}
