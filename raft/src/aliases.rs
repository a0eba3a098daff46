//! Keeps the released names of items that have since been renamed or moved, so that code using them still compiles.
//!
//! Each module here is re-exported, hidden, by the module it is named after: `disk_wal` by `disk::wal`, and `root` by
//! the crate root. moim itself uses the current names.

use crate::{
    Error, Liveness, MembershipChange, NodeId, Observer, Result, Store, StoreGauges, Ticket,
    backup::{OldClusterPeer, SurvivingNode},
    cluster::formation::{ForeignClusterStatus, Formation, OwnClusterFacts},
    command::{
        AwayUser, Batch, Command, Incarnation, Namespace, Position, Room, RoomEntry, RoomEntryBody, SessionEpoch, Sid,
        Stamp, User,
    },
    disk::{
        checkpoint::{AppliedPoint, CheckpointReader, Checkpoints, LoadedCheckpoint, SledTimeouts},
        folder_marker::FolderMarker,
        identity::{ClusterBinding, Identity},
        kv::{ChangedValue, Kv, KvChecksum, Overlay},
        log::Log,
        snapshot::{KeyValueSink, Snapshots},
        wal::{Wal, WalQueuePermit, record::WalRecord},
    },
    level::Level,
    net::{
        CallHandler, CallRequest, CallResponse, ClusterView, FromLeader, LocalNode, OutgoingSnapshots, Peers,
        RemoteNode, replication::outgoing_snapshots::RunningTransfer, rpc::link::Link,
    },
    propose::{OwnBatchProgress, Proposals},
    state::{
        AppliedCommand, Ban, BatchOutcome, Conversation, Deploy, DrainToken, EndedSession, MembershipSpans, NameSet,
        RoomChangesPage, RoomName, Session, State, UserEntryScanCursor,
    },
    user_file::Der,
};
use bytes::Bytes;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

pub mod root {
    pub use crate::{
        cluster::{clock, divergence, form, limits},
        disk::{checkpoint, identity, kv, log, marker, snapshot, space, wal},
    };

    pub mod base {
        pub use crate::disk::checkpoint::{Checkpoints as Base, *};
    }
    pub use crate::{
        Liveness as Signs, MembershipChange as Change, StoreConfig as Config, StoreGauges as Measures,
        StoreStatus as Status,
    };
}

pub mod backup {
    pub use crate::backup::{
        BackupCounts as Counts, BackupHeader as About, OldClusterPeer as Other, RecoveredCluster as Recovered,
        RestoredBackup as Restored, SurvivingNode as Survivor,
    };
}

pub mod cluster {
    pub mod form {
        pub use crate::cluster::formation::{
            ForeignClusterStatus as Elsewhere, Formation, FormationOutcome as Formed, OwnClusterFacts as OwnCluster,
        };
    }
}

pub mod cluster_clock {
    pub use crate::cluster::clock::CLOCK_SKEW_MAX_MS as OFF_MAX_MS;
}

pub mod cluster_divergence {
    pub use crate::cluster::divergence::DIVERGENCE_ADVICE as KEEP;
}

pub mod cluster_limits {
    pub use crate::cluster::limits::{
        CAUGHT_UP_LAG_MAX as LAG_MAX, CLOCK_CHECK_INTERVAL as CLOCKS_EVERY, DEAD_NODE_TIMEOUT as DEAD_AFTER,
        ELECTION_TIMEOUT as ELECTION, FAILOVER_CANDIDATE_DELAY as CANDIDATES_APART,
        FOLLOWER_LOG_HOLD_TIMEOUT as HELD_WITHIN, HEARTBEAT_INTERVAL as HEARTBEAT, HEARTBEAT_PAUSE_DURATION as TURN,
        HEARTBEAT_PAUSE_THRESHOLD as QUIET_AFTER, LEARNER_PROMOTION_DELAY as NEAR_FOR,
        LOST_CLUSTER_TIMEOUT as LOST_AFTER, NO_QUORUM_TIMEOUT as REFUSE_AFTER, NODE_UP_TIMEOUT as UP_WITHIN,
        READY_WITHOUT_LEADER_TIMEOUT as READY_WITHIN, WRONG_CLOCK_CAMPAIGN_DELAY as LEADERLESS,
    };
}

