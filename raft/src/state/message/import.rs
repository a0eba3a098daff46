//! Imports messages from another chat system. Added in level 10.
//!
//! Invariants:
//! - An imported message is an ordinary history entry, with a new position and its original time.
//! - It is not *live*: it causes no effect, is never replayed, and is never unread. A room records the ranges of such
//!   positions, so that reads skip millions of them in one step.
//! - An import deletes nothing, and stops at the first message that the limits would delete.
//! - An import is idempotent (`import_identity`).

use serde::{Deserialize, Serialize};

use super::{
    import_identity::{KnownMessages, Recognition},
    oldest_entry_cache::history_entry_bytes,
};
use crate::{
    command::{
        ImportId, ImportOutcome, ImportRefusal, ImportedMessage, Namespace, Position, Reply, Room, RoomEntry,
        RoomImport, RoomImportWithIds, Stamp,
    },
    keys::{self, Table},
    state::{
        State,
        room::{direct_messages::Conversation, room_membership::RoomRecord},
    },
};

/// How far the other system's clock may be ahead. A message dated later would keep all that follow it from expiring.
pub const FUTURE_LEEWAY_MS: Stamp = 3_600_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportRecord {
    pub messages: u64,
    /// Latest time of a message that an import has added or found at the end of the history.
    pub latest: Stamp,
    /// Ascending position ranges `(after, upto]` where all of the room's messages are imported.
    pub ranges: Vec<(Position, Position)>,
}

/// Messages that disagree with an earlier import.
#[derive(Default)]
struct IdConflicts {
    /// Indexes in the command of messages with a known id, but different content.
    changed: Vec<usize>,
    /// Number of messages with known content, but a new id.
    possible_duplicates: u64,
}

/// A room that the current command imports into. `record` and `imports` are stored once, after its last message.
struct TargetRoom<'a> {
    import: &'a RoomImport,
    /// The state's position before the command added anything to this room.
    start: Position,
    record: RoomRecord,
    imports: ImportRecord,
}

impl ImportRecord {
    fn add_range(&mut self, after: Position, upto: Position, newest_before_import: Option<Position>) {
        let has_live_entry_after = |end: Position| newest_before_import.is_some_and(|newest| newest > end);
        match self.ranges.last_mut() {
            Some((_, last_end)) if !has_live_entry_after(*last_end) => *last_end = upto,
            _ => self.ranges.push((after, upto)),
        }
    }
}

impl State {
    pub(in crate::state) fn import_messages(&mut self, rooms: &[RoomImport]) -> ImportOutcome {
        let mut outcome = ImportOutcome::default();
        let no_ids = &[];
        let refusal = rooms
            .iter()
            .try_for_each(|import| self.import_into_room(import, no_ids, &mut outcome, &mut IdConflicts::default()))
            .err();
        ImportOutcome { refusal, ..outcome }
    }

    pub(in crate::state) fn import_messages_with_ids(&mut self, rooms: &[RoomImportWithIds]) -> Reply {
        let mut outcome = ImportOutcome::default();
        let mut conflicts = IdConflicts::default();
        let result = rooms
            .iter()
            .try_for_each(|room| self.import_into_room(&room.import, &room.ids, &mut outcome, &mut conflicts));
        let IdConflicts { changed, possible_duplicates } = conflicts;
        Reply::ImportedWithIds {
            outcome: ImportOutcome { refusal: result.err(), ..outcome },
            changed,
            possible_duplicates,
        }
    }

