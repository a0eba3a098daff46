//! Golden samples of everything that is stored on disk. The values are arbitrary, but golden files pin them.

use std::fs;

use bytes::Bytes;

use super::{GoldenCase, check_golden_body, check_golden_variants};
use crate::{
    codec,
    codec::EnvelopeKind,
    command::{
        AwayUser, Batch, Broadcast, Command, Emit, EmitRecipients, EmitTargets, EntryHead, Limits, Namespace, NodeInfo,
        Position, Room, RoomEntry, RoomEntryBody, SessionEpoch, Sid, SocketChange, UnseatReason, User,
    },
    disk::{
        checkpoint::AppliedPoint,
        identity::{ClusterBinding, StoredIdentity},
        kv::KvChecksum,
        snapshot::{SnapshotReader, Snapshots},
        wal::record::{SaltedRecordOffset, WalRecord, parse},
    },
    error::Error,
    level::Levels,
    raft::Peer,
    state::{
        AudienceRecord, Ban, BroadcastTotals, Deploy, DeployMark, DrainToken, DrainedNode, EndedSession,
        MemberEventCounts, MembershipSpan, MembershipSpans, MidRecord, MidSummary, NameSet, Node, Predecessor,
        RoomRecord, Session, Shifts, SilencedRange, StoredBroadcast, clock_shifts::Shift,
    },
    wire::{WireEntry, WireLogId, WireMembership, WirePayload, WireSnapshotMeta, WireStoredMembership, WireVote},
};

pub fn sample_namespace() -> Namespace {
    Namespace::new("/").expect("a name")
}

pub fn sample_room() -> Room {
    Room::new("모임").expect("a name")
}

pub fn sample_user() -> User {
    User::new("ann").expect("a name")
}

pub fn sample_session_epoch() -> SessionEpoch {
    SessionEpoch { sid: Sid::parse("AnnsSession_00000001").expect("a sid"), generation: 2 }
}

fn sample_node_info() -> NodeInfo {
    let text = str::to_owned;
    NodeInfo {
        name: text("n1"),
        client: text("10.0.0.1:3000"),
        admin: text("10.0.0.1:3100"),
        peer: text("10.0.0.1:3200"),
        version: text("0.1.0"),
        levels: Levels { min: 1, max: 1 },
    }
}

fn sample_limits() -> Limits {
    Limits { history_size: 1000, history_ttl_ms: 604_800_000, history_bytes: 4 << 20, ..Limits::default() }
}

pub fn sample_message_fields() -> String {
    r#""replyTo":"00000000mk1""#.to_owned()
}

