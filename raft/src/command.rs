//! Replicated commands, with their replies and effects, as plain data.
//!
//! A [`Command`] is one requested change. A [`Batch`] holds the commands that a node proposes together, and becomes one
//! log entry. Commands carry their ids, hashes and times, because `apply` has neither a clock nor random numbers. These
//! enums are stored in the log, so new variants must go at the end. A new command also needs a [level].

pub(crate) mod availability;
mod cluster_event;
mod disk_use;
mod effect;
mod emit;
mod export_record;
mod identifiers;
mod import;
mod import_ids;
pub(crate) mod limit_schedule;
mod limits;
mod message_change;
mod mute;
mod reply;
mod room_entry;
mod socket_change;
pub(crate) mod token_times;
mod user_event;
mod user_info;
mod webhook;
mod worker;

use serde::{Deserialize, Serialize};

pub(crate) use self::availability::Availability;
pub(crate) use self::cluster_event::NODE_EVENT_TYPES;
#[doc(hidden)]
pub use self::disk_use::Fullness;
#[doc(hidden)]
pub use self::export_record::{
    EXPORT_POSITION_MAX, ExportRecord, ExportedConversation, ExportedMessage, ExportedReaction, ExportedRoom,
    RecordImport, RecordImportOutcome, RecordRefusal, RoomItem, UserItem,
};
#[doc(hidden)]
pub use self::import_ids::{ImportId, ImportIdBackfill, RoomImportWithIds, SourceId, content_digest};
pub(crate) use self::limit_schedule::{LimitKey, LimitSchedule, LimitSettings, PendingFall};
pub use self::{
    cluster_event::{CHAT_EVENT_TYPES, ClusterEvent, ClusterEventKind, cluster_event_types},
    disk_use::DeletionKind,
    effect::{AttachedSession, Effect, UnseatReason},
    emit::{Emit, EmitRecipients, EmitTargets},
    identifiers::{
        MID_CHARS_MAX, NAME_BYTES_MAX, Namespace, Position, Room, Sid, User, bytes_to_url_safe_chars, normalize_name,
    },
    import::{ImportOutcome, ImportRefusal, ImportedMessage, RoomImport},
    limits::{ExplicitLimits, Limit, Limits, NO_LIMIT},
    message_change::{EMOJI_BYTES_MAX, MessageChange, MessageEdit, Reaction, ReactionFilter, Reactions, ReadMark},
    reply::{Refusal, Reply},
    room_entry::{DirectMessage, EntryHead, MessageContent, RoomEntry, RoomEntryBody},
    socket_change::{Broadcast, SocketChange},
    user_event::{MemberRoom, UserChange, UserEvent},
    user_info::UserInfo,
    webhook::{EventId, WebhookSubscription},
    worker::{WorkerCommand, WorkerId, WorkerOperation, WorkerSession},
};
#[doc(hidden)]
pub use self::{mute::Mute, token_times::TokenTimes};
use crate::level::{self, Level, Levels};
pub use crate::raft::NodeId;

#[doc(hidden)]
pub use crate::aliases::command::*;

/// Numbers the lives of a node. It increases at every start, and when a running node plays a `Down` about itself.
pub type Incarnation = u64;

/// How often a session has been attached: 1 when it is opened, plus one for each resume.
pub type Generation = u64;

/// Milliseconds since the Unix epoch: a time of day, or a time on the state's clock, which ignores wall clock jumps.
pub type Stamp = u64;

/// SHA-256 of a session's secret `pid`. The secret itself is never stored.
pub type PidHash = [u8; 32];

/// A fencing token for one generation of a session: a command with it does nothing once the session is resumed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionEpoch {
    pub sid: Sid,
    pub generation: Generation,
}

/// A user who is still online although, as the leader saw it, none of its sessions had a transport. A command that
/// carries this does nothing if one of those sessions has been attached (opened or resumed) since.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AwayUser {
    pub ns: Namespace,
    pub user: User,
    /// Position at which one of the user's sessions was last attached.
    pub attached: Position,
}

