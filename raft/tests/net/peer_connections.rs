//! Tests the network between nodes over real loopback connections.
//!
//! Nodes have a connection for each *lane*, or kind of traffic. Test nodes have a mock Raft, and echo
//! `call_peer("<ms> …")` after that many milliseconds, or `call_peer("gate")` once their `gate` has a permit.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use moim_raft::{
    error::Error,
    net::{
        CallRequest, CallResponse, Lane, PeerClientFactory, PeerStream, SnapshotFile, connect::accept::accept, dial,
    },
    raft::{EncodedBatch, LogId, NodeId, Peer, SnapshotMeta, TypeConfig, Vote},
};
use openraft::{
    EntryPayload,
    entry::RaftEntry,
    errors::{RPCError, ReplicationClosed, StreamingError},
    network::{RPCOption, RaftNetworkFactory, RaftNetworkV2},
    raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest},
    storage::Snapshot,
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
    time::{Instant, timeout},
};

use crate::node_fixture::{NetworkTestNode, VoteKind};
use crate::ports;
use crate::temp_directory;

const ONE_SECOND: Duration = Duration::from_secs(1);
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const ALL_LANES: [Lane; 6] = [Lane::Raft, Lane::Beat, Lane::Call, Lane::Bulk, Lane::Bus, Lane::Tunnel];
const ALL_PEERS: Option<NodeId> = None;
/// The first bytes of a connection: the magic, and the lowest and highest protocol version.
const CURRENT_PREAMBLE: &[u8] = b"moimpeer\x00\x01\x00\x01";
const FUTURE_PREAMBLE: &[u8] = b"moimpeer\x00\x07\x00\x09";

fn default_rpc_option() -> RPCOption {
    RPCOption::new(WAIT_TIMEOUT)
}

fn refusal_reason<T>(result: Result<T, Error>) -> String {
    match result {
        Err(Error::Refused(why)) => why,
        Err(other) => panic!("not refused but {other}"),
        Ok(_) => panic!("not refused"),
    }
}

async fn reached_node(dialer: &NetworkTestNode, addr: &str, lane: Lane, wanted: NodeId) -> NodeId {
    let (_, remote) = dial(&dialer.local, addr, lane, Some(wanted)).await.unwrap();
    remote.node
}

fn peer_info(node: &NetworkTestNode) -> Peer {
    Peer { name: "peer".into(), addr: node.addr.clone() }
}

async fn start_node_pair(temp: &TempDir) -> (NetworkTestNode, NetworkTestNode) {
    let a = NetworkTestNode::start_in_cluster(&temp.path().join("a"), "one", "secret").await;
    let b = NetworkTestNode::start_in_cluster(&temp.path().join("b"), "one", "secret").await;
    (a, b)
}

fn log_id(index: u64) -> LogId {
    moim_raft::wire::WireLogId { term: 1, node: 0, index }.into()
}

/// Builds an append that follows index 4, with one entry for each payload.
fn append_entries_request(payloads: &[Bytes]) -> AppendEntriesRequest<TypeConfig> {
    let entries = payloads.iter().zip(5..).map(|(payload, index)| {
        openraft::Entry::new(log_id(index), EntryPayload::Normal(EncodedBatch(payload.clone())))
    });
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 7),
        prev_log_id: Some(log_id(4)),
        entries: entries.collect(),
        leader_commit: Some(log_id(3)),
    }
}

