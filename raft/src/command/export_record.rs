//! The records of an export, and the command that imports them. Each record is one line of the file.
//!
//! Records are stored in the log, so new enum variants must go at the end.

use serde::{Deserialize, Serialize};

use super::{MessageContent, Mute, Namespace, Position, Room, Stamp, User};
use crate::level::{self, Level};

/// Highest export position that a cluster accepts. JSON numbers are exact up to 2^53, and a quarter of those stay free.
pub const EXPORT_POSITION_MAX: Position = Position(3 << 51);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportRecord {
    /// Begins a room. Its items follow directly.
    Room {
        ns: Namespace,
        room: Room,
        about: Box<ExportedRoom>,
    },
    InRoom {
        ns: Namespace,
        room: Room,
        item: RoomItem,
    },
    /// These records come after all rooms, because most of them depend on a membership.
    OfUser {
        ns: Namespace,
        user: User,
        item: UserItem,
    },
    Ban {
        user: User,
        until: Option<Stamp>,
        reason: String,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedRoom {
    /// Digest of all records of the room. The import computes it, so it is zero in an export.
    pub digest: u64,
    /// JSON.
    pub data: Option<String>,
    pub conversation: Option<ExportedConversation>,
    /// Position of the last message that was trimmed.
    pub floor: Position,
    /// Position of the last edit or deletion that was trimmed. `None` if no message has ever changed.
    pub changes_floor: Option<Position>,
    /// Messages up to this position accept no more reactions.
    pub reactions_closed: Position,
    /// Number of messages imported from another chat system.
    pub imported: u64,
    /// The position ranges `(after, upto]` of the imported messages, which never count as unread.
    pub imported_ranges: Vec<(Position, Position)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedConversation {
    /// Two users in name order, or fewer after a deletion.
    pub users: Vec<User>,
    pub guests: Vec<User>,
    /// Users who have written in it. `None` if the conversation began before writers were recorded.
    pub writers: Option<Vec<User>>,
}

/// A part of a room. An export lists the kinds in this order, except that the last two come first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoomItem {
    /// The tombstone of a message, which tells clients with a cache about the deletion.
    Deletion {
        position: Position,
        at: Stamp,
        message: Position,
    },
    Message(ExportedMessage),
    /// A reaction to a message that is not in the export. It appears only in single-user exports, and is not imported.
    Reaction {
        message: Position,
        user: User,
        emoji: String,
    },
    /// `at` is the time of the join, if the room still has that event.
    Member {
        user: User,
        joined: Position,
        at: Option<Stamp>,
    },
    /// Idempotency keys of the messages imported from another chat system, each a time and a digest.
    ImportKeys(Vec<(u64, u64)>),
    /// Members who joined after this position read only the messages after their join.
    HiddenHistory(Position),
    Mute(User, Mute),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedMessage {
    pub id: Position,
    pub at: Stamp,
    pub user: User,
    pub text: String,
    pub fields: String,
    pub mid: Option<String>,
    /// Time of the last edit.
    pub edited: Option<Stamp>,
    /// Highest revision among the operators' edits. Operators number their edits, so that a late edit is refused.
    pub revision: Option<u64>,
    pub reactions: Vec<ExportedReaction>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedReaction {
    pub emoji: String,
    pub count: u64,
    /// In name order. Empty if the room keeps only the count.
    pub users: Vec<User>,
}

/// A fact about a user in one namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserItem {
    /// An operator has made the user a member of this room.
    Grant(Room),
    ReadMark {
        room: Room,
        message: Position,
    },
    Block(User),
    Profile {
        info: String,
        seen: Option<Stamp>,
    },
    /// The JSON that an operator has set for the user.
    OperatorProfile(String),
}

/// Consecutive records of one export. If they begin inside a room, that room's first record is repeated before them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordImport {
    /// Position of the exported cluster. No record has a higher one.
    pub position: Position,
    /// True if a room with a conflict is skipped instead of refused.
    pub skips_conflicts: bool,
    /// True if the first room began in the previous command.
    pub resumes: bool,
    /// True if the last room continues in the next command.
    pub continues: bool,
    pub records: Vec<ExportRecord>,
}

/// Result of [`Command::ImportRecords`](super::Command::ImportRecords).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordImportOutcome {
    /// One flag for each record before the refusal: true if it was added, false if the cluster already has or had it.
    pub added: Vec<bool>,
    pub refusal: Option<RecordRefusal>,
}

/// Why a record is not imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordRefusal {
    /// The item does not follow its room.
    NoRoom,
    /// The cluster already has this room, or a conversation of these users, with a different history.
    Conflict,
    /// The room was deleted after the previous command.
    Deleted,
    /// The id belongs to another message, or is not above the room's floor.
    BadId,
    /// The room would exceed its limit on messages or bytes.
    RoomFull,
    TooManyRooms,
    TooManyBlocks,
}

impl ExportedMessage {
    /// Blanks a message that was edited after its author lost access, for that user's export. Blank JSON is `null`.
    pub(crate) fn withhold_content(&mut self) {
        self.text = "null".to_owned();
        self.fields = String::new();
    }

    /// True after `withhold_content`, but also for a message that was edited to `null`, which looks the same.
    pub fn is_content_withheld(&self) -> bool {
        self.edited.is_some() && self.text == "null" && self.fields.is_empty()
    }

    pub fn content(&self) -> MessageContent<'_> {
        MessageContent { text: &self.text, fields: &self.fields, mid: self.mid.as_deref() }
    }
}

impl RecordImport {
    /// The lowest level at which all nodes can decode these records.
    pub(super) fn level(&self) -> Level {
        let level_of = |record: &ExportRecord| match record {
            ExportRecord::InRoom { item: RoomItem::HiddenHistory(_), .. } => level::HIDDEN_HISTORY,
            ExportRecord::InRoom { item: RoomItem::Mute(..), .. } => level::MUTES,
            ExportRecord::OfUser { item: UserItem::OperatorProfile(_), .. } => level::OPERATOR_PROFILES,
            _ => level::RECORD_IMPORTS,
        };
        self.records.iter().map(level_of).max().unwrap_or(level::RECORD_IMPORTS)
    }

    pub(super) fn bytes(&self) -> usize {
        crate::codec::body_length(self)
    }
}