pub mod codec {
    pub use crate::codec::{
        ENVELOPE_BODY_BYTES_MAX as BODY_BYTES_MAX, ENVELOPE_FORMAT_VERSION as FORMAT,
        ENVELOPE_HEADER_BYTES as HEADER_BYTES, EnvelopeKind as Kind, append_bincode_body as body_behind,
        decode_leading_fields as from_start, encode_with_envelope as encode,
    };
}

pub mod command {
    pub use crate::command::{
        AttachedSession as Attached, AwayUser as Away, MessageContent as Said, ReadMark as Mark, RoomEntryBody as What,
        SessionEpoch as Holder, UnseatReason as Unseated, bytes_to_url_safe_chars as url_safe, normalize_name as usual,
    };
}

pub mod disk {
    pub mod marker {
        pub use crate::disk::folder_marker::{FolderMarker as Marker, path};
    }
}

pub mod disk_checkpoint {
    pub use crate::disk::checkpoint::{
        AppliedPoint as Point, CheckpointReader as Reader, LoadedCheckpoint as Found, SledBytes as Stored,
        SledTimeouts as SledPatience,
    };
}

pub mod disk_identity {
    pub use crate::disk::identity::{
        ClusterBinding as Belongs, FoundingMembers as Members, IDENTITY_FILE as FILE, ProcessToken as Process,
    };
}

pub mod disk_kv {
    pub use crate::disk::kv::{KvBytes as Slice, KvChecksum as Sum};
}

pub mod disk_log {
    pub use crate::disk::log::WalOptions as Options;
}

pub mod disk_snapshot {
    pub use crate::disk::snapshot::{KeyValueSink as Sink, verify_snapshot as check};
}

pub mod disk_space {
    pub use crate::disk::space::DiskThresholds as Bounds;
}

pub mod disk_wal {
    pub use crate::disk::{
        log::WalOptions as Options,
        wal::{
            WAL_QUEUE_BYTES_MAX as QUEUE_BYTES_MAX, WalJobCallback as OnDone, WalQueuePermit as QueueRoom,
            WalRecordExtent as Extent, folder_has_wal as is_there, read_wal_records as read,
        },
    };
}

pub mod disk_wal_record {
    pub use crate::disk::wal::record::{
        RECORD_KIND_GROUP_START as GROUP, SaltedRecordOffset as Spot, WalPosition as LogPlace, WalRecord as Record,
        contains_wal_group_start as holds_group,
    };
}

#[cfg(debug_assertions)]
pub mod fail {
    pub use crate::fail::FAILPOINTS as POINTS;
}

pub mod level {
    pub const FIRST: crate::level::Level = 1;
    pub const SECOND: crate::level::Level = 2;
    pub const THIRD: crate::level::Level = 3;
    pub const FOURTH: crate::level::Level = 4;
    pub const FIFTH: crate::level::Level = 5;
    pub const SIXTH: crate::level::Level = 6;
}

pub mod machine {
    pub use crate::machine::{PendingSnapshot as Builder, StateMachine as Machine};
}

