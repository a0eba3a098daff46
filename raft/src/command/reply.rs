//! Results that `apply` returns to the proposer of a command. They are not stored.

use super::{Generation, ImportOutcome, NodeId, Position, RecordImportOutcome, Room, Stamp};

/// Result of a command. Every node computes it, so the proposer uses its local copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Done,
    Refused(Refusal),
    /// A session was opened or resumed. The details are in the command's [`Effect::Seated`](super::Effect::Seated).
    Seated {
        generation: Generation,
        /// Where the session was opened. Nothing before it is replayed.
        first: Position,
    },
    /// The user is a member. `count` is the room's number of members; their names can be read from the state.
    Joined {
        count: u64,
    },
    /// Position and time of the message. For a retry, they are those of the first message with this `mid`.
    Published {
        position: Position,
        at: Stamp,
    },
    /// The command has done part of its work, and must be proposed again for the remainder.
    Unfinished,
    /// Like [`Reply::Published`], for a direct message. `room` is `None` for a retry whose conversation was deleted.
    Direct {
        room: Option<Room>,
        position: Position,
        at: Stamp,
    },
    /// The message now has the new text, since the time `at`.
    Edited {
        message: Position,
        at: Stamp,
    },
    /// The message's emojis, each with its number of users.
    Reacted(Vec<(String, u64)>),
    ReactionsRemoved(u64),
    Imported(ImportOutcome),
    /// `changed` indexes the command's messages that were skipped because their id is known, although their content
    /// differs.
    ImportedWithIds {
        outcome: ImportOutcome,
        changed: Vec<usize>,
        /// Number of imported messages whose content was already in the room under another id.
        possible_duplicates: u64,
    },
    RecordsImported(Box<RecordImportOutcome>),
}

/// Why a command did nothing. It is the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The session was resumed elsewhere, or has ended.
    Moved,
    /// This namespace has no session with this secret.
    UnknownSession,
    /// The secret belongs to a session of another user. That session was closed.
    OtherUser,
    NotMember,
    TooManyRooms,
    TooManySessions,
    /// The `mid`, a client's idempotency key, belongs to a different message.
    MidReused,
    /// The given node holds the drain token, which lets only one node drain at a time.
    DrainHeld(NodeId),
    /// Two clients have taken the session from each other too often. The current one keeps it.
    Contested,
    Banned,
    /// The room does not exist, or has no such entry.
    NotFound,
    /// The room is a conversation of other users, or needs a right that the session does not have.
    Forbidden,
    /// Another user wrote the message.
    NotAuthor,
    /// One user of the conversation has blocked the other.
    Blocked,
    /// An edit would make the room's history too large.
    TooLarge,
    TooManyReactions,
    TooManyBlocks,
    /// An operator has deleted the other user of the conversation.
    RecipientDeleted,
    /// The message was trimmed, and the room cannot prove that this user wrote it.
    AuthorUnknown,
    /// An operator's edit is late: an earlier edit already had this revision, and the new one's is not higher.
    StaleRevision(u64),
    /// An operator has made the user read-only in this room.
    Muted,
    /// The room is a conversation, and the command applies only to ordinary rooms.
    Conversation,
    /// The room's data is no longer what the proposer has read.
    DataChanged,
}