    fn import_into_room(
        &mut self,
        import: &RoomImport,
        ids: &[Option<ImportId>],
        outcome: &mut ImportOutcome,
        conflicts: &mut IdConflicts,
    ) -> Result<(), ImportRefusal> {
        let RoomImport { ns, room, messages, .. } = import;
        if Conversation::is_generated_name(room) || self.conversation(ns, room).is_some() {
            return Err(ImportRefusal::Conversation);
        }
        let mut target = TargetRoom {
            import,
            start: self.position,
            record: self.room_record_or_new(ns, room),
            imports: self.import_record(ns, room),
        };
        let newest_before_import = self.entry_heads_newest_first(ns, room).next();
        if let Some(newest) = &newest_before_import {
            target.imports.latest = target.imports.latest.max(newest.at);
        }
        let mut known = KnownMessages::load(self, ns, room, ids.iter().flatten().copied());
        // If the room's first import has ids, no id is left to recover from the history (see `import_identity`).
        let is_first_import_with_ids = target.imports.messages == 0 && !ids.is_empty();

        let result = messages.iter().enumerate().try_for_each(|(index, message)| {
            let id = ids.get(index).copied().flatten();
            match known.recognize(self, message, id) {
                Recognition::Known => outcome.skipped += 1,
                Recognition::Changed => {
                    let index_in_command = outcome.imported + outcome.skipped;
                    conflicts.changed.push(index_in_command as usize);
                    outcome.skipped += 1;
                }
                Recognition::New { key, is_possible_duplicate } => {
                    let is_out_of_order = message.at < target.imports.latest;
                    self.append_imported_message(&mut target, message)?;
                    known.insert(self, key, id);
                    outcome.imported += 1;
                    if is_out_of_order {
                        outcome.out_of_order += 1;
                    }
                    if is_possible_duplicate {
                        conflicts.possible_duplicates += 1;
                    }
                }
            }
            Ok(())
        });

        // Messages that were added before a refusal stay, so their records are stored either way.
        let has_added_messages = self.position > target.start;
        if has_added_messages {
            target.imports.add_range(target.start, self.position, newest_before_import.map(|head| head.position));
            if is_first_import_with_ids {
                known.mark_ids_complete(self);
            }
            self.put_row(keys::per_room_key(Table::Imports, ns, room), &target.imports);
            self.put_room(ns, room, &target.record);
        }
        known.flush(self);
        result
    }

    fn append_imported_message(
        &mut self,
        target: &mut TargetRoom,
        message: &ImportedMessage,
    ) -> Result<(), ImportRefusal> {
        let RoomImport { ns, room, total, .. } = target.import;
        let position = Position(self.position.0 + 1);
        let entry = RoomEntry { position, at: message.at, user: message.user.clone(), what: message.content().into() };
        let entries_to_come = total.saturating_sub(target.imports.messages).max(1);
        self.check_retention(&target.record, &entry, entries_to_come)?;

        let is_first_added = self.position == target.start;
        if is_first_added {
            // This migration scans the history, so run it before the import makes the history long.
            self.move_member_events_out_of_history(ns, room, &mut target.record);
        }
        self.position = position;
        self.put_new_row(keys::room_entry_key(Table::History, ns, room, position), &entry);
        target.record.trim_counters_mut().count_appended_entry(&entry);
        target.imports.messages += 1;
        target.imports.latest = target.imports.latest.max(entry.at);
        Ok(())
    }

    /// Checks that the room can keep this entry without trimming anything. The import will add at least
    /// `entries_to_come` entries, including this one.
    fn check_retention(
        &self,
        record: &RoomRecord,
        entry: &RoomEntry,
        entries_to_come: u64,
    ) -> Result<(), ImportRefusal> {
        if entry.at.saturating_add(self.limits.history_ttl_ms) < self.time() {
            Err(ImportRefusal::TooOld)
        } else if entry.at > self.time().saturating_add(FUTURE_LEEWAY_MS) {
            Err(ImportRefusal::InFuture)
        } else if record.entries.saturating_add(entries_to_come) > self.limits.history_size {
            Err(ImportRefusal::TooManyMessages)
        } else if record.bytes + history_entry_bytes(&entry.what) > self.limits.history_bytes {
            Err(ImportRefusal::TooManyBytes)
        } else {
            Ok(())
        }
    }

    pub(in crate::state) fn import_record(&self, ns: &Namespace, room: &Room) -> ImportRecord {
        self.get_row(&keys::per_room_key(Table::Imports, ns, room)).unwrap_or_default()
    }

    /// The parts of `(after, upto]` that contain none of the room's imported messages, in ascending order.
    pub(in crate::state) fn live_ranges(
        &self,
        ns: &Namespace,
        room: &Room,
        mut after: Position,
        upto: Position,
    ) -> Vec<(Position, Position)> {
        let mut live = Vec::new();
        for (imported_after, imported_upto) in self.import_record(ns, room).ranges {
            let live_upto = imported_after.min(upto);
            if after < live_upto {
                live.push((after, live_upto));
            }
            after = after.max(imported_upto);
        }
        if after < upto {
            live.push((after, upto));
        }
        live
    }

    pub(in crate::state) fn delete_import_rows(&mut self, ns: &Namespace, room: &Room) {
        let record_key = keys::per_room_key(Table::Imports, ns, room);
        if self.kv.has(&record_key) {
            self.kv.delete(&record_key);
            self.delete_import_keys(ns, room, usize::MAX);
        }
    }
}