#[tokio::test]
async fn a_wrong_secret_is_refused_on_every_lane() {
    let temp = temp_directory::temp_dir();
    let a = NetworkTestNode::start_in_cluster(&temp.path().join("a"), "one", "secret").await;
    for (name, secret) in [("b", "wrong"), ("c", "")] {
        let b = NetworkTestNode::start_in_cluster(&temp.path().join(name), "one", secret).await;
        for lane in ALL_LANES {
            assert!(refusal_reason(dial(&b.local, &a.addr, lane, Some(a.id)).await).contains("secrets differ"));
            assert!(refusal_reason(dial(&a.local, &b.addr, lane, Some(b.id)).await).contains("secrets differ"));
        }
    }
    assert!(a.raft.appended.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_byte_order_mark_does_not_change_the_secret() {
    let temp = temp_directory::temp_dir();
    let a = NetworkTestNode::start_in_cluster(&temp.path().join("a"), "one", "secret").await;
    let b = NetworkTestNode::start_in_cluster(&temp.path().join("b"), "one", "\u{feff}secret").await;
    dial(&b.local, &a.addr, Lane::Call, Some(a.id)).await.unwrap();
    dial(&a.local, &b.addr, Lane::Call, Some(b.id)).await.unwrap();
}

#[tokio::test]
async fn a_foreign_cluster_is_refused_in_both_directions_with_both_names() {
    let temp = temp_directory::temp_dir();
    let a = NetworkTestNode::start_in_cluster(&temp.path().join("a"), "one", "secret").await;
    let b = NetworkTestNode::start_in_cluster(&temp.path().join("b"), "two", "secret").await;
    for lane in ALL_LANES {
        for (from, to) in [(&a, &b), (&b, &a)] {
            let why = refusal_reason(dial(&from.local, &to.addr, lane, None).await);
            assert!(why.contains("one") && why.contains("two"), "{why}");
        }
    }
}

/// The new address of a node is only a hint: it is tried first, and forgotten if the node is not reached there.
#[tokio::test]
async fn a_moved_node_is_dialed_at_its_new_address_then_at_its_old_one() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let dead_addr = "127.0.0.1:1";
    assert!(matches!(dial(&a.local, dead_addr, Lane::Raft, Some(b.id)).await, Err(Error::Unavailable(_))));
    a.peers.set_address_hint(b.id, &b.addr);
    for lane in ALL_LANES {
        assert_eq!(reached_node(&a, dead_addr, lane, b.id).await, b.id, "the hint leads to the node");
    }
    for wrong_hint in [dead_addr, &a.addr] {
        a.peers.set_address_hint(b.id, wrong_hint);
        assert_eq!(reached_node(&a, &b.addr, Lane::Raft, b.id).await, b.id, "{wrong_hint}");
    }
}

#[tokio::test]
async fn an_address_hint_that_failed_is_forgotten_until_it_is_set_again() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let dead_addr = "127.0.0.1:1";
    a.peers.set_address_hint(b.id, &b.addr);
    let id = b.id;
    let addr = b.addr.clone();
    let directory = temp.path().join("b");
    b.stop().await;
    assert!(dial(&a.local, dead_addr, Lane::Raft, Some(id)).await.is_err(), "the hint fails while the node is down");
    let b = NetworkTestNode::start_in_cluster_at(&directory, &addr, "one", "secret").await;
    assert!(dial(&a.local, dead_addr, Lane::Raft, Some(id)).await.is_err(), "the hint is forgotten");
    a.peers.set_address_hint(b.id, &b.addr);
    assert_eq!(reached_node(&a, dead_addr, Lane::Raft, id).await, b.id);
}

/// Starts a proxy to `target` that counts its connections in `dials`. Returns the proxy's address and its task.
async fn start_counting_proxy(target: String, dials: Arc<AtomicUsize>) -> (String, JoinHandle<()>) {
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = proxy.local_addr().unwrap().to_string();
    let forwarding = tokio::spawn(async move {
        loop {
            let (mut dialer, _) = proxy.accept().await.unwrap();
            dials.fetch_add(1, Ordering::SeqCst);
            let mut node = TcpStream::connect(&target).await.unwrap();
            tokio::spawn(async move { _ = tokio::io::copy_bidirectional(&mut dialer, &mut node).await });
        }
    });
    (addr, forwarding)
}

