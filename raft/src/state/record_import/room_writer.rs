//! Writes one room's records from an export into the state.
//!
//! A *floor* is the last position that was trimmed. The room's *origin* records how far its import has come.

use super::origin::RoomOrigin;
use crate::{
    command::{
        Effect, ExportedConversation, ExportedMessage, ExportedReaction, ExportedRoom, Namespace, Position,
        RecordRefusal, Refusal, Room, RoomEntry, RoomEntryBody, RoomItem, User, UserChange,
    },
    keys::{self, Table},
    state::{
        State,
        message::{
            import::ImportRecord,
            import_keys::{ImportKey, ImportKeys},
            message_changes::{MessageChanges, RoomChanges},
            reactions::EmojiTally,
        },
        room::{
            conversation_visibility::ConversationUser,
            direct_messages::Conversation,
            room_data::RoomData,
            room_membership::{MembershipSpan, MembershipSpans, RoomRecord},
        },
    },
};

/// Adds items to one room. [`RoomWriter::finish`] stores the room's counts.
pub(super) struct RoomWriter<'a> {
    state: &'a mut State,
    effects: &'a mut Vec<Effect>,
    ns: &'a Namespace,
    room: &'a Room,
    record: RoomRecord,
    origin: RoomOrigin,
    /// Highest position in the history. A message above it cannot be a duplicate, which saves a lookup.
    newest: Position,
    /// True if a message was inserted while clients could read the room, so their cached histories lack it.
    has_stale_caches: bool,
}

impl<'a> RoomWriter<'a> {
    /// Creates the room unless it exists. `export` is the exporting cluster's position.
    pub fn begin(
        state: &'a mut State,
        effects: &'a mut Vec<Effect>,
        export: Position,
        ns: &'a Namespace,
        room: &'a Room,
        about: &ExportedRoom,
    ) -> Self {
        let earlier_origin = state.room_origin(ns, room);
        let is_first_import = earlier_origin.is_none();
        let origin = RoomOrigin { export, digest: about.digest, ..earlier_origin.unwrap_or_default() };

        let mut record = state.room_record_or_new(ns, room);
        state.move_member_events_out_of_history(ns, room, &mut record);
        let newest = state.entry_heads_newest_first(ns, room).next().map_or(Position(0), |head| head.position);
        let mut writer = Self { state, effects, ns, room, record, origin, newest, has_stale_caches: false };
        if is_first_import {
            writer.initialize(about);
        }
        writer
    }

    fn initialize(&mut self, about: &ExportedRoom) {
        let Self { state, effects, ns, room, record, origin, .. } = self;
        origin.begun_at = state.position;
        // Replace the floor that a new room inherits from deleted rooms, which may be above the exported messages.
        record.floor = about.floor;
        if let Some(trimmed_edit) = about.changes_floor {
            let changes = RoomChanges { trimmed_edit, closed: about.reactions_closed, ..RoomChanges::default() };
            state.put_room_change_counts(ns, room, &changes);
        }
        if about.data.is_some() {
            let row = RoomData { changed: state.position, json: about.data.clone() };
            state.put_row(keys::per_room_key(Table::RoomData, ns, room), &row);
            effects.push(Effect::RoomData { ns: ns.clone(), room: room.clone(), data: row.json });
        }
        if about.imported > 0 {
            let imports = ImportRecord { messages: about.imported, latest: 0, ranges: about.imported_ranges.clone() };
            state.put_row(keys::per_room_key(Table::Imports, ns, room), &imports);
        }
        if let Some(conversation) = &about.conversation {
            self.create_conversation(conversation);
        }
    }

    fn create_conversation(&mut self, ExportedConversation { users, guests, writers }: &ExportedConversation) {
        let Self { state, ns, room, .. } = self;
        state.put_conversation(ns, room, &Conversation { users: users.clone(), guests: guests.clone() });
        // Without these rows, who has written is derived from the history.
        let Some(writers) = writers else { return };
        for user in users {
            let row = ConversationUser { has_written: writers.contains(user), visibility_changed: Position(0) };
            state.put_row(keys::conversation_user_key(ns, room, user), &row);
        }
    }

