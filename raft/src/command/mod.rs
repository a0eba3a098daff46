//! Everything that can be replicated, as plain data.
//!
//! A [`Command`] is one intent. A [`Batch`] is what one node proposes at once, and what one log entry holds. Ids,
//! hashes and times are already inside a command, because `apply` has neither clock nor random numbers. Enums here
//! are stored in the log, so variants may only be added at their end.

mod change;
mod effect;
mod entry;
mod limits;
mod names;
mod reply;
mod socket;

use serde::{Deserialize, Serialize};

pub use self::{
    change::{EMOJI_BYTES_MAX, Mark, MessageChange, Reaction, Reactions},
    effect::{Attached, Effect, Unseated},
    entry::{DirectMessage, EntryHead, RoomEntry, Said, What},
    limits::Limits,
    names::{MID_CHARS_MAX, NAME_BYTES_MAX, Namespace, Position, Room, Sid, User, url_safe, usual},
    reply::{Refusal, Reply},
    socket::{Broadcast, SocketChange},
};
use crate::level::{self, Level, Levels};
pub use crate::raft::NodeId;

/// One start of a node. The number grows with every start, and also when a running node plays its own `down`.
pub type Incarnation = u64;

/// Number of times that a session was attached: 1 when it is opened, one more at each resume.
pub type Generation = u64;

/// A time of the state's clock, or a time of day, in milliseconds since the Unix epoch ([`crate::state::shifts`]).
pub type Stamp = u64;

/// SHA-256 of a session's secret `pid`. The secret itself is never stored.
pub type PidHash = [u8; 32];

/// A session as it was when somebody acted for it. A command that carries a holder does nothing if the session was
/// resumed since.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Holder {
    pub sid: Sid,
    pub generation: Generation,
}

/// A user that is present although none of its sessions has a transport, as the leader saw it. A command that carries
/// this does nothing if one of the user's sessions was attached since.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Away {
    pub ns: Namespace,
    pub user: User,
    /// Position at which one of its sessions was last attached.
    pub attached: Position,
}

/// Description of a node, which it gives when it starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    pub name: String,
    pub client: String,
    pub admin: String,
    pub peer: String,
    pub version: String,
    /// Levels that its program knows.
    pub levels: Levels,
}

