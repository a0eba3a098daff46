//! Deletes messages that were already trimmed from the history. Caches and archives may still have them, so the room is
//! notified. Added in level 8.
//!
//! A client may delete only its own messages, so a room keeps the ids of its last trimmed messages in a ring of rows,
//! each id with a digest of its author. A digest takes 8 bytes, and contains no name that deleting a user would have to
//! find.

use std::convert::Infallible;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{
    command::{Effect, Namespace, Position, Refusal, Reply, Room, RoomEntry, RoomEntryBody, User},
    keys::{self, Table},
    level,
    state::{State, decode_state_value_or_panic},
};

/// Number of digests in a full row. Rows are short, because each trimmed message rewrites the open (unfilled) one.
const DIGESTS_PER_ROW: usize = 32;
/// Number of full rows in the ring. Each new one overwrites the oldest.
const RING_SLOTS: u64 = 125;
const OPEN_ROW_SLOT: u64 = RING_SLOTS;

/// One row of the ring.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorDigests {
    /// Number of rows that the room has filled before this one.
    pub number: u64,
    /// The row covers all messages that were trimmed after this position, up to its last digest.
    pub after: Position,
    pub digests: Vec<(Position, u64)>,
}

/// A trimmed message that is not known to be deleted.
pub(super) struct TrimmedMessage {
    id: Position,
    /// Digest of the author. `None` if the id is older than the ring.
    digest: Option<u64>,
}

impl TrimmedMessage {
    pub(super) fn is_written_by(&self, user: &User) -> bool {
        self.digest == Some(author_digest(self.id, user))
    }
}

impl State {
    /// Records the author of a message that is being trimmed. `previous` is the entry that was trimmed before it.
    pub(super) fn record_trimmed_author(
        &mut self,
        ns: &Namespace,
        room: &Room,
        previous: Position,
        message: Position,
        author: &User,
    ) {
        if !self.cluster_supports(level::TRIMMED_DELETIONS) {
            return;
        }
        // Returns the open row if the new digest has filled it, and leaves an empty row in its place.
        let append = |open: &mut AuthorDigests| {
            open.digests.push((message, author_digest(message, author)));
            if open.digests.len() != DIGESTS_PER_ROW {
                return Ok::<_, Infallible>(None);
            }
            let next = AuthorDigests { number: open.number + 1, after: message, digests: Vec::new() };
            Ok(Some(std::mem::replace(open, next)))
        };
        let open_key = keys::trimmed_authors_key(ns, room, OPEN_ROW_SLOT);
        let first_row = |_: &Self| AuthorDigests { after: previous, ..AuthorDigests::default() };
        let Ok(full_row) = self.update_row(open_key, first_row, append);
        if let Some(full) = full_row {
            self.put_row(keys::trimmed_authors_key(ns, room, full.number % RING_SLOTS), &full);
        }
    }

    pub(in crate::state) fn delete_trimmed_authors(&mut self, ns: &Namespace, room: &Room) {
        let Some(open) = self.get_row::<AuthorDigests>(&keys::trimmed_authors_key(ns, room, OPEN_ROW_SLOT)) else {
            return;
        };
        for slot in (0..open.number.min(RING_SLOTS)).chain([OPEN_ROW_SLOT]) {
            self.kv.delete(&keys::trimmed_authors_key(ns, room, slot));
        }
    }

    /// True if the id belongs to a trimmed message or is older than the ring, and is not known to be deleted.
    pub fn is_trimmed_message(&self, ns: &Namespace, room: &Room, message: Position) -> bool {
        self.trimmed_message(ns, room, message).is_some()
    }

    pub(super) fn trimmed_message(&self, ns: &Namespace, room: &Room, message: Position) -> Option<TrimmedMessage> {
        if !self.cluster_supports(level::TRIMMED_DELETIONS) || message == Position(0) {
            return None;
        }
        let last_trimmed = self.room(ns, room)?.floor;
        if message > last_trimmed {
            return None;
        }
        let digest = if let Some(digests) = self.digests_of_row_covering(ns, room, message) {
            // The row lists every trimmed message in its range, so an unlisted id is not a trimmed message.
            let (_, digest) = digests.into_iter().find(|(id, _)| *id == message)?;
            Some(digest)
        } else {
            None
        };
        let mut deletions = self.room_rows_after::<RoomEntry>(Table::Deletions, ns, room, message);
        let is_deleted = deletions.any(|entry| entry.what == RoomEntryBody::Deleted { message });
        (!is_deleted).then_some(TrimmedMessage { id: message, digest })
    }

    /// `None` if the ring does not reach back to this id.
    fn digests_of_row_covering(&self, ns: &Namespace, room: &Room, message: Position) -> Option<Vec<(Position, u64)>> {
        let rows = self.kv.scan(&keys::per_room_key(Table::TrimmedAuthors, ns, room));
        let rows = rows.map(|(_, row)| decode_state_value_or_panic::<AuthorDigests>(&row));
        rows.filter(|row| row.after < message).max_by_key(|row| row.after).map(|row| row.digests)
    }

    pub(in crate::state) fn delete_trimmed_message(
        &mut self,
        ns: &Namespace,
        room: &Room,
        message: Position,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        if !self.is_trimmed_message(ns, room, message) {
            return Err(Refusal::NotFound);
        }
        self.add_tombstone(ns, room, message, effects);
        Ok(Reply::Done)
    }
}

/// Digest of a message id and its author. The hash is cryptographic, because users choose their names, and a collision
/// would let one delete another user's message.
fn author_digest(message: Position, author: &User) -> u64 {
    let hash = Sha256::new().chain_update(message.0.to_be_bytes()).chain_update(author.as_str()).finalize();
    hash[..8].iter().fold(0, |digest, byte| digest << 8 | u64::from(*byte))
}
