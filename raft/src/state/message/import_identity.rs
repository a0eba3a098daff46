//! Decides whether a message was already imported into a room: by its id in the source system, or else by its content
//! (time, user and text). Identical messages are numbered from 0, and that number, `repeat`, is part of the content.
//!
//! Only an id that the import file has `Given` identifies its message. One that was found `InFields`, or a mere
//! `Candidate` such as a `uuid` field, is only recorded for later imports. An *alias* is a second id that an earlier
//! import may have used.
//!
//! Each fact is a key in the room's [`ImportKeys`]. No key contains a position, so the keys stay valid in another
//! cluster. All but the first kind were added in level 18:
//!
//! - **Content:** a message without an id had this content. The first unknown id with this content is taken to be that
//!   message's id, and *claims* it by adding the next kind of key.
//! - **Claimed content:** a message with an id had this content, so a different id means a different message, unless
//!   its alias is known.
//! - **Changed content:** a known id came again with this content, so a file without ids does not add it either.
//! - **Id:** a message had this id.
//! - **Time and id:** a message with this time had an [`ImportId::Candidate`].
//! - [`IDS_COMPLETE`]: the room needs no backfill.
//!
//! Below level 18, an id was stored only in the message's fields. Before the first import with ids into such a room,
//! the proposer reads the ids from the history and *backfills* them in steps.

use std::collections::BTreeSet;

use super::import_keys::{ImportKey, ImportKeys};
use crate::{
    command::{
        ImportId, ImportIdBackfill, ImportedMessage, Namespace, Position, Room, RoomEntry, SourceId, Stamp, User,
        content_digest,
    },
    keys::{self, Table},
    level,
    state::State,
};

/// XOR masks that turn a content key into each of its three kinds. They keep the high bits, so all three share a page.
const UNCLAIMED: u64 = 0;
const CLAIMED: u64 = 0x9e37_79b9;
const CHANGED: u64 = 0x85eb_ca6b;
/// Bit that sorts id keys after all keys that begin with a time.
const ID_BIT: u64 = 1 << 62;
const IDS_COMPLETE: ImportKey = ImportKey { at: ID_BIT - 1, digest: 0 };

pub(super) enum Recognition {
    /// The message is new, and `key` is its content key. It is a possible duplicate if another id had the same content.
    New {
        key: ImportKey,
        is_possible_duplicate: bool,
    },
    Known,
    /// The message's id was imported before, with different content.
    Changed,
}

/// The messages already imported into a room, as seen during one command.
pub(super) struct KnownMessages<'a> {
    keys: ImportKeys<'a>,
    /// The command's ids that the room has, including those just added. Ids are read at the start and written at the
    /// end, in sorted order, so that each page is written once.
    known_ids: BTreeSet<SourceId>,
}

impl<'a> KnownMessages<'a> {
    pub fn load(state: &mut State, ns: &'a Namespace, room: &'a Room, ids: impl Iterator<Item = ImportId>) -> Self {
        let mut keys = ImportKeys::new(ns, room);
        let mut known_ids: BTreeSet<SourceId> = ids
            .flat_map(|id| match id {
                ImportId::Given { id, alias, .. } => [Some(id), alias],
                ImportId::InFields(id) => [Some(id), None],
                ImportId::Candidate(_) => [None, None],
            })
            .flatten()
            .collect();
        known_ids.retain(|id| keys.contains(state, id_key(*id)));
        Self { keys, known_ids }
    }

    /// Looks up a message. If the room has it, both its id and its content are recorded as known.
    pub fn recognize(&mut self, state: &mut State, message: &ImportedMessage, id: Option<ImportId>) -> Recognition {
        let key = ImportKey { at: message.at, digest: message.digest };
        let Some(ImportId::Given { id, repeat, alias }) = id else { return self.recognize_by_content(state, key) };
        let key_of_repeat =
            |nth| if nth == repeat { key } else { content_key(message.at, &message.user, &message.text, nth) };
        if self.known_ids.contains(&id) {
            return self.compare_content_of_known_id(state, key, key_of_repeat);
        }

        // An unknown id may still belong to a message that was imported under its alias, or without this id.
        let is_claimed_by_other_id = self.has_any_kind(state, key, &[CLAIMED]);
        let is_known_by_alias = is_claimed_by_other_id && alias.is_some_and(|alias| self.known_ids.contains(&alias));
        if !is_known_by_alias {
            let unclaimed = self.next_unclaimed(state, repeat, key_of_repeat);
            let was_imported_without_id =
                self.claim_if_present(state, unclaimed) || self.keys.contains(state, candidate_key(message.at, id));
            if !was_imported_without_id {
                return Recognition::New { key: unclaimed, is_possible_duplicate: is_claimed_by_other_id };
            }
        }
        self.known_ids.insert(id);
        self.compare_content_of_known_id(state, key, key_of_repeat)
    }

    /// Records the content as changed unless the room has it.
    fn compare_content_of_known_id(
        &mut self,
        state: &mut State,
        key: ImportKey,
        key_of_repeat: impl Fn(u64) -> ImportKey,
    ) -> Recognition {
        // An earlier file may have given the message another `repeat`, so try 0 too.
        let is_unchanged = self.has_any_kind(state, key, &[CLAIMED, UNCLAIMED])
            || self.has_any_kind(state, key_of_repeat(0), &[CLAIMED, UNCLAIMED]);
        if is_unchanged {
            return Recognition::Known;
        }
        self.keys.insert(state, masked(key, CHANGED));
        Recognition::Changed
    }