/// One intent. The [`Batch`] names the node and incarnation that propose it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// The first command of an incarnation. The incarnation becomes the live one, and all sessions of the one before
    /// are lost.
    Started(NodeInfo),
    /// The leader has not heard of this incarnation for `node.timeout`.
    Down {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// A first CONNECT opens a session. A guest's memberships end with its session.
    Open {
        sid: Sid,
        ns: Namespace,
        user: User,
        guest: bool,
        pid: PidHash,
    },
    /// A client returns with a session. `read` is the session as the proposer saw it, and `user` is the user that the
    /// client has proved to be.
    Resume {
        read: Holder,
        ns: Namespace,
        user: User,
        pid: PidHash,
    },
    /// These sessions have lost their transport. They expire unless they are resumed.
    Lost(Vec<Holder>),
    /// The client called `disconnect()`, or nobody took the new session.
    Close(Holder),
    /// The leader found that a lost session has outlived `session.ttl`.
    Expire(Vec<Holder>),
    /// The session's user becomes a member.
    Join {
        by: Holder,
        room: Room,
    },
    /// The session's user is no longer a member.
    Leave {
        by: Holder,
        room: Room,
    },
    /// This session alone receives in the room, until it ends. This also ends its `Exit` from a room of its user, since
    /// level 3.
    Enter {
        by: Holder,
        room: Room,
    },
    /// This session alone no longer receives in the room. This is also possible if its user is a member, since level 3;
    /// the user stays one.
    Exit {
        by: Holder,
        room: Room,
    },
    /// A message. `text` is the JSON text as the client sent it.
    Publish {
        by: Holder,
        room: Room,
        text: String,
        mid: Option<String>,
    },
    SetLimits(Limits),
    /// The proposing node asks for the cluster's one drain token. `force` takes it from another node.
    TakeDrain {
        force: bool,
    },
    /// Ends the drain token of `node`, whenever it was taken. Used below level 2.
    EndDrain {
        node: NodeId,
    },
    /// The node is removed for good, even if it never started: its id is never used again. The leader also takes it
    /// out of Raft's configuration.
    Removed {
        node: NodeId,
    },
    /// The leader found that these users have had no transport for `presence.grace`.
    Offline(Vec<Away>),
    /// The leader found that every member knows this level.
    SetLevel(Level),
    /// Number of voters that the cluster was formed with. The leader makes learners voters by itself up to this
    /// number.
    SetExpected {
        voters: u64,
    },
    /// The leader found entries in these rooms that are older than `history.ttl`.
    Sweep(Vec<(Namespace, Room)>),
    /// The leader found that these users have `mid`s past their window.
    ForgetMids(Vec<User>),
    /// Ends the drain token of `node` if it was taken in this incarnation or an earlier one.
    Undrain {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// A message with other fields than its text.
    PublishObject {
        by: Holder,
        room: Room,
        text: String,
        /// JSON members without the braces around them, such as `"replyTo":"42","type":"note"`.
        fields: String,
        mid: Option<String>,
    },
    /// The server's note on a session, which replaces the one before and ends with the session.
    Note {
        by: Holder,
        note: Vec<u8>,
    },
    /// An operator ends all sessions of the user: none of them can be resumed.
    Disconnect {
        user: User,
    },
    /// The same, and the user gets no session until the ban ends. A new ban replaces it.
    Ban {
        user: User,
        /// `None`: until [`Command::Unban`].
        for_ms: Option<u64>,
        /// Text for the user.
        reason: String,
    },
    /// Ends a ban.
    Unban {
        user: User,
    },
    /// An operator makes the user a member, whatever the rights of its sessions are.
    Grant {
        ns: Namespace,
        user: User,
        room: Room,
    },
    /// An operator takes the user out of a room, with all of its sessions.
    Revoke {
        ns: Namespace,
        user: User,
        room: Room,
    },
    /// A message that no session sends: from [`User::SERVER`], or for a user, who need not be a member.
    Post {
        ns: Namespace,
        room: Room,
        user: User,
        text: String,
        /// As in [`Command::PublishObject`]; empty if there are none.
        fields: String,
        mid: Option<String>,
    },
    /// An operator deletes messages of a room, or the joins and leaves of a deleted user.
    DeleteEntries {
        ns: Namespace,
        room: Room,
        entries: Vec<Position>,
    },
    /// An operator deletes a room with everything in it. A large room takes several of these commands: see
    /// [`Reply::Unfinished`].
    DeleteRoom {
        ns: Namespace,
        room: Room,
    },
    /// An operator deletes the user's sessions, memberships and `mid`s. The entries of rooms are left to
    /// [`Command::DeleteEntries`].
    DeleteUser {
        user: User,
    },
    /// The end of this session has to be kept until a node has handled it.
    AwaitEnd(Holder),
    /// The proposing node wants to handle the ends of these sessions.
    TakeEnds(Vec<Sid>),
    /// The ends of these sessions were handled.
    ForgetEnds(Vec<Sid>),
    /// The session goes on in the next process of its node, which has taken over the open connection. Its client has lost
    /// nothing.
    Keep(Holder),
    /// The leader believes that the wall clocks have leapt: the time of day is now this many milliseconds ahead of the state's
    /// clock. `seen` is the moment of the last shift that it knew.
    Shift {
        seen: Stamp,
        ms: i64,
    },
    /// A team's handler has changed the rooms or the data of this session's socket.
    ChangeSocket {
        by: Holder,
        change: SocketChange,
    },
    /// A team's handler emits an event, which is kept for `keep_ms`.
    Broadcast {
        ns: Namespace,
        broadcast: Box<Broadcast>,
        keep_ms: u64,
    },
    /// The author replaces the text and the fields of a message.
    Edit {
        by: Holder,
        room: Room,
        message: Position,
        text: String,
        fields: String,
    },
    /// The author deletes a message.
    Delete {
        by: Holder,
        room: Room,
        message: Position,
    },
    /// The session's user adds an emoji to a message, or removes it.
    React {
        by: Holder,
        room: Room,
        message: Position,
        emoji: String,
        remove: bool,
    },
    /// An operator deletes all reactions of a user to these messages.
    DeleteReactions {
        ns: Namespace,
        room: Room,
        messages: Vec<Position>,
        user: User,
    },
    /// Read marks that a node has gathered. They name no session, because a late mark does no harm.
    Read(Vec<Mark>),
    /// A message to another user.
    Direct {
        by: Holder,
        message: Box<DirectMessage>,
    },
    /// The session's user stops direct messages with another user, or allows them again.
    Block {
        by: Holder,
        user: User,
        remove: bool,
    },
    /// Sets the JSON that others see of the session's user. `None` deletes the user's profile.
    Describe {
        by: Holder,
        info: Option<String>,
    },
    /// The same as [`Command::Join`], for a session whose own rights do not cover the room.
    Rejoin {
        by: Holder,
        room: Room,
    },
}

/// Priority of a command in its node's queue. Commands keep their order only within a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueLane {
    /// Commands that attach sessions or run the cluster. They go first, so that a returning client does not wait behind a flood
    /// of messages.
    Priority,
    /// Messages, and every other command that must not overtake an earlier event of its client.
    Normal,
}

/// Size of a command in a batch without its payload, roughly.
pub(crate) const COMMAND_BYTES: usize = 96;

struct Declaration {
    level: Level,
    lane: QueueLane,
    /// Size of the parts that have no small bound, such as texts and lists.
    payload_bytes: usize,
}