/// The golden files fix the order of these commands, so append new samples at the end.
fn sample_commands() -> Vec<Command> {
    let mid = Some("3f2a".to_owned());
    let text = r#"{"hello":"안녕"}"#.to_owned();
    vec![
        Command::Started(sample_node_info()),
        Command::Down { node: 7, incarnation: 3 },
        Command::Open {
            sid: sample_session_epoch().sid,
            ns: sample_namespace(),
            user: sample_user(),
            guest: true,
            pid: [0xab; 32],
        },
        Command::Resume { read: sample_session_epoch(), ns: sample_namespace(), user: sample_user(), pid: [0xab; 32] },
        Command::Lost(vec![sample_session_epoch()]),
        Command::Close(sample_session_epoch()),
        Command::Expire(vec![sample_session_epoch()]),
        Command::Join { by: sample_session_epoch(), room: sample_room() },
        Command::Leave { by: sample_session_epoch(), room: sample_room() },
        Command::Enter { by: sample_session_epoch(), room: sample_room() },
        Command::Exit { by: sample_session_epoch(), room: sample_room() },
        Command::Publish { by: sample_session_epoch(), room: sample_room(), text, mid },
        Command::SetLimits(sample_limits()),
        Command::TakeDrain { force: true },
        Command::EndDrain { node: 7 },
        Command::Removed { node: 7 },
        Command::Offline(vec![AwayUser { ns: sample_namespace(), user: sample_user(), attached: Position(812) }]),
        Command::SetLevel(2),
        Command::SetExpected { voters: 3 },
        Command::Sweep(vec![(sample_namespace(), sample_room())]),
        Command::ForgetMids(vec![sample_user()]),
        Command::Undrain { node: 7, incarnation: 3 },
        Command::PublishObject {
            by: sample_session_epoch(),
            room: sample_room(),
            text: "\"hi\"".to_owned(),
            fields: sample_message_fields(),
            mid: None,
        },
        Command::Note { by: sample_session_epoch(), note: b"let in".to_vec() },
        Command::Disconnect { user: sample_user() },
        Command::Ban { user: sample_user(), for_ms: Some(3_600_000), reason: "spam".to_owned() },
        Command::Unban { user: sample_user() },
        Command::Grant { ns: sample_namespace(), user: sample_user(), room: sample_room() },
        Command::Revoke { ns: sample_namespace(), user: sample_user(), room: sample_room() },
        Command::Post {
            ns: sample_namespace(),
            room: sample_room(),
            user: User::SERVER,
            text: "\"hi\"".to_owned(),
            fields: sample_message_fields(),
            mid: None,
        },
        Command::DeleteEntries { ns: sample_namespace(), room: sample_room(), entries: vec![Position(812)] },
        Command::DeleteRoom { ns: sample_namespace(), room: sample_room() },
        Command::DeleteUser { user: sample_user() },
        Command::AwaitEnd(sample_session_epoch()),
        Command::TakeEnds(vec![sample_session_epoch().sid]),
        Command::ForgetEnds(vec![sample_session_epoch().sid]),
        Command::Keep(sample_session_epoch()),
        Command::Shift { seen: 1_700_000_000_000, ms: -3_600_000 },
        Command::ChangeSocket { by: sample_session_epoch(), change: SocketChange::Overflow },
        Command::Broadcast { ns: sample_namespace(), broadcast: Box::new(sample_broadcast()), keep_ms: 165_000 },
    ]
    .into_iter()
    .chain(super::chat_samples::sample_chat_commands())
    .chain([
        Command::ProxyDrained(vec![sample_session_epoch()]),
        Command::Returned { ns: sample_namespace(), user: sample_user() },
        Command::EndDeploy,
    ])
    .chain(super::access_samples::sample_access_commands())
    .chain([Command::ColdStarted { info: Box::new(sample_node_info()), position: Position(1 << 45) }])
    .chain([Command::Compact, Command::DiskFull])
    .chain(super::history_samples::sample_limit_commands())
    .chain([super::history_samples::sample_import_command(), Command::Noop])
    .chain(super::backend_samples::sample_backend_commands())
    .chain([super::worker_samples::sample_worker_command(), super::backend_samples::sample_skip_command()])
    .chain([super::backend_samples::sample_edit_command()])
    .chain(super::history_samples::sample_import_id_commands())
    .chain([super::export_samples::sample_record_import_command()])
    .chain(super::history_samples::sample_grace_commands())
    .chain(super::availability_samples::sample_availability_commands())
    .chain(super::team_samples::sample_team_commands())
    .chain([Command::Emit { ns: sample_namespace(), emit: Box::new(sample_emit()), keep_ms: 165_000 }])
    .collect()
}

