//! Golden samples of everything that nodes send to each other. The values are arbitrary, but golden files pin them.

use bytes::Bytes;

use super::{
    GoldenCase, check_golden_body, check_golden_variants,
    storage_samples::{sample_log_entries, sample_log_id, sample_peer, sample_snapshot_meta, sample_vote},
};
use crate::{
    codec,
    codec::EnvelopeKind,
    command::{Fullness, Position},
    level::Levels,
    net::{
        BatchForwardResult, CallRequest, CallResponse, DurablePoint, FromLeader, Lane, Member, MembershipChange,
        PendingAges, ProbeResponse, ProgressReport, Stall, StallCause,
        protocol::{
            frame::{Frame, FrameBody},
            hello::{HandshakeStep, Hello},
            raft_rpc::{RaftRequest, RaftResponse, WireAppendResponse, WireTransferLeaderResponse, WireVoteRequest},
        },
        replication::snapshot_transfer::SnapshotTransferMessage,
    },
};

const SAMPLE_CLUSTER_ID: &str = "abcdefghijklmnop";

fn static_bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

#[test]
fn handshake_messages_match_golden_files() {
    let lanes = [Lane::Raft, Lane::Beat, Lane::Call, Lane::Bulk, Lane::Bus, Lane::Tunnel, Lane::Resume];
    let hello = Hello {
        lane: Lane::Raft,
        cluster: Some(SAMPLE_CLUSTER_ID.to_owned()),
        settled: true,
        node: 7,
        name: "n2".to_owned(),
        wanted: Some(1),
        levels: Levels { min: 1, max: 1 },
        level: Some(1),
        nonce: [0xab; 32],
    };
    check_golden_variants(
        "handshake",
        vec![
            HandshakeStep::Hello(hello),
            HandshakeStep::Proof([0xcd; 32]),
            HandshakeStep::Refuse("why".to_owned()),
            HandshakeStep::Removed([0xce; 32]),
            HandshakeStep::Heir { proof: [0xcf; 32], is_alone: true },
        ],
    );
    check_golden_variants("lane", lanes.to_vec());
}

#[test]
fn peer_frames_match_golden_files() {
    let is_retryable = true;
    let bodies = [
        FrameBody::Request(static_bytes("ask")),
        FrameBody::Reply(static_bytes("answer")),
        FrameBody::Failed(is_retryable, "why".to_owned()),
        FrameBody::OneWay(static_bytes("bus")),
    ];
    check_golden_variants("frame_what", bodies.to_vec());
    let samples = bodies.map(|what| Frame { id: 812, what }).to_vec();
    let encode = |frame: &Frame| codec::encode_with_envelope(EnvelopeKind::Frame, frame).expect("plain data");
    let decode = |bytes: &[u8]| codec::decode::<Frame>(EnvelopeKind::Frame, bytes);
    GoldenCase { name: "frame", samples, encode, decode }.check();
}

#[test]
fn call_requests_match_golden_files() {
    let members = vec![(1, sample_peer("n1")), (7, sample_peer("n2"))];
    check_golden_variants(
        "call_request",
        vec![
            CallRequest::Forward { batch: static_bytes("a batch") },
            CallRequest::ReadIndex,
            CallRequest::Probe,
            CallRequest::Form { cluster: SAMPLE_CLUSTER_ID.to_owned(), members },
            CallRequest::Join { id: 7, peer: sample_peer("n2") },
            CallRequest::Ask(static_bytes("ask")),
            CallRequest::Hashes,
            CallRequest::Change(MembershipChange::Promote { node: 4 }),
            CallRequest::Change(MembershipChange::Replace { old: 3, new: 4 }),
            CallRequest::Change(MembershipChange::Remove { node: 3 }),
            CallRequest::Members,
            CallRequest::HasLost { term: 5 },
            CallRequest::ParkTunnels(vec![[0xab; 16]]),
            CallRequest::Padding(vec![0; 3].into()),
            CallRequest::Fullness(Fullness::Full),
        ],
    );
    check_golden_variants("fullness", vec![Fullness::HasSpace, Fullness::Full, Fullness::Critical]);
}

