//! Cluster events: what the application's backend and operators are told about each command.
//!
//! They are stored and sent between nodes, so new enum variants must go at the end.

use serde::{Deserialize, Serialize};

use super::{
    Effect, MemberRoom, MessageChange, Mute, Namespace, NodeId, Position, ReadMark, Room, RoomEntry,
    RoomEntryBody as Entry, Sid, Stamp, UnseatReason, User, UserChange, UserEvent,
};

pub const CHAT_EVENT_TYPES: [&str; 12] = [
    "message",
    "edited",
    "deleted",
    "reacted",
    "read",
    "joined",
    "left",
    "blocked",
    "online",
    "offline",
    "room_deleted",
    "user_deleted",
];
const OPERATOR_EVENT_TYPES: [&str; 3] = ["muted", "profile_changed", "room_changed"];
const SESSION_EVENT_TYPES: [&str; 5] = ["opened", "resumed", "lost", "expired", "closed"];
pub(crate) const NODE_EVENT_TYPES: [&str; 5] = ["up", "down", "draining", "undrained", "leader"];

pub fn cluster_event_types() -> Vec<&'static str> {
    [&CHAT_EVENT_TYPES[..], &OPERATOR_EVENT_TYPES, &SESSION_EVENT_TYPES, &NODE_EVENT_TYPES].concat()
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterEvent {
    /// Position of the command that caused it.
    pub position: Position,
    pub at: Stamp,
    pub kind: ClusterEventKind,
    /// The users of the event's room, if that is a direct conversation.
    pub direct: Option<Vec<User>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterEventKind {
    /// A session was opened or resumed on `node`. For a resume, `gap_ms` is how long it had no transport.
    Attached {
        ns: Namespace,
        user: User,
        sid: Sid,
        node: NodeId,
        resumed: bool,
        gap_ms: Option<u64>,
    },
    /// A session lost its connection, or ended.
    Detached {
        ns: Namespace,
        user: User,
        sid: Sid,
        why: UnseatReason,
    },
    /// A message, a deletion, a join or a leave.
    Entry {
        ns: Namespace,
        room: Room,
        entry: RoomEntry,
    },
    /// An edit or a reaction.
    Changed {
        ns: Namespace,
        room: Room,
        change: Box<MessageChange>,
    },
    /// A join or leave that is not stored as a room entry, because the room is large or a conversation.
    Membership {
        ns: Namespace,
        user: User,
        room: MemberRoom,
        id: Position,
        joined: bool,
    },
    Blocked {
        ns: Namespace,
        user: User,
        other: User,
        removed: bool,
    },
    Up(NodeId),
    Down(NodeId),
    /// A node has begun to drain (`true`), or is back in service (`false`).
    Draining(NodeId, bool),
    /// A new leader. `node` is `None` if this node does not know the leader yet.
    Leader {
        term: u64,
        node: Option<NodeId>,
    },
    Online {
        ns: Namespace,
        user: User,
    },
    /// The user went offline. `since` is the position where it came online.
    Offline {
        ns: Namespace,
        user: User,
        since: Position,
    },
    Read(ReadMark),
    RoomDeleted {
        ns: Namespace,
        room: Room,
    },
    UserDeleted(User),
    /// A message, edit or deletion that came from an operator or the application rather than a client.
    ByOperator(Box<ClusterEventKind>),
    /// A mute has begun or changed, or (`None`) ended.
    Muted {
        ns: Namespace,
        room: Room,
        user: User,
        mute: Option<Mute>,
    },
    /// An operator has changed a profile. The event omits it, so that erasing the user leaves no copy.
    ProfileChanged {
        ns: Namespace,
        user: User,
    },
    /// An operator has changed the room's data, or whether it hides its history.
    RoomChanged {
        ns: Namespace,
        room: Room,
    },
}

impl ClusterEventKind {
    /// The event for an effect, if any. There is no wildcard arm, so every new effect must be considered here.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn from_effect(effect: &Effect) -> Option<Self> {
        Some(match effect {
            Effect::Seated(attached) => Self::Attached {
                ns: attached.ns.clone(),
                user: attached.user.clone(),
                sid: attached.holder.sid.clone(),
                node: attached.node,
                resumed: attached.holder.generation > 1,
                gap_ms: attached.gap_ms,
            },
            // A resume is reported once, by the `Seated` effect of the same command.
            Effect::Unseated { why: UnseatReason::Resumed, .. } => return None,
            Effect::Unseated { holder: epoch, ns, user, why } => {
                Self::Detached { ns: ns.clone(), user: user.clone(), sid: epoch.sid.clone(), why: *why }
            }
            // `Effect::RoomDeleted` is one user's leave from a deleted room. `Self::RoomDeleted` comes from no effect.
            Effect::Entry { ns, room, entry } | Effect::RoomDeleted { ns, room, entry } => {
                Self::Entry { ns: ns.clone(), room: room.clone(), entry: entry.clone() }
            }
            Effect::Changed { ns, room, change, .. } | Effect::ReactionsRemoved { ns, room, change, .. } => {
                Self::Changed { ns: ns.clone(), room: room.clone(), change: change.clone() }
            }
            Effect::User { ns, user, event } => Self::from_user_event(ns.clone(), user.clone(), event)?,
            Effect::Up { node, .. } => Self::Up(*node),
            Effect::Down { node, .. } => Self::Down(*node),
            Effect::Draining { node, draining } => Self::Draining(*node, *draining),
            Effect::Marked { mark, .. } => Self::Read(mark.clone()),
            Effect::Member { .. }
            | Effect::Entered { .. }
            | Effect::Granted { .. }
            | Effect::Silenced { .. }
            | Effect::Presence { .. }
            | Effect::SocketRooms { .. }
            | Effect::Broadcast { .. }
            | Effect::Emit { .. }
            | Effect::Receipt { .. }
            | Effect::VisibilityChanged { .. }
            | Effect::Expired { .. }
            | Effect::ReceiptsSwitched { .. }
            | Effect::RoomData { .. }
            | Effect::Profile { .. }
            | Effect::WorkerSequence { .. } => return None,
        })
    }

    fn from_user_event(ns: Namespace, user: User, event: &UserEvent) -> Option<Self> {
        let id = event.position;
        match event.change.clone() {
            UserChange::Joined(room) => Some(Self::Membership { ns, user, room, id, joined: true }),
            UserChange::Left { room, is_room_deleted: false, .. } => {
                Some(Self::Membership { ns, user, room, id, joined: false })
            }
            UserChange::Blocked { user: other, removed } => Some(Self::Blocked { ns, user, other, removed }),
            UserChange::Muted { room, mute, .. } => Some(Self::Muted { ns, room, user, mute }),
            // A leave from a deleted room is reported through `Effect::RoomDeleted`. The rest change no membership.
            UserChange::Left { .. }
            | UserChange::Removed { .. }
            | UserChange::Granted(_)
            | UserChange::OtherUserDeleted(_) => None,
        }
    }

    pub fn name(&self) -> &'static str {
        match self {
            Self::Attached { resumed: false, .. } => "opened",
            Self::Attached { resumed: true, .. } => "resumed",
            Self::Detached { why: UnseatReason::Lost | UnseatReason::Resumed, .. } => "lost",
            Self::Detached { why: UnseatReason::Expired, .. } => "expired",
            Self::Detached { .. } => "closed",
            Self::Entry { entry, .. } => match &entry.what {
                Entry::Joined => "joined",
                Entry::Left => "left",
                Entry::Deleted { .. } => "deleted",
                Entry::Message { .. } | Entry::Object { .. } | Entry::Changed { .. } => "message",
            },
            Self::Changed { change, .. } => match **change {
                MessageChange::Edited { .. } => "edited",
                MessageChange::Reacted { .. } => "reacted",
            },
            Self::Membership { joined: true, .. } => "joined",
            Self::Membership { joined: false, .. } => "left",
            Self::Blocked { .. } => "blocked",
            Self::Up(_) => "up",
            Self::Down(_) => "down",
            Self::Draining(_, true) => "draining",
            Self::Draining(_, false) => "undrained",
            Self::Leader { .. } => "leader",
            Self::Online { .. } => "online",
            Self::Offline { .. } => "offline",
            Self::Read(_) => "read",
            Self::RoomDeleted { .. } => "room_deleted",
            Self::UserDeleted(_) => "user_deleted",
            Self::ByOperator(kind) => kind.name(),
            Self::Muted { .. } => "muted",
            Self::ProfileChanged { .. } => "profile_changed",
            Self::RoomChanged { .. } => "room_changed",
        }
    }

    pub(crate) fn room(&self) -> Option<(&Namespace, &Room)> {
        match self {
            Self::Entry { ns, room, .. }
            | Self::Changed { ns, room, .. }
            | Self::Read(ReadMark { ns, room, .. })
            | Self::RoomChanged { ns, room }
            | Self::RoomDeleted { ns, room } => Some((ns, room)),
            Self::Membership { ns, room, .. } => Some((ns, room.name())),
            Self::ByOperator(kind) => kind.room(),
            _ => None,
        }
    }

    pub(crate) fn is_node_event(&self) -> bool {
        matches!(self, Self::Up(_) | Self::Down(_) | Self::Draining(..) | Self::Leader { .. })
    }

    /// Size of the user-written content in this event.
    pub fn text_bytes(&self) -> usize {
        match self {
            Self::Entry { entry, .. } => entry.what.message().map_or(0, |message| message.bytes()),
            Self::Changed { change, .. } => change.bytes(),
            Self::ByOperator(kind) => kind.text_bytes(),
            _ => 0,
        }
    }
}