pub mod net {
    pub use crate::{
        Liveness as Signs, MembershipChange as Change,
        net::{
            BatchForwardResult as Forwarded, CallHandler as Ask, FromLeader as Leadership, LeaderContact as Heard,
            LocalNode as Local, OutgoingSnapshots as Transfers, PeerApp as App, PeerClientFactory as Network,
            PeerStream as Stream, ProbeResponse as Probed, RemoteNode as Remote, StreamCopyEndReason as Pumped,
            TUNNEL_RESUME_TIMEOUT as RESUMED_WITHIN,
        },
    };
    pub mod bus {
        pub use crate::net::rpc::bus::{BROADCAST_BYTES_MAX, VOLATILE_BYTES_MAX};
    }
    pub mod certificates {
        pub use crate::Certificates;
    }
    pub mod consensus {
        pub use crate::net::{
            Consensus, LeaderContact as Heard, RaftConsensus, replication::raft_rpc_handler::SnapshotCheck,
        };
    }
    pub mod frame {
        pub use crate::net::protocol::frame::{
            FRAME_BYTES_MAX, Frame, FrameBody, ONE_WAY_FRAME_ID as NOT_AWAITED, encode, read_peer_frame as read,
        };
    }
    pub mod handshake {
        pub use crate::net::{
            Lane, RemoteNode as Remote,
            connect::{accept::accept, handshake::HANDSHAKE_TIMEOUT},
            protocol::preamble::PEER_PROTOCOL_VERSIONS as VERSIONS,
        };
    }
    pub mod link {
        pub use crate::net::rpc::link::{
            Link, QUEUE_BYTES_MAX, QUEUE_FRAMES_MAX, REQUESTS_IN_FLIGHT_MAX as IN_FLIGHT_MAX,
        };
    }
    pub mod message {
        pub use crate::net::{
            BatchForwardResult as Forwarded, CallHandler as Ask, CallRequest, CallResponse, FromLeader,
            ProbeResponse as Probed,
        };
    }
    pub mod network {
        pub use crate::net::{PeerClientFactory as Network, replication::raft_client::PeerClient};
    }
    pub mod peers {
        pub use crate::net::Peers;
    }
    pub mod reach {
        pub use crate::net::dial;
    }
    pub mod secret {
        pub use crate::{
            Secret, net::transport::secret::SECRET_LENGTH_MIN as LENGTH_MIN, user_file::redacted_path as shown,
        };
    }
    pub mod serve {
        pub use crate::net::{PeerApp as App, serve};
    }
    pub mod snapshot {
        pub use crate::net::SnapshotFile;
    }
    pub mod transfers {
        pub use crate::net::{
            OutgoingSnapshots as Transfers,
            replication::outgoing_snapshots::{RunningTransfer, SNAPSHOT_BYTES_PER_SECOND as BYTES_PER_SECOND},
        };
    }
}

pub mod net_local {
    pub use crate::net::LocalNode as Local;
}

pub mod propose {
    pub use crate::propose::OwnBatchProgress as Landed;
}

pub mod raft {
    pub use crate::raft::{EmptyApplyResponse as Done, EncodedBatch as Payload, LogEntry as Entry};
}

pub mod state {
    pub use crate::state::{
        AppliedCommand as Applied, BatchOutcome as Outcome, BatchSkipReason as Skipped, DrainToken as Drain,
        DrainedNode as Drained, EmojiTally as Emoji, EndedSession as End, MemberEventCounts as MemberEvents,
        MembershipSpan as Span, MembershipSpans as Spans, MidRecord as Mid, MidSummary as MidsOf,
        RoomChangesPage as Since, SilencedRange as Silence, StoredBroadcast as KeptBroadcast,
        StoredReadMark as KeptMark, UserEntryScanCursor as EntryPlace,
    };
    pub mod list {
        pub use crate::state::listing::{ListPage as ListPart, SessionCounts, page_of_names as part};
    }
    pub mod shifts {
        pub use crate::state::{Shifts, clock_shifts::Shift};
    }
}

pub mod state_replay {
    pub use crate::state::replay::ReplayRefusalReason as Incomplete;
}

pub mod store {
    pub use crate::{StoreConfig as Config, StoreGauges as Measures, StoreStatus as Status, net::CallHandler as Ask};
}

pub mod user_file {

