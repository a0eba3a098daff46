//! Names that released versions had for items that have been renamed or moved. Programs that use them still compile.
//!
//! Each module here is re-exported, hidden, by the module of the same path: `disk_wal` by `disk::wal`, `root` by the crate`. Code of this
//! package uses today's names. `scripts/nightly.sh api` compares the crate with the last release.

use crate::{
    Error, Liveness, MembershipChange, NodeId, Observer, Result, Store, StoreGauges, Ticket,
    backup::{OtherNode, SurvivingNode},
    cluster::formation::{ForeignCluster, Formation, LocalCluster},
    command::{
        AwayUser, Batch, Command, EntryBody, Incarnation, Namespace, Position, Room, RoomEntry, SessionEpoch, Sid,
        Stamp, User,
    },
    disk::{
        checkpoint::{AppliedPoint, CheckpointReader, Checkpoints, LoadedState, SledTimeouts},
        folder_marker::FolderMarker,
        identity::{ClusterBinding, Identity},
        kv::{ChangedValue, Kv, KvChecksum, Overlay},
        log::Log,
        snapshot::{PairSink, Snapshots},
        wal::{QueuePermit, Wal, record::WalRecord},
    },
    level::Level,
    net::{
        CallHandler, CallRequest, CallResponse, ClusterView, FromLeader, LocalNode, OutgoingSnapshots, Peers,
        RemoteNode, replication::outgoing_snapshots::RunningTransfer, rpc::link::Link,
    },
    propose::{BatchProgress, Proposals},
    state::{
        AppliedCommand, Ban, BatchOutcome, ChangesPage, Conversation, Deploy, DrainToken, EndedSession, EntryCursor,
        MembershipSpans, NameSet, RoomName, Session, State,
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
        BackupCounts as Counts, BackupHeader as About, OtherNode as Other, RecoveredCluster as Recovered,
        RestoredBackup as Restored, SurvivingNode as Survivor,
    };
}

pub mod cluster {
    pub mod form {
        pub use crate::cluster::formation::{
            ForeignCluster as Elsewhere, Formation, FormationOutcome as Formed, LocalCluster as OwnCluster,
        };
    }
}

pub mod cluster_clock {
    pub use crate::cluster::clock::SKEW_MAX_MS as OFF_MAX_MS;
}

pub mod cluster_divergence {
    pub use crate::cluster::divergence::DIVERGENCE_ADVICE as KEEP;
}

pub mod cluster_limits {
    pub use crate::cluster::limits::{
        CANDIDATE_STAGGER as CANDIDATES_APART, CAUGHT_UP_LAG_MAX as LAG_MAX, CLOCK_CHECK_INTERVAL as CLOCKS_EVERY,
        DEAD_NODE_TIMEOUT as DEAD_AFTER, ELECTION_TIMEOUT as ELECTION, HEARTBEAT_INTERVAL as HEARTBEAT,
        LEADERLESS_TIMEOUT as LEADERLESS, LOG_HOLD_TIMEOUT as HELD_WITHIN, LOST_CLUSTER_TIMEOUT as LOST_AFTER,
        NO_QUORUM_TIMEOUT as REFUSE_AFTER, NODE_UP_TIMEOUT as UP_WITHIN, PROMOTION_DELAY as NEAR_FOR,
        QUIET_LEADER_PERIOD as TURN, QUIET_LEADER_TIMEOUT as QUIET_AFTER, READINESS_TIMEOUT as READY_WITHIN,
    };
}

pub mod codec {
    pub use crate::codec::{
        ENVELOPE_BODY_BYTES_MAX as BODY_BYTES_MAX, ENVELOPE_HEADER_BYTES as HEADER_BYTES, EnvelopeKind as Kind,
        FORMAT_VERSION as FORMAT, append_body as body_behind, decode_prefix as from_start,
    };
}

pub mod command {
    pub use crate::command::{
        AttachedSession as Attached, AwayUser as Away, EntryBody as What, MessageContent as Said, ReadMark as Mark,
        SessionEpoch as Holder, UnseatReason as Unseated, normalize_name as usual, url_safe_text as url_safe,
    };
}

pub mod disk {
    pub mod marker {
        pub use crate::disk::folder_marker::{FolderMarker as Marker, path};
    }
}