/// `b` belongs to another cluster, so it refuses every dial.
#[tokio::test]
async fn a_refused_dialer_backs_off_and_keeps_retrying() {
    let temp = temp_directory::temp_dir();
    let a = NetworkTestNode::start_in_cluster(&temp.path().join("a"), "one", "secret").await;
    let b = NetworkTestNode::start_in_cluster(&temp.path().join("b"), "two", "secret").await;
    let dials = Arc::new(AtomicUsize::new(0));
    let (addr, forwarding) = start_counting_proxy(b.addr.clone(), dials.clone()).await;

    let mut network = PeerClientFactory::new(Arc::clone(&a.local));
    let via_proxy = Peer { name: "peer".into(), addr: addr.clone() };
    let mut client = network.new_heartbeat_client(b.id, &via_proxy).await;
    let began = Instant::now();
    let mut tries = 0;
    while dials.load(Ordering::SeqCst) < 5 {
        let sent = client.append_entries(append_entries_request(&[]), default_rpc_option()).await;
        let Err(RPCError::Unreachable(why)) = sent else { panic!("{sent:?}") };
        assert!(why.to_string().contains("different clusters"), "{why}");
        tries += 1;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // With exponential backoff, dials come after 0, 100, 300, 700 and 1500 ms, however often the caller retries.
    assert!(began.elapsed() >= ONE_SECOND, "5 dials for {tries} requests in {:?}", began.elapsed());
    assert!(
        a.local.last_refusal_by_peer().is_some_and(|why| why.contains("different clusters")),
        "{:?}",
        a.local.last_refusal_by_peer()
    );

    // Replace the proxy with `c`. While `a` backs off, a dial for `b` fails without connecting. The loop ends when `a`
    // connects again, and finds that it has reached `c` instead of `b`.
    forwarding.abort();
    _ = forwarding.await;
    let c = NetworkTestNode::start_in_cluster_at(&temp.path().join("c"), &addr, "one", "secret").await;
    dial(&a.local, &addr, Lane::Beat, Some(c.id)).await.expect("another node is dialed without backoff");
    let began = Instant::now();
    while let Err(why) = dial(&a.local, &addr, Lane::Beat, Some(b.id)).await {
        if why.to_string().contains("but reached node") {
            break;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "{why}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_node_without_a_cluster_may_use_only_the_call_lane() {
    let temp = temp_directory::temp_dir();
    let a = NetworkTestNode::start_in_cluster(&temp.path().join("a"), "one", "secret").await;
    let b = NetworkTestNode::start(&temp.path().join("b"), &ports::reserve_address().to_string(), "secret", 3).await;
    dial(&b.local, &a.addr, Lane::Call, None).await.unwrap();
    for lane in [Lane::Raft, Lane::Beat, Lane::Bulk, Lane::Bus, Lane::Tunnel] {
        assert!(refusal_reason(dial(&b.local, &a.addr, lane, Some(a.id)).await).contains("different clusters"));
    }
}

#[tokio::test]
async fn a_node_is_never_its_own_peer() {
    let temp = temp_directory::temp_dir();
    let (a, _b) = start_node_pair(&temp).await;
    assert!(refusal_reason(dial(&a.local, &a.addr, Lane::Raft, None).await).contains("both ends"));
}

#[tokio::test]
async fn a_dialer_detects_another_node_at_the_expected_address() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let c = NetworkTestNode::start_in_cluster(&temp.path().join("c"), "one", "secret").await;
    let mut network = PeerClientFactory::new(Arc::clone(&a.local));
    for (wanted, wrong) in [(&b, &c), (&c, &b)] {
        let why = refusal_reason(dial(&a.local, &wrong.addr, Lane::Raft, Some(wanted.id)).await);
        assert!(why.contains(&format!("{:016x}, but reached", wanted.id)), "{why}");
        let mut client = network.new_client(wanted.id, &peer_info(wrong)).await;
        let sent = client.append_entries(append_entries_request(&[]), default_rpc_option()).await;
        assert!(matches!(sent, Err(RPCError::Unreachable(_))), "{sent:?}");
        assert!(wrong.raft.appended.lock().unwrap().is_empty(), "nothing reaches the wrong node");
        let called = a.peers.call(wanted.id, &wrong.addr, &CallRequest::Probe, ONE_SECOND).await;
        assert!(refusal_reason(called).contains("but reached node"));
    }
}

#[tokio::test]
async fn a_dialer_of_a_later_protocol_version_is_told_ours_and_disconnected() {
    let temp = temp_directory::temp_dir();
    let (a, _b) = start_node_pair(&temp).await;
    let mut stream = TcpStream::connect(&a.addr).await.unwrap();
    stream.write_all(FUTURE_PREAMBLE).await.unwrap();
    let mut response = Vec::new();
    timeout(WAIT_TIMEOUT, stream.read_to_end(&mut response)).await.unwrap().unwrap();
    assert_eq!(response, CURRENT_PREAMBLE);
}

#[tokio::test]
async fn a_listener_of_a_later_protocol_version_is_refused_with_both_versions_named() {
    let temp = temp_directory::temp_dir();
    let (a, _b) = start_node_pair(&temp).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let later_version = tokio::spawn(async move {
        let mut open = Vec::new();
        // The first connection tries TLS, which this listener does not understand either.
        for _ in 0..2 {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(FUTURE_PREAMBLE).await.unwrap();
            open.push(stream);
        }
        open
    });
    let why = refusal_reason(dial(&a.local, &addr, Lane::Raft, None).await);
    assert!(why.contains("7 to 9 there, 1 to 1 here"), "{why}");
    later_version.await.unwrap();
}

#[tokio::test]
async fn a_connection_that_sends_garbage_is_closed_without_a_response() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    for garbage in [&b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"[..], &[0; 64], &[0xff; 64]] {
        let mut stream = TcpStream::connect(&a.addr).await.unwrap();
        stream.write_all(garbage).await.unwrap();
        let mut response = Vec::new();
        let _ = timeout(WAIT_TIMEOUT, stream.read_to_end(&mut response)).await.expect("closed in time");
        assert!(response.is_empty(), "{response:?}");
    }
    b.call_peer(&a, "0", WAIT_TIMEOUT).await.expect("the node still serves its peers");
}

#[tokio::test]
async fn a_4_gib_frame_length_is_refused_before_and_after_the_handshake() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let oversized_header = [1, 5, 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0]; // Format, kind, length and checksum.
    let mut unauthenticated = TcpStream::connect(&a.addr).await.unwrap();
    unauthenticated.write_all(&[CURRENT_PREAMBLE, &oversized_header].concat()).await.unwrap();
    let (mut authenticated, _) = dial(&b.local, &a.addr, Lane::Call, Some(a.id)).await.unwrap();
    authenticated.write_all(&oversized_header).await.unwrap();
    for mut stream in [PeerStream::Plain(unauthenticated), authenticated] {
        let closed = timeout(WAIT_TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
        assert!(closed.is_ok(), "the node must not wait for the body");
    }
    b.call_peer(&a, "0", WAIT_TIMEOUT).await.expect("the node still serves its peers");
}

#[tokio::test]
async fn a_silent_handshake_times_out_at_both_ends() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let mut silent = TcpStream::connect(&a.addr).await.unwrap();
    let closes = async { timeout(WAIT_TIMEOUT, silent.read_to_end(&mut Vec::new())).await.is_ok() };
    let silent_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = silent_listener.local_addr().unwrap().to_string();
    let (closed, dialed) = tokio::join!(closes, dial(&b.local, &addr, Lane::Raft, None));
    assert!(closed, "a listener closes the connection of a silent dialer");
    assert!(matches!(dialed, Err(Error::Unavailable(_))), "a dialer gives up on a silent listener");
}