    pub async fn read_again(file: std::path::PathBuf) -> Result<Vec<u8>, String> {
        tokio::task::spawn_blocking(move || crate::user_file::read(&file)).await.map_err(|error| error.to_string())?
    }
    pub use crate::user_file::{BYTE_ORDER_MARK as MARK, extract_bare_secret as value, redacted_path as shown};
}

#[rustfmt::skip]
impl MembershipChange {
    #[doc(hidden)] pub fn takes_out(&self, node: NodeId) -> bool { self.removes(node) }
}

#[rustfmt::skip]
impl Store {
    #[doc(hidden)] pub fn ask(&self, node: NodeId, payload: Bytes, within: Duration) -> BoxFuture<'_, Result<Bytes>> { self.request_node(node, payload, within) }
    #[doc(hidden)] pub async fn call(&self, command: Command) -> Result<AppliedCommand> { self.propose_and_wait(command).await }
    #[doc(hidden)] pub fn change<'a>(&'a self, change: &'a MembershipChange) -> BoxFuture<'a, Result<()>> { self.change_members(change) }
    #[doc(hidden)] pub fn fatal(&self) -> BoxFuture<'_, Error> { self.wait_for_fatal_error() }
    #[doc(hidden)] pub fn hand_over(&self) -> BoxFuture<'_, ()> { self.transfer_leadership() }
    #[doc(hidden)] pub fn hand_over_to(&self, to: NodeId) -> BoxFuture<'_, ()> { self.transfer_leadership_to(to) }
    #[doc(hidden)] pub fn is_replaced(&self, node: NodeId) -> bool { self.is_upgrading(node) }
    #[doc(hidden)] pub fn may_lead(&self, node: NodeId) -> Result<()> { self.check_may_lead(node) }
    #[doc(hidden)] pub fn measures(&self) -> StoreGauges { self.gauges() }
    #[doc(hidden)] pub fn on_ask(&self, handler: CallHandler) { self.set_request_handler(handler) }
    #[doc(hidden)] pub fn on_observation(&self, observer: Observer) { self.set_observer(observer) }
    #[doc(hidden)] pub fn proposes_level(&self) -> Level { self.proposal_level() }
    #[doc(hidden)] pub fn signs(&self, of: NodeId) -> Liveness { self.peer_liveness(of) }
    #[doc(hidden)] pub fn undrain(&self, incarnation: Incarnation) -> Command { self.end_drain_command(incarnation) }
}

#[rustfmt::skip]
impl Ticket {
    #[doc(hidden)] pub fn answer(self, result: Result<&AppliedCommand, Error>) { self.resolve(result) }
    #[doc(hidden)] pub fn nobody() -> Self { Self::fire_and_forget() }
}

#[rustfmt::skip]
impl SurvivingNode {
    #[doc(hidden)] pub fn answering(&self) -> LocalBoxFuture<'_, Vec<OldClusterPeer>> { self.reachable_nodes() }
}

#[rustfmt::skip]
impl Formation {
    #[doc(hidden)] pub async fn answer(&self, from: &RemoteNode, request: &CallRequest) -> Option<CallResponse> { self.handle_peer_request(from, request).await }
    #[doc(hidden)] pub fn elsewhere(&self) -> watch::Receiver<ForeignClusterStatus> { self.foreign_cluster_status() }
    #[doc(hidden)] pub async fn look_elsewhere(self: Arc<Self>, join: Vec<String>, local_cluster: impl Fn() -> OwnClusterFacts) { self.watch_foreign_cluster(join, local_cluster).await }
}

#[rustfmt::skip]
impl RoomEntryBody {
    #[doc(hidden)] pub fn edited(&self) -> Option<Stamp> { self.edited_at() }
}

#[rustfmt::skip]
impl Checkpoints {
    #[doc(hidden)] pub async fn idle(&self) -> Result<()> { self.wait_idle().await }
    #[doc(hidden)] pub fn open_watched(dir: &Path, snapshots: &Snapshots, timeouts: SledTimeouts) -> Result<(Self, LoadedCheckpoint)> { Self::open_with_timeouts(dir, snapshots, timeouts) }
}