/// What a node announces about itself when it starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    pub name: String,
    /// An address, as are `admin` and `peer`.
    pub client: String,
    pub admin: String,
    pub peer: String,
    pub version: String,
    pub levels: Levels,
}

/// One requested change. Its [`Batch`] names the proposing node. `by` is the session that asks, and a `mid` is the
/// client's idempotency key for a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Registers a new incarnation of the proposing node, as its first command. The incarnation becomes the live one,
    /// and all sessions of the previous one are lost.
    Started(NodeInfo),
    /// Declares an incarnation dead, because the leader has received nothing from it for `node.timeout`.
    Down {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// Opens a session, at a client's first CONNECT. A guest's memberships end with its session.
    Open {
        sid: Sid,
        ns: Namespace,
        user: User,
        guest: bool,
        pid: PidHash,
    },
    /// Resumes a session on the proposing node, because its client has reconnected. `read` is the epoch that the
    /// proposer read from its state, and `user` is the user that the client has authenticated as.
    Resume {
        read: SessionEpoch,
        ns: Namespace,
        user: User,
        pid: PidHash,
    },
    /// Records that these sessions have lost their transport. They expire unless they are resumed.
    Lost(Vec<SessionEpoch>),
    /// Ends a session, because its client called `disconnect()` or nobody claimed the new session.
    Close(SessionEpoch),
    /// Ends lost sessions that, according to the leader, have outlived `session.ttl`.
    Expire(Vec<SessionEpoch>),
    /// Makes the session's user a member of the room.
    Join {
        by: SessionEpoch,
        room: Room,
    },
    /// Ends the membership of the session's user in the room.
    Leave {
        by: SessionEpoch,
        room: Room,
    },
    /// Subscribes only this session to the room, until the session ends. Since level 3, this also undoes an `Exit` from
    /// a room that the user is a member of.
    Enter {
        by: SessionEpoch,
        room: Room,
    },
    /// Unsubscribes only this session from the room. Since level 3, this also works if its user is a member: the room
    /// is silenced for the session, and the user stays a member.
    Exit {
        by: SessionEpoch,
        room: Room,
    },
    /// Sends a message to a room. `text` is the JSON text as the client sent it.
    Publish {
        by: SessionEpoch,
        room: Room,
        text: String,
        mid: Option<String>,
    },
    /// Replaces the limits that `apply` enforces.
    SetLimits(Limits),
    /// Acquires the drain token, which lets only one node drain at a time. `force` takes it from another node.
    TakeDrain {
        force: bool,
    },
    /// Releases `node`'s drain token, whichever incarnation took it. Level 2 replaced this with [`Command::Undrain`].
    EndDrain {
        node: NodeId,
    },
    /// Removes a node permanently, even if it never started: its id is never used again. The leader also removes it
    /// from Raft's configuration.
    Removed {
        node: NodeId,
    },
    /// Marks users as offline that, according to the leader, have had no transport for `presence.grace`.
    Offline(Vec<AwayUser>),
    /// Raises the cluster's level, because the leader found that every member supports it.
    SetLevel(Level),
    /// Stores the number of voters that the cluster was formed with. The leader promotes learners up to this number.
    SetExpected {
        voters: u64,
    },
    /// Trims these rooms, because the leader found entries older than `history.ttl` or, since level 10, too many.
    Sweep(Vec<(Namespace, Room)>),
    /// Deletes the `mid`s of these users that have left the deduplication window. The leader proposes it.
    ForgetMids(Vec<User>),
    /// Releases the drain token of `node`, with fencing: only if this incarnation or an earlier one acquired it.
    Undrain {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// Like [`Command::Publish`], for a message with extra fields besides its text.
    PublishObject {
        by: SessionEpoch,
        room: Room,
        text: String,
        /// JSON members without the braces around them, such as `"replyTo":"42","type":"note"`.
        fields: String,
        mid: Option<String>,
    },
    /// Stores the server's note on a session: opaque bytes that replace any earlier note and end with the session.
    Note {
        by: SessionEpoch,
        note: Vec<u8>,
    },
    /// Ends all sessions of a user, as an operator. None of them can be resumed.
    Disconnect {
        user: User,
    },
    /// Bans a user: ends its sessions like [`Command::Disconnect`], and refuses new ones until the ban ends. A new ban
    /// replaces the previous one.
    Ban {
        user: User,
        /// Duration of the ban. `None`: until [`Command::Unban`].
        for_ms: Option<u64>,
        /// Text that is shown to the user.
        reason: String,
    },
    Unban {
        user: User,
    },
    /// Makes a user a member of a room, as an operator, regardless of the rights of the user's sessions.
    Grant {
        ns: Namespace,
        user: User,
        room: Room,
    },
    /// Removes a user and all of its sessions from a room, as an operator.
    Revoke {
        ns: Namespace,
        user: User,
        room: Room,
    },
    /// Sends a message without a session: from [`User::SERVER`], or on behalf of a user, who need not be a member.
    Post {
        ns: Namespace,
        room: Room,
        user: User,
        text: String,
        /// As in [`Command::PublishObject`]; empty if there are none.
        fields: String,
        mid: Option<String>,
    },
    /// Deletes messages of a room, or the joins and leaves of a deleted user, as an operator.
    DeleteEntries {
        ns: Namespace,
        room: Room,
        entries: Vec<Position>,
    },
    /// Deletes a room and its contents, as an operator. A large room takes several commands ([`Reply::Unfinished`]).
    DeleteRoom {
        ns: Namespace,
        room: Room,
    },
    /// Deletes a user's sessions, memberships and `mid`s, as an operator. The user's entries in rooms are left to
    /// [`Command::DeleteEntries`].
    DeleteUser {
        user: User,
    },
    /// Marks a session so that its end leaves an *end record*, which is kept until a node has run the end handlers.
    AwaitEnd(SessionEpoch),
    /// Claims the end records of these sessions for the proposing node to handle.
    TakeEnds(Vec<Sid>),
    /// Deletes the end records of these sessions, because they have been handled.
    ForgetEnds(Vec<Sid>),
    /// Moves a session to its node's successor process, which has inherited the open connection in an upgrade in place.
    /// The client has lost nothing.
    Keep(SessionEpoch),
    /// Sets the time of day to `ms` milliseconds ahead of the state's clock, because the leader believes that the wall
    /// clocks have jumped. It does nothing unless the previous shift is still the one made at `seen`.
    Shift {
        seen: Stamp,
        ms: i64,
    },
    /// Stores a change that an application handler has made to the rooms or the data of this session's socket.
    ChangeSocket {
        by: SessionEpoch,
        change: SocketChange,
    },
    /// Emits an application handler's event, and stores it for `keep_ms`.
    Broadcast {
        ns: Namespace,
        broadcast: Box<Broadcast>,
        keep_ms: u64,
    },
    /// Replaces the text and fields of a message, as its author.
    Edit {
        by: SessionEpoch,
        room: Room,
        message: Position,
        text: String,
        fields: String,
    },
    /// Deletes a message, as its author.
    Delete {
        by: SessionEpoch,
        room: Room,
        message: Position,
    },
    /// Adds or removes a reaction of the session's user to a message.
    React {
        by: SessionEpoch,
        room: Room,
        message: Position,
        emoji: String,
        remove: bool,
    },
    /// Deletes all of a user's reactions to these messages, as an operator.
    DeleteReactions {
        ns: Namespace,
        room: Room,
        messages: Vec<Position>,
        user: User,
    },
    /// Sets the read marks that a node has batched. They need no fencing, because a late mark does no harm.
    Read(Vec<ReadMark>),
    /// Sends a direct message to another user.
    Direct {
        by: SessionEpoch,
        message: Box<DirectMessage>,
    },
    /// Blocks direct messages between the session's user and `user`, or unblocks them if `remove` is set.
    Block {
        by: SessionEpoch,
        user: User,
        remove: bool,
    },
    /// Sets the profile of the session's user: the JSON that other users see. `None` deletes the profile.
    Describe {
        by: SessionEpoch,
        info: Option<String>,
    },
    /// Like [`Command::Join`], for a session whose rights do not cover the room. The user must have a
    /// [`Command::Grant`] (even for a room that this session has left), be a party to the direct conversation or, since
    /// level 15, be a member.
    Rejoin {
        by: SessionEpoch,
        room: Room,
    },
    /// Reports that these sessions are about to lose their transport, because the node that proxies them is draining.
    /// It changes only the [deploy record](crate::state::Deploy).
    ProxyDrained(Vec<SessionEpoch>),
    /// Reports that this user has connected without resuming a session. If one of its sessions moved in the last
    /// deploy, that session counts as recovered. This changes only the [deploy record](crate::state::Deploy).
    Returned {
        ns: Namespace,
        user: User,
    },
    /// Ends the last deploy, so that the next drain begins another [deploy record](crate::state::Deploy).
    EndDeploy,
    /// Undoes [`Command::Enter`]. Unlike [`Command::Exit`], it never silences a room that the user is a member of.
    UndoEnter {
        by: SessionEpoch,
        room: Room,
    },
    /// Announces the deletion of a message that was already trimmed from the history, as an operator.
    DeleteTrimmed {
        ns: Namespace,
        room: Room,
        message: Position,
    },
    /// Removes the reactions to a message that match `filter`, as an operator.
    RemoveReactions {
        ns: Namespace,
        room: Room,
        message: Position,
        filter: Box<ReactionFilter>,
    },
    /// Gives the session's user an empty profile, unless it has one.
    EnsureProfile(SessionEpoch),
    /// Like [`Command::Started`], when no other node runs. Skips ahead to `position`, so that no position is used twice
    /// if all disks were rolled back.
    ColdStarted {
        info: Box<NodeInfo>,
        position: Position,
    },
    /// Makes every node purge deleted data from its files.
    Compact,
    /// Does nothing. A leader with a full disk substitutes it for each command that it refuses.
    DiskFull,
    /// Stores the limits that the proposing incarnation is configured with.
    DeclareLimits(ExplicitLimits),
    /// Like [`Command::SetLimits`], but fenced: it applies only if the cluster's limits are still `seen`.
    ChangeLimits {
        seen: Box<Limits>,
        limits: Box<Limits>,
    },
    /// Appends messages from another system to rooms, as an operator. It is idempotent, and notifies nobody.
    Import(Vec<RoomImport>),
    /// Does nothing. Each batch advances the backfill of a new table, so the leader proposes this to keep it going.
    Noop,
    /// Stores the subscription of the proposing node's webhook. `None` if it no longer has one.
    DeclareWebhook(Option<WebhookSubscription>),
    /// Deletes the events up to this one from the outbox, because the webhook has received them.
    AckWebhook(EventId),
    /// Sends a client's message whose content the application has changed. `original` holds the
    /// [hashes](crate::state::State::mid_hashes) of what the client sent, so that a retry is still recognised.
    Rewritten {
        message: Box<Command>,
        original: Vec<u64>,
    },
    /// Sends a message to the conversation of `user` and the recipient, as an operator, from that user or the server.
    PostDirect {
        ns: Namespace,
        user: User,
        as_server: bool,
        message: Box<DirectMessage>,
    },
    /// Replaces the JSON that a room stores for its members, as an operator. `None` deletes it.
    SetRoomData {
        ns: Namespace,
        room: Room,
        data: Option<String>,
    },
    /// Applies the next operation of a worker.
    Worker(Box<WorkerCommand>),
    /// Drops this event from the outbox if it is the oldest, as an operator. The webhook receives a gap instead.
    SkipWebhookEvent(EventId),
    /// Replaces the text and fields of any message, as an operator.
    PostEdit {
        ns: Namespace,
        room: Room,
        edit: Box<MessageEdit>,
    },
    /// Like [`Command::Import`], for messages that may have an id in their source system.
    ImportWithIds(Vec<RoomImportWithIds>),
    /// Records the ids of messages that [`Command::Import`] has added. It is idempotent.
    BackfillImportIds(Box<ImportIdBackfill>),
    /// Adds records from an export, as an operator. It is idempotent.
    ImportRecords(Box<RecordImport>),
    /// Stores the proposing node's configured grace period, in milliseconds. `None` if it no longer has one.
    DeclareGrace(Option<u64>),
    /// Replaces the limits, their grace period and any pending decrease, but only if the schedule is still `seen`.
    ScheduleLimits {
        seen: Box<LimitSchedule>,
        next: Box<LimitSchedule>,
    },
    /// Stores whether the proposing incarnation can take or keep a vote.
    DeclareAvailability(Availability),
    /// Deletes the declarations of a node that has left Raft's configuration, but only if this was its last
    /// incarnation. Unlike [`Command::Removed`], this lets the node join again.
    Forget {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// Makes a user read-only in a room, as an operator, whether or not it is a member. This replaces an earlier
    /// timed mute.
    Mute {
        ns: Namespace,
        room: Room,
        user: User,
        /// Duration of the mute. `None`: until [`Command::Unmute`].
        for_ms: Option<u64>,
    },
    Unmute {
        ns: Namespace,
        room: Room,
        user: User,
    },
    /// Ends the mutes whose time is up. The leader proposes it.
    ExpireMutes,
    /// Sets the JSON that others see of each user, as an operator. It overrides that of the user's sessions, until
    /// `None` deletes it.
    SetProfiles {
        ns: Namespace,
        profiles: Vec<(User, Option<String>)>,
    },
    /// Like [`Command::Describe`], but does nothing if the stored profile came from a newer token.
    DescribeFromToken {
        by: SessionEpoch,
        info: String,
        token: TokenTimes,
        is_recovery: bool,
    },
    /// Sets whether those who join a room from now on can read its earlier messages, as an operator.
    HideHistory {
        ns: Namespace,
        room: Room,
        is_hidden: bool,
    },
    /// Like [`Command::SetRoomData`], but fenced: it applies only if the room's data is still `seen`.
    ChangeRoomData {
        ns: Namespace,
        room: Room,
        seen: Option<String>,
        data: Option<String>,
    },
    /// Sends an event to the chat's sessions, and stores it for `keep_ms`, like a [`Command::Broadcast`].
    Emit {
        ns: Namespace,
        emit: Box<Emit>,
        keep_ms: u64,
    },
}

/// Priority of a command in its node's queue. Commands keep their order only within a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandLane {
    /// Commands that open, describe or end sessions, run the cluster, or carry an operator's moderation. They go first,
    /// so that a returning client or a ban does not wait behind a flood of messages.
    Priority,
    /// Messages, and every other command that must not overtake an earlier event from the same client.
    Normal,
}

/// Approximate size of a command in a batch, without its payload.
pub(crate) const COMMAND_BASE_BYTES: usize = 96;
const AWAY_USER_BASE_BYTES: usize = 16;
const EPOCH_BYTES: usize = 32;
const SID_BYTES: usize = 24;
const POSITION_BYTES: usize = 8;

struct CommandProperties {
    level: Level,
    lane: CommandLane,
    /// Size of the parts that can be large, such as texts and lists.
    payload_bytes: usize,
}

impl Command {
    /// Lowest cluster level that allows this command.
    pub fn level(&self) -> Level {
        self.properties().level
    }

    pub fn lane(&self) -> CommandLane {
        self.properties().lane
    }

    /// Approximate size of this command in a batch, in bytes.
    pub fn size(&self) -> usize {
        COMMAND_BASE_BYTES + self.payload_bytes()
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.properties().payload_bytes
    }

    /// The properties of every command. There is no wildcard arm, so a new command does not compile until it is listed.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    fn properties(&self) -> CommandProperties {
        use level::*;
        let priority = |level, payload_bytes| CommandProperties { level, lane: CommandLane::Priority, payload_bytes };
        let normal = |level, payload_bytes| CommandProperties { level, lane: CommandLane::Normal, payload_bytes };
        let json_bytes = |json: &Option<String>| json.as_ref().map_or(0, String::len);
        match self {
            // The cluster.
            Self::Started(_) | Self::Down { .. } | Self::Removed { .. } => priority(BASE, 0),
            Self::ColdStarted { .. } => priority(COLD_STARTS, 0),
            Self::SetLimits(_) | Self::SetLevel(_) | Self::SetExpected { .. } => priority(BASE, 0),
            Self::DeclareLimits(_) | Self::ChangeLimits { .. } => priority(DECLARED_LIMITS, 0),
            Self::DeclareGrace(_) | Self::ScheduleLimits { .. } => priority(HISTORY_GRACE, 0),
            Self::DeclareAvailability(_) | Self::Forget { .. } => priority(VOTE_TRANSFER, 0),
            Self::TakeDrain { .. } | Self::EndDrain { .. } => priority(BASE, 0),
            Self::Undrain { .. } => priority(FENCED_UNDRAIN, 0),
            Self::Compact => priority(COMPACTION, 0),
            Self::Noop => normal(USER_INDEX, 0),
            Self::DiskFull => normal(FULL_DISK_REFUSALS, 0),
            Self::Shift { .. } => priority(CLOCK_SHIFTS, 0),
            Self::Sweep(rooms) => {
                priority(BASE, sum_item_bytes(rooms, |(ns, room)| ns.as_str().len() + room.as_str().len()))
            }
            Self::ForgetMids(users) => priority(MID_EXPIRY, sum_item_bytes(users, |user| user.as_str().len())),
            Self::Offline(users) => {
                let bytes = |away: &AwayUser| AWAY_USER_BASE_BYTES + away.ns.as_str().len() + away.user.as_str().len();
                priority(BASE, sum_item_bytes(users, bytes))
            }

            // Sessions. `Close` uses the normal lane, so that a client's `disconnect()` stays behind its messages.
            Self::Open { .. } | Self::Resume { .. } => priority(BASE, 0),
            Self::Keep(_) => priority(KEPT_SESSIONS, 0),
            Self::Note { note, .. } => priority(SESSION_NOTES, note.len()),
            Self::Describe { info, .. } => priority(PROFILES, json_bytes(info)),
            Self::DescribeFromToken { info, .. } => priority(OPERATOR_PROFILES, info.len()),
            Self::EnsureProfile(_) => priority(KEPT_PROFILES, 0),
            Self::Lost(sessions) | Self::Expire(sessions) => priority(BASE, sessions.len() * EPOCH_BYTES),
            Self::ProxyDrained(sessions) => priority(DEPLOY_MARKS, sessions.len() * EPOCH_BYTES),
            Self::Returned { .. } | Self::EndDeploy => priority(DEPLOY_MARKS, 0),
            Self::Close(_) => normal(BASE, 0),
            Self::AwaitEnd(_) => priority(SESSION_ENDS, 0),
            Self::TakeEnds(sids) | Self::ForgetEnds(sids) => priority(SESSION_ENDS, sids.len() * SID_BYTES),

            // Client events.
            Self::Join { .. } | Self::Leave { .. } | Self::Enter { .. } | Self::Exit { .. } => normal(BASE, 0),
            Self::UndoEnter { .. } => normal(ACCESS_RULE, 0),
            Self::Rejoin { .. } => normal(REJOIN, 0),
            Self::Publish { text, .. } => normal(BASE, text.len()),
            Self::PublishObject { text, fields, .. } => normal(MESSAGE_FIELDS, text.len() + fields.len()),
            Self::Direct { message, .. } => normal(DIRECT_MESSAGES, message.text.len() + message.fields.len()),
            Self::Block { .. } => normal(DIRECT_MESSAGES, 0),
            Self::Edit { text, fields, .. } => normal(EDITS, text.len() + fields.len()),
            Self::Delete { .. } => normal(DELETIONS, 0),
            Self::React { .. } => normal(REACTIONS, 0),
            Self::Read(marks) => normal(READ_MARKS, sum_item_bytes(marks, ReadMark::bytes)),

            // Application handlers.
            Self::ChangeSocket { change, .. } => normal(SOCKET_STATE, change.bytes()),
            Self::Broadcast { broadcast, .. } => normal(STORED_BROADCASTS, broadcast.bytes()),
            Self::Emit { emit, .. } => normal(STORED_EMITS, emit.bytes()),
            Self::Worker(command) => normal(command.operation.level(), command.operation.bytes()),

            // The application's backend.
            Self::DeclareWebhook(_) | Self::AckWebhook(_) => priority(WEBHOOKS, 0),
            Self::SkipWebhookEvent(_) => priority(WEBHOOK_SKIPS, 0),
            Self::Rewritten { message, .. } => normal(REWRITTEN_MESSAGES, message.payload_bytes()),
            Self::PostDirect { message, .. } => normal(POSTED_DIRECT, message.text.len() + message.fields.len()),
            Self::SetRoomData { data, .. } => normal(ROOM_DATA, json_bytes(data)),
            Self::ChangeRoomData { seen, data, .. } => {
                normal(CONDITIONAL_ROOM_DATA, json_bytes(seen) + json_bytes(data))
            }
            Self::SetProfiles { profiles, .. } => normal(
                OPERATOR_PROFILES,
                sum_item_bytes(profiles, |(user, info)| user.as_str().len() + json_bytes(info)),
            ),

            // Operators.
            Self::Post { text, fields, .. } => normal(POSTED_MESSAGES, text.len() + fields.len()),
            Self::PostEdit { edit, .. } => normal(POSTED_EDITS, edit.text.len() + edit.fields.len()),
            Self::Import(rooms) => normal(IMPORTS, sum_item_bytes(rooms, RoomImport::bytes)),
            Self::ImportWithIds(rooms) => normal(IMPORT_IDS, sum_item_bytes(rooms, |room| room.import.bytes())),
            Self::BackfillImportIds(backfill) => normal(IMPORT_IDS, size_of_val(backfill.ids.as_slice())),
            Self::ImportRecords(import) => normal(import.level(), import.bytes()),
            Self::Disconnect { .. } | Self::Unban { .. } => priority(BANS, 0),
            Self::Ban { reason, .. } => priority(BANS, reason.len()),
            Self::Mute { .. } | Self::Unmute { .. } | Self::ExpireMutes => priority(MUTES, 0),
            Self::HideHistory { .. } => priority(HIDDEN_HISTORY, 0),
            Self::Grant { .. } | Self::Revoke { .. } => priority(GRANTS, 0),
            Self::DeleteRoom { .. } | Self::DeleteUser { .. } => priority(OPERATOR_DELETIONS, 0),
            Self::DeleteEntries { entries, .. } => priority(OPERATOR_DELETIONS, entries.len() * POSITION_BYTES),
            Self::DeleteTrimmed { .. } => priority(TRIMMED_DELETIONS, 0),
            Self::RemoveReactions { .. } => priority(REACTION_REMOVAL, 0),
            Self::DeleteReactions { messages, .. } => priority(REACTIONS, messages.len() * POSITION_BYTES),
        }
    }
}

fn sum_item_bytes<T>(items: &[T], bytes: impl Fn(&T) -> usize) -> usize {
    items.iter().map(bytes).sum()
}

/// Commands that one node proposes at once. `sequence` counts an incarnation's batches, from 1 for its `Started`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub sequence: u64,
    /// When the leader appended the batch; zero until then.
    pub stamp: Stamp,
    pub commands: Vec<Command>,
}
