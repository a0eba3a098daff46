//! Identifiers that let a repeated `moim import` skip the messages that a room already has.
//!
//! A message is identified by its id in the chat system that it came from (the *source*), or by a digest of its content
//! if it has none. Both are stored, so the functions that compute them must never change.
//! `state::message::import_identity` has the matching rules.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Namespace, Position, Room, RoomImport, User};

/// How many of an id's hexadecimal digits go into [`SourceId::prefix`].
const PREFIX_DIGITS: usize = 15;

/// A message's id in its source, reduced to a fixed size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SourceId {
    /// The id's first hexadecimal digits, as a number. It keeps counters and time-based ids in order, so that a batch
    /// touches few sled pages. Keys that began with the digest would touch one page per message.
    pub(crate) prefix: u64,
    pub(crate) digest: u64,
}

impl SourceId {
    pub fn new(id: &str) -> Self {
        let digits = id.chars().filter_map(|character| character.to_digit(16)).take(PREFIX_DIGITS);
        Self { prefix: digits.fold(0, |prefix, digit| prefix << 4 | u64::from(digit)), digest: digest(id) }
    }
}

/// An imported message's id. The variant says where the id was found, and thus how far it can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportId {
    /// The import file states the id, which alone identifies the message.
    Given {
        id: SourceId,
        /// Number of identical messages before this one, as in [`content_digest`].
        repeat: u64,
        /// A second id among the message's fields, which an earlier import may have used. It matches only if the
        /// content does too.
        alias: Option<SourceId>,
    },
    /// A custom field such as `original_id` holds the id. It may not be unique, so it is only recorded for later
    /// imports.
    InFields(SourceId),
    /// A custom field such as `uuid` might be a later import's id. It matches only if the message's time does too.
    Candidate(SourceId),
}

/// A [`RoomImport`] whose nth message has the nth of `ids`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomImportWithIds {
    pub import: RoomImport,
    pub ids: Vec<Option<ImportId>>,
}

/// A batch of ids for messages that were imported before moim recorded ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportIdBackfill {
    pub ns: Namespace,
    pub room: Room,
    pub ids: Vec<(Position, ImportId)>,
    /// True for the room's last batch.
    pub is_last: bool,
}

/// Identifies a message among those with the same room and time. `repeat` is the number of identical messages before
/// it. Custom fields are ignored, because they may differ in a later export, as a reply count does.
pub fn content_digest(user: &User, text: &str, repeat: u64) -> u64 {
    digest(&format!("{repeat}\0{user}\0{text}"))
}

fn digest(text: &str) -> u64 {
    u64::from_be_bytes(Sha256::digest(text)[..8].try_into().expect("a slice of eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_are_the_same_in_every_version() {
        assert_eq!(content_digest(&User::new("ada").unwrap(), "\"hello\"", 1), 0x822f0e8e0ff844c0);
        assert_eq!(SourceId::new("abc"), SourceId { prefix: 0xabc, digest: 0xba7816bf8f01cfea });
    }

    #[test]
    fn counters_and_time_based_ids_keep_their_order() {
        for ids in [
            ["9", "10", "11"],
            ["message-99", "message-100", "message-101"],
            ["1512085950.000216", "1512085951.000001", "1612085950.000000"],
            ["65a1b2c9ffffffffffffffff", "65a1b2ca0000000000000000", "65a1b2d00000000000000000"],
        ] {
            assert!(ids.map(|id| SourceId::new(id).prefix).is_sorted_by(|a, b| a < b), "{ids:?}");
        }
    }
}
