//! openraft's sending side: one client for each peer and [`Lane`]. The clients' factory also sends progress probes.
//!
//! A client connects on first use, and again after its link breaks. All urgent requests to a node (heartbeats, votes,
//! leadership transfers) share one connection on the `beat` lane, because openraft creates a new client for each vote.
//! The `Unreachable` error means that there is no connection, and makes openraft back off. `Network` means that a
//! request failed on an existing connection.

mod append_pipeline;
mod append_size;

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::{
    OptionalSend,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{RPCOption, RaftNetworkFactory, RaftNetworkV2},
    raft::{
        AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
    type_config::alias::SnapshotOf,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::{
    append_pipeline::{AppendOutcome, AppendPipeline},
    append_size::AppendSizeLimit,
};
use super::{
    follower_acks::FollowerAcks, outgoing_snapshots::OutgoingSnapshots, snapshot_file::SnapshotFile, snapshot_transfer,
};
use crate::{
    codec,
    error::{Error, Result},
    net::{
        connect::{dial::dial, handshake::HANDSHAKE_TIMEOUT},
        local::LocalNode,
        protocol::{
            hello::Lane,
            progress::{DurablePoint, ProgressReport},
            raft_rpc::{RaftRequest, RaftResponse, last_log_id_of},
        },
        rpc::on_demand_link::OnDemandLink,
    },
    raft::{EncodedBatch, LogEntry, LogId, NodeId, Peer, TypeConfig, Vote},
    store_thread::poll_blocking,
};

/// How often a client may log that the wrong node responds, or that its peer has lost entries.
const PROBLEM_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout of one append. It is far longer than the heartbeat interval, because a follower whose disk stalls is slow,
/// but not gone.
const APPEND_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A voter syncs before it responds, so a disk that is slower than this cannot vote.
const VOTE_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for pre-votes and probes, which do not wait for the disk.
const DISKLESS_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_DIAL_TIMEOUT: Duration = HANDSHAKE_TIMEOUT.saturating_mul(2);

pub(crate) enum ProbeOutcome {
    Responded { round_trip: Duration, report: Option<Box<ProgressReport>> },
    TimedOut,
    Failed,
}

type LinksByNodeAndAddr = Arc<Mutex<HashMap<(NodeId, String), Arc<OnDemandLink>>>>;

/// Each peer's current address. openraft keeps a client for as long as it leads, even if the address changes.
type PeerAddrs = Arc<Mutex<HashMap<NodeId, String>>>;

#[derive(Clone)]
pub struct PeerClientFactory {
    local: Arc<LocalNode>,
    current_addrs: PeerAddrs,
    follower_acks: Arc<FollowerAcks>,
    /// The connection for urgent requests to each peer. Bounded by the addresses that this process has seen.
    beat_links: LinksByNodeAndAddr,
    transfers: Arc<OutgoingSnapshots>,
    append_grace: Duration,
}

impl PeerClientFactory {
    pub fn new(local: Arc<LocalNode>) -> Self {
        Self {
            local,
            current_addrs: PeerAddrs::default(),
            follower_acks: Arc::default(),
            beat_links: LinksByNodeAndAddr::default(),
            transfers: Arc::default(),
            append_grace: Duration::ZERO,
        }
    }

    /// Appends are pipelined until a response is overdue: it has taken one round trip plus `append_grace`.
    pub(crate) fn with_append_grace(self, append_grace: Duration) -> Self {
        Self { append_grace, ..self }
    }

    pub(crate) fn follower_acks(&self) -> Arc<FollowerAcks> {
        Arc::clone(&self.follower_acks)
    }

    /// Sets the current addresses of all peers. Existing connections are kept.
    pub fn set_addrs(&self, peers: impl IntoIterator<Item = (NodeId, Peer)>) {
        let addrs = peers.into_iter().map(|(node, peer)| (node, peer.addr)).collect();
        *self.current_addrs.lock() = addrs;
    }

    pub fn transfers(&self) -> Arc<OutgoingSnapshots> {
        Arc::clone(&self.transfers)
    }

    /// Requests a node's progress report. `receiver_durable` is how far that node is known to have synced its log.
    pub(crate) async fn probe(&self, target: NodeId, node: &Peer, receiver_durable: DurablePoint) -> ProbeOutcome {
        let on_demand_link = self.beat_link(target, node);
        let began = Instant::now();
        let exchange = async {
            let link = on_demand_link
                .get_or_dial(&self.local, &node.addr, Lane::Beat, Some(target), PROBE_DIAL_TIMEOUT)
                .await?;
            let sent = Instant::now();
            let request = codec::body(&RaftRequest::Progress { receiver_durable })?;
            let response = link.request(request.into(), DISKLESS_REQUEST_TIMEOUT).await;
            let report = match response.and_then(|body| codec::from_body(&body)) {
                Ok(RaftResponse::Progress(report)) => report,
                // Earlier versions refuse the request.
                Ok(_) | Err(Error::Refused(_)) => None,
                Err(e) => return Err(e),
            };
            self.local.round_trips.record(target, sent.elapsed(), Instant::now());
            Ok(ProbeOutcome::Responded { round_trip: sent.elapsed(), report })
        };
        match exchange.await {
            Ok(responded) => responded,
            Err(_) if began.elapsed() >= DISKLESS_REQUEST_TIMEOUT => ProbeOutcome::TimedOut,
            Err(_) => ProbeOutcome::Failed,
        }
    }

    fn beat_link(&self, target: NodeId, node: &Peer) -> Arc<OnDemandLink> {
        Arc::clone(self.beat_links.lock().entry((target, node.addr.clone())).or_default())
    }

    fn build_client(&self, target: NodeId, node: &Peer, lane: Lane) -> PeerClient {
        PeerClient {
            local: Arc::clone(&self.local),
            target,
            addr: node.addr.clone(),
            current_addrs: Arc::clone(&self.current_addrs),
            follower_acks: Arc::clone(&self.follower_acks),
            lane,
            append_link: Arc::default(),
            beat_link: self.beat_link(target, node),
            transfers: Arc::clone(&self.transfers),
            append_grace: self.append_grace,
            append_size: AppendSizeLimit::new(),
            problem_logged_at: None,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerClientFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, node: &Peer) -> PeerClient {
        self.build_client(target, node, Lane::Raft)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Peer) -> PeerClient {
        self.build_client(target, node, Lane::Beat)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, node: &Peer) -> PeerClient {
        self.build_client(target, node, Lane::Bulk)
    }
}

pub struct PeerClient {
    local: Arc<LocalNode>,
    target: NodeId,
    /// The target's address: initially from openraft, later from `current_addrs`.
    addr: String,
    current_addrs: PeerAddrs,
    follower_acks: Arc<FollowerAcks>,
    /// The lane that openraft created this client for. Votes and leadership transfers always use the `beat` lane.
    lane: Lane,
    append_link: Arc<OnDemandLink>,
    beat_link: Arc<OnDemandLink>,
    transfers: Arc<OutgoingSnapshots>,
    append_grace: Duration,
    append_size: AppendSizeLimit,
    problem_logged_at: Option<Instant>,
}

struct SentAppend {
    vote: Vote,
    prev: Option<LogId>,
    last: Option<LogId>,
    payload_bytes: usize,
    /// True if the size limit cut off the entries after `last`.
    is_truncated: bool,
    /// The highest index that the follower had acknowledged when this append was sent.
    acked_before: Option<u64>,
    at: Instant,
}

impl PeerClient {
    fn update_addr(&mut self) {
        if let Some(addr) = self.current_addrs.lock().get(&self.target) {
            self.addr.clone_from(addr);
        }
    }

    async fn request(
        &mut self,
        request: &RaftRequest,
        option: &RPCOption,
    ) -> Result<RaftResponse, RPCError<TypeConfig>> {
        let openraft_timeout = option.hard_ttl();
        let (lane, timeout) = match request {
            RaftRequest::Append { .. } if self.lane == Lane::Raft => {
                (Lane::Raft, APPEND_REQUEST_TIMEOUT.max(openraft_timeout))
            }
            RaftRequest::PreVote(_) => (Lane::Beat, DISKLESS_REQUEST_TIMEOUT),
            RaftRequest::Vote(_) => (Lane::Beat, VOTE_REQUEST_TIMEOUT),
            // A leadership transfer, or the empty append of a heartbeat client.
            _ => (Lane::Beat, openraft_timeout),
        };
        let on_demand_link = Arc::clone(if lane == Lane::Raft { &self.append_link } else { &self.beat_link });
        let deadline = Instant::now() + timeout;
        self.update_addr();
        let dialed = on_demand_link.get_or_dial(&self.local, &self.addr, lane, Some(self.target), timeout).await;
        let link = dialed.map_err(|e| {
            self.log_wrong_peer(&e);
            RPCError::Unreachable(peer_unreachable_error(&e))
        })?;
        let body = codec::body(request).map_err(network_error)?;
        let time_left = deadline.saturating_duration_since(Instant::now());
        let response = link.request(Bytes::from(body), time_left).await;
        response.and_then(|body| codec::from_body(&body)).map_err(network_error)
    }

    fn prepare_append(&self, mut rpc: AppendEntriesRequest<TypeConfig>) -> (SentAppend, RaftRequest) {
        let offered = rpc.entries.len();
        let (count, payload_bytes) = self.append_size.fit(rpc.entries.iter().map(payload_size));
        rpc.entries.truncate(count);
        let sent = SentAppend {
            vote: rpc.vote,
            prev: rpc.prev_log_id,
            last: last_log_id_of(&rpc),
            payload_bytes,
            is_truncated: count < offered,
            acked_before: self.follower_acks.acked_index(self.target, &rpc.vote),
            at: Instant::now(),
        };
        (sent, RaftRequest::from(&rpc))
    }

    /// Records what the follower has acknowledged, and adapts the size limit. Fails if the follower has lost an entry.
    fn handle_append_response(
        &mut self,
        sent: &SentAppend,
        response: Result<RaftResponse, RPCError<TypeConfig>>,
    ) -> AppendOutcome {
        // Only an append that the size limit has truncated shows whether that limit can grow.
        match response {
            Ok(_) if sent.is_truncated => self.append_size.record_success(sent.at.elapsed()),
            Err(RPCError::Network(_)) => self.append_size.record_failure(sent.payload_bytes, sent.at.elapsed()),
            _ => {}
        }
        let result = response?.into_append(sent.prev, sent.last).map_err(network_error)?;
        match &result {
            Ok(Some(acked)) => self.follower_acks.record_ack(self.target, &sent.vote, acked.index),
            Err(AppendError::Conflict { log_id, .. }) => {
                if let Some(error) = self.error_for_acked_conflict(sent, log_id.index) {
                    return Err(error);
                }
            }
            Ok(None) | Err(_) => {}
        }
        Ok(result)
    }

    /// Handles a conflict, in which the follower says that it lacks the entry at `index`. If the follower has
    /// acknowledged that entry, openraft would take the conflict for a rollback, so it gets this error instead:
    /// - Acknowledged before this append was sent: the follower has really lost the entry.
    /// - Acknowledged since: the entry merely arrived after this append, which can be retried.
    fn error_for_acked_conflict(&mut self, sent: &SentAppend, index: u64) -> Option<RPCError<TypeConfig>> {
        let was_acked_before_sending = sent.acked_before.is_some_and(|acked| index <= acked);
        if was_acked_before_sending {
            return Some(self.report_lost_entry(index));
        }
        let acked_now = self.follower_acks.acked_index(self.target, &sent.vote);
        let was_acked_since = acked_now.is_some_and(|acked| index <= acked);
        was_acked_since.then(|| network_error(Error::unavailable("an append has overtaken the one before it")))
    }

    /// Warns the operator if the wrong node responds at the peer's address. A peer that does not respond is routine.
    fn log_wrong_peer(&mut self, error: &Error) {
        if let Error::Refused(why) = error
            && self.try_claim_log_line()
        {
            tracing::warn!(node = format!("{:016x}", self.target), "a peer is not the expected node: {why}");
        }
    }

    fn try_claim_log_line(&mut self) -> bool {
        let due = self.problem_logged_at.is_none_or(|at| at.elapsed() > PROBLEM_LOG_INTERVAL);
        if due {
            self.problem_logged_at = Some(Instant::now());
        }
        due
    }

    /// Records and logs that the follower has lost an acknowledged entry, and returns the error. The follower gets no
    /// more entries, because openraft considers the missing ones replicated.
    fn report_lost_entry(&mut self, index: u64) -> RPCError<TypeConfig> {
        self.follower_acks.record_lost_entry(self.target, index);
        let why = format!("it no longer has entry {index}, which it had acknowledged: its log was rolled back");
        if self.try_claim_log_line() {
            tracing::error!(node = format!("{:016x}", self.target), addr = self.addr, "{why}");
        }
        RPCError::Unreachable(peer_unreachable_error(&Error::unavailable(why)))
    }

    async fn send_snapshot(
        &mut self,
        vote: &Vote,
        snapshot: &SnapshotOf<TypeConfig, SnapshotFile>,
        step_timeout: Duration,
    ) -> Result<Vote, StreamingError<TypeConfig>> {
        self.update_addr();
        // Register before dialing, or the log could be purged beyond this snapshot in the meantime.
        let running = self.transfers.begin(self.target, snapshot.meta.last_log_id.map_or(0, |id| id.index));
        let dialed = dial(&self.local, &self.addr, Lane::Bulk, Some(self.target)).await;
        let (mut stream, _) = dialed.inspect_err(|e| self.log_wrong_peer(e)).map_err(|e| peer_unreachable_error(&e))?;
        let sent = poll_blocking(snapshot_transfer::send_snapshot_file(
            &mut stream,
            vote,
            &snapshot.meta,
            &snapshot.snapshot,
            &running,
            step_timeout,
        ))
        .await;
        match &sent {
            Ok(_) => running.mark_arrived(),
            Err(Error::Unavailable(_)) => {} // The connection or the receiver failed, which is not the file's fault.
            Err(_) => running.mark_file_maybe_damaged(),
        }
        sent.map_err(|e| StreamingError::Network(NetworkError::new(&e)))
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotFile;

    async fn append_entries(&mut self, rpc: AppendEntriesRequest<TypeConfig>, option: RPCOption) -> AppendOutcome {
        let (sent, request) = self.prepare_append(rpc);
        let response = self.request(&request, &option).await;
        self.handle_append_response(&sent, response)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendOutcome>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async { Ok(AppendPipeline::new(self, input, option).into_outcomes().boxed()) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let response = self.request(&RaftRequest::Vote((&rpc).into()), &option).await?;
        response.into_vote().map_err(network_error)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let response = self.request(&RaftRequest::PreVote((&rpc).into()), &option).await?;
        response.into_vote().map_err(network_error)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            // The timeout applies to each step, not to the whole: a large snapshot that makes progress has not failed.
            sent = self.send_snapshot(&vote, &snapshot, option.hard_ttl()) => sent.map(SnapshotResponse::new),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let response = self.request(&RaftRequest::from(&rpc), &option).await?;
        response.into_leader_transfer().map_err(network_error)
    }
}

fn payload_size(entry: &LogEntry) -> usize {
    match &entry.payload {
        openraft::EntryPayload::Normal(EncodedBatch(payload)) => payload.len(),
        _ => 0,
    }
}

fn network_error(error: Error) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&error))
}

fn peer_unreachable_error(error: &Error) -> Unreachable<TypeConfig> {
    Unreachable::new(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        disk::identity::Identity,
        net::{Secret, protocol::raft_rpc::WireAppendResponse},
        wire::WireLogId,
    };

    #[test]
    fn conflict_of_an_append_that_has_overtaken_another_is_retried() {
        let directory = tempfile::tempdir().unwrap();
        let peer = Peer { name: "a".to_owned(), addr: "a:1".to_owned() };
        let local =
            LocalNode::new(Identity::open(directory.path().join("data")).unwrap(), peer.clone(), Secret::default());
        let follower = 2;
        let mut client = PeerClientFactory::new(Arc::new(local)).build_client(follower, &peer, Lane::Raft);
        let entry = |index| Some(LogId::from(WireLogId { term: 1, node: 1, index }));
        let append_after = |index| SentAppend {
            vote: Vote::new(1, 1),
            prev: entry(index),
            last: entry(index + 1),
            payload_bytes: 0,
            is_truncated: false,
            acked_before: None,
            at: Instant::now(),
        };
        let mut respond = |sent, response| client.handle_append_response(&sent, Ok(RaftResponse::Append(response)));

        let success = respond(append_after(4), WireAppendResponse::Success);
        assert!(matches!(success, Ok(Ok(_))), "entry 5 is acknowledged");
        let stale_conflict = respond(append_after(5), WireAppendResponse::Conflict);
        assert!(matches!(stale_conflict, Err(RPCError::Network(_))), "it has entry 5 by now, so the append is retried");
        let real_conflict = respond(append_after(6), WireAppendResponse::Conflict);
        assert!(matches!(real_conflict, Ok(Err(_))), "it lacks entry 6, so openraft gets the conflict");
        assert_eq!(client.follower_acks.lost_index(follower), None);
    }
}