    /// Adds an item. Returns false if the room already has it, or once had it.
    pub fn add(&mut self, item: &RoomItem) -> Result<bool, RecordRefusal> {
        if self.origin.completed_at.is_some() {
            return Ok(false);
        }
        match *item {
            RoomItem::Message(ref message) => self.add_message(message),
            RoomItem::Member { ref user, joined, at } => {
                let is_added = self.add_member(user, joined)?;
                if is_added && let Some(at) = at {
                    let what = RoomEntryBody::Joined;
                    self.add_join_event(&RoomEntry { position: joined, at, user: user.clone(), what });
                }
                Ok(is_added)
            }
            RoomItem::Deletion { position, at, message } => {
                let what = RoomEntryBody::Deleted { message };
                Ok(self.add_tombstone(&RoomEntry { position, at, user: User::SERVER, what }))
            }
            RoomItem::ImportKeys(ref keys) => Ok(self.add_import_keys(keys)),
            RoomItem::HiddenHistory(since) => Ok(self.hide_history(since)),
            RoomItem::Mute(ref user, mute) => {
                let Self { state, effects, ns, room, .. } = self;
                let is_new = state.conversation(ns, room).is_none() && state.mute(ns, room, user).is_none();
                Ok(is_new && state.replace_mute(ns, room, user, Some(mute), effects))
            }
            // Only a single user's export has these. A room's reactions arrive with its messages.
            RoomItem::Reaction { .. } => Ok(false),
        }
    }

    /// The joins that the room already has are moved to now, because they would be compared with another cluster's
    /// positions. The exported joins follow, and replace them.
    fn hide_history(&mut self, since: Position) -> bool {
        let Self { state, effects, ns, room, .. } = self;
        if state.conversation(ns, room).is_some() || state.history_hidden_since(ns, room) == Some(since) {
            return false;
        }
        for user in state.members(ns, room, None, usize::MAX) {
            state.put_row(keys::room_member_key(ns, room, &user), &member_since(state.position));
        }
        state.store_history_hidden_since(ns, room, Some(since), effects);
        true
    }

    fn add_message(&mut self, message: &ExportedMessage) -> Result<bool, RecordRefusal> {
        let Self { state, ns, room, .. } = self;
        let key = keys::room_entry_key(Table::History, ns, room, message.id);
        if message.id <= self.record.floor {
            let was_imported_and_trimmed = self.origin.covers(message.id);
            return if was_imported_and_trimmed { Ok(false) } else { Err(RecordRefusal::BadId) };
        }
        if message.id <= self.newest
            && let Some(RoomEntry { at, user, .. }) = state.get_row(&key)
        {
            let is_same_message = at == message.at && user == message.user;
            return if is_same_message { Ok(false) } else { Err(RecordRefusal::BadId) };
        }

        let entry = history_entry(message);
        let mut record_with_entry = self.record.clone();
        record_with_entry.trim_counters_mut().count_appended_entry(&entry);
        if state.exceeded_size_limits(ns, room, &record_with_entry).is_some() {
            return Err(RecordRefusal::RoomFull);
        }
        state.put_new_row(key, &entry);
        let has_readers = record_with_entry.members + record_with_entry.entered > 0;
        self.has_stale_caches |= has_readers;
        self.record = record_with_entry;
        self.newest = self.newest.max(message.id);
        self.origin.extend_to(message.id);
        if entry.what.is_changed() {
            self.add_edit_and_reactions(message);
        }
        Ok(true)
    }

    fn add_edit_and_reactions(&mut self, message: &ExportedMessage) {
        let Self { state, ns, room, .. } = self;
        let key = |table| keys::room_entry_key(table, ns, room, message.id);
        let mut changes =
            MessageChanges { emojis: message.reactions.iter().map(tally).collect(), ..Default::default() };
        if message.edited.is_some() {
            state.advance_to_unused_position();
            state.reindex_message_change(ns, room, message.id, &mut changes.edited);
        }
        if let Some(revision) = message.revision {
            state.put_row(key(Table::EditRevisions), &revision);
        }
        if changes.emojis.is_empty() {
            state.put_row(key(Table::MessageChanges), &changes);
            // Store the counts even if they are empty, because their existence marks the room as changed.
            let counts = state.room_change_counts(ns, room).unwrap_or_default();
            state.put_room_change_counts(ns, room, &counts);
        } else {
            state.advance_to_unused_position();
            state.put_reactions(ns, room, message.id, changes);
        }
    }

