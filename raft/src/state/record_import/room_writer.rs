//! Writes the records of one room.

use super::origins::RoomOrigin;
use crate::{
    command::{
        Effect, ExportedConversation, ExportedMessage, ExportedReaction, ExportedRoom, Namespace, Position,
        RecordImport, RecordImportOutcome, RecordRefusal, Refusal, Room, RoomEntry, RoomEntryBody, RoomItem, User,
        UserChange,
    },
    keys::{self, Table},
    state::{
        State,
        message::{
            import_keys::{ImportKey, ImportKeys},
            message_changes::MessageChanges,
            reactions::EmojiTally,
        },
        room::{
            conversation_visibility::ConversationUser, direct_messages::Conversation, room_data::RoomData,
            room_membership::RoomRecord,
        },
    },
};

/// A room that takes items. [`RoomWriter::finish`] stores its counts.
pub(super) struct RoomWriter<'a> {
    state: &'a mut State,
    effects: &'a mut Vec<Effect>,
    ns: &'a Namespace,
    room: Room,
    record: RoomRecord,
    origin: RoomOrigin,
    other_origins: Vec<RoomOrigin>,
    /// Highest position in the history. A higher one needs no search for a duplicate.
    newest: Position,
    /// True if a message was inserted while clients could read the room.
    has_stale_caches: bool,
}

impl<'a> RoomWriter<'a> {
    /// Creates the room unless it exists, and counts it in `outcome`.
    pub fn begin(
        state: &'a mut State,
        effects: &'a mut Vec<Effect>,
        import: &RecordImport,
        ns: &'a Namespace,
        room: &Room,
        about: &ExportedRoom,
        outcome: &mut RecordImportOutcome,
    ) -> Result<Self, RecordRefusal> {
        let room = target_room(state, ns, room, about.conversation.as_ref())?;
        let exists = state.room(ns, &room).is_some();
        let mut other_origins = state.room_origins(ns, &room);
        let known = other_origins.extract_if(.., |origin| origin.cluster == import.cluster).next();
        let mut origin = known.unwrap_or_else(|| RoomOrigin {
            cluster: import.cluster.clone(),
            complete: if exists { shared_history_end(state, import) } else { Position(0) },
            ..RoomOrigin::default()
        });
        outcome.added.push(!exists);
        outcome.merged_rooms += u64::from(exists && origin.begun < import.position);
        origin.begun = origin.begun.max(import.position);

        let mut record = state.room_record_or_new(ns, &room);
        state.migrate_member_events(ns, &room, &mut record);
        let newest = state.entry_heads_newest_first(ns, &room).next().map_or(Position(0), |head| head.position);
        let mut writer =
            Self { state, effects, ns, room, record, origin, other_origins, newest, has_stale_caches: false };
        if !exists && let Some(conversation) = &about.conversation {
            writer.create_conversation(conversation);
        }
        if writer.origin.complete < import.position {
            writer.merge_floors(about);
            writer.merge_data(about);
            writer.merge_imported_ranges(about);
        }
        Ok(writer)
    }

    fn create_conversation(&mut self, ExportedConversation { users, guests, writers }: &ExportedConversation) {
        let Self { state, ns, room, .. } = self;
        state.put_conversation(ns, room, &Conversation { users: users.clone(), guests: guests.clone() });
        let Some(writers) = writers else { return };
        for user in users {
            let row = ConversationUser { has_written: writers.contains(user), visibility_changed: Position(0) };
            state.put_row(keys::conversation_user_key(ns, room, user), &row);
        }
    }

    fn merge_floors(&mut self, about: &ExportedRoom) {
        let Self { state, ns, room, record, .. } = self;
        // A room that has trimmed nothing has its floor from deleted rooms. That floor may be above the exported messages.
        if !state.has_trimmed_messages(ns, room) {
            record.floor = if record.entries == 0 { about.floor } else { record.floor.min(about.floor) };
        }
        if let Some(floor) = about.changes_floor {
            let mut changes = state.room_change_counts(ns, room).unwrap_or_default();
            changes.trimmed_edit = changes.trimmed_edit.max(floor);
            if changes.names == 0 {
                changes.closed = changes.closed.max(about.reactions_closed);
            }
            state.put_room_change_counts(ns, room, &changes);
        }
    }

