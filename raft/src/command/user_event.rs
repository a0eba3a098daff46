//! User events: changes to one user's memberships, conversations, blocks and mutes. They are stored, so new enum
//! variants must go at the end.

use serde::{Deserialize, Serialize};

use super::{Mute, Position, Room, Sid, User};

/// A change that the sessions of one user are notified of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserEvent {
    pub position: Position,
    pub change: UserChange,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserChange {
    Joined(MemberRoom),
    Left {
        room: MemberRoom,
        /// Position where the membership began.
        joined: Position,
        /// Tells a replay whether a client missed messages before this leave. Zero if the room's own entries record
        /// that.
        last_message: Position,
        is_room_deleted: bool,
    },
    /// An operator removed the session `sid` from a room that it had entered, or (`None`) all from a deleted
    /// conversation.
    Removed {
        room: Room,
        sid: Option<Sid>,
    },
    /// An operator granted access to a room that the user is already in. Sessions that lacked the right now receive it.
    Granted(Room),
    /// An operator has deleted the other user of this conversation.
    OtherUserDeleted(Room),
    Blocked {
        user: User,
        removed: bool,
    },
    /// The user's mute in a room has begun or changed, or (`None`) ended.
    Muted {
        room: Room,
        is_granted: bool,
        mute: Option<Mute>,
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
