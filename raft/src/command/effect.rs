//! Changes that commands cause, and that sockets have to be told of.

use serde::{Deserialize, Serialize};

use super::{
    Broadcast, Holder, Incarnation, Mark, MessageChange, Namespace, NodeId, Position, Room, RoomEntry, Sid, Stamp, User,
};

/// A session that was attached, with its rooms at that position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attached {
    pub holder: Holder,
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub ns: Namespace,
    pub user: User,
    /// Rooms that the user is a member of.
    pub rooms: Vec<Room>,
    /// Rooms that this session entered for itself.
    pub entered: Vec<Room>,
    /// Rooms of its user that this session has left for itself.
    pub silenced: Vec<Room>,
    /// Rooms that need no right: those that an operator made its user a member of, and direct conversations.
    pub granted: Vec<Room>,
    /// Milliseconds between the recorded loss and this resume. `None` for a new session, or if no loss was recorded.
    pub gap_ms: Option<u64>,
    /// True if the client has kept its connection: see [`super::Command::Keep`].
    pub is_kept: bool,
}

/// Change that sockets have to be told of. Each node plays these, in order, to its own sockets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Seated(Attached),
    /// This generation of the session is no longer attached.
    Unseated {
        holder: Holder,
        ns: Namespace,
        user: User,
        why: Unseated,
    },
    /// A user became a member or is no longer one. This concerns all of its sessions in the namespace.
    Member {
        ns: Namespace,
        user: User,
        room: Room,
        joined: bool,
    },
    /// One session entered or exited a room for itself.
    Entered {
        sid: Sid,
        ns: Namespace,
        room: Room,
        entered: bool,
    },
    /// The user's sessions need no right for the room, as long as it is a member.
    Granted {
        ns: Namespace,
        user: User,
        room: Room,
    },
    /// One session stops or starts again to receive in a room that its user is a member of.
    Silenced {
        sid: Sid,
        ns: Namespace,
        room: Room,
        silenced: bool,
    },
    /// An entry for every receiver of the room.
    Entry {
        ns: Namespace,
        room: Room,
        entry: RoomEntry,
    },
    /// The room was deleted while sessions of this user received in it. The entry tells them, and nobody else, that the
    /// user has left.
    RoomDeleted {
        ns: Namespace,
        room: Room,
        entry: RoomEntry,
    },
    /// The incarnation is no longer live, and none of its sessions has a transport.
    Down {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// The incarnation is live from now on.
    Up {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// The node has taken the drain token, or given it back.
    Draining {
        node: NodeId,
        draining: bool,
    },
    /// A user came online or went offline. Every receiver in these rooms is told. It is not stored.
    Presence {
        ns: Namespace,
        user: User,
        /// Rooms of the user that are small enough to be told.
        rooms: Vec<Room>,
        online: bool,
        /// Time at which a user with a profile was last seen, if it goes offline.
        seen: Option<Stamp>,
    },
    /// A session has joined or left these socket rooms. A session that is resumed joins all that it had.
    SocketRooms {
        sid: Sid,
        rooms: Vec<String>,
        joined: bool,
    },
    /// An event of a team's handler.
    Broadcast {
        ns: Namespace,
        broadcast: Box<Broadcast>,
    },
    /// A message was changed. Every receiver of the room is told.
    Changed {
        ns: Namespace,
        room: Room,
        position: Position,
        change: Box<MessageChange>,
    },
    /// A read mark has moved. The sessions of its user are told.
    Marked {
        position: Position,
        mark: Mark,
    },
}

/// Reason why a generation lost its seat. Stored in the ends of sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unseated {
    Lost,
    Resumed,
    Closed,
    Expired,
    /// The user opened too many sessions, or the client proved to be another user.
    Evicted,
    /// An operator has ended it. The client should not return.
    Disconnected,
}
