//! User events: changes of one user's memberships, conversations and blocks. They are stored, so variants may only be
//! added at the end of an enum.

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
        /// Position at which the membership began.
        joined: Position,
        /// Position of the last message of the membership, if the room does not keep its span. Otherwise zero.
        last_message: Position,
        is_room_deleted: bool,
    },
    /// An operator has removed one session from a room that it had entered, or all sessions from a deleted conversation.
    Removed {
        room: Room,
        sid: Option<Sid>,
    },
    /// An operator has granted a room that the user was a member of already. It is new to sessions without a right for it.
    Granted(Room),
    /// An operator has deleted the other user of this conversation.
    OtherUserDeleted(Room),
    Blocked {
        user: User,
        removed: bool,
    },
}

/// The room of a membership, with the facts that are gone when the membership has ended.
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