    fn merge_data(&mut self, ExportedRoom { data, .. }: &ExportedRoom) {
        let Self { state, effects, ns, room, .. } = self;
        if data.is_some() && state.room_data(ns, room) == RoomData::default() {
            let row = RoomData { changed: state.position, json: data.clone() };
            state.put_row(keys::per_room_key(Table::RoomData, ns, room), &row);
            effects.push(Effect::RoomData { ns: ns.clone(), room: room.clone(), data: row.json });
        }
    }

    fn merge_imported_ranges(&mut self, about: &ExportedRoom) {
        let Self { state, ns, room, .. } = self;
        if about.imported > 0 {
            let mut imports = state.import_record(ns, room);
            imports.messages = imports.messages.max(about.imported);
            imports.ranges.extend(&about.imported_ranges);
            imports.ranges.sort_unstable();
            imports.ranges.dedup();
            state.put_row(keys::per_room_key(Table::Imports, ns, room), &imports);
        }
    }

    /// Adds an item. Returns false if the room has it, or has had it.
    pub fn add(&mut self, item: &RoomItem) -> Result<bool, RecordRefusal> {
        let complete = self.origin.complete;
        match *item {
            RoomItem::Message(ref message) if message.id > complete => self.add_message(message),
            RoomItem::Member { ref user, joined, at } if joined > complete => {
                let is_added = self.add_member(user, joined)?;
                if is_added && let Some(at) = at {
                    self.add_join_event(&RoomEntry {
                        position: joined,
                        at,
                        user: user.clone(),
                        what: RoomEntryBody::Joined,
                    });
                }
                Ok(is_added)
            }
            RoomItem::Deletion { position, at, message } if position > complete => {
                let entry = RoomEntry { position, at, user: User::SERVER, what: RoomEntryBody::Deleted { message } };
                Ok(self.state.message(self.ns, &self.room, message).is_none() && self.add_tombstone(&entry))
            }
            RoomItem::ImportKeys(ref keys) => Ok(self.add_import_keys(keys)),
            _ => Ok(false),
        }
    }

    fn add_message(&mut self, message: &ExportedMessage) -> Result<bool, RecordRefusal> {
        let Self { state, ns, room, .. } = self;
        let key = keys::room_entry_key(Table::History, ns, room, message.id);
        if message.id <= self.record.floor {
            return if self.origin.covers(message.id) { Ok(false) } else { Err(RecordRefusal::Trimmed) };
        }
        if message.id <= self.newest
            && let Some(RoomEntry { at, user, .. }) = state.get_row(&key)
        {
            return if at == message.at && user == message.user { Ok(false) } else { Err(RecordRefusal::IdTaken) };
        }
        let (entry, mut record) = (history_entry(message), self.record.clone());
        record.trim_counters_mut().count_appended_entry(&entry);
        if state.exceeded_size_limits(ns, room, &record).is_some() {
            return Err(RecordRefusal::RoomFull);
        }
        state.put_new_row(key, &entry);
        self.has_stale_caches |= record.members + record.entered > 0;
        (self.record, self.newest) = (record, self.newest.max(message.id));
        self.origin.extend_to(message.id);
        if entry.what.is_changed() {
            self.add_changes(message);
        }
        Ok(true)
    }