#[rustfmt::skip]
impl FolderMarker {
    #[doc(hidden)] pub fn applied(&self, node: NodeId, applied: u64) -> Result<()> { self.record_applied(node, applied) }
    #[doc(hidden)] pub fn settle(&self, cluster: &str) -> Result<()> { self.set_cluster(cluster) }
    #[doc(hidden)] pub fn started(&self, node: NodeId, incarnation: u64) -> Result<()> { self.record_incarnation_start(node, incarnation) }
}

#[rustfmt::skip]
impl Identity {
    #[doc(hidden)] pub fn belongs(&self) -> &ClusterBinding { self.cluster_binding() }
    #[doc(hidden)] pub fn may_form(&self) -> Result<()> { self.check_may_form_cluster() }
    #[doc(hidden)] pub fn set_belongs(&mut self, belongs: ClusterBinding) -> Result<()> { self.set_cluster_binding(belongs) }
}

#[rustfmt::skip]
impl Kv {
    #[doc(hidden)] pub fn changed<'a>(&'a mut self, key: &'a [u8]) -> Option<ChangedValue<'a>> { self.value_in_overlays(key) }
    #[doc(hidden)] pub fn in_passing<T>(&self, read: impl FnOnce() -> T) -> T { self.without_caching(read) }
    #[doc(hidden)] pub fn on(checkpoint: CheckpointReader, sum: KvChecksum) -> Self { Self::backed_by_checkpoint(checkpoint, sum) }
    #[doc(hidden)] pub fn thaw(&mut self) -> Option<Arc<Overlay>> { self.pop_frozen_overlay() }
}

#[rustfmt::skip]
impl Log {
    #[doc(hidden)] pub fn bytes_in_all(&self) -> u64 { self.entry_bytes() }
    #[doc(hidden)] pub async fn fatal(&self) -> Error { self.wait_for_failure().await }
    #[doc(hidden)] pub fn reach_back(&self, last: u64, bytes: u64) -> u64 { self.first_index_within_bytes(last, bytes) }
}

#[rustfmt::skip]
impl Snapshots {
    #[doc(hidden)] pub fn adopt(&self, received: &Path, point: &AppliedPoint) -> Result<PathBuf> { self.add_received(received, point) }
    #[doc(hidden)] pub fn fill(&self, point: &AppliedPoint, fill: impl FnOnce(&mut dyn KeyValueSink) -> Result<()>) -> Result<PathBuf> { self.write_from_callback(point, fill) }
    #[doc(hidden)] pub fn set_aside(&self, damaged: &Path) -> Result<()> { self.quarantine(damaged) }
}

#[rustfmt::skip]
impl Wal {
    #[doc(hidden)] pub async fn hint(&self, index: u64, committed: WalRecord<'static>) { self.queue_commit_point(index, committed).await }
    #[doc(hidden)] pub async fn room(&self, bytes: usize) -> WalQueuePermit { self.reserve_queue(bytes).await }
}

#[rustfmt::skip]
impl<T> FromLeader<T> {
    #[doc(hidden)] pub fn nobody() -> Self { Self::not_leader() }
}

#[rustfmt::skip]
impl LocalNode {
    #[doc(hidden)] pub fn refused(&self) -> Option<String> { self.last_refusal_by_peer() }
    #[doc(hidden)] pub fn see(&self, view: impl ClusterView) { self.set_cluster_view(view) }
    #[doc(hidden)] pub fn signs(&self, node: NodeId) -> Liveness { self.peer_liveness(node) }
}

#[rustfmt::skip]
impl OutgoingSnapshots {
    #[doc(hidden)] pub fn oldest(&self, timeout: Duration) -> Option<u64> { self.oldest_index(timeout) }
    #[doc(hidden)] pub async fn pace(&self, bytes: u64) { self.throttle(bytes).await }
    #[doc(hidden)] pub fn take_doubted(&self) -> Option<u64> { self.take_rejected_index() }
}

