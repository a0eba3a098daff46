//! Entries of a room's history. They are stored, so new enum variants must go at the end.

use serde::{Deserialize, Serialize};

use super::{Position, Room, Stamp, User};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomEntry {
    pub position: Position,
    pub at: Stamp,
    pub user: User,
    pub what: RoomEntryBody,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoomEntryBody {
    Message {
        text: String,
        mid: Option<String>,
    },
    Joined,
    Left,
    /// A message with extra fields besides its text, as in [`super::Command::PublishObject`].
    Object {
        text: String,
        fields: String,
        mid: Option<String>,
    },
    /// Tombstone of a deleted message. Clients that show the message must be told, even if they are disconnected.
    Deleted {
        message: Position,
    },
    /// A message that was edited or reacted to.
    Changed {
        text: String,
        fields: String,
        mid: Option<String>,
        /// Time of the last edit.
        edited: Option<Stamp>,
    },
}

/// The first fields of a stored [`RoomEntry`], which can be decoded without its text.
#[derive(Clone, Debug, Deserialize)]
pub struct EntryHead {
    pub position: Position,
    pub at: Stamp,
    pub user: User,
    kind: RoomEntryTag,
}

/// The variants of [`RoomEntryBody`], in the same order and without their fields.
#[derive(Clone, Copy, Debug, Deserialize)]
enum RoomEntryTag {
    Message,
    Joined,
    Left,
    Object,
    Deleted,
    Changed,
}

impl EntryHead {
    pub fn is_message(&self) -> bool {
        matches!(self.kind, RoomEntryTag::Message | RoomEntryTag::Object | RoomEntryTag::Changed)
    }
}

/// A message from one user to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectMessage {
    pub to: User,
    /// Name for the room, if the two users have none yet. `None` if the sender may not start this conversation.
    pub name: Option<Room>,
    pub text: String,
    pub fields: String,
    pub mid: Option<String>,
}

/// A message as a client wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageContent<'a> {
    /// The text, as JSON.
    pub text: &'a str,
    /// JSON members without the braces around them; empty if there are none.
    pub fields: &'a str,
    pub mid: Option<&'a str>,
}

impl MessageContent<'_> {
    pub fn bytes(&self) -> usize {
        self.text.len() + self.fields.len()
    }
}

impl From<MessageContent<'_>> for RoomEntryBody {
    fn from(MessageContent { text, fields, mid }: MessageContent<'_>) -> Self {
        let text = text.to_owned();
        let mid = mid.map(str::to_owned);
        match fields {
            "" => Self::Message { text, mid },
            fields => Self::Object { text, fields: fields.to_owned(), mid },
        }
    }
}

impl RoomEntryBody {
    /// True for a join or a leave. A room stores these separately from all other entries.
    pub fn is_member_event(&self) -> bool {
        matches!(self, Self::Joined | Self::Left)
    }

    pub fn message(&self) -> Option<MessageContent<'_>> {
        match self {
            Self::Message { text, mid } => Some(MessageContent { text, fields: "", mid: mid.as_deref() }),
            Self::Object { text, fields, mid } | Self::Changed { text, fields, mid, .. } => {
                Some(MessageContent { text, fields, mid: mid.as_deref() })
            }
            Self::Joined | Self::Left | Self::Deleted { .. } => None,
        }
    }

    pub fn is_changed(&self) -> bool {
        matches!(self, Self::Changed { .. })
    }

    /// Time of a message's last edit.
    pub fn edited_at(&self) -> Option<Stamp> {
        if let Self::Changed { edited, .. } = self { *edited } else { None }
    }
}
