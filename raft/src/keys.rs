//! Key layout: the tables of the state in one ordered key space.
//!
//! A key is the table's byte, followed by its parts. Texts end with a zero byte, which no name contains, so keys sort
//! by name and no encoded name is a prefix of another. Positions and ids are big-endian, so they sort by number. The
//! table bytes are stored: new ones may be added, but none may change. Zero is not a table, because a checkpoint keeps
//! its log position there.
//!
//! Below, `ns` is a namespace, `sid` a session's id, `pid` its secret for recovery, and `mid` the id that a client gave
//! its message. A user *joins* a room with all its sessions, whereas a single session *enters* or *exits* it. A *span*
//! is one period of membership. A stored broadcast is indexed by [`Audience`].
//!
//! | table | key | value |
//! | --- | --- | --- |
//! | meta | name | one cluster-wide value: see below |
//! | nodes | node | [`crate::state::Node`] |
//! | declared limits | node | an incarnation and its [`crate::command::ExplicitLimits`] |
//! | sessions | sid | [`crate::state::Session`] |
//! | pids | pid hash | sid |
//! | user sessions | ns, user | [`crate::state::NameSet`]: the sids of the user's sessions |
//! | node sessions | node, incarnation, sid | generation |
//! | lost sessions | sid | generation |
//! | takeovers | sid | when the session was taken over while it was attached |
//! | deploy marks | sid | [`crate::state::DeployMark`]: how the session counts in the last deploy |
//! | session silences | sid | [`crate::state::SilencedRange`]s: the user's rooms that only this session has exited |
//! | session notes | sid | the server's note on the session; opaque to the store |
//! | awaited ends | sid | marks a session whose end is to be stored |
//! | ended sessions | sid | [`crate::state::EndedSession`], until a node has handled the end |
//! | user events | ns, user, sequence number | [`crate::command::UserEvent`], while the user has a session |
//! | user event logs | ns, user | [`crate::state::UserEventLog`] |
//! | members | ns, room, user | [`crate::state::MembershipSpans`] of a member |
//! | joined rooms | ns, user | [`crate::state::NameSet`]: the rooms that the user is a member of |
//! | dropped spans | ns, user | end of the last membership whose row is gone, while the user has a session |
//! | former members | ns, user, room | [`crate::state::MembershipSpans`], while the history still covers them |
//! | leave index | ns, room, position of the leave | user: finds the spans to delete when the history is trimmed |
//! | silenced sessions | ns, room, sid | marks a session that has exited one of its user's rooms |
//! | rooms | ns, room | [`crate::state::RoomRecord`] |
//! | entered sessions | ns, room, sid | marks a session that has entered the room individually |
//! | history | ns, room, position | [`crate::command::RoomEntry`]: a message (see below for older data) |
//! | member events | ns, room, position | [`crate::command::RoomEntry`]: a join or leave |
//! | member event counts | ns, room | [`crate::state::MemberEventCounts`] |
//! | deleted member events | ns, room | position of the newest join or leave that an operator deleted |
//! | message changes | ns, room, message | [`crate::state::MessageChanges`]: the last edit and the reactions |
//! | edit revisions | ns, room, message | highest revision among the edits by operators |
//! | change index | ns, room, position | the position, and the message that was edited or reacted to there |
//! | deletions | ns, room, position | [`crate::command::RoomEntry`]: the tombstone of a deleted message |
//! | room changes | ns, room | [`crate::state::RoomChanges`]: counts of deletions and reactions |
//! | trimmed authors | ns, room, slot in a ring | [`crate::state::AuthorDigests`]: who wrote trimmed messages |
//! | room data | ns, room | [`crate::state::RoomData`] |
//! | mutes | ns, room, user | [`crate::command::Mute`] |
//! | user mutes | ns, user, room | finds a user's mutes |
//! | mute expiries | stamp, ns, room, user | the same four values: finds the mutes that have expired |
//! | hidden histories | ns, room | position since which the room hides earlier messages from new members |
//! | room origins | ns, room | the digest and the positions of the records that the room was imported from |
//! | imports | ns, room | [`crate::state::ImportRecord`] |
//! | import keys | ns, room, upper bound | a sorted page of the times and digests of imported messages |
//! | read marks | ns, user, room | [`crate::state::StoredReadMark`] |
//! | conversations | ns, room | [`crate::state::Conversation`]: the two users |
//! | conversation users | ns, room, user | [`crate::state::ConversationUser`] |
//! | user pairs | ns, user, other user | the room of their conversation |
//! | user conversations | ns, user | the conversations that the user is a member of, in the order of joining |
//! | blocks | ns, user | [`crate::state::NameSet`]: the users that it has blocked |
//! | profiles | ns, user | [`crate::state::Profile`] |
//! | operator profiles | ns, user | the JSON that an operator has set for the user |
//! | profile versions | ns, user | the position of the profile's last change, and the times of its token |
//! | rejoin rights | ns, room, sid | marks a session that may rejoin a granted room |
//! | session rejoins | sid | [`crate::state::NameSet`]: the rooms that the session may rejoin |
//! | mids | user, mid (since level 8, prefixed with any namespace but `/`) | [`crate::state::MidRecord`] |
//! | mid order | user, position | mid |
//! | mid summaries | user | [`crate::state::MidSummary`] |
//! | granted rooms | ns, user | [`crate::state::NameSet`]: the rooms that an operator made the user a member of |
//! | user namespaces | user, ns | finds the namespaces where a user has rows |
//! | bans | user | [`crate::state::Ban`] |
//! | ban expiries | stamp, user | finds the bans that have expired |
//! | presence | ns, user | position of the user's last session attach |
//! | presence changes | ns, user | position of the user's last `online` or `offline` |
//! | presence index | ns, position, user | the position and the user of such a change |
//! | presence since | ns, user | position where the user went online or offline, even if no room was notified |
//! | sockets | sid | the socket's data as JSON; every session that has socket rooms has this row |
//! | socket rooms | sid, digest of the room | the room's name, and the position of the session's join |
//! | audiences | ns, digest of the audience | [`crate::state::AudienceRecord`] |
//! | broadcasts | position | [`crate::state::StoredBroadcast`] |
//! | audience index | ns, digest of the audience, position | position of a broadcast to this audience |
//! | emit targets | position | [`crate::command::EmitTargets`] of the broadcast, if it is an emit |
//! | workers | worker | sequence number and time of its last operation |
//! | worker resumes | sid | generation of the client's last resume of this worker session |
//! | outbox | position, index | the index, and a [`crate::command::ClusterEvent`] that the webhook has not received |
//!
//! The history table also holds tombstones below level 6, and joins and leaves in rooms unchanged since level 2.
//!
//! The meta table holds:
//! - the position, the clock, the [`crate::state::Shifts`] of the time of day, and the level;
//! - the limits, the cluster's and each node's grace period, and the [`crate::command::PendingFall`];
//! - each node's [`crate::command::Availability`], the drain token, the last [`crate::state::Deploy`] and its end flag;
//! - the positions of the last trim in any emptied room, the last room deletion, and the last unlogged leave;
//! - the last compaction request, and the first deletion of each [`crate::command::DeletionKind`] since;
//! - the size of all broadcasts, the totals of rooms and users, the backfill of the user namespaces, and the
//!   [`crate::state::Outbox`].

