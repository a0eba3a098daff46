//! User events: changes to one user's memberships, conversations and blocks. They are stored, so new enum variants must
//! go at the end.

use serde::{Deserialize, Serialize};

use super::{Position, Room, Sid, User};

/// A change that the sessions of one user are notified of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserEvent {
    pub position: Position,
    pub change: UserChange,
}

/// Content of a [`UserEvent`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserChange {
    Joined(MemberRoom),
    Left {
        room: MemberRoom,
        /// Position where the membership began.
        joined: Position,
        /// Position of the last message during the membership, or zero if the room keeps the membership's span.
        last_message: Position,
        is_room_deleted: bool,
    },
    /// An operator removed one session from a room that it had entered, or all sessions from a deleted conversation.
    Removed {
        room: Room,
        sid: Option<Sid>,
    },
    /// An operator granted a room that the user was already a member of. It is new to sessions without a right to it.
    Granted(Room),
    /// An operator has deleted the other user of this conversation.
    OtherUserDeleted(Room),
    Blocked {
        user: User,
        removed: bool,
    },
}

/// The room of a membership, with the facts that cannot be looked up once the membership has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRoom {
    Ordinary {
        room: Room,
        is_granted: bool,
    },
    /// `with` is `None` if the other user is deleted.
    Conversation {
        room: Room,
        with: Option<User>,
    },
}

impl MemberRoom {
    pub fn name(&self) -> &Room {
        let (Self::Ordinary { room, .. } | Self::Conversation { room, .. }) = self;
        room
    }
}