#[rustfmt::skip]
impl Peers {
    #[doc(hidden)] pub fn has_moved(&self, node: NodeId, addr: &str) { self.set_address_hint(node, addr) }
}

#[rustfmt::skip]
impl RunningTransfer {
    #[doc(hidden)] pub fn arrived(self) { self.mark_arrived() }
    #[doc(hidden)] pub fn doubted(self) { self.mark_file_maybe_damaged() }
}

#[rustfmt::skip]
impl Link {
    #[doc(hidden)] pub fn tell(&self, body: Bytes) -> Result<bool> { self.try_send_one_way(body) }
}

#[rustfmt::skip]
impl Proposals {
    #[doc(hidden)] pub fn begin(&self, incarnation: Incarnation) { self.begin_incarnation(incarnation) }
    #[doc(hidden)] pub fn fly(&self, node: u64, incarnation: Incarnation, sequence: u64, commands: Vec<Command>, tickets: Vec<Ticket>) -> Batch { self.start_batch(node, incarnation, sequence, commands, tickets) }
    #[doc(hidden)] pub fn is_outlived_by(&self, incarnation: Incarnation) -> bool { self.is_superseded_by(incarnation) }
    #[doc(hidden)] pub fn jump(&self, incarnation: Incarnation, sequence: u64, live: bool) { self.resume_from_snapshot(incarnation, sequence, live) }
    #[doc(hidden)] pub fn land(&self, batch: &Batch, outcome: &BatchOutcome) -> Vec<Ticket> { self.complete_batch(batch, outcome) }
    #[doc(hidden)] pub fn landed(&self) -> watch::Receiver<OwnBatchProgress> { self.watch_batch_progress() }
    #[doc(hidden)] pub fn taken(&self) { self.mark_committed_up_to(u64::MAX) }
}

#[rustfmt::skip]
impl Conversation {
    #[doc(hidden)] pub fn has(&self, user: &User) -> bool { self.has_user(user) }
    #[doc(hidden)] pub fn may_be(room: &Room) -> bool { Self::has_room_name_prefix(room) }
    #[doc(hidden)] pub fn name(random: [u8; 16]) -> Room { Self::random_name(random) }
    #[doc(hidden)] pub fn other(&self, user: &User) -> Option<&User> { self.other_user(user) }
}

#[rustfmt::skip]
impl Deploy {
    #[doc(hidden)] pub fn away(&self) -> u64 { self.unresumed_session_count() }
}

#[rustfmt::skip]
impl Session {
    #[doc(hidden)] pub fn holder(&self) -> SessionEpoch { self.epoch() }
}

