//! Edits and deletions of messages, and the rows that let a reconnecting client learn of them. Added in level 6.
//!
//! Invariants:
//! - A changed message keeps its position in the history, as [`RoomEntryBody::Changed`]. Only such an entry has a
//!   [`MessageChanges`] row, so other messages cost no extra read.
//! - The *change index* lists a room's changes by position. It has one row for a stored message's last edit, and one
//!   for its last reaction. Each new change moves the row forward.
//! - A deletion adds a *tombstone* to a separate list, so it never evicts a message.
//! - A change never trims the history. Edits may instead grow it to twice its byte limit.

use serde::{Deserialize, Serialize};

use super::{oldest_entry_cache::history_entry_bytes, reactions::EmojiTally};
use crate::{
    access::Action,
    command::{
        Effect, MessageChange, MessageEdit, Namespace, Position, Refusal, Reply, Room, RoomEntry, RoomEntryBody,
        SessionEpoch, Stamp, User,
    },
    keys::{self, Table},
    state::State,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageChanges {
    /// Position of the last edit; zero if there was none.
    pub edited: Position,
    /// Position of the last change of the reactions; zero if there was none.
    pub reacted: Position,
    pub emojis: Vec<EmojiTally>,
}

/// A room's counters and floors for changes. The first four fields describe its list of tombstones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomChanges {
    pub deletions: u64,
    pub bytes: u64,
    /// Position of the last tombstone that was trimmed.
    pub floor: Position,
    /// Time of the oldest tombstone.
    pub oldest: Stamp,
    /// Position of the last edit whose message was trimmed. A client that is further behind must reload the room.
    pub trimmed_edit: Position,
    /// Total bytes of the user names in all reactions.
    pub names: u64,
    /// Newest message that has lost its reactors' names. It and all older ones accept no more reactions.
    pub closed: Position,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RemovalCause {
    Deleted,
    Trimmed,
}

impl State {
    pub(in crate::state) fn edit_message(
        &mut self,
        by: &SessionEpoch,
        room: &Room,
        message: Position,
        text: &str,
        fields: &str,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_if_allowed(by, room, Action::Write)?;
        let ns = &session.ns;
        let old = self.visible_message(&session, room, message).ok_or(Refusal::NotFound)?;
        if old.user != session.user {
            return Err(Refusal::NotAuthor);
        }
        let content = old.what.message().ok_or(Refusal::NotAuthor)?;
        if (content.text, content.fields) == (text, fields) {
            return Ok(reply_to_repeated_edit(&old));
        }
        self.replace_content(ns, room, &old, text, fields, effects)
    }

    /// Edits a message as an operator. The optional `revision` orders edits: it must be higher than the stored one,
    /// unless the edit is a retry with the same content and revision.
    pub(in crate::state) fn post_edit(
        &mut self,
        ns: &Namespace,
        room: &Room,
        MessageEdit { message, text, fields, revision }: &MessageEdit,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let old = self.message(ns, room, *message).ok_or(Refusal::NotFound)?;
        let is_same_content =
            old.what.message().is_some_and(|content| content.text == text && content.fields == fields);
        let revision_key = keys::room_entry_key(Table::EditRevisions, ns, room, *message);
        let stored_revision: Option<u64> = self.get_row(&revision_key);
        let is_retry = is_same_content && (revision.is_none() || *revision == stored_revision);
        if is_retry {
            return Ok(reply_to_repeated_edit(&old));
        }
        if let (Some(revision), Some(stored)) = (*revision, stored_revision)
            && revision <= stored
        {
            return Err(Refusal::StaleRevision(stored));
        }
        let reply = self.replace_content(ns, room, &old, text, fields, effects)?;
        if let Some(revision) = revision {
            self.put_row(revision_key, revision);
        }
        Ok(reply)
    }

    fn replace_content(
        &mut self,
        ns: &Namespace,
        room: &Room,
        old: &RoomEntry,
        text: &str,
        fields: &str,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let message = old.position;
        let what = RoomEntryBody::Changed {
            text: text.to_owned(),
            fields: fields.to_owned(),
            mid: old.what.message().and_then(|content| content.mid).map(str::to_owned),
            edited: Some(self.time()),
        };
        let new = RoomEntry { what, ..old.clone() };
        let mut record = self.room_record_or_new(ns, room);
        let new_bytes = record.bytes - history_entry_bytes(&old.what) + history_entry_bytes(&new.what);
        let grows_history = new_bytes > record.bytes;
        let bytes_max_with_edits = self.limits.history_bytes.saturating_mul(2);
        if grows_history && new_bytes > bytes_max_with_edits {
            return Err(Refusal::TooLarge);
        }
        record.bytes = new_bytes;
        self.put_row(keys::room_row_key(ns, room), &record);
        self.replace_history_entry(ns, room, &new);

        let mut changes = self.message_changes(ns, room, message);
        self.reindex_message_change(ns, room, message, &mut changes.edited);
        self.put_row(keys::room_entry_key(Table::MessageChanges, ns, room, message), &changes);
        let reader = None;
        let change = MessageChange::Edited { reactions: self.reactions(ns, room, &new, reader), message: new };
        effects.push(self.message_changed_effect(ns, room, change));
        Ok(Reply::Edited { message, at: self.time() })
    }

    /// Deletes a message that the session's user wrote. Deleting it again succeeds, because the client may retry. A
    /// trimmed message may still be in caches, so it gets a tombstone if this user is known to be its author.
    pub(in crate::state) fn delete_own_message(
        &mut self,
        by: &SessionEpoch,
        room: &Room,
        message: Position,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_if_allowed(by, room, Action::Delete)?;
        let ns = &session.ns;
        if let Some(entry) = self.message(ns, room, message) {
            if entry.user != session.user {
                // A hidden message is treated like one that never existed.
                return self
                    .visible_message(&session, room, message)
                    .map_or(Ok(Reply::Done), |_| Err(Refusal::NotAuthor));
            }
            return self.delete_room_entries(ns, room, &[message], effects);
        }
        if let Some(trimmed) = self.trimmed_message(ns, room, message) {
            if !trimmed.is_written_by(&session.user) {
                return Err(Refusal::AuthorUnknown);
            }
            self.add_tombstone(ns, room, message, effects);
        }
        Ok(Reply::Done)
    }

    pub(super) fn add_tombstone(&mut self, ns: &Namespace, room: &Room, message: Position, effects: &mut Vec<Effect>) {
        let what = RoomEntryBody::Deleted { message };
        let entry = RoomEntry { position: self.position, at: self.time(), user: User::SERVER, what };
        self.put_new_row(keys::room_entry_key(Table::Deletions, ns, room, self.position), &entry);
        let mut counts = self.room_change_counts(ns, room).unwrap_or_default();
        counts.trim_counters_mut().count_appended_entry(&entry);
        self.trim_after_append(ns, room, &mut counts.trim_counters_mut());
        self.put_room_change_counts(ns, room, &counts);
        effects.push(Effect::Entry { ns: ns.clone(), room: room.clone(), entry });
    }

    pub(super) fn replace_history_entry(&mut self, ns: &Namespace, room: &Room, entry: &RoomEntry) {
        self.put_row(keys::room_entry_key(Table::History, ns, room, entry.position), entry);
        self.oldest_cache.invalidate(&keys::room_entries_key_prefix(Table::History, ns, room));
        // Even an empty record marks the room as changed, which makes a replay look for edits and reactions.
        if self.room_change_counts(ns, room).is_none() {
            self.put_room_change_counts(ns, room, &RoomChanges::default());
        }
    }

    /// Moves the index row of a message's last edit or reaction from `last` to the current position, and sets `last`.
    pub(in crate::state) fn reindex_message_change(
        &mut self,
        ns: &Namespace,
        room: &Room,
        message: Position,
        last: &mut Position,
    ) {
        self.kv.delete(&keys::room_entry_key(Table::ChangeIndex, ns, room, *last));
        *last = self.position;
        self.put_new_row(keys::room_entry_key(Table::ChangeIndex, ns, room, *last), &(*last, message));
    }

    pub(super) fn delete_message_change_rows(
        &mut self,
        ns: &Namespace,
        room: &Room,
        message: Position,
        cause: RemovalCause,
    ) {
        let changes = self.message_changes(ns, room, message);
        self.kv.delete(&keys::room_entry_key(Table::MessageChanges, ns, room, message));
        self.kv.delete(&keys::room_entry_key(Table::EditRevisions, ns, room, message));
        // A position of zero has no index row, so deleting that row does nothing.
        for last in [changes.edited, changes.reacted] {
            self.kv.delete(&keys::room_entry_key(Table::ChangeIndex, ns, room, last));
        }
        let mut counts = self.room_change_counts(ns, room).unwrap_or_default();
        counts.names -= changes.reactor_name_bytes();
        if cause == RemovalCause::Trimmed {
            counts.trimmed_edit = counts.trimmed_edit.max(changes.edited);
        }
        self.put_room_change_counts(ns, room, &counts);
    }

    pub(super) fn message_changed_effect(&self, ns: &Namespace, room: &Room, change: MessageChange) -> Effect {
        Effect::Changed { ns: ns.clone(), room: room.clone(), position: self.position, change: Box::new(change) }
    }

    pub(in crate::state) fn message_changes(&self, ns: &Namespace, room: &Room, message: Position) -> MessageChanges {
        self.get_row(&keys::room_entry_key(Table::MessageChanges, ns, room, message)).unwrap_or_default()
    }

    pub fn is_edited_after(&self, ns: &Namespace, room: &Room, entry: &RoomEntry, after: Position) -> bool {
        entry.what.is_changed() && self.message_changes(ns, room, entry.position).edited > after
    }

    /// `None` if no message was changed or deleted.
    pub(in crate::state) fn room_change_counts(&self, ns: &Namespace, room: &Room) -> Option<RoomChanges> {
        self.get_row(&keys::per_room_key(Table::RoomChanges, ns, room))
    }

    pub(in crate::state) fn put_room_change_counts(&mut self, ns: &Namespace, room: &Room, counts: &RoomChanges) {
        self.put_row(keys::per_room_key(Table::RoomChanges, ns, room), counts);
    }
}

fn reply_to_repeated_edit(message: &RoomEntry) -> Reply {
    Reply::Edited { message: message.position, at: message.what.edited_at().unwrap_or(message.at) }
}
