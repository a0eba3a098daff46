//! Results that `apply` returns to the proposer of a command. They are not stored.

use super::{Generation, ImportOutcome, NodeId, Position, RecordImportOutcome, Room, Stamp};

/// Result of a command, for its proposer. Every node computes it, and the proposer uses the one from its own node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Done,
    Refused(Refusal),
    /// A session was opened or resumed. [`Effect::Seated`](super::Effect::Seated) of the same command has the details.
    Seated {
        generation: Generation,
        first: Position,
    },
    /// The user is a member. `count` is the room's number of members; their names can be read from the state.
    Joined {
        count: u64,
    },
    /// Position and time of the message, or of the first one with this `mid`.
    Published {
        position: Position,
        at: Stamp,
    },
    /// The command has done part of its work, and must be proposed again for the remainder.
    Unfinished,
    /// The same as [`Reply::Published`] for a direct message. `room` is `None` if the message is a retry, and its conversation
    /// was deleted since.
    Direct {
        room: Option<Room>,
        position: Position,
        at: Stamp,
    },
    /// The message has the new text. `at` is the time since which it has had it.
    Edited {
        message: Position,
        at: Stamp,
    },
    /// The message's emojis, each with its number of users.
    Reacted(Vec<(String, u64)>),
    /// Number of reactions that were removed.
    ReactionsRemoved(u64),
    Imported(ImportOutcome),
    /// `changed` has the index in the command of each message that was skipped because of its id, although its content is new.
    ImportedWithIds {
        outcome: ImportOutcome,
        changed: Vec<usize>,
        /// Number of imported messages whose content the room had under another id.
        possible_duplicates: u64,
    },
    RecordsImported(Box<RecordImportOutcome>),
}

/// Reason why a command did nothing. It is the same on every node.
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
    MidReused,
    /// This node holds the drain token.
    DrainHeld(NodeId),
    /// The session was taken over too often: two clients keep taking it from each other. The current one keeps it.
    Contested,
    /// An operator has banned the user.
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
    /// The message has had an edit with this revision, and the new one is not higher.
    StaleRevision(u64),
}