pub mod disk_checkpoint {
    pub use crate::disk::checkpoint::{
        AppliedPoint as Point, CheckpointReader as Reader, LoadedState as Found, SledBytes as Stored,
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
    pub use crate::disk::snapshot::{PairSink as Sink, verify_snapshot as check};
}

pub mod disk_space {
    pub use crate::disk::space::DiskThresholds as Bounds;
}

pub mod disk_wal {
    pub use crate::disk::{
        log::WalOptions as Options,
        wal::{
            JobCallback as OnDone, QueuePermit as QueueRoom, RecordExtent as Extent,
            WAL_QUEUE_BYTES_MAX as QUEUE_BYTES_MAX, exists as is_there, read_records as read,
        },
    };
}

pub mod disk_wal_record {
    pub use crate::disk::wal::record::{
        KIND_GROUP as GROUP, SaltedOffset as Spot, WalPosition as LogPlace, WalRecord as Record,
        has_group_start as holds_group,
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
            CallHandler as Ask, ForwardResult as Forwarded, FromLeader as Leadership, LeaderContact as Heard,
            LocalNode as Local, OutgoingSnapshots as Transfers, PeerApp as App, PeerClientFactory as Network,
            PeerStream as Stream, ProbeResponse as Probed, PumpOutcome as Pumped, RemoteNode as Remote,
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
        pub use crate::net::{Consensus, LeaderContact as Heard, RaftConsensus, replication::consensus::SnapshotCheck};
    }
    pub mod frame {
        pub use crate::net::protocol::frame::{
            FRAME_BYTES_MAX, Frame, FrameBody, NO_RESPONSE_ID as NOT_AWAITED, encode, read,
        };
    }
    pub mod handshake {
        pub use crate::net::{
            Lane, RemoteNode as Remote,
            connect::{accept::accept, handshake::HANDSHAKE_TIMEOUT},
            protocol::preamble::PROTOCOL_VERSIONS as VERSIONS,
        };
    }
    pub mod link {
        pub use crate::net::rpc::link::{
            Link, QUEUE_BYTES_MAX, QUEUE_FRAMES_MAX, REQUESTS_IN_FLIGHT_MAX as IN_FLIGHT_MAX,
        };
    }
    pub mod message {
        pub use crate::net::{
            CallHandler as Ask, CallRequest, CallResponse, ForwardResult as Forwarded, FromLeader,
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
    pub use crate::propose::BatchProgress as Landed;
}

pub mod raft {
    pub use crate::raft::{BatchPayload as Payload, EmptyResponse as Done, LogEntry as Entry};
}

pub mod state {
    pub use crate::state::{
        AppliedCommand as Applied, BatchOutcome as Outcome, ChangesPage as Since, DrainToken as Drain,
        DrainedNode as Drained, EmojiTally as Emoji, EndedSession as End, EntryCursor as EntryPlace,
        MemberEventCounts as MemberEvents, MembershipSpan as Span, MembershipSpans as Spans, MidRecord as Mid,
        MidSummary as MidsOf, SilencedRange as Silence, SkipReason as Skipped, StoredBroadcast as KeptBroadcast,
        StoredReadMark as KeptMark,
    };
    pub mod list {
        pub use crate::state::listing::{ListPage as ListPart, SessionCounts, page_of_names as part};
    }
    pub mod shifts {
        pub use crate::state::{Shifts, clock_shifts::Shift};
    }
}

pub mod state_replay {
    pub use crate::state::replay::ReplayFailure as Incomplete;
}

pub mod store {
    pub use crate::{StoreConfig as Config, StoreGauges as Measures, StoreStatus as Status, net::CallHandler as Ask};
}

pub mod user_file {