/// Sends 300 requests over one connection, and answers the first one last.
#[tokio::test]
async fn responses_out_of_order_reach_their_callers() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let first = a.call_peer(&b, "gate", WAIT_TIMEOUT);
    let others = (1..300_u64).map(|n| {
        let a = &a;
        let b = &b;
        async move {
            let delay_ms = (300 - n) / 10;
            let text = format!("{delay_ms} request {n}");
            let CallResponse::Ask(response) = a.call_peer(b, &text, WAIT_TIMEOUT).await.unwrap() else { panic!() };
            assert_eq!(response, text.as_bytes());
        }
    });
    let others = async {
        futures_util::future::join_all(others).await;
        b.app.gate.add_permits(1);
    };
    let (response, ()) = tokio::join!(first, others);
    assert_eq!(response.unwrap(), CallResponse::Ask(Bytes::from_static(b"gate")));
}

#[tokio::test]
async fn a_call_times_out_at_its_deadline_and_a_broken_link_reconnects() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let late = a.call_peer(&b, "gate", Duration::from_millis(100)).await;
    assert!(matches!(late, Err(Error::Unavailable(_))), "it gets no response");
    a.call_peer(&b, "0", WAIT_TIMEOUT).await.unwrap();

    let dir = temp.path().join("b");
    let addr = b.addr.clone();
    b.stop().await;

    // After a restart at the same address, the first call may still find the broken connection.
    let b = NetworkTestNode::start(&dir, &addr, "secret", 3).await;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while a.call_peer(&b, "0", ONE_SECOND).await.is_err() {
        assert!(Instant::now() < deadline);
    }
}