#[rustfmt::skip]
impl State {
    #[doc(hidden)] pub fn away(&self, lost: &[SessionEpoch]) -> Vec<AwayUser> { self.away_users(lost) }
    #[doc(hidden)] pub fn ban_of(&self, user: &User) -> Option<Ban> { self.active_ban(user) }
    #[doc(hidden)] pub fn blocks_of(&self, ns: &Namespace, user: &User) -> NameSet { self.blocked_users(ns, user) }
    #[doc(hidden)] pub fn count_silent_sids(&self, ns: &Namespace, room: &Room, after: Option<&str>, limit: usize) -> (usize, Option<String>) { self.count_silenced_sids(ns, room, after, limit) }
    #[doc(hidden)] pub fn deploy(&self) -> Option<Deploy> { self.last_deploy_stats() }
    #[doc(hidden)] pub fn drain(&self) -> Option<DrainToken> { self.drain_token() }
    #[doc(hidden)] pub fn ends_after(&self, after: Option<&Sid>) -> impl Iterator<Item = EndedSession> { self.unhandled_session_ends(after) }
    #[doc(hidden)] pub fn entries_of(&self, user: &User, after: Option<&UserEntryScanCursor>, limit: usize) -> (Vec<(RoomName, RoomEntry)>, Option<UserEntryScanCursor>) { self.scan_user_entries(user, after, limit) }
    #[doc(hidden)] pub fn grows(&self, ns: &Namespace, room: &Room, bytes: usize) -> bool { self.has_history_capacity(ns, room, bytes) }
    #[doc(hidden)] pub fn holds(&self, ban: &Ban, now: Stamp) -> bool { self.is_ban_active(ban, now) }
    #[doc(hidden)] pub fn is_left_out(&self, position: Position) -> bool { self.is_skipped_position(position) }
    #[doc(hidden)] pub fn is_silent(&self, ns: &Namespace, room: &Room, sid: &Sid) -> bool { self.is_room_silenced(ns, room, sid) }
    #[doc(hidden)] pub fn is_small(&self, ns: &Namespace, max: usize) -> bool { self.is_namespace_small(ns, max) }
    #[doc(hidden)] pub fn is_still(&self, away: &AwayUser) -> bool { self.is_still_away(away) }
    #[doc(hidden)] pub fn is_stopped(&self, ns: &Namespace, room: &Room) -> bool { self.is_conversation_blocked(ns, room) }
    #[doc(hidden)] pub fn is_taken(&self, end: &EndedSession) -> bool { self.is_session_end_claimed(end) }
    #[doc(hidden)] pub fn knows(&self, user: &User) -> bool { self.is_known_user(user) }
    #[doc(hidden)] pub fn mark_of(&self, ns: &Namespace, user: &User, room: &Room) -> Option<Position> { self.read_mark(ns, user, room) }
    #[doc(hidden)] pub fn note_of(&self, sid: &Sid) -> Option<Vec<u8>> { self.session_note(sid) }
    #[doc(hidden)] pub fn on(kv: Kv) -> Self { Self::from_kv(kv) }
    #[doc(hidden)] pub fn online(&self) -> BTreeSet<(Namespace, User)> { self.online_users() }
    #[doc(hidden)] pub fn reactions_of(&self, user: &User, after: Option<&UserEntryScanCursor>, limit: usize) -> (Vec<(RoomName, Position)>, Option<UserEntryScanCursor>) { self.scan_user_reactions(user, after, limit) }
    #[doc(hidden)] pub fn room_meant(&self, ns: &Namespace, room: Room) -> Room { self.canonical_room(ns, room) }
    #[doc(hidden)] pub fn rooms_told_of(&self, ns: &Namespace, user: &User) -> Vec<Room> { self.rooms_notified_of_presence(ns, user) }
    #[doc(hidden)] pub fn since(&self, ns: &Namespace, room: &Room, since: Position, limit: usize) -> RoomChangesPage { self.room_changes_since(ns, room, since, limit) }
    #[doc(hidden)] pub fn spans(&self, ns: &Namespace, user: &User, room: &Room) -> Option<MembershipSpans> { self.membership_spans(ns, user, room) }
    #[doc(hidden)] pub fn time_of(&self, clock: Stamp) -> Stamp { self.time_of_day_at(clock) }
    #[doc(hidden)] pub fn unread(&self, ns: &Namespace, user: &User, room: &Room) -> usize { self.unread_count(ns, user, room) }
    #[doc(hidden)] pub fn user_meant(&self, user: User) -> User { self.canonical_user(user) }
}

#[rustfmt::skip]
impl Der {
    #[doc(hidden)] pub fn of(content: &[u8]) -> Option<Self> { Self::detect(content) }
}

#[rustfmt::skip]
impl crate::command::Namespace {
    #[doc(hidden)] pub fn usual(&self) -> Option<Self> { self.normalized() }
}

#[rustfmt::skip]
impl crate::command::Room {
    #[doc(hidden)] pub fn usual(&self) -> Option<Self> { self.normalized() }
}

#[rustfmt::skip]
impl crate::command::User {
    #[doc(hidden)] pub fn usual(&self) -> Option<Self> { self.normalized() }
}
