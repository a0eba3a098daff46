//! Effects: the changes that a command causes and that sockets must be notified of.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Broadcast, Emit, Incarnation, MessageChange, Namespace, NodeId, Position, ReadMark, Room, RoomEntry, SessionEpoch,
    Sid, Stamp, User, UserEvent, UserInfo, WorkerId,
};

/// A newly attached session, with its rooms as of that command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachedSession {
    pub holder: SessionEpoch,
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub ns: Namespace,
    pub user: User,
    /// Rooms that the user is a member of.
    pub rooms: Vec<Room>,
    /// Rooms that only this session has entered.
    pub entered: Vec<Room>,
    /// Rooms that the user is a member of, but that this session has silenced by exiting them.
    pub silenced: Vec<Room>,
    /// Rooms that need no access right: those granted to the user by an operator, and direct conversations.
    pub granted: Vec<Room>,
    /// Milliseconds between the recorded loss and this resume. `None` for a new session, or if no loss was recorded.
    pub gap_ms: Option<u64>,
    /// True if the client has kept its connection through an upgrade in place.
    pub is_kept: bool,
}

/// A change that sockets must be notified of. Each node plays these, in order, to its own sockets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A session was opened, resumed or inherited, and needs a seat (the ordered queue in front of its socket).
    Seated(AttachedSession),
    /// This generation of the session is no longer attached.
    Unseated { holder: SessionEpoch, ns: Namespace, user: User, why: UnseatReason },
    /// A user joined or left a room. This affects all of its sessions in the namespace.
    Member { ns: Namespace, user: User, room: Room, joined: bool },
    /// A single session entered or exited a room.
    Entered { sid: Sid, ns: Namespace, room: Room, entered: bool },
    /// The user's sessions need no access right for the room while the user is a member, or while they have entered
    /// this conversation.
    Granted { ns: Namespace, user: User, room: Room },
    /// A single session stops or resumes receiving in a room that its user is a member of.
    Silenced { sid: Sid, ns: Namespace, room: Room, silenced: bool },
    /// An entry for every receiver of the room.
    Entry { ns: Namespace, room: Room, entry: RoomEntry },
    /// The room was deleted. `entry` is the leave of one subscribed user, and only that user's sessions receive it.
    RoomDeleted { ns: Namespace, room: Room, entry: RoomEntry },
    /// The incarnation is no longer live, and none of its sessions has a transport.
    Down { node: NodeId, incarnation: Incarnation },
    /// The incarnation is live from now on.
    Up { node: NodeId, incarnation: Incarnation },
    /// The node has acquired or released the drain token.
    Draining { node: NodeId, draining: bool },
    /// A user came online or went offline. Every receiver in these rooms is notified.
    Presence {
        ns: Namespace,
        user: User,
        /// The user's rooms that are small enough to be notified and where the user is visible.
        rooms: Vec<Room>,
        online: bool,
        /// When the user was last seen. Set only if a user with a profile goes offline.
        seen: Option<Stamp>,
    },
    /// A session has joined or left rooms that application handlers manage. A resumed session rejoins all of its own.
    SocketRooms { sid: Sid, rooms: Vec<String>, joined: bool },
    /// An application handler's event.
    Broadcast { ns: Namespace, broadcast: Box<Broadcast> },
    /// A backend's or an application's event for the chat's sessions.
    Emit { ns: Namespace, emit: Box<Emit> },
    /// A message was changed. Every receiver of the room is notified.
    Changed { ns: Namespace, room: Room, position: Position, change: Box<MessageChange> },
    /// A read mark has moved. The sessions of its user are notified.
    Marked { position: Position, mark: ReadMark },
    /// A read mark has moved, and the room's other receivers may see it.
    Receipt { position: Position, mark: ReadMark },
    /// A change that concerns one user's sessions, and that no room entry tells them about.
    User { ns: Namespace, user: User, event: Box<UserEvent> },
    /// A user of a conversation became visible or hidden. The other user is notified.
    VisibilityChanged { ns: Namespace, room: Room, user: User, members: u64 },
    /// An operator has removed reactions. Like [`Effect::Changed`], but `remaining` maps each affected user to the
    /// emojis that it still has.
    ReactionsRemoved { ns: Namespace, room: Room, change: Box<MessageChange>, remaining: BTreeMap<User, Vec<String>> },
    /// The data of a room, or whether it hides its history, has changed. Every receiver of the room is notified.
    RoomData { ns: Namespace, room: Room, data: Option<String> },
    /// An operation of a worker was applied. This is the last effect of its command.
    WorkerSequence { worker: WorkerId, sequence: u64 },
    /// The history has dropped its messages up to `floor`, by age or by size.
    Expired { ns: Namespace, room: Room, floor: Position },
    /// `user`'s join or leave made the room too large for read receipts, or small enough again. The others are
    /// notified.
    ReceiptsSwitched { ns: Namespace, room: Room, user: User, members: u64 },
    /// The JSON that others see of a user has changed. `rooms` are notified, as in [`Effect::Presence`].
    Profile { ns: Namespace, user: User, rooms: Vec<Room>, info: UserInfo },
}

/// Why a generation lost its seat. It is stored in the record of an ended session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnseatReason {
    Lost,
    Resumed,
    Closed,
    Expired,
    /// The user opened too many sessions, or the client authenticated as another user.
    Evicted,
    /// An operator has ended the session. The client should not reconnect.
    Disconnected,
}