/// A proxy accepts the connection, but starts forwarding the handshake only after the first call has timed out.
#[tokio::test]
async fn a_handshake_that_outlasts_its_call_is_reused_by_the_next_call() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let proxy = TcpListener::bind(ports::reserve_address()).await.unwrap();
    let addr = proxy.local_addr().unwrap().to_string();
    let call = |within| a.peers.call(b.id, &addr, &CallRequest::Probe, within);
    let (late, held) = tokio::join!(call(Duration::from_millis(1)), proxy.accept());
    assert!(late.is_err_and(|why| why.to_string().contains("does not answer within 1ms")));
    let (mut dialer, _) = held.unwrap();
    let mut node = TcpStream::connect(&b.addr).await.unwrap();
    drop(proxy); // No further connection is accepted.
    let forwarding = tokio::spawn(async move { tokio::io::copy_bidirectional(&mut dialer, &mut node).await });
    assert!(matches!(call(WAIT_TIMEOUT).await, Ok(CallResponse::Probe(_))));
    forwarding.abort();
}

#[tokio::test]
async fn raft_requests_and_responses_arrive_unchanged() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let mut network = PeerClientFactory::new(Arc::clone(&a.local));
    let mut client = network.new_client(b.id, &peer_info(&b)).await;
    let rpc = append_entries_request(&[Bytes::from_static(b"x"), Bytes::from(vec![7; 100_000])]);
    let reply = client.append_entries(rpc.clone(), default_rpc_option()).await.unwrap();
    assert_eq!(reply, Ok(Some(log_id(6))), "the reply names the last entry");
    let got = b.raft.appended.lock().unwrap().pop().unwrap();
    assert_eq!((got.vote, got.prev_log_id, got.leader_commit), (rpc.vote, rpc.prev_log_id, rpc.leader_commit));
    assert_eq!(got.entries, rpc.entries);

    let mut beat = network.new_heartbeat_client(b.id, &peer_info(&b)).await;
    beat.append_entries(append_entries_request(&[]), default_rpc_option()).await.unwrap().unwrap();
    let rpc = VoteRequest::<TypeConfig>::new(Vote::new(3, a.id), Some(log_id(9)));
    assert!(beat.vote(rpc.clone(), default_rpc_option()).await.unwrap().vote_granted);
    // openraft's default `pre_vote` always grants, so a denial proves that the request reached the peer.
    assert!(!beat.pre_vote(rpc.clone(), default_rpc_option()).await.unwrap().vote_granted, "the mock denies pre-votes");
    assert_eq!(*b.raft.votes.lock().unwrap(), [(VoteKind::Vote, rpc.clone()), (VoteKind::PreVote, rpc)]);

    let from = Vote::new_committed(2, a.id);
    let transferred =
        beat.transfer_leader(TransferLeaderRequest::new(from, b.id, None), default_rpc_option()).await.unwrap();
    let changed = openraft::raft::TransferLeaderError::VoteChanged { expected: from, actual: Vote::new(99, 1) };
    assert_eq!(transferred, Err(changed), "the mock's fixed error");
}