    fn recognize_by_content(&mut self, state: &mut State, key: ImportKey) -> Recognition {
        let masks: &[u64] =
            if state.cluster_supports(level::IMPORT_IDS) { &[UNCLAIMED, CLAIMED, CHANGED] } else { &[UNCLAIMED] };
        if self.has_any_kind(state, key, masks) {
            Recognition::Known
        } else {
            Recognition::New { key, is_possible_duplicate: false }
        }
    }

    pub fn insert(&mut self, state: &mut State, key: ImportKey, id: Option<ImportId>) {
        let is_claimed = id.is_some_and(|id| self.insert_id(state, key.at, id));
        self.keys.insert(state, if is_claimed { masked(key, CLAIMED) } else { key });
    }

    pub fn mark_ids_complete(&mut self, state: &mut State) {
        self.keys.insert(state, IDS_COMPLETE);
    }

    pub fn flush(mut self, state: &mut State) {
        for id in self.known_ids {
            self.keys.insert(state, id_key(id));
        }
        self.keys.flush(state);
    }

    fn backfill(&mut self, state: &mut State, entry: &RoomEntry, id: ImportId) {
        let Some(content) = entry.what.message() else { return };
        // A client's message may have the same id field, but only imported messages have a key with their time.
        let is_imported = self.keys.contains_time(state, entry.at);
        if !is_imported {
            return;
        }
        let claims_content = self.insert_id(state, entry.at, id);
        if claims_content {
            let key_of_repeat = |nth| content_key(entry.at, &entry.user, content.text, nth);
            let first_repeat = 0;
            let key = self.next_unclaimed(state, first_repeat, key_of_repeat);
            self.claim_if_present(state, key);
        }
    }

    /// Records an id. Returns true if it claims its message, which a candidate or a repeated id does not.
    fn insert_id(&mut self, state: &mut State, at: Stamp, id: ImportId) -> bool {
        match id {
            ImportId::Given { id, .. } | ImportId::InFields(id) => self.known_ids.insert(id),
            ImportId::Candidate(id) => {
                self.keys.insert(state, candidate_key(at, id));
                false
            }
        }
    }

    /// The first unclaimed key among identical messages, from `first_repeat` on. Ids claim these keys in order, so an
    /// exponential search finds it. The search may jump over a gap in the claims, but that loses no message.
    fn next_unclaimed(
        &mut self,
        state: &mut State,
        first_repeat: u64,
        key_of_repeat: impl Fn(u64) -> ImportKey,
    ) -> ImportKey {
        let key_at = |offset| key_of_repeat(first_repeat.wrapping_add(offset));
        let mut is_claimed = |offset| self.has_any_kind(state, key_at(offset), &[CLAIMED]);
        // Double `high` until it is unclaimed, and then bisect `low..=high`.
        let mut low = 0;
        let mut high = 0;
        while high < u64::MAX && is_claimed(high) {
            low = high + 1;
            high = high * 2 + 1;
        }
        while low < high {
            let middle = low.midpoint(high);
            if is_claimed(middle) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        key_at(high)
    }

    /// Returns false if no message without an id had this content.
    fn claim_if_present(&mut self, state: &mut State, key: ImportKey) -> bool {
        let exists = self.keys.contains(state, key);
        if exists {
            self.keys.insert(state, masked(key, CLAIMED));
        }
        exists
    }

    fn has_any_kind(&mut self, state: &mut State, key: ImportKey, masks: &[u64]) -> bool {
        masks.iter().any(|mask| self.keys.contains(state, masked(key, *mask)))
    }
}

fn content_key(at: Stamp, user: &User, text: &str, repeat: u64) -> ImportKey {
    ImportKey { at, digest: content_digest(user, text, repeat) }
}

fn masked(key: ImportKey, mask: u64) -> ImportKey {
    ImportKey { digest: key.digest ^ mask, ..key }
}

fn id_key(id: SourceId) -> ImportKey {
    ImportKey { at: ID_BIT | id.prefix, digest: id.digest }
}

fn candidate_key(at: Stamp, id: SourceId) -> ImportKey {
    ImportKey { at, digest: id.digest }
}

impl State {
    /// The room's entries after a position, for the backfill of their ids. `None` if the room needs no backfill.
    #[doc(hidden)]
    pub fn entries_for_id_backfill(
        &self,
        ns: &Namespace,
        room: &Room,
        after: Position,
    ) -> Option<impl Iterator<Item = RoomEntry>> {
        self.needs_id_backfill(ns, room).then(|| self.room_rows_after(Table::History, ns, room, after))
    }

    fn needs_id_backfill(&self, ns: &Namespace, room: &Room) -> bool {
        self.kv.has(&keys::per_room_key(Table::Imports, ns, room)) && !self.has_import_key(ns, room, IDS_COMPLETE)
    }

    pub(in crate::state) fn backfill_import_ids(&mut self, backfill: &ImportIdBackfill) {
        let ImportIdBackfill { ns, room, ids, is_last } = backfill;
        if !self.needs_id_backfill(ns, room) {
            return;
        }
        let mut known = KnownMessages::load(self, ns, room, ids.iter().map(|(_, id)| *id));
        for (position, id) in ids {
            if let Some(entry) = self.message(ns, room, *position) {
                known.backfill(self, &entry, *id);
            }
        }
        if *is_last {
            known.mark_ids_complete(self);
        }
        known.flush(self);
    }
}