impl Command {
    /// Lowest level of the cluster at which this command may be proposed.
    pub fn level(&self) -> Level {
        self.declaration().level
    }

    /// Lane in which this command waits for a batch.
    pub fn lane(&self) -> QueueLane {
        self.declaration().lane
    }

    /// Size of this command in a batch, roughly.
    pub fn size(&self) -> usize {
        COMMAND_BYTES + self.declaration().payload_bytes
    }

    /// The table of commands. It has no wildcard, so a command without a row does not compile.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    fn declaration(&self) -> Declaration {
        use level::*;
        let priority = |level, payload_bytes| Declaration { level, lane: QueueLane::Priority, payload_bytes };
        let normal = |level, payload_bytes| Declaration { level, lane: QueueLane::Normal, payload_bytes };
        match self {
            // The cluster.
            Self::Started(_) | Self::Down { .. } | Self::Removed { .. } => priority(BASE, 0),
            Self::SetLimits(_) | Self::SetLevel(_) | Self::SetExpected { .. } => priority(BASE, 0),
            Self::TakeDrain { .. } | Self::EndDrain { .. } => priority(BASE, 0),
            Self::Undrain { .. } => priority(FENCED_UNDRAIN, 0),
            Self::Shift { .. } => priority(CLOCK_SHIFTS, 0),
            Self::Sweep(rooms) => priority(BASE, total(rooms, |(ns, room)| ns.as_str().len() + room.as_str().len())),
            Self::ForgetMids(users) => priority(MID_EXPIRY, total(users, |user| user.as_str().len())),
            Self::Offline(away) => priority(BASE, total(away, |it| it.ns.as_str().len() + it.user.as_str().len() + 16)),

            // Sessions. A client's own `disconnect()` stays behind its messages.
            Self::Open { .. } | Self::Resume { .. } => priority(BASE, 0),
            Self::Keep(_) => priority(KEPT_SESSIONS, 0),
            Self::Note { note, .. } => priority(SESSION_NOTES, note.len()),
            Self::Describe { info, .. } => priority(PROFILES, info.as_ref().map_or(0, String::len)),
            Self::Lost(sessions) | Self::Expire(sessions) => priority(BASE, sessions.len() * 32),
            Self::Close(_) => normal(BASE, 0),
            Self::AwaitEnd(_) => priority(SESSION_ENDS, 0),
            Self::TakeEnds(sids) | Self::ForgetEnds(sids) => priority(SESSION_ENDS, sids.len() * 24),

            // Events of clients.
            Self::Join { .. } | Self::Leave { .. } | Self::Enter { .. } | Self::Exit { .. } => normal(BASE, 0),
            Self::Rejoin { .. } => normal(REJOIN, 0),
            Self::Publish { text, .. } => normal(BASE, text.len()),
            Self::PublishObject { text, fields, .. } => normal(MESSAGE_FIELDS, text.len() + fields.len()),
            Self::Direct { message, .. } => normal(DIRECT_MESSAGES, message.text.len() + message.fields.len()),
            Self::Block { .. } => normal(DIRECT_MESSAGES, 0),
            Self::Edit { text, fields, .. } => normal(EDITS, text.len() + fields.len()),
            Self::Delete { .. } => normal(DELETIONS, 0),
            Self::React { .. } => normal(REACTIONS, 0),
            Self::Read(marks) => normal(READ_MARKS, total(marks, Mark::bytes)),

            // Application handlers.
            Self::ChangeSocket { change, .. } => normal(SOCKET_STATE, change.bytes()),
            Self::Broadcast { broadcast, .. } => normal(STORED_BROADCASTS, broadcast.bytes()),

            // Operators.
            Self::Post { text, fields, .. } => normal(POSTED_MESSAGES, text.len() + fields.len()),
            Self::Disconnect { .. } | Self::Unban { .. } => priority(BANS, 0),
            Self::Ban { reason, .. } => priority(BANS, reason.len()),
            Self::Grant { .. } | Self::Revoke { .. } => priority(GRANTS, 0),
            Self::DeleteRoom { .. } | Self::DeleteUser { .. } => priority(OPERATOR_DELETIONS, 0),
            Self::DeleteEntries { entries, .. } => priority(OPERATOR_DELETIONS, entries.len() * 8),
            Self::DeleteReactions { messages, .. } => priority(REACTIONS, messages.len() * 8),
        }
    }
}

fn total<T>(items: &[T], bytes: impl Fn(&T) -> usize) -> usize {
    items.iter().map(bytes).sum()
}

/// Commands that one node proposes at once. `sequence` is 1 for the batch with `Started`, and grows by one within an
/// incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub sequence: u64,
    /// Time at which the leader appended the batch; zero before that.
    pub stamp: Stamp,
    pub commands: Vec<Command>,
}