/// If the leader waited for a response to each new commit index, every other write would need two round trips.
#[tokio::test]
async fn entries_do_not_wait_for_the_response_to_a_commit_index() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let mut client = PeerClientFactory::new(Arc::clone(&a.local)).new_client(b.id, &peer_info(&b)).await;
    let with_entry = append_entries_request(&[Bytes::from_static(b"x")]);
    let commit_only = append_entries_request(&[]);
    let mut responses = async |requests: Vec<_>| {
        let responses = client.stream_append(stream::iter(requests), default_rpc_option()).await.unwrap();
        responses.map(|response| response.unwrap().unwrap()).collect::<Vec<_>>().await
    };

    // Of two requests without entries, only the first awaits a response, which tells what entries the peer has.
    let acks = responses(vec![commit_only.clone(), commit_only.clone()]).await;
    assert_eq!(acks, [Some(log_id(4))], "the mock acknowledges an empty append with the preceding index");

    b.raft.stalls_empty_appends.store(true, Ordering::SeqCst);
    let requests = vec![with_entry.clone(), commit_only.clone(), commit_only, with_entry];
    assert_eq!(responses(requests).await, [Some(log_id(5)); 2], "both entries are acknowledged");
    assert_eq!(b.raft.appended.lock().unwrap().len(), 2 + 4, "the peer has received every request of both streams");
}

/// openraft limits only the number of entries in an append, not their size.
#[tokio::test]
async fn entries_over_the_byte_limit_are_sent_in_several_requests() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let mut client = PeerClientFactory::new(Arc::clone(&a.local)).new_client(b.id, &peer_info(&b)).await;
    let entries = vec![Bytes::from(vec![1; 6 << 20]); 7];
    let reply = client.append_entries(append_entries_request(&entries), RPCOption::new(30 * ONE_SECOND)).await.unwrap();
    assert_eq!(reply, Ok(Some(log_id(6))), "only entries 5 and 6 are acknowledged, which leaves the rest for later");
    assert_eq!(b.raft.appended.lock().unwrap()[0].entries.len(), 2, "two entries of 6 MiB fit the limit of 16 MiB");
}

#[tokio::test]
async fn a_stopped_peer_is_unreachable() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let id = b.id;
    let peer = peer_info(&b);
    b.stop().await;
    let mut client = PeerClientFactory::new(Arc::clone(&a.local)).new_heartbeat_client(id, &peer).await;
    let reply = client.append_entries(append_entries_request(&[]), default_rpc_option()).await;
    assert!(matches!(reply, Err(RPCError::Unreachable(_))), "{reply:?}");
}

fn make_patterned_snapshot(
    temp: &TempDir,
    len: usize,
) -> (Vec<u8>, openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotFile>) {
    let bytes: Vec<u8> = (0..len).map(|n| (n as u32).wrapping_mul(2_654_435_761).to_le_bytes()[3]).collect();
    let path = temp.path().join("snapshot");
    fs::write(&path, &bytes).unwrap();
    let meta = SnapshotMeta { last_log_id: Some(log_id(812)), ..Default::default() };
    (bytes, Snapshot { meta, snapshot: SnapshotFile { path } })
}

fn count_incoming_snapshots(node: &NetworkTestNode) -> usize {
    let names = fs::read_dir(node.local.dir()).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_string_lossy().starts_with("incoming-")).count()
}

