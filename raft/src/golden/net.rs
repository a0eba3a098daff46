//! Samples of everything that nodes send to each other.

use bytes::Bytes;

use super::{
    GoldenCase, check_golden_body, check_golden_variants,
    storage::{log_entries, log_id, sample_peer, sample_vote, snapshot_meta},
};
use crate::{
    codec,
    codec::EnvelopeKind,
    level::Levels,
    net::{
        CallRequest, CallResponse, ForwardResult, FromLeader, Lane, Member, MembershipChange, ProbeResponse,
        protocol::{
            frame::{Frame, FrameBody},
            hello::{HandshakeStep, Hello},
            raft_rpc::{RaftRequest, RaftResponse, WireAppendResponse, WireTransferResponse, WireVoteRequest},
        },
        replication::snapshot_transfer::SnapshotMessage,
    },
};

const CLUSTER_ID: &str = "abcdefghijklmnop";

fn static_bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

#[test]
fn golden_handshake() {
    let lanes = [Lane::Raft, Lane::Beat, Lane::Call, Lane::Bulk, Lane::Bus, Lane::Tunnel, Lane::Resume];
    let hello = Hello {
        lane: Lane::Raft,
        cluster: Some(CLUSTER_ID.to_owned()),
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
fn golden_frame() {
    let what = [
        FrameBody::Request(static_bytes("ask")),
        FrameBody::Reply(static_bytes("answer")),
        FrameBody::Failed(true, "why".to_owned()),
        FrameBody::OneWay(static_bytes("bus")),
    ];
    check_golden_variants("frame_what", what.to_vec());
    let samples = what.map(|what| Frame { id: 812, what }).to_vec();
    let encode = |frame: &Frame| codec::encode(EnvelopeKind::Frame, frame).expect("plain data");
    GoldenCase {
        name: "frame",
        samples,
        encode,
        decode: |bytes: &[u8]| codec::decode::<Frame>(EnvelopeKind::Frame, bytes),
    }
    .check();
}

#[test]
fn golden_calls() {
    let members = vec![(1, sample_peer("n1")), (7, sample_peer("n2"))];
    check_golden_variants(
        "call_request",
        vec![
            CallRequest::Forward { batch: static_bytes("a batch") },
            CallRequest::ReadIndex,
            CallRequest::Probe,
            CallRequest::Form { cluster: CLUSTER_ID.to_owned(), members },
            CallRequest::Join { id: 7, peer: sample_peer("n2") },
            CallRequest::Ask(static_bytes("ask")),
            CallRequest::Hashes,
            CallRequest::Change(MembershipChange::Promote { node: 4 }),
            CallRequest::Change(MembershipChange::Replace { old: 3, new: 4 }),
            CallRequest::Change(MembershipChange::Remove { node: 3 }),
            CallRequest::Members,
            CallRequest::HasLost { term: 5 },
            CallRequest::ParkTunnels(vec![[0xab; 16]]),
        ],
    );
    let probed = ProbeResponse {
        node: 7,
        peer: sample_peer("n2"),
        cluster: Some(CLUSTER_ID.to_owned()),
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
            CallResponse::Forwarded(ForwardResult::Accepted { index: 812 }),
            CallResponse::ReadIndex(FromLeader::NotLeader { leader: Some(1) }),
            CallResponse::Probe(probed),
            CallResponse::Form(Err("why".to_owned())),
            CallResponse::Join(FromLeader::Leader(Ok(()))),
            CallResponse::Ask(static_bytes("answer")),
            CallResponse::Hashes(vec![(811, 1), (812, u128::MAX / 3)]),
            CallResponse::Changed(FromLeader::Leader(Err("why".to_owned()))),
            CallResponse::Members(FromLeader::Leader(vec![member])),
            CallResponse::Lost(Some(812)),
            CallResponse::Parking,
        ],
    );
    check_golden_variants(
        "forwarded",
        vec![ForwardResult::Accepted { index: 812 }, ForwardResult::NotLeader { leader: Some(1) }],
    );
    check_golden_variants("leadership", vec![FromLeader::Leader(812_u64), FromLeader::NotLeader { leader: None }]);
}

#[test]
fn golden_raft() {
    let request = WireVoteRequest { vote: sample_vote(), last: Some(log_id(812)), transfer: false };
    check_golden_variants(
        "raft_request",
        vec![
            RaftRequest::Append {
                vote: sample_vote(),
                prev: Some(log_id(811)),
                entries: log_entries(),
                commit: Some(log_id(800)),
            },
            RaftRequest::Vote(request),
            RaftRequest::PreVote(request),
            RaftRequest::Transfer { from: sample_vote(), to: 1, last: Some(log_id(812)) },
        ],
    );
    let (last, changed) =
        (Some(log_id(812)), WireTransferResponse::VoteChanged { expected: sample_vote(), actual: sample_vote() });
    check_golden_variants(
        "raft_reply",
        vec![
            RaftResponse::Append(WireAppendResponse::Partial(last)),
            RaftResponse::Vote { vote: sample_vote(), granted: true, last },
            RaftResponse::Transfer(changed),
        ],
    );
    let appended = [
        WireAppendResponse::Success,
        WireAppendResponse::Partial(last),
        WireAppendResponse::Conflict,
        WireAppendResponse::HigherVote(sample_vote()),
    ];
    check_golden_variants("appended", appended.to_vec());
    let behind = WireTransferResponse::LogNotFlushed { expected: last, actual: None };
    check_golden_variants("transferred", vec![WireTransferResponse::Done, changed, behind]);
}

#[test]
fn golden_transfer() {
    check_golden_variants(
        "transfer",
        vec![
            SnapshotMessage::Offer { vote: sample_vote(), meta: snapshot_meta(), len: 1 << 20 },
            SnapshotMessage::Chunk(static_bytes("chunk")),
            SnapshotMessage::End { crc: 0xdead_beef },
            SnapshotMessage::Installed { vote: sample_vote() },
            SnapshotMessage::Failed("why".to_owned()),
            SnapshotMessage::Have { bytes: 1 << 19, crc: 0xdead_beef },
            SnapshotMessage::From { offset: 1 << 19 },
            SnapshotMessage::Installing,
        ],
    );
    check_golden_body("snapshot_meta", vec![snapshot_meta()]);
}
