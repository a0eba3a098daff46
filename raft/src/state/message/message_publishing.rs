//! Publishes messages, by appending entries to a room's history.

use crate::{
    access::Action,
    command::{
        DeletionKind, Effect, MessageContent, Namespace, Refusal, Reply, Room, RoomEntry, RoomEntryBody, SessionEpoch,
        User,
    },
    keys::{self, Table},
    level,
    state::{
        State,
        room::{direct_messages::recipient_scope, room_membership::RoomRecord},
    },
};

/// A history from before level 3 holds joins and leaves too, and moving them out scans all of it. That normally happens
/// at a room's first join or deletion. A room that has had neither does it at this size, while the scan is still short.
const UNMIGRATED_ENTRIES_MAX: u64 = 255;

impl State {
    pub(in crate::state) fn publish_message(
        &mut self,
        by: &SessionEpoch,
        room: &Room,
        content: MessageContent,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_at_epoch(by)?;
        // The server has already checked the token's rights, so only the state's facts can still refuse.
        self.publish_deduplicated(
            &session.ns,
            room,
            &session.user,
            content,
            |state| state.check_access(&session, room, Action::Send),
            effects,
        )
    }

    /// Adds a message to a room unless `check` refuses it. This is idempotent: a retry with the same `mid` returns the
    /// first message's reply.
    pub(in crate::state) fn publish_deduplicated(
        &mut self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        content: MessageContent,
        check: impl FnOnce(&Self) -> Result<(), Refusal>,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let scope = room.as_str();
        let alias_scope =
            self.conversation(ns, room).and_then(|conversation| conversation.other_user(user).map(recipient_scope));
        if let Some(first) = self.find_message_by_mid(ns, scope, alias_scope.as_deref(), user, &content)? {
            // The reply is the same even if the user has since left the room, because the first message was accepted.
            return Ok(Reply::Published { position: first.position, at: first.at });
        }
        check(self)?;
        self.add_message(ns, room, scope, user, content, effects)?;
        Ok(Reply::Published { position: self.position, at: self.time() })
    }

    /// Adds a new message, and stores its `mid`. `scope` is the destination that a retry must name.
    pub(in crate::state) fn add_message(
        &mut self,
        ns: &Namespace,
        room: &Room,
        scope: &str,
        user: &User,
        content: MessageContent,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        self.add_conversation_members(ns, room, user, effects)?;
        if let Some(mid) = content.mid {
            self.store_mid(user, &self.mid_in_namespace(ns, mid), self.message_hash(ns, scope, &content));
        }
        let no_change = |_: &mut RoomRecord| {};
        let mut record = self.append_room_entry(ns, room, user, content.into(), no_change, effects);
        if record.entries == UNMIGRATED_ENTRIES_MAX && self.cluster_supports(level::BOUNDED_WORK) {
            self.move_member_events_out_of_history(ns, room, &mut record);
            self.put_row(keys::room_row_key(ns, room), &record);
        }
        Ok(())
    }

    /// Adds an entry at the current position, applies `change` to the room's record, and trims the history.
    pub(in crate::state) fn append_room_entry(
        &mut self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        what: RoomEntryBody,
        change: impl Fn(&mut RoomRecord),
        effects: &mut Vec<Effect>,
    ) -> RoomRecord {
        let entry = RoomEntry { position: self.position, at: self.time(), user: user.clone(), what };
        self.put_new_row(keys::room_entry_key(Table::History, ns, room, self.position), &entry);
        self.activity_cache.invalidate(ns, room);
        let bounds = self.history_trim_limits(Table::History);
        // `update_row` stores the record only on `Ok`. One that must be trimmed first comes back unstored, as `Err`.
        let updated = self.update_row(keys::room_row_key(ns, room), State::new_room_record, |record| {
            change(record);
            let mut messages = record.trim_counters_mut();
            messages.count_appended_entry(&entry);
            if bounds.is_satisfied_by(&messages) { Ok(record.clone()) } else { Err(record.clone()) }
        });
        let needs_trim = updated.is_err();
        let (Ok(mut record) | Err(mut record)) = updated;
        let floor_before = record.floor;
        if needs_trim {
            if self.cluster_supports(level::MEMBER_EVENTS) {
                self.move_member_events_out_of_history(ns, room, &mut record);
            }
            self.trim_after_append(ns, room, &mut record.trim_counters_mut());
            self.put_row(keys::room_row_key(ns, room), &record);
            self.record_uncompacted(DeletionKind::Routine);
        }
        effects.push(Effect::Entry { ns: ns.clone(), room: room.clone(), entry });
        if record.floor > floor_before {
            effects.push(Effect::Expired { ns: ns.clone(), room: room.clone(), floor: record.floor });
        }
        record
    }
}