#[tokio::test]
async fn a_snapshot_of_20_mib_arrives_byte_for_byte() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let mut client = PeerClientFactory::new(Arc::clone(&a.local)).new_snapshot_client(b.id, &peer_info(&b)).await;
    for len in [20 << 20, 0, 1, (1 << 20) + 1] {
        let (bytes, snapshot) = make_patterned_snapshot(&temp, len);
        let meta = snapshot.meta.clone();
        let vote = Vote::new_committed(4, a.id);
        let never_cancelled = std::future::pending::<ReplicationClosed>();
        let reply =
            client.full_snapshot(vote, snapshot, never_cancelled, RPCOption::new(20 * ONE_SECOND)).await.unwrap();
        assert_eq!(reply.vote, vote);
        let (got_meta, file) = b.raft.installed.lock().unwrap().pop().unwrap();
        assert_eq!(got_meta, meta);
        assert!(fs::read(&file.path).unwrap() == bytes, "{len}");
        fs::remove_file(file.path).unwrap();
    }
    assert_eq!(count_incoming_snapshots(&b), 0);
}

/// Refusing is necessary because a failed installation would stop the node.
#[tokio::test]
async fn a_snapshot_is_refused_without_enough_free_space() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let (_, snapshot) = make_patterned_snapshot(&temp, 1);
    // A sparse file of 4 TiB takes no disk space here, but the receiver would need twice that size.
    fs::File::options().write(true).open(&snapshot.snapshot.path).unwrap().set_len(4 << 40).unwrap();
    let mut client = PeerClientFactory::new(Arc::clone(&a.local)).new_snapshot_client(b.id, &peer_info(&b)).await;
    let never_cancelled = std::future::pending::<ReplicationClosed>();
    let sending = client.full_snapshot(Vote::new_committed(4, a.id), snapshot, never_cancelled, default_rpc_option());
    let sent = timeout(WAIT_TIMEOUT, sending).await;
    let error = sent.expect("the refusal comes before the transfer").unwrap_err();
    assert!(
        error.to_string().contains("not accepted: it needs a snapshot from the cluster, but its disk lacks"),
        "{error}"
    );
    assert_eq!((count_incoming_snapshots(&b), b.raft.installed.lock().unwrap().len()), (0, 0));
}

#[tokio::test]
async fn a_cancelled_snapshot_is_not_installed_and_the_next_one_replaces_it() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let mut client = PeerClientFactory::new(Arc::clone(&a.local)).new_snapshot_client(b.id, &peer_info(&b)).await;
    let (_, snapshot) = make_patterned_snapshot(&temp, 20 << 20);
    let dir = b.local.dir().to_owned();
    let cancel_midway = async move {
        let is_partial_snapshot = |entry: fs::DirEntry| {
            entry.file_name().to_string_lossy().starts_with("incoming-") && entry.metadata().unwrap().len() > 0
        };
        while !fs::read_dir(&dir).unwrap().map(Result::unwrap).any(is_partial_snapshot) {
            tokio::task::yield_now().await;
        }
        ReplicationClosed::new("no longer leader")
    };
    let sent = client.full_snapshot(Vote::new_committed(4, a.id), snapshot, cancel_midway, default_rpc_option()).await;
    assert!(matches!(sent, Err(StreamingError::Closed(_))), "{sent:?}");
    assert_eq!(count_incoming_snapshots(&b), 1, "the partial file is kept");
    assert!(b.raft.installed.lock().unwrap().is_empty());

    let (bytes, mut snapshot) = make_patterned_snapshot(&temp, 3 << 20);
    snapshot.meta.last_log_id = Some(log_id(900));
    let never_cancelled = std::future::pending::<ReplicationClosed>();
    client.full_snapshot(Vote::new_committed(4, a.id), snapshot, never_cancelled, default_rpc_option()).await.unwrap();
    let (_, file) = b.raft.installed.lock().unwrap().pop().unwrap();
    assert!(fs::read(&file.path).unwrap() == bytes);
    fs::remove_file(file.path).unwrap();
    assert_eq!(count_incoming_snapshots(&b), 0);
}