fn sample_emit() -> Emit {
    let to = EmitRecipients { rooms: vec![sample_room()], users: vec![sample_user()], sids: Vec::new() };
    let except = EmitRecipients { sids: vec![sample_session_epoch().sid], ..EmitRecipients::default() };
    Emit { targets: EmitTargets { to: Some(to), except }, json: r#"["notice",1]"#.to_owned() }
}

fn sample_broadcast() -> Broadcast {
    let rooms = vec!["table".to_owned()];
    let except = vec!["muted".to_owned()];
    Broadcast { rooms, except, json: r#"["moved",1]"#.to_owned(), attachments: vec![vec![7].into()] }
}

#[test]
fn socket_state_values_match_golden_files() {
    use SocketChange::{Data, Join, Leave, Overflow};
    let rooms = || vec!["table".to_owned()];
    check_golden_variants(
        "socket_change",
        vec![Join(rooms()), Leave(rooms()), Data(r#"{"team":1}"#.to_owned()), Overflow],
    );
    let position = Position(812);
    let floor = Position(300);
    let until = 1_700_000_000_000;
    check_golden_body("state_socket_room", vec![("table".to_owned(), position)]);
    check_golden_body("state_audience", vec![AudienceRecord { sockets: 2, last: position, floor }]);
    check_golden_body(
        "state_broadcast",
        vec![StoredBroadcast { position, until, ns: sample_namespace(), broadcast: sample_broadcast() }],
    );
    check_golden_body("state_emit_targets", vec![sample_emit().targets]);
    check_golden_body("state_broadcast_totals", vec![BroadcastTotals { bytes: 4096, floor, due: until }]);
}

pub fn sample_log_id(index: u64) -> WireLogId {
    WireLogId { term: 3, node: 7, index }
}

pub fn sample_vote() -> WireVote {
    WireVote { term: 3, node: 7, committed: true }
}

pub fn sample_peer(name: &str) -> Peer {
    Peer { name: name.to_owned(), addr: "10.0.0.1:3200".to_owned() }
}

fn sample_membership() -> WireMembership {
    WireMembership {
        voters: vec![vec![1], vec![1, 2]],
        nodes: vec![(1, sample_peer("n1")), (2, sample_peer("n2")), (3, sample_peer("n3"))],
    }
}

fn sample_stored_membership() -> WireStoredMembership {
    WireStoredMembership { id: Some(sample_log_id(5)), membership: sample_membership() }
}

pub fn sample_snapshot_meta() -> WireSnapshotMeta {
    WireSnapshotMeta { last: Some(sample_log_id(812)), membership: sample_stored_membership() }
}

pub fn sample_log_entries() -> Vec<WireEntry> {
    let payloads = [
        WirePayload::Blank,
        WirePayload::Normal(Bytes::from_static(b"a batch")),
        WirePayload::Membership(sample_membership()),
    ];
    (812..).zip(payloads).map(|(index, payload)| WireEntry { id: sample_log_id(index), payload }).collect()
}

fn sample_applied_point(hash: u128, pairs: u64) -> AppliedPoint {
    AppliedPoint { applied: Some(sample_log_id(812)), membership: sample_stored_membership(), hash, pairs }
}

#[derive(Debug)]
struct Snapshot {
    #[allow(dead_code, reason = "only read by `Debug`")]
    point: AppliedPoint,
    pairs: Vec<(Bytes, Bytes)>,
}

fn check_golden_envelope<T: serde::Serialize + serde::de::DeserializeOwned + std::fmt::Debug>(
    name: &'static str,
    kind: EnvelopeKind,
    samples: Vec<T>,
) {
    let encode = |value: &T| codec::encode_with_envelope(kind, value).expect("plain data");
    GoldenCase { name, samples, encode, decode: |bytes: &[u8]| codec::decode::<T>(kind, bytes) }.check();
}

#[test]
fn commands_match_golden_files() {
    check_golden_variants("command", sample_commands());
}

#[test]
fn command_batch_matches_golden_file() {
    let batch = Batch { node: 7, incarnation: 3, sequence: 41, stamp: 1_700_000_000_000, commands: sample_commands() };
    check_golden_envelope("batch", EnvelopeKind::Batch, vec![batch]);
}

#[test]
fn log_entries_and_votes_match_golden_files() {
    check_golden_variants("payload", sample_log_entries().into_iter().map(|entry| entry.payload).collect());
    check_golden_body("entry", sample_log_entries());
    check_golden_body("vote", vec![sample_vote()]);
    check_golden_body("log_id", vec![sample_log_id(812)]);
}

/// All records are framed at one fixed offset, because their checksums depend on it.
#[test]
fn wal_records_match_golden_files() {
    const GOLDEN_RECORD_OFFSET: SaltedRecordOffset = SaltedRecordOffset { salt: 0x5a17, offset: 4096 };
    let samples = vec![
        WalRecord::Entry { index: 812, body: b"entry".into() },
        WalRecord::Vote(b"vote".into()),
        WalRecord::Truncate { next: 800 },
        WalRecord::Purge { first: 700, body: b"id".into() },
        WalRecord::Committed(b"id".into()),
    ];
    let encode = |record: &WalRecord| {
        let mut out = Vec::new();
        record.frame(&mut out, GOLDEN_RECORD_OFFSET);
        out
    };
    let decode = |bytes: &[u8]| {
        // A record borrows its bytes, so leak them. That is harmless in a test.
        let (kind, body) =
            parse(bytes.to_vec().leak(), GOLDEN_RECORD_OFFSET).ok_or_else(|| Error::refused("not a whole record"))?;
        WalRecord::read(kind, body)?.ok_or_else(|| Error::refused("a group's header, not a `WalRecord`"))
    };
    GoldenCase { name: "record", samples, encode, decode }.check();
}

#[test]
fn stored_identity_matches_golden_files() {
    let cluster = "abcdefghijklmnop".to_owned();
    let members = vec![(1, sample_peer("n1")), (7, sample_peer("n2"))];
    let belongs = [
        ClusterBinding::Nowhere,
        ClusterBinding::Proposed { cluster: cluster.clone(), founder: 1, members: members.clone() },
        ClusterBinding::Settled { cluster, founding: members },
    ];
    check_golden_variants("belongs", belongs.to_vec());
    let stored = belongs.map(|belongs| StoredIdentity { node: 7, incarnation: 3, belongs });
    check_golden_envelope("identity", EnvelopeKind::Identity, stored.to_vec());
}

#[test]
fn applied_point_matches_golden_file() {
    check_golden_envelope("point", EnvelopeKind::Meta, vec![sample_applied_point(u128::MAX / 3, 812)]);
}

#[test]
fn snapshot_file_matches_golden_file() {
    let bytes = Bytes::from_static;
    let pairs = vec![
        (bytes(b"a key"), bytes(b"one")),
        (bytes(b"a key that begins as the one before"), bytes(b"")),
        (bytes(b"another"), bytes(b"three")),
    ];
    let mut sum = KvChecksum::default();
    pairs.iter().for_each(|(key, value)| sum.add(key, value));
    let samples = vec![Snapshot { point: sample_applied_point(sum.hash, sum.pairs), pairs }];
    let dir = tempfile::tempdir().expect("a directory");
    let snapshots = Snapshots::open(dir.path()).expect("a directory");
    let encode = |snapshot: &Snapshot| {
        let path = snapshots.write(snapshot.pairs.iter().cloned().map(Ok), &snapshot.point).expect("a snapshot");
        fs::read(path).expect("a file")
    };
    let decode = |file: &[u8]| {
        let path = dir.path().join("read");
        fs::write(&path, file).expect("a file");
        let reader = SnapshotReader::open(&path)?;
        let point = reader.point().clone();
        let mut pairs = Vec::new();
        reader.for_each(|key, value| {
            pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            Ok(())
        })?;
        Ok(Snapshot { point, pairs })
    };
    GoldenCase { name: "snapshot", samples, encode, decode }.check();
}

/// From here on, the tests check values of the state, without the format byte that precedes each on disk.
#[test]
fn room_entries_match_golden_files() {
    let message = RoomEntryBody::Message { text: "\"hi\"".to_owned(), mid: Some("3f2a".to_owned()) };
    let object = RoomEntryBody::Object { text: "\"hi\"".to_owned(), fields: sample_message_fields(), mid: None };
    let deleted = RoomEntryBody::Deleted { message: Position(811) };
    let changed = RoomEntryBody::Changed {
        text: "\"hi\"".to_owned(),
        fields: sample_message_fields(),
        mid: None,
        edited: Some(1_700_000_060_000),
    };
    let bodies = vec![message, RoomEntryBody::Joined, RoomEntryBody::Left, object, deleted, changed];
    let entry_with = |what| RoomEntry { position: Position(812), at: 1_700_000_000_000, user: sample_user(), what };
    for entry in bodies.iter().cloned().map(entry_with) {
        let head: EntryHead =
            codec::decode_leading_fields(&super::encode_body(&entry)).expect("every entry begins like an `EntryHead`");
        assert_eq!(head.is_message(), entry.what.message().is_some());
        assert_eq!(head.user, entry.user);
    }
    check_golden_body("state_entry", bodies.iter().cloned().map(entry_with).collect());
    check_golden_variants("state_what", bodies);
}

#[test]
fn node_and_session_values_match_golden_files() {
    let incarnation = 3;
    let node = Node {
        id: 7,
        info: sample_node_info(),
        incarnation,
        live: true,
        sequence: 41,
        ended: vec![(1, 1_600_000_000_000), (2, 1_700_000_000_000)],
        removed: false,
    };
    check_golden_body("state_node", vec![node]);
    let session = Session {
        sid: sample_session_epoch().sid,
        ns: sample_namespace(),
        user: sample_user(),
        guest: false,
        pid: [0xab; 32],
        entered: vec![(sample_room(), Position(700))],
        exited: vec![(sample_room(), Position(610), Position(620))],
        forgotten: Position(0),
        node: 7,
        incarnation,
        generation: 2,
        first: Position(600),
        lost_at: Some(1_700_000_000_000),
    };
    check_golden_body("state_session", vec![session]);
    let end = |why, taken| EndedSession {
        sid: sample_session_epoch().sid,
        ns: sample_namespace(),
        user: sample_user(),
        rooms: vec![sample_room()],
        why,
        taken,
    };
    let reasons = [UnseatReason::Closed, UnseatReason::Expired, UnseatReason::Evicted, UnseatReason::Disconnected];
    let taken_by = (7, incarnation);
    let mut ends = reasons.map(|why| end(why, Some(taken_by))).to_vec();
    let not_taken = None;
    ends.push(end(UnseatReason::Closed, not_taken));
    check_golden_body("state_end", ends);
    let takeover_times = vec![1_700_000_000_000_u64, 1_700_000_003_000];
    check_golden_body("state_taken", vec![takeover_times]);
}

#[test]
fn room_and_user_values_match_golden_files() {
    let floor = Position(500);
    check_golden_body(
        "state_room",
        vec![RoomRecord { members: 2, entered: 1, entries: 3, bytes: 400, floor, oldest: 1_700_000_000_000 }],
    );
    check_golden_body(
        "state_member_events",
        vec![MemberEventCounts { entries: 3, bytes: 192, floor, oldest: 1_700_000_000_000 }],
    );
    let silence = |until| SilencedRange { room: sample_room(), since: Position(600), until };
    check_golden_body("state_silences", vec![vec![silence(Some(Position(700))), silence(None)]]);
    let spans = vec![
        MembershipSpan { joined: Position(600), left: Some(Position(700)) },
        MembershipSpan { joined: Position(812), left: None },
    ];
    check_golden_body("state_spans", vec![MembershipSpans { spans, dropped: floor }]);
    check_golden_body(
        "state_mid",
        vec![MidRecord { position: Position(812), at: 1_700_000_000_000, content: u64::MAX / 3 }],
    );
    let summary = MidSummary { count: 3, oldest: Position(700), oldest_at: 1_700_000_000_000 };
    check_golden_body("state_mids_of", vec![summary]);
    let mut rooms = NameSet::default();
    ["lobby", "a", "방"].iter().for_each(|name| rooms.insert(name));
    check_golden_body("state_names", vec![rooms]);
    let ban = |until| Ban { until, reason: "spam".to_owned() };
    check_golden_body("state_ban", vec![ban(None), ban(Some(1_700_000_000_000))]);
}

#[test]
fn cluster_values_match_golden_files() {
    let incarnation = 3;
    let last_command_at = 1_700_000_000_000;
    let now = 0;
    let predecessor =
        |is_over| Predecessor::new("abcdefghijklmnop".to_owned(), Position(812), last_command_at, now, is_over);
    check_golden_body("state_skipped", vec![vec![Position(812)..Position(900), Position(1000)..Position(1 << 45)]]);
    check_golden_body("state_predecessors", vec![[false, true].map(predecessor).to_vec()]);
    check_golden_body("state_drain", vec![DrainToken { node: 7, incarnation }]);
    let drained = |node| DrainedNode { node, incarnation, since: 1_700_000_000_000 };
    let deploy = Deploy {
        nodes: vec![drained(7), drained(8)],
        changed: 1_700_000_038_200,
        moved: 80,
        recovered: 78,
        lost: 1,
        gaps: [(54, 77), (130, 1)].into(),
        longest_ms: Some(131),
    };
    check_golden_body("state_deploy", vec![Deploy::default(), deploy]);
    let at = 1_700_000_000_000;
    check_golden_variants("state_deploy_mark", vec![DeployMark::ProxyDrained(at), DeployMark::Returned(at)]);
    check_golden_body("state_limits", vec![sample_limits()]);
    let mut shifts = Shifts::default();
    shifts.add(Shift { since: 1_700_000_000_000, ms: -3_600_000 });
    check_golden_body("state_shifts", vec![shifts]);
}