#[test]
fn call_responses_match_golden_files() {
    let probe_response = ProbeResponse {
        node: 7,
        peer: sample_peer("n2"),
        cluster: Some(SAMPLE_CLUSTER_ID.to_owned()),
        formed: true,
        expect: 3,
        barred: Some("why".to_owned()),
        clock_ms: 1_700_000_000_000,
    };
    let note = Some("why".to_owned());
    let member = Member { node: 7, peer: sample_peer("n2"), voter: false, lag: Some(12), silent_ms: 50, note };
    check_golden_variants(
        "call_response",
        vec![
            CallResponse::Forwarded(BatchForwardResult::Accepted { index: 812 }),
            CallResponse::ReadIndex(FromLeader::NotLeader { leader: Some(1) }),
            CallResponse::Probe(probe_response),
            CallResponse::Form(Err("why".to_owned())),
            CallResponse::Join(FromLeader::Leader(Ok(()))),
            CallResponse::Ask(static_bytes("answer")),
            CallResponse::Hashes(vec![(811, 1), (812, u128::MAX / 3)]),
            CallResponse::Changed(FromLeader::Leader(Err("why".to_owned()))),
            CallResponse::Members(FromLeader::Leader(vec![member])),
            CallResponse::Lost(Some(812)),
            CallResponse::Parking,
            CallResponse::Arrived,
            CallResponse::Fullness(Fullness::Critical),
        ],
    );
    check_golden_variants(
        "forwarded",
        vec![BatchForwardResult::Accepted { index: 812 }, BatchForwardResult::NotLeader { leader: Some(1) }],
    );
    check_golden_variants("leadership", vec![FromLeader::Leader(812_u64), FromLeader::NotLeader { leader: None }]);
}

#[test]
fn raft_requests_match_golden_files() {
    let request = WireVoteRequest { vote: sample_vote(), last: Some(sample_log_id(812)), transfer: false };
    check_golden_variants(
        "raft_request",
        vec![
            RaftRequest::Append {
                vote: sample_vote(),
                prev: Some(sample_log_id(811)),
                entries: sample_log_entries(),
                commit: Some(sample_log_id(800)),
            },
            RaftRequest::Vote(request),
            RaftRequest::PreVote(request),
            RaftRequest::Transfer { from: sample_vote(), to: 1, last: Some(sample_log_id(812)) },
            RaftRequest::Progress { receiver_durable: DurablePoint { term: 7, index: 811 } },
        ],
    );
}

#[test]
fn raft_responses_match_golden_files() {
    let last = Some(sample_log_id(812));
    let vote_changed = WireTransferLeaderResponse::VoteChanged { expected: sample_vote(), actual: sample_vote() };
    check_golden_variants(
        "raft_reply",
        vec![
            RaftResponse::Append(WireAppendResponse::Partial(last)),
            RaftResponse::Vote { vote: sample_vote(), granted: true, last },
            RaftResponse::Transfer(vote_changed),
            RaftResponse::Progress(Some(Box::new(sample_progress_report()))),
        ],
    );
    check_golden_variants("stall_cause", StallCause::ALL.to_vec());
    let appended = [
        WireAppendResponse::Success,
        WireAppendResponse::Partial(last),
        WireAppendResponse::Conflict,
        WireAppendResponse::HigherVote(sample_vote()),
    ];
    check_golden_variants("appended", appended.to_vec());
    let log_not_flushed = WireTransferLeaderResponse::LogNotFlushed { expected: last, actual: None };
    check_golden_variants("transferred", vec![WireTransferLeaderResponse::Done, vote_changed, log_not_flushed]);
}

#[test]
fn snapshot_transfer_messages_match_golden_files() {
    check_golden_variants(
        "transfer",
        vec![
            SnapshotTransferMessage::Offer { vote: sample_vote(), meta: sample_snapshot_meta(), len: 1 << 20 },
            SnapshotTransferMessage::Chunk(static_bytes("chunk")),
            SnapshotTransferMessage::End { crc: 0xdead_beef },
            SnapshotTransferMessage::Installed { vote: sample_vote() },
            SnapshotTransferMessage::Failed("why".to_owned()),
            SnapshotTransferMessage::Have { bytes: 1 << 19, crc: 0xdead_beef },
            SnapshotTransferMessage::From { offset: 1 << 19 },
            SnapshotTransferMessage::Installing,
        ],
    );
    check_golden_body("snapshot_meta", vec![sample_snapshot_meta()]);
}

fn sample_progress_report() -> ProgressReport {
    let [sync, link, apply] = [3, 2500, 100].map(std::time::Duration::from_millis);
    ProgressReport {
        term: 7,
        ages: PendingAges { sync, link, apply },
        stall: Some(Stall { cause: StallCause::Link, age: link, peers: vec!["b".to_owned()] }),
        is_degraded: true,
        has_released_clients: false,
        has_started: true,
        committed: Some(sample_log_id(812)),
        skipped: [(812, 900), (1000, 1 << 45)].map(|(from, to)| Position(from)..Position(to)).to_vec(),
        durable: DurablePoint { term: 7, index: 811 },
        requester_durable: DurablePoint { term: 6, index: 800 },
    }
}