    pub async fn read_again(file: std::path::PathBuf) -> Result<Vec<u8>, String> {
        tokio::task::spawn_blocking(move || crate::user_file::read(&file)).await.map_err(|error| error.to_string())?
    }
    pub use crate::user_file::{BYTE_ORDER_MARK as MARK, redacted_path as shown, secret_value as value};
}

#[rustfmt::skip]
impl MembershipChange {
    #[doc(hidden)] pub fn takes_out(&self, node: NodeId) -> bool { self.removes(node) }
}

#[rustfmt::skip]
impl Store {
    #[doc(hidden)] pub fn ask(&self, node: NodeId, payload: Bytes, within: Duration) -> BoxFuture<'_, Result<Bytes>> { self.request(node, payload, within) }
    #[doc(hidden)] pub async fn call(&self, command: Command) -> Result<AppliedCommand> { self.execute(command).await }
    #[doc(hidden)] pub fn change<'a>(&'a self, change: &'a MembershipChange) -> BoxFuture<'a, Result<()>> { self.change_members(change) }
    #[doc(hidden)] pub fn fatal(&self) -> BoxFuture<'_, Error> { self.wait_for_fatal() }
    #[doc(hidden)] pub fn hand_over(&self) -> BoxFuture<'_, ()> { self.transfer_leadership() }
    #[doc(hidden)] pub fn hand_over_to(&self, to: NodeId) -> BoxFuture<'_, ()> { self.transfer_leadership_to(to) }
    #[doc(hidden)] pub fn is_replaced(&self, node: NodeId) -> bool { self.is_upgrading(node) }
    #[doc(hidden)] pub fn may_lead(&self, node: NodeId) -> Result<()> { self.check_may_lead(node) }
    #[doc(hidden)] pub fn measures(&self) -> StoreGauges { self.gauges() }
    #[doc(hidden)] pub fn on_ask(&self, handler: CallHandler) { self.set_request_handler(handler) }
    #[doc(hidden)] pub fn on_observation(&self, observer: Observer) { self.set_observer(observer) }
    #[doc(hidden)] pub fn proposes_level(&self) -> Level { self.proposal_level() }
    #[doc(hidden)] pub fn signs(&self, of: NodeId) -> Liveness { self.liveness(of) }
    #[doc(hidden)] pub fn undrain(&self, incarnation: Incarnation) -> Command { self.undrain_command(incarnation) }
}

#[rustfmt::skip]
impl Ticket {
    #[doc(hidden)] pub fn answer(self, result: Result<&AppliedCommand, Error>) { self.resolve(result) }
    #[doc(hidden)] pub fn nobody() -> Self { Self::detached() }
}

#[rustfmt::skip]
impl SurvivingNode {
    #[doc(hidden)] pub fn answering(&self) -> LocalBoxFuture<'_, Vec<OtherNode>> { self.reachable_nodes() }
}

#[rustfmt::skip]
impl Formation {
    #[doc(hidden)] pub async fn answer(&self, from: &RemoteNode, request: &CallRequest) -> Option<CallResponse> { self.respond(from, request).await }
    #[doc(hidden)] pub fn elsewhere(&self) -> watch::Receiver<ForeignCluster> { self.foreign_cluster() }
    #[doc(hidden)] pub async fn look_elsewhere(self: Arc<Self>, join: Vec<String>, local_cluster: impl Fn() -> LocalCluster) { self.watch_foreign_cluster(join, local_cluster).await }
}

#[rustfmt::skip]
impl EntryBody {
    #[doc(hidden)] pub fn edited(&self) -> Option<Stamp> { self.edited_at() }
}

#[rustfmt::skip]
impl Checkpoints {
    #[doc(hidden)] pub async fn idle(&self) -> Result<()> { self.wait_idle().await }
    #[doc(hidden)] pub fn open_watched(dir: &Path, snapshots: &Snapshots, timeouts: SledTimeouts) -> Result<(Self, LoadedState)> { Self::open_with_timeouts(dir, snapshots, timeouts) }
}

#[rustfmt::skip]
impl FolderMarker {
    #[doc(hidden)] pub fn applied(&self, node: NodeId, applied: u64) -> Result<()> { self.record_applied(node, applied) }
    #[doc(hidden)] pub fn settle(&self, cluster: &str) -> Result<()> { self.set_cluster(cluster) }
    #[doc(hidden)] pub fn started(&self, node: NodeId, incarnation: u64) -> Result<()> { self.record_start(node, incarnation) }
}

#[rustfmt::skip]
impl Identity {
    #[doc(hidden)] pub fn belongs(&self) -> &ClusterBinding { self.binding() }
    #[doc(hidden)] pub fn may_form(&self) -> Result<()> { self.check_may_form() }
    #[doc(hidden)] pub fn set_belongs(&mut self, belongs: ClusterBinding) -> Result<()> { self.set_binding(belongs) }
}

#[rustfmt::skip]
impl Kv {
    #[doc(hidden)] pub fn changed<'a>(&'a mut self, key: &'a [u8]) -> Option<ChangedValue<'a>> { self.changed_value(key) }
    #[doc(hidden)] pub fn in_passing<T>(&self, read: impl FnOnce() -> T) -> T { self.without_caching(read) }
    #[doc(hidden)] pub fn on(checkpoint: CheckpointReader, sum: KvChecksum) -> Self { Self::on_checkpoint(checkpoint, sum) }
    #[doc(hidden)] pub fn thaw(&mut self) -> Option<Arc<Overlay>> { self.pop_frozen() }
}

#[rustfmt::skip]
impl Log {
    #[doc(hidden)] pub fn bytes_in_all(&self) -> u64 { self.entry_bytes() }
    #[doc(hidden)] pub async fn fatal(&self) -> Error { self.wait_for_failure().await }
    #[doc(hidden)] pub fn reach_back(&self, last: u64, bytes: u64) -> u64 { self.first_index_within(last, bytes) }
}

#[rustfmt::skip]
impl Snapshots {
    #[doc(hidden)] pub fn adopt(&self, received: &Path, point: &AppliedPoint) -> Result<PathBuf> { self.add_received(received, point) }
    #[doc(hidden)] pub fn fill(&self, point: &AppliedPoint, fill: impl FnOnce(&mut dyn PairSink) -> Result<()>) -> Result<PathBuf> { self.write_with(point, fill) }
    #[doc(hidden)] pub fn set_aside(&self, damaged: &Path) -> Result<()> { self.quarantine(damaged) }
}

#[rustfmt::skip]
impl Wal {
    #[doc(hidden)] pub async fn hint(&self, index: u64, committed: WalRecord<'static>) { self.hint_committed(index, committed).await }
    #[doc(hidden)] pub async fn room(&self, bytes: usize) -> QueuePermit { self.reserve_queue(bytes).await }
}

#[rustfmt::skip]
impl<T> FromLeader<T> {
    #[doc(hidden)] pub fn nobody() -> Self { Self::not_leader() }
}

#[rustfmt::skip]
impl LocalNode {
    #[doc(hidden)] pub fn refused(&self) -> Option<String> { self.last_refusal() }
    #[doc(hidden)] pub fn see(&self, view: impl ClusterView) { self.set_view(view) }
    #[doc(hidden)] pub fn signs(&self, node: NodeId) -> Liveness { self.liveness(node) }
}

#[rustfmt::skip]
impl OutgoingSnapshots {
    #[doc(hidden)] pub fn oldest(&self, timeout: Duration) -> Option<u64> { self.oldest_index(timeout) }
    #[doc(hidden)] pub async fn pace(&self, bytes: u64) { self.throttle(bytes).await }
    #[doc(hidden)] pub fn take_doubted(&self) -> Option<u64> { self.take_suspect() }
}

#[rustfmt::skip]
impl Peers {
    #[doc(hidden)] pub fn has_moved(&self, node: NodeId, addr: &str) { self.set_address_hint(node, addr) }
}

#[rustfmt::skip]
impl RunningTransfer {
    #[doc(hidden)] pub fn arrived(self) { self.mark_arrived() }
    #[doc(hidden)] pub fn doubted(self) { self.mark_suspect() }
}

#[rustfmt::skip]
impl Link {
    #[doc(hidden)] pub fn tell(&self, body: Bytes) -> Result<bool> { self.try_notify(body) }
}

#[rustfmt::skip]
impl Proposals {
    #[doc(hidden)] pub fn begin(&self, incarnation: Incarnation) { self.begin_incarnation(incarnation) }
    #[doc(hidden)] pub fn fly(&self, node: u64, incarnation: Incarnation, sequence: u64, commands: Vec<Command>, tickets: Vec<Ticket>) -> Batch { self.start_batch(node, incarnation, sequence, commands, tickets) }
    #[doc(hidden)] pub fn is_outlived_by(&self, incarnation: Incarnation) -> bool { self.is_superseded_by(incarnation) }
    #[doc(hidden)] pub fn jump(&self, incarnation: Incarnation, sequence: u64, live: bool) { self.resume_from_snapshot(incarnation, sequence, live) }
    #[doc(hidden)] pub fn land(&self, batch: &Batch, outcome: &BatchOutcome) -> Vec<Ticket> { self.complete_batch(batch, outcome) }
    #[doc(hidden)] pub fn landed(&self) -> watch::Receiver<BatchProgress> { self.progress() }
    #[doc(hidden)] pub fn taken(&self) { self.mark_committed() }
}

#[rustfmt::skip]
impl Conversation {
    #[doc(hidden)] pub fn has(&self, user: &User) -> bool { self.has_user(user) }
    #[doc(hidden)] pub fn may_be(room: &Room) -> bool { Self::has_prefix(room) }
    #[doc(hidden)] pub fn name(random: [u8; 16]) -> Room { Self::random_name(random) }
    #[doc(hidden)] pub fn other(&self, user: &User) -> Option<&User> { self.other_user(user) }
}

#[rustfmt::skip]
impl Deploy {
    #[doc(hidden)] pub fn away(&self) -> u64 { self.away_sessions() }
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
    #[doc(hidden)] pub fn deploy(&self) -> Option<Deploy> { self.last_deploy() }
    #[doc(hidden)] pub fn drain(&self) -> Option<DrainToken> { self.drain_token() }
    #[doc(hidden)] pub fn ends_after(&self, after: Option<&Sid>) -> impl Iterator<Item = EndedSession> { self.session_ends_after(after) }
    #[doc(hidden)] pub fn entries_of(&self, user: &User, after: Option<&EntryCursor>, limit: usize) -> (Vec<(RoomName, RoomEntry)>, Option<EntryCursor>) { self.scan_user_entries(user, after, limit) }
    #[doc(hidden)] pub fn grows(&self, ns: &Namespace, room: &Room, bytes: usize) -> bool { self.has_history_capacity(ns, room, bytes) }
    #[doc(hidden)] pub fn holds(&self, ban: &Ban, now: Stamp) -> bool { self.is_ban_active(ban, now) }
    #[doc(hidden)] pub fn is_left_out(&self, position: Position) -> bool { self.is_skipped_position(position) }
    #[doc(hidden)] pub fn is_silent(&self, ns: &Namespace, room: &Room, sid: &Sid) -> bool { self.is_silenced(ns, room, sid) }
    #[doc(hidden)] pub fn is_small(&self, ns: &Namespace, max: usize) -> bool { self.is_namespace_small(ns, max) }
    #[doc(hidden)] pub fn is_still(&self, away: &AwayUser) -> bool { self.is_still_away(away) }
    #[doc(hidden)] pub fn is_stopped(&self, ns: &Namespace, room: &Room) -> bool { self.is_room_blocked(ns, room) }
    #[doc(hidden)] pub fn is_taken(&self, end: &EndedSession) -> bool { self.is_end_claimed(end) }
    #[doc(hidden)] pub fn knows(&self, user: &User) -> bool { self.is_known_user(user) }
    #[doc(hidden)] pub fn mark_of(&self, ns: &Namespace, user: &User, room: &Room) -> Option<Position> { self.read_mark(ns, user, room) }
    #[doc(hidden)] pub fn note_of(&self, sid: &Sid) -> Option<Vec<u8>> { self.session_note(sid) }
    #[doc(hidden)] pub fn on(kv: Kv) -> Self { Self::from_kv(kv) }
    #[doc(hidden)] pub fn online(&self) -> BTreeSet<(Namespace, User)> { self.online_users() }
    #[doc(hidden)] pub fn reactions_of(&self, user: &User, after: Option<&EntryCursor>, limit: usize) -> (Vec<(RoomName, Position)>, Option<EntryCursor>) { self.scan_user_reactions(user, after, limit) }
    #[doc(hidden)] pub fn room_meant(&self, ns: &Namespace, room: Room) -> Room { self.resolve_room(ns, room) }
    #[doc(hidden)] pub fn rooms_told_of(&self, ns: &Namespace, user: &User) -> Vec<Room> { self.presence_rooms(ns, user) }
    #[doc(hidden)] pub fn since(&self, ns: &Namespace, room: &Room, since: Position, limit: usize) -> ChangesPage { self.changes_since(ns, room, since, limit) }
    #[doc(hidden)] pub fn spans(&self, ns: &Namespace, user: &User, room: &Room) -> Option<MembershipSpans> { self.membership_spans(ns, user, room) }
    #[doc(hidden)] pub fn time_of(&self, clock: Stamp) -> Stamp { self.time_of_day_at(clock) }
    #[doc(hidden)] pub fn unread(&self, ns: &Namespace, user: &User, room: &Room) -> usize { self.unread_count(ns, user, room) }
    #[doc(hidden)] pub fn user_meant(&self, user: User) -> User { self.resolve_user(user) }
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
