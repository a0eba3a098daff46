//! Edits, reactions and read marks. These types are stored as part of commands and events.

use serde::{Deserialize, Serialize};

use super::{Namespace, Position, Room, RoomEntry, User};

/// Longest emoji, in bytes. The family emoji takes 25.
pub const EMOJI_BYTES_MAX: usize = 64;

/// A change to a message. It holds the result rather than a delta, so a client can safely receive it twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageChange {
    Edited {
        message: RoomEntry,
        reactions: Reactions,
    },
    Reacted {
        message: Position,
        reactions: Reactions,
        /// The reaction that caused the change. `None` if the change combines several, or an operator made it.
        cause: Option<Reaction>,
    },
}

impl MessageChange {
    pub(crate) fn message_id(&self) -> Position {
        match self {
            Self::Edited { message, .. } => message.position,
            Self::Reacted { message, .. } => *message,
        }
    }

    pub fn bytes(&self) -> usize {
        let (text, reactions) = match self {
            Self::Edited { message, reactions } => (message.what.message(), reactions),
            Self::Reacted { reactions, .. } => (None, reactions),
        };
        text.map_or(0, |content| content.bytes()) + reactions.counts.iter().map(|(emoji, _)| emoji.len()).sum::<usize>()
    }
}

/// An operator's edit of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageEdit {
    pub message: Position,
    pub text: String,
    pub fields: String,
    /// Fencing token: the edit is refused if an earlier edit had the same or a higher revision.
    pub revision: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reactions {
    /// Each emoji with its number of users, in the order of their first use.
    pub counts: Vec<(String, u64)>,
    /// The emojis of the user who is reading. `None` if there is no such user, or the room keeps only the counts.
    pub mine: Option<Vec<String>>,
}

/// One user's reaction, or its removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reaction {
    pub user: User,
    pub emoji: String,
    pub removed: bool,
}

/// Selects reactions to a message. `None` matches any.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReactionFilter {
    pub emoji: Option<String>,
    pub user: Option<User>,
}

/// A read mark: the user has read the room up to this message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadMark {
    pub ns: Namespace,
    pub user: User,
    pub room: Room,
    pub message: Position,
}

impl ReadMark {
    /// Rough size in bytes.
    pub fn bytes(&self) -> usize {
        const BASE_BYTES: usize = 16;
        BASE_BYTES + self.ns.as_str().len() + self.user.as_str().len() + self.room.as_str().len()
    }
}