    fn add_changes(&mut self, message: &ExportedMessage) {
        let Self { state, ns, room, .. } = self;
        let key = |table| keys::room_entry_key(table, ns, room, message.id);
        let mut changes =
            MessageChanges { emojis: message.reactions.iter().map(tally).collect(), ..Default::default() };
        if message.edited.is_some() {
            state.position.0 += 1;
            state.reindex_message_change(ns, room, message.id, &mut changes.edited);
        }
        if let Some(revision) = message.revision {
            state.put_row(key(Table::EditRevisions), &revision);
        }
        if changes.emojis.is_empty() {
            state.put_row(key(Table::MessageChanges), &changes);
            state.put_room_change_counts(ns, room, &state.room_change_counts(ns, room).unwrap_or_default());
        } else {
            state.position.0 += 1;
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
        state.position.0 += 1;
        match state.add_membership_rows(ns, user, room, joined, effects) {
            Ok(true) => record.members += 1,
            Err(Refusal::TooManyRooms) => return Err(RecordRefusal::TooManyRooms),
            // The other refusal is for a user who was deleted from this conversation.
            Ok(false) | Err(_) => return Ok(false),
        }
        if state.has_sessions(ns, user) {
            state.publish_user_event(ns, user, UserChange::Joined(state.member_room(ns, user, room)), effects);
            // A replay would lack this join, because its position is old. So a client that is away must not recover.
            state.put_row(keys::dropped_spans_key(ns, user), &state.position.clone());
        }
        Ok(true)
    }

    /// Stores the event of a member's join, because a room without messages is listed by its time.
    fn add_join_event(&mut self, entry: &RoomEntry) {
        let Self { state, ns, room, .. } = self;
        let mut events = state.member_event_counts(ns, room).unwrap_or_default();
        state.insert_room_entry(ns, room, &mut events.trim_counters_mut(), entry);
        state.put_row(keys::member_event_counts_key(ns, room), &events);
    }

    fn add_import_keys(&mut self, new: &[(u64, u64)]) -> bool {
        let Self { state, ns, room, .. } = self;
        // The keys are deleted together with this row.
        let has_imports = state.kv.has(&keys::per_room_key(Table::Imports, ns, room));
        if has_imports {
            let mut known = ImportKeys::new(ns, room);
            new.iter().for_each(|&(at, digest)| known.insert(state, ImportKey { at, digest }));
            known.flush(state);
        }
        has_imports
    }

    /// `complete` is the export's position, if the room has now had all items up to it.
    pub fn finish(self, complete: Option<Position>) {
        let Self { state, ns, room, mut record, mut origin, other_origins: mut origins, has_stale_caches, .. } = self;
        origin.complete = origin.complete.max(complete.unwrap_or_default());
        origins.push(origin);
        state.put_row(keys::per_room_key(Table::RoomOrigins, ns, &room), &origins);
        if has_stale_caches {
            let mut changes = state.room_change_counts(ns, &room).unwrap_or_default();
            // A cache's cursor may be above the new messages. This floor makes its client reload the room.
            changes.trimmed_edit = state.position;
            state.put_room_change_counts(ns, &room, &changes);
        }
        state.reread_oldest_entry(ns, &room, &mut record.trim_counters_mut());
        state.put_room(ns, &room, &record);
    }
}

/// The room that takes the records. Two users have only one conversation, so an existing one takes those of the export's.
fn target_room(
    state: &State,
    ns: &Namespace,
    room: &Room,
    exported: Option<&ExportedConversation>,
) -> Result<Room, RecordRefusal> {
    let users = exported.map(|conversation| &conversation.users[..]);
    if let Some([one, other]) = users
        && let Some(existing) = state.conversation_of(ns, one, other)
    {
        return Ok(existing);
    }
    let is_within = |some: &[User], all: &[User]| some.iter().all(|user| all.contains(user));
    let is_same_room = match (state.conversation(ns, room), users) {
        // Either cluster may have deleted a user.
        (Some(own), Some(users)) => is_within(&own.users, users) || is_within(users, &own.users),
        (None, Some(_)) => Conversation::has_room_name_prefix(room) && state.room(ns, room).is_none(),
        (own, None) => own.is_none(),
    };
    if is_same_room { Ok(room.clone()) } else { Err(RecordRefusal::OtherRoom) }
}

/// Position up to which this cluster has had everything of the exported one: it is that cluster, or began with its backup.
fn shared_history_end(state: &State, import: &RecordImport) -> Position {
    match state.predecessors.iter().find(|before| before.cluster == import.cluster) {
        _ if import.is_own => Position(u64::MAX),
        Some(before) => before.last,
        None => Position(0),
    }
}

fn history_entry(message: &ExportedMessage) -> RoomEntry {
    let ExportedMessage { id, at, user, text, fields, mid, edited, reactions, .. } = message;
    let what = match edited.is_some() || !reactions.is_empty() {
        true => {
            RoomEntryBody::Changed { text: text.clone(), fields: fields.clone(), mid: mid.clone(), edited: *edited }
        }
        false => message.content().into(),
    };
    RoomEntry { position: *id, at: *at, user: user.clone(), what }
}

fn tally(ExportedReaction { emoji, count, users }: &ExportedReaction) -> EmojiTally {
    let mut tally = EmojiTally { emoji: emoji.clone(), count: *count, users: Default::default() };
    users.iter().for_each(|user| tally.users.insert(user.as_str()));
    tally
}