mod parsing;

use sha2::{Digest, Sha256};

pub use self::parsing::*;
use crate::{
    command::{EventId, Incarnation, Namespace, NodeId, PidHash, Position, Room, Sid, Stamp, User, WorkerId},
    disk::kv::KeyBytes,
};

const KEY_TEXT_TERMINATOR: u8 = 0;
const ROOM_DIGEST_BYTES: usize = 16;

#[derive(Clone, Copy)]
#[repr(u8)]
pub enum Table {
    Meta = 0x01,
    Nodes = 0x02,
    DeclaredLimits = 0x08,
    Sessions = 0x10,
    Pids = 0x11,
    UserSessions = 0x12,
    NodeSessions = 0x13,
    LostSessions = 0x14,
    Takeovers = 0x15,
    SessionSilences = 0x16,
    SessionNotes = 0x17,
    AwaitedEnds = 0x18,
    EndedSessions = 0x19,
    SessionRejoins = 0x1a,
    DeployMarks = 0x1b,
    UserEvents = 0x1c,
    UserEventLogs = 0x1d,
    Members = 0x20,
    FormerMembers = 0x21,
    LeaveIndex = 0x22,
    Rooms = 0x23,
    EnteredSessions = 0x24,
    DroppedSpans = 0x25,
    JoinedRooms = 0x26,
    SilencedSessions = 0x27,
    GrantedRooms = 0x28,
    ReadMarks = 0x29,
    UserPairs = 0x2a,
    Conversations = 0x2b,
    UserConversations = 0x2c,
    Blocks = 0x2d,
    RejoinRights = 0x2e,
    ConversationUsers = 0x2f,
    History = 0x30,
    MemberEvents = 0x31,
    MemberEventCounts = 0x32,
    MessageChanges = 0x33,
    ChangeIndex = 0x34,
    RoomChanges = 0x35,
    Deletions = 0x36,
    TrimmedAuthors = 0x37,
    DeletedMemberEvents = 0x38,
    RoomData = 0x39,
    EditRevisions = 0x3a,
    Mutes = 0x3b,
    HiddenHistories = 0x3c,
    RoomOrigins = 0x3d,
    Imports = 0x3e,
    ImportKeys = 0x3f,
    Mids = 0x40,
    MidOrder = 0x41,
    MidSummaries = 0x42,
    Presence = 0x50,
    Profiles = 0x51,
    PresenceChanges = 0x52,
    PresenceIndex = 0x53,
    UserNamespaces = 0x54,
    PresenceSince = 0x55,
    OperatorProfiles = 0x56,
    ProfileVersions = 0x57,
    Bans = 0x60,
    BanExpiries = 0x61,
    UserMutes = 0x62,
    MuteExpiries = 0x63,
    Sockets = 0x70,
    SocketRooms = 0x71,
    Audiences = 0x72,
    Broadcasts = 0x73,
    AudienceIndex = 0x74,
    Workers = 0x75,
    WorkerResumes = 0x76,
    EmitTargets = 0x77,
    Outbox = 0x80,
}

