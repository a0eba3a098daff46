//! Collects a broadcast's acks from sockets on other nodes.
//!
//! ```text
//! A ── Gather ──▶ B            emits to its sockets, and lists those whose acks are pending
//! A ── Acks ────▶ B ── acks so far ──▶ A      repeated until none is pending
//! ```
//!
//! Node A long-polls for the acks, and node B responds within `ACK_LONG_POLL_TIMEOUT` even if none has arrived. A thus
//! detects a dead node within one request timeout, however long clients may take, and reports that node's pending acks
//! as errors in the stream.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    time::Duration,
};

use futures_util::{
    FutureExt, StreamExt,
    stream::{self, BoxStream},
};
use moim_raft::NodeId;
use parking_lot::Mutex;
use socketioxide::{AckError, socket::Sid};
use socketioxide_core::{Value, adapter::BroadcastOptions, packet::Packet};
use tokio::time::{Instant, timeout};

use crate::{
    client::pending_work_tracker::JobGuard,
    peer::{AckOutcome, PeerRequest, PeerResponse},
    socketio::{Hub, PeerAdapter, TargetNodes},
};

const ACK_LONG_POLL_TIMEOUT: Duration = Duration::from_millis(200);
const ACKS_PER_RESPONSE_MAX: usize = 256;
/// Maximum number of broadcasts that a node collects acks for. Further ones are not sent to its sockets.
const ACK_COLLECTORS_MAX: usize = 4096;
const ACK_COLLECTOR_TTL: Duration = Duration::from_secs(10);

type BoxAckStream = BoxStream<'static, (Sid, Result<Value, AckError>)>;

/// The broadcasts whose acks this node collects for other nodes.
#[derive(Default)]
pub struct AckCollectors(Mutex<AckCollectorTable>);

#[derive(Default)]
struct AckCollectorTable {
    last_id: u64,
    by_id: HashMap<u64, AckCollector>,
}

/// Node B's side of one broadcast. It expires unless it is polled.
struct AckCollector {
    acks: BoxAckStream,
    expires_at: Instant,
}

impl AckCollectors {
    /// Evicts expired collectors if the table is full. Returns false if it is still full.
    fn make_capacity(&self) -> bool {
        let mut table = self.0.lock();
        if table.by_id.len() >= ACK_COLLECTORS_MAX {
            let now = Instant::now();
            table.by_id.retain(|_, collector| collector.expires_at > now);
        }
        table.by_id.len() < ACK_COLLECTORS_MAX
    }

    fn insert(&self, acks: BoxAckStream) -> u64 {
        let mut table = self.0.lock();
        table.last_id += 1;
        let id = table.last_id;
        table.by_id.insert(id, AckCollector { acks, expires_at: Instant::now() + ACK_COLLECTOR_TTL });
        id
    }

    /// Returns the acks that have arrived since the last poll.
    pub async fn next_batch(&self, id: u64) -> PeerResponse {
        // The stream leaves the table while it is read, so a cancelled request drops it.
        let collector = self.0.lock().by_id.remove(&id);
        let Some(AckCollector { mut acks, .. }) = collector else { return PeerResponse::Unknown };

        let mut received = Vec::new();
        let mut next = timeout(ACK_LONG_POLL_TIMEOUT, acks.next()).await.ok();
        // Only the first ack is awaited.
        let has_more = loop {
            let Some(ack_or_end) = next else { break true };
            let Some((sid, result)) = ack_or_end else { break false };
            received.push((sid.to_string(), AckOutcome::from(result)));
            if received.len() == ACKS_PER_RESPONSE_MAX {
                break true;
            }
            next = acks.next().now_or_never();
        };

        if has_more {
            let collector = AckCollector { acks, expires_at: Instant::now() + ACK_COLLECTOR_TTL };
            self.0.lock().by_id.insert(id, collector);
        }
        PeerResponse::Acks { acks: received, more: has_more }
    }
}

impl PeerAdapter {
    /// Emits to this node's sockets. The acks carry the sockets' public sids.
    pub(super) fn emit_with_ack_local(
        &self,
        packet: Packet,
        opts: BroadcastOptions,
        timeout: Duration,
    ) -> BoxAckStream {
        let opts = self.local_broadcast_options(opts);
        self.charge_queue_limits(&packet, &opts);
        for transport in self.transports_of_sockets(self.local.sockets(opts.clone())) {
            transport.app_work().expect_ack(timeout);
        }
        let (acks, _) = self.local.broadcast_with_ack(packet, opts, Some(timeout));
        let ids = self.ids.clone();
        acks.map(move |(socket, result)| {
            // A closed socket no longer has a public sid, but its ack still counts.
            let sid = ids.public_sids([socket]).first().copied().unwrap_or(Sid::ZERO);
            (sid, result)
        })
        .boxed()
    }

    pub(super) fn start_collector(&self, packet: Packet, opts: BroadcastOptions, timeout: Duration) -> PeerResponse {
        if !self.hub.ack_collectors().make_capacity() {
            return PeerResponse::Unknown;
        }
        let sids = self.local_sids(opts.clone()).iter().map(Sid::to_string).collect();
        let id = self.hub.ack_collectors().insert(self.emit_with_ack_local(packet, opts, timeout));
        PeerResponse::Gathering { id, sids }
    }
}

/// Node A's side of one broadcast.
struct RemoteAckPoller {
    hub: Hub,
    node: NodeId,
    id: u64,
    pending: HashSet<Sid>,
    received: VecDeque<(Sid, Result<Value, AckError>)>,
    has_more: bool,
    /// Makes a graceful shutdown of this node wait for the acks.
    _job: JobGuard,
}

pub fn remote_ack_stream(hub: Hub, node: NodeId, id: u64, sids: Vec<String>) -> BoxAckStream {
    let pending = sids.iter().filter_map(|sid| sid.parse().ok()).collect();
    let poller =
        RemoteAckPoller { _job: hub.work().begin(), hub, node, id, pending, received: VecDeque::new(), has_more: true };
    stream::unfold(poller, |mut poller| async {
        while poller.has_more && poller.received.is_empty() {
            poller.fetch_batch().await;
        }
        Some((poller.received.pop_front()?, poller))
    })
    .boxed()
}

impl RemoteAckPoller {
    async fn fetch_batch(&mut self) {
        let responses =
            self.hub.request_from_nodes(TargetNodes::On(self.node), PeerRequest::Acks { id: self.id }).await;
        if let Some((_, PeerResponse::Acks { acks, more })) = responses.into_iter().next() {
            for (sid, acked) in acks {
                let sid = sid.parse().unwrap_or(Sid::ZERO);
                self.pending.remove(&sid);
                self.received.push_back((sid, acked.into()));
            }
            self.has_more = more;
        } else {
            // The node is gone, and its sockets with it.
            self.received.extend(self.pending.drain().map(|sid| (sid, AckOutcome::Gone.into())));
            self.has_more = false;
        }
    }
}