    fn add_tombstone(&mut self, entry: &RoomEntry) -> bool {
        let Self { state, ns, room, .. } = self;
        let mut changes = state.room_change_counts(ns, room).unwrap_or_default();
        if !state.insert_room_entry(ns, room, &mut changes.trim_counters_mut(), entry) {
            return false;
        }
        state.put_room_change_counts(ns, room, &changes);
        self.origin.extend_to(entry.position);
        true
    }

    fn add_member(&mut self, user: &User, joined: Position) -> Result<bool, RecordRefusal> {
        let Self { state, effects, ns, room, record, .. } = self;
        let other = state.conversation(ns, room).and_then(|conversation| conversation.other_user(user).cloned());
        let has_blocked_other = other.is_some_and(|other| state.blocked_users(ns, user).contains(other.as_str()));
        if has_blocked_other || state.joined_at(ns, user, room) == Some(joined) {
            return Ok(false);
        }
        state.advance_to_unused_position();
        // `Ok(true)` means that the user was not a member yet.
        match state.add_membership_rows(ns, user, room, joined, effects) {
            Ok(true) => record.members += 1,
            // The user has already joined in this cluster. The exported join wins, because unread messages begin there.
            Ok(false) => state.put_row(keys::room_member_key(ns, room, user), &member_since(joined)),
            Err(Refusal::TooManyRooms) => return Err(RecordRefusal::TooManyRooms),
            // The only other refusal is for a user who was deleted from this conversation.
            Err(_) => return Ok(false),
        }
        if state.has_sessions(ns, user) {
            state.publish_user_event(ns, user, UserChange::Joined(state.member_room(ns, user, room)), effects);
            // This join has an old position and a replay would miss it, so refuse the user's replays from before now.
            state.put_row(keys::dropped_spans_key(ns, user), &state.position.clone());
        }
        Ok(true)
    }

    /// Stores a member's join event, because a room without messages is listed by the time of that event.
    fn add_join_event(&mut self, entry: &RoomEntry) {
        let Self { state, ns, room, .. } = self;
        let mut events = state.member_event_counts(ns, room).unwrap_or_default();
        state.insert_room_entry(ns, room, &mut events.trim_counters_mut(), entry);
        state.put_row(keys::member_event_counts_key(ns, room), &events);
    }

    fn add_import_keys(&mut self, new: &[(u64, u64)]) -> bool {
        let Self { state, ns, room, .. } = self;
        // These idempotency keys are deleted together with the room's `Imports` row, so they must not exist without it.
        let has_imports = state.kv.has(&keys::per_room_key(Table::Imports, ns, room));
        if has_imports {
            let mut import_keys = ImportKeys::new(ns, room);
            for &(at, digest) in new {
                import_keys.insert(state, ImportKey { at, digest });
            }
            import_keys.flush(state);
        }
        has_imports
    }

    pub fn finish(self, is_complete: bool) {
        let Self { state, ns, room, mut record, mut origin, has_stale_caches, .. } = self;
        if is_complete {
            origin.completed_at.get_or_insert(state.position);
        }
        state.put_row(keys::per_room_key(Table::RoomOrigins, ns, room), &origin);
        if has_stale_caches {
            let mut changes = state.room_change_counts(ns, room).unwrap_or_default();
            // A client that catches up from its cursor may miss the inserted messages. This floor makes it reload.
            changes.trimmed_edit = state.position;
            state.put_room_change_counts(ns, room, &changes);
        }
        state.reread_oldest_entry(ns, room, &mut record.trim_counters_mut());
        state.put_room(ns, room, &record);
    }
}

fn member_since(joined: Position) -> MembershipSpans {
    MembershipSpans { spans: vec![MembershipSpan { joined, left: None }], dropped: Position(0) }
}

fn history_entry(message: &ExportedMessage) -> RoomEntry {
    let ExportedMessage { id, at, user, text, fields, mid, edited, reactions, .. } = message;
    let what = if edited.is_some() || !reactions.is_empty() {
        RoomEntryBody::Changed { text: text.clone(), fields: fields.clone(), mid: mid.clone(), edited: *edited }
    } else {
        message.content().into()
    };
    RoomEntry { position: *id, at: *at, user: user.clone(), what }
}

fn tally(ExportedReaction { emoji, count, users }: &ExportedReaction) -> EmojiTally {
    let mut tally = EmojiTally { emoji: emoji.clone(), count: *count, users: Default::default() };
    for user in users {
        tally.users.insert(user.as_str());
    }
    tally
}
