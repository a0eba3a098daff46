//! Decides whether a message was already imported into a room: by its id in the source system, or else by its content
//! (time, user and text). Identical messages are numbered from 0, and that number, `repeat`, is part of the content.
//!
//! Only an [`ImportId::Given`] identifies its message. The other variants are only recorded for later imports. An
//! *alias* is a second id that an earlier import may have used.
//!
//! An id *claims* its message's content, so that the same content under another id counts as another message, unless
//! its alias is known. Content imported without an id is claimed by the first unknown id that arrives with it.
//!
//! Each fact is a key in the room's [`ImportKeys`]. No key contains a position, so the keys stay valid in another
//! cluster. All but unclaimed content were added in level 18:
//!
//! - [`content_key`]: this content was seen, as one of the [`ContentKind`]s.
//! - [`id_key`]: a message had this id.
//! - [`candidate_key`]: a message with this time had this [`ImportId::Candidate`].
//! - [`IDS_COMPLETE`]: the room needs no backfill.
//!
//! Below level 18, an id was stored only in the message's fields. Before the first import with ids into such a room,
//! the proposer reads the ids from the history and *backfills* their keys in steps.

use std::collections::BTreeSet;

use self::ContentKind::{Changed, Claimed, Unclaimed};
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

/// Bit that sorts id keys after all keys that begin with a time.
const ID_BIT: u64 = 1 << 62;
const IDS_COMPLETE: ImportKey = ImportKey { at: ID_BIT - 1, digest: 0 };

#[derive(Clone, Copy)]
enum ContentKind {
    /// A message without an id had this content. The key stays when a `Claimed` key is added for it.
    Unclaimed,
    /// A message with an id had this content.
    Claimed,
    /// A known id arrived again with this new content. A file without ids must not add it as a new message.
    Changed,
}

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

    /// Looks up a message. If the room has it, this also records any new id or content that it arrived with.
    pub fn recognize(&mut self, state: &mut State, message: &ImportedMessage, id: Option<ImportId>) -> Recognition {
        let key = ImportKey { at: message.at, digest: message.digest };
        let Some(ImportId::Given { id, repeat, alias }) = id else { return self.recognize_by_content(state, key) };
        let key_of_repeat =
            |nth| if nth == repeat { key } else { content_key(message.at, &message.user, &message.text, nth) };
        if self.known_ids.contains(&id) {
            return self.record_content_if_changed(state, key, key_of_repeat);
        }

        // An unknown id may still belong to a message that was imported under its alias, or without this id.
        let is_claimed_by_other_id = self.has_any_kind(state, key, &[Claimed]);
        let is_known_by_alias = is_claimed_by_other_id && alias.is_some_and(|alias| self.known_ids.contains(&alias));
        if !is_known_by_alias {
            let key_to_claim = self.first_key_without_claim(state, repeat, key_of_repeat);
            let was_imported_without_id = self.claim_if_imported_without_id(state, key_to_claim)
                || self.keys.contains(state, candidate_key(message.at, id));
            if !was_imported_without_id {
                return Recognition::New { key: key_to_claim, is_possible_duplicate: is_claimed_by_other_id };
            }
        }
        self.known_ids.insert(id);
        self.record_content_if_changed(state, key, key_of_repeat)
    }

    fn record_content_if_changed(
        &mut self,
        state: &mut State,
        key: ImportKey,
        key_of_repeat: impl Fn(u64) -> ImportKey,
    ) -> Recognition {
        // An earlier file may have given the message another `repeat`, so try 0 too.
        let is_unchanged = self.has_any_kind(state, key, &[Claimed, Unclaimed])
            || self.has_any_kind(state, key_of_repeat(0), &[Claimed, Unclaimed]);
        if is_unchanged {
            return Recognition::Known;
        }
        self.keys.insert(state, key_of_kind(key, Changed));
        Recognition::Changed
    }

    fn recognize_by_content(&mut self, state: &mut State, key: ImportKey) -> Recognition {
        let kinds: &[ContentKind] =
            if state.cluster_supports(level::IMPORT_IDS) { &[Unclaimed, Claimed, Changed] } else { &[Unclaimed] };
        if self.has_any_kind(state, key, kinds) {
            Recognition::Known
        } else {
            Recognition::New { key, is_possible_duplicate: false }
        }
    }

    pub fn insert(&mut self, state: &mut State, key: ImportKey, id: Option<ImportId>) {
        let claims_content = id.is_some_and(|id| self.insert_id(state, key.at, id));
        let kind = if claims_content { Claimed } else { Unclaimed };
        self.keys.insert(state, key_of_kind(key, kind));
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
            let key = self.first_key_without_claim(state, first_repeat, key_of_repeat);
            self.claim_if_imported_without_id(state, key);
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

    /// Searches the content keys of identical messages, from `first_repeat` on. Ids claim these keys in order, so an
    /// exponential search works. It may jump over a gap in the claims, but that loses no message.
    fn first_key_without_claim(
        &mut self,
        state: &mut State,
        first_repeat: u64,
        key_of_repeat: impl Fn(u64) -> ImportKey,
    ) -> ImportKey {
        let key_at = |offset| key_of_repeat(first_repeat.wrapping_add(offset));
        let mut is_claimed = |offset| self.has_any_kind(state, key_at(offset), &[Claimed]);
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

    fn claim_if_imported_without_id(&mut self, state: &mut State, key: ImportKey) -> bool {
        let was_imported = self.has_any_kind(state, key, &[Unclaimed]);
        if was_imported {
            self.keys.insert(state, key_of_kind(key, Claimed));
        }
        was_imported
    }

    fn has_any_kind(&mut self, state: &mut State, key: ImportKey, kinds: &[ContentKind]) -> bool {
        kinds.iter().any(|kind| self.keys.contains(state, key_of_kind(key, *kind)))
    }
}

fn content_key(at: Stamp, user: &User, text: &str, repeat: u64) -> ImportKey {
    ImportKey { at, digest: content_digest(user, text, repeat) }
}

fn key_of_kind(content: ImportKey, kind: ContentKind) -> ImportKey {
    // The masks keep the digest's high bits, so all three kinds share a page of `ImportKeys`.
    let mask = match kind {
        Unclaimed => 0,
        Claimed => 0x9e37_79b9,
        Changed => 0x85eb_ca6b,
    };
    ImportKey { digest: content.digest ^ mask, ..content }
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
