//! Answers of `apply` to the proposer of a command. They are not stored.

use super::{Generation, NodeId, Position, Room, Stamp};

/// Answer of `apply` to the proposer. Each node computes it, and the proposer uses that of its own node.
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
    /// A part is done. The same command has to be proposed again for the rest.
    Unfinished,
    /// The same as [`Reply::Published`] for a direct message. `room` is `None` if the message is a retry, and its conversation
    /// was deleted since.
    Direct {
        room: Option<Room>,
        position: Position,
        at: Stamp,
    },
    /// The message has had the new text since this time.
    Edited {
        message: Position,
        at: Stamp,
    },
    /// The message's emojis, each with its number of users.
    Reacted(Vec<(String, u64)>),
}

/// Reason why a command did nothing. It is the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The session was resumed elsewhere, or has ended.
    Moved,
    /// There is no session with this secret in this namespace.
    UnknownSession,
    /// The secret belongs to a session of another user. That session was closed.
    OtherUser,
    NotMember,
    TooManyRooms,
    TooManySessions,
    MidReused,
    /// This node holds the drain token.
    DrainHeld(NodeId),
    /// Two clients take the session from each other. The one that has it keeps it.
    Contested,
    /// An operator has banned the user.
    Banned,
    /// There is no such room, or no such entry in it.
    NotFound,
    /// The room is a conversation of other users, or needs a right that the session does not have.
    Forbidden,
    /// The message is another user's.
    NotAuthor,
    /// One user of the conversation has blocked the other.
    Blocked,
    /// An edit would make the room's history too large.
    TooLarge,
    TooManyReactions,
    TooManyBlocks,
}