/// The *bus* carries one-way frames. If a peer falls behind, `bus_send` drops them, whereas `bus_broadcast` fails.
#[tokio::test]
async fn the_bus_delivers_in_order() {
    let temp = temp_directory::temp_dir();
    let (a, mut b) = start_node_pair(&temp).await;
    a.peers.set_peers([(a.id, peer_info(&a)), (b.id, peer_info(&b))]);
    for n in 0..500_u32 {
        a.peers.bus_send(ALL_PEERS, &Bytes::copy_from_slice(&n.to_be_bytes())).unwrap();
    }
    for n in 0..500_u32 {
        let (from, bytes) = timeout(WAIT_TIMEOUT, b.bus.recv()).await.unwrap().unwrap();
        assert_eq!((from, &bytes[..]), (a.id, &n.to_be_bytes()[..]));
    }
    assert_eq!(a.peers.bus_dropped(), 0);
}

#[tokio::test]
async fn a_bus_broadcast_is_delivered_or_refused_but_never_dropped() {
    let temp = temp_directory::temp_dir();
    let (a, mut b) = start_node_pair(&temp).await;
    a.peers.set_peers([(b.id, peer_info(&b))]);
    // Nothing is sent until this test awaits, so the queue fills up to its limit of 64 MiB.
    let small = Bytes::from_static(b"small");
    let large = Bytes::from(vec![1; 1 << 20]);
    let frames = std::iter::repeat_n(small, 10_000).chain(std::iter::repeat_n(large, 100));
    let accepted: Vec<Bytes> = frames.filter(|frame| a.peers.bus_broadcast(ALL_PEERS, frame).is_ok()).collect();
    assert_eq!(accepted.len(), 10_000 + 64, "all small frames, and 64 large ones");
    for frame in accepted {
        let (_, received) = timeout(WAIT_TIMEOUT, b.bus.recv()).await.unwrap().unwrap();
        assert!(received == frame);
    }
    assert_eq!(a.peers.bus_dropped(), 0);
}

/// A peer accepts the connection but never reads. Offering it 200 MB must not block the sender.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_bus_drops_and_counts_frames_without_blocking() {
    let temp = temp_directory::temp_dir();
    let (a, b) = start_node_pair(&temp).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let stuck = tokio::spawn({
        let local = Arc::clone(&b.local);
        async move {
            let (stream, _) = listener.accept().await.unwrap();
            let _open = accept(&local, stream).await.unwrap();
            std::future::pending::<()>().await;
        }
    });
    a.peers.set_peers([(b.id, Peer { name: "stuck".into(), addr })]);
    let frame = Bytes::from(vec![1; 50_000]);
    for _ in 0..4000 {
        a.peers.bus_send(ALL_PEERS, &frame).unwrap();
        tokio::task::yield_now().await;
    }
    assert!(a.peers.bus_dropped() > 1000, "{}", a.peers.bus_dropped());
    assert!(a.peers.bus_send(ALL_PEERS, &Bytes::from(vec![0; 70_000])).is_err(), "a frame may have at most 64 KiB");
    stuck.abort();
}

#[tokio::test]
async fn a_tunnel_is_a_plain_stream_of_bytes_for_as_long_as_both_hold_it() {
    let temp = temp_directory::temp_dir();
    let (a, mut b) = start_node_pair(&temp).await;
    let mut here = a.peers.tunnel(b.id, &b.addr).await.unwrap();
    let mut there = timeout(WAIT_TIMEOUT, b.tunnels.recv()).await.unwrap().unwrap();
    here.write_all(b"GET / HTTP/1.1").await.unwrap();
    let mut seen = [0; 14];
    there.read_exact(&mut seen).await.unwrap();
    assert_eq!(&seen, b"GET / HTTP/1.1", "from its first byte on");
    drop(there);
    assert_eq!(here.read(&mut seen).await.unwrap(), 0, "dropping one end closes the other");

    let wrong_id = b.id + 1;
    assert!(refusal_reason(a.peers.tunnel(wrong_id, &b.addr).await).contains("but reached node"));
}