/// A group of sessions that a stored broadcast is addressed to.
#[derive(Clone, Copy)]
pub enum Audience<'a> {
    Namespace,
    /// The name of a socket room, or a sid.
    SocketRoom(&'a str),
    ChatRoom(&'a Room),
    User(&'a User),
}

pub struct TableKeyBuilder(KeyBytes);

impl TableKeyBuilder {
    pub fn new(table: Table) -> Self {
        Self(KeyBytes::from_slice(&[table as u8]))
    }

    fn push_text(mut self, text: &str) -> Self {
        debug_assert!(!text.as_bytes().contains(&KEY_TEXT_TERMINATOR), "names and sids contain no zero byte");
        self.0.extend_from_slice(text.as_bytes());
        self.0.push(KEY_TEXT_TERMINATOR);
        self
    }

    fn push_number(mut self, number: u64) -> Self {
        self.0.extend_from_slice(&number.to_be_bytes());
        self
    }

    /// Adds a digest of an audience, because a socket room's name may be long and contain any byte.
    fn push_audience(mut self, audience: Audience) -> Self {
        // The tags never occur in UTF-8, so no socket room can have the digest of a chat room or a user.
        let tagged = |tag: u8, name: &str| Sha256::new().chain_update([tag]).chain_update(name).finalize();
        let digest = match audience {
            Audience::Namespace => Default::default(),
            Audience::SocketRoom(name) => Sha256::digest(name),
            Audience::ChatRoom(room) => tagged(0xfe, room.as_str()),
            Audience::User(user) => tagged(0xff, user.as_str()),
        };
        self.0.extend_from_slice(&digest[..ROOM_DIGEST_BYTES]);
        self
    }

    pub fn finish(self) -> KeyBytes {
        self.0
    }
}

// Shapes that several tables share.

pub fn namespace_key_prefix(table: Table, ns: &Namespace) -> KeyBytes {
    TableKeyBuilder::new(table).push_text(ns.as_str()).finish()
}

/// Key of a room's row, or prefix of its rows.
pub fn per_room_key(table: Table, ns: &Namespace, room: &Room) -> KeyBytes {
    TableKeyBuilder::new(table).push_text(ns.as_str()).push_text(room.as_str()).finish()
}

/// Key of a user's row, or prefix of its rows.
pub fn per_user_key(table: Table, ns: &Namespace, user: &User) -> KeyBytes {
    TableKeyBuilder::new(table).push_text(ns.as_str()).push_text(user.as_str()).finish()
}

fn per_session_key(table: Table, sid: &Sid) -> KeyBytes {
    TableKeyBuilder::new(table).push_text(sid.as_str()).finish()
}

pub fn sid_in_room_key(table: Table, ns: &Namespace, room: &Room, sid: &Sid) -> KeyBytes {
    TableKeyBuilder(per_room_key(table, ns, room)).push_text(sid.as_str()).finish()
}

/// Prefix of all rows of a room, for tables whose keys continue with a position.
pub fn room_entries_key_prefix(table: Table, ns: &Namespace, room: &Room) -> KeyBytes {
    per_room_key(table, ns, room)
}

pub fn room_entry_key(table: Table, ns: &Namespace, room: &Room, position: Position) -> KeyBytes {
    TableKeyBuilder(per_room_key(table, ns, room)).push_number(position.0).finish()
}

/// The [`room_entries_key_prefix`] of a [`room_entry_key`].
pub fn prefix_of_room_entry_key(key: &[u8]) -> &[u8] {
    &key[..key.len().saturating_sub(size_of::<u64>())]
}

// The cluster.

pub fn meta_row_key(name: &str) -> KeyBytes {
    TableKeyBuilder::new(Table::Meta).push_text(name).finish()
}

pub fn node_row_key(node: NodeId) -> KeyBytes {
    TableKeyBuilder::new(Table::Nodes).push_number(node).finish()
}

pub fn declared_limits_key(node: NodeId) -> KeyBytes {
    TableKeyBuilder::new(Table::DeclaredLimits).push_number(node).finish()
}

pub fn outbox_key(id: EventId) -> KeyBytes {
    TableKeyBuilder::new(Table::Outbox).push_number(id.position.0).push_number(id.index).finish()
}

pub fn worker_row_key(worker: WorkerId) -> KeyBytes {
    TableKeyBuilder::new(Table::Workers).push_number(worker).finish()
}

// Sessions.

pub fn session_row_key(sid: &Sid) -> KeyBytes {
    per_session_key(Table::Sessions, sid)
}

pub fn pid_row_key(hash: &PidHash) -> KeyBytes {
    let mut key = TableKeyBuilder::new(Table::Pids);
    key.0.extend_from_slice(hash);
    key.finish()
}

pub fn user_sessions_key(ns: &Namespace, user: &User) -> KeyBytes {
    per_user_key(Table::UserSessions, ns, user)
}

pub fn node_sessions_key_prefix(node: NodeId, incarnation: Incarnation) -> KeyBytes {
    TableKeyBuilder::new(Table::NodeSessions).push_number(node).push_number(incarnation).finish()
}

pub fn node_session_key(node: NodeId, incarnation: Incarnation, sid: &Sid) -> KeyBytes {
    TableKeyBuilder(node_sessions_key_prefix(node, incarnation)).push_text(sid.as_str()).finish()
}

pub fn lost_session_key(sid: &Sid) -> KeyBytes {
    per_session_key(Table::LostSessions, sid)
}

pub fn session_takeovers_key(sid: &Sid) -> KeyBytes {
    per_session_key(Table::Takeovers, sid)
}

pub(crate) fn worker_resume_key(sid: &Sid) -> KeyBytes {
    per_session_key(Table::WorkerResumes, sid)
}

pub fn deploy_mark_key(sid: &Sid) -> KeyBytes {
    per_session_key(Table::DeployMarks, sid)
}

pub fn session_note_key(sid: &Sid) -> KeyBytes {
    per_session_key(Table::SessionNotes, sid)
}

pub fn awaited_session_end_key(sid: &Sid) -> KeyBytes {
    per_session_key(Table::AwaitedEnds, sid)
}

pub fn ended_session_key(sid: &Sid) -> KeyBytes {
    per_session_key(Table::EndedSessions, sid)
}

pub fn session_silences_key(sid: &Sid) -> KeyBytes {
    per_session_key(Table::SessionSilences, sid)
}

pub fn session_rejoins_key(sid: &Sid) -> KeyBytes {
    per_session_key(Table::SessionRejoins, sid)
}

// Rooms and memberships.

pub fn rooms_key_prefix(ns: &Namespace) -> KeyBytes {
    TableKeyBuilder::new(Table::Rooms).push_text(ns.as_str()).finish()
}

pub fn room_row_key(ns: &Namespace, room: &Room) -> KeyBytes {
    per_room_key(Table::Rooms, ns, room)
}

pub fn room_members_key_prefix(ns: &Namespace, room: &Room) -> KeyBytes {
    per_room_key(Table::Members, ns, room)
}

pub fn room_member_key(ns: &Namespace, room: &Room, user: &User) -> KeyBytes {
    TableKeyBuilder(room_members_key_prefix(ns, room)).push_text(user.as_str()).finish()
}

pub fn joined_rooms_key(ns: &Namespace, user: &User) -> KeyBytes {
    per_user_key(Table::JoinedRooms, ns, user)
}

pub fn granted_rooms_key(ns: &Namespace, user: &User) -> KeyBytes {
    per_user_key(Table::GrantedRooms, ns, user)
}

pub fn former_member_key_prefix(ns: &Namespace, user: &User) -> KeyBytes {
    per_user_key(Table::FormerMembers, ns, user)
}

pub fn former_member_key(ns: &Namespace, user: &User, room: &Room) -> KeyBytes {
    TableKeyBuilder(former_member_key_prefix(ns, user)).push_text(room.as_str()).finish()
}

pub fn leave_index_key(ns: &Namespace, room: &Room, left: Position) -> KeyBytes {
    TableKeyBuilder(per_room_key(Table::LeaveIndex, ns, room)).push_number(left.0).finish()
}

pub fn dropped_spans_key(ns: &Namespace, user: &User) -> KeyBytes {
    per_user_key(Table::DroppedSpans, ns, user)
}

pub fn member_event_counts_key(ns: &Namespace, room: &Room) -> KeyBytes {
    per_room_key(Table::MemberEventCounts, ns, room)
}

pub fn entered_sessions_key_prefix(ns: &Namespace, room: &Room) -> KeyBytes {
    per_room_key(Table::EnteredSessions, ns, room)
}

pub fn entered_session_key(ns: &Namespace, room: &Room, sid: &Sid) -> KeyBytes {
    sid_in_room_key(Table::EnteredSessions, ns, room, sid)
}

pub fn silenced_sessions_key_prefix(ns: &Namespace, room: &Room) -> KeyBytes {
    per_room_key(Table::SilencedSessions, ns, room)
}

pub fn silenced_session_key(ns: &Namespace, room: &Room, sid: &Sid) -> KeyBytes {
    sid_in_room_key(Table::SilencedSessions, ns, room, sid)
}

// Messages and conversations.

/// The `mid` comes last and unchanged, because a client may use any characters in it.
pub fn mid_row_key(user: &User, mid: &str) -> KeyBytes {
    let mut key = TableKeyBuilder::new(Table::Mids).push_text(user.as_str());
    key.0.extend_from_slice(mid.as_bytes());
    key.finish()
}

pub fn mid_order_key_prefix(user: &User) -> KeyBytes {
    TableKeyBuilder::new(Table::MidOrder).push_text(user.as_str()).finish()
}

pub fn mid_order_key(user: &User, position: Position) -> KeyBytes {
    TableKeyBuilder(mid_order_key_prefix(user)).push_number(position.0).finish()
}

pub fn mid_summary_key(user: &User) -> KeyBytes {
    TableKeyBuilder::new(Table::MidSummaries).push_text(user.as_str()).finish()
}

pub fn read_mark_key(ns: &Namespace, user: &User, room: &Room) -> KeyBytes {
    TableKeyBuilder(per_user_key(Table::ReadMarks, ns, user)).push_text(room.as_str()).finish()
}

pub fn trimmed_authors_key(ns: &Namespace, room: &Room, slot: u64) -> KeyBytes {
    TableKeyBuilder(per_room_key(Table::TrimmedAuthors, ns, room)).push_number(slot).finish()
}

pub fn import_page_key(ns: &Namespace, room: &Room, at: Stamp, digest: u64) -> KeyBytes {
    TableKeyBuilder(per_room_key(Table::ImportKeys, ns, room)).push_number(at).push_number(digest).finish()
}

pub fn user_pair_key(ns: &Namespace, user: &User, other: &User) -> KeyBytes {
    TableKeyBuilder(per_user_key(Table::UserPairs, ns, user)).push_text(other.as_str()).finish()
}

/// Replaces [`user_pair_key`] once the other user is deleted, so that deleting this user still finds the conversation.
/// The control character keeps the room's name from colliding with a user name.
pub fn unpaired_user_key(ns: &Namespace, user: &User, room: &Room) -> KeyBytes {
    TableKeyBuilder(per_user_key(Table::UserPairs, ns, user)).push_text(&format!("\u{1}{room}")).finish()
}

pub fn conversation_user_key(ns: &Namespace, room: &Room, user: &User) -> KeyBytes {
    TableKeyBuilder(per_room_key(Table::ConversationUsers, ns, room)).push_text(user.as_str()).finish()
}

// Users.

pub fn user_namespaces_key_prefix(user: &User) -> KeyBytes {
    TableKeyBuilder::new(Table::UserNamespaces).push_text(user.as_str()).finish()
}

pub fn user_namespace_key(user: &User, ns: &Namespace) -> KeyBytes {
    TableKeyBuilder(user_namespaces_key_prefix(user)).push_text(ns.as_str()).finish()
}

pub fn user_event_key(ns: &Namespace, user: &User, number: u64) -> KeyBytes {
    TableKeyBuilder(per_user_key(Table::UserEvents, ns, user)).push_number(number).finish()
}

pub fn presence_row_key(ns: &Namespace, user: &User) -> KeyBytes {
    per_user_key(Table::Presence, ns, user)
}

pub fn presence_index_key(ns: &Namespace, position: Position, user: &User) -> KeyBytes {
    TableKeyBuilder(namespace_key_prefix(Table::PresenceIndex, ns))
        .push_number(position.0)
        .push_text(user.as_str())
        .finish()
}

pub fn ban_row_key(user: &User) -> KeyBytes {
    TableKeyBuilder::new(Table::Bans).push_text(user.as_str()).finish()
}

pub fn ban_expiry_key(until: Stamp, user: &User) -> KeyBytes {
    TableKeyBuilder::new(Table::BanExpiries).push_number(until).push_text(user.as_str()).finish()
}

pub(crate) fn mute_key(ns: &Namespace, room: &Room, user: &User) -> KeyBytes {
    TableKeyBuilder(per_room_key(Table::Mutes, ns, room)).push_text(user.as_str()).finish()
}

pub(crate) fn user_mute_key(ns: &Namespace, user: &User, room: &Room) -> KeyBytes {
    TableKeyBuilder(per_user_key(Table::UserMutes, ns, user)).push_text(room.as_str()).finish()
}

pub(crate) fn mute_expiry_key(until: Stamp, ns: &Namespace, room: &Room, user: &User) -> KeyBytes {
    let key = TableKeyBuilder::new(Table::MuteExpiries).push_number(until);
    key.push_text(ns.as_str()).push_text(room.as_str()).push_text(user.as_str()).finish()
}

// Socket rooms and broadcasts.

pub fn socket_row_key(sid: &Sid) -> KeyBytes {
    per_session_key(Table::Sockets, sid)
}

pub fn socket_rooms_key_prefix(sid: &Sid) -> KeyBytes {
    per_session_key(Table::SocketRooms, sid)
}

pub fn socket_room_key(sid: &Sid, room: &str) -> KeyBytes {
    TableKeyBuilder(socket_rooms_key_prefix(sid)).push_audience(Audience::SocketRoom(room)).finish()
}

pub fn audience_row_key(ns: &Namespace, audience: Audience) -> KeyBytes {
    TableKeyBuilder::new(Table::Audiences).push_text(ns.as_str()).push_audience(audience).finish()
}

pub fn broadcast_row_key(position: Position) -> KeyBytes {
    TableKeyBuilder::new(Table::Broadcasts).push_number(position.0).finish()
}

pub fn emit_targets_key(position: Position) -> KeyBytes {
    TableKeyBuilder::new(Table::EmitTargets).push_number(position.0).finish()
}

pub fn audience_index_key_prefix(ns: &Namespace, audience: Audience) -> KeyBytes {
    TableKeyBuilder::new(Table::AudienceIndex).push_text(ns.as_str()).push_audience(audience).finish()
}

pub fn audience_index_key(ns: &Namespace, audience: Audience, position: Position) -> KeyBytes {
    TableKeyBuilder(audience_index_key_prefix(ns, audience)).push_number(position.0).finish()
}
