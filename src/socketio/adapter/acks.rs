//! Collects the acks of a broadcast from the sockets of other nodes.
//!
//! ```text
//! A ── Gather ──▶ B            emits to its sockets, and lists those whose acks are pending
//! A ── Acks ────▶ B ── acks so far ──▶ A      repeated until none is pending
//! ```
//!
//! Node A long-polls for the acks. Node B responds within `LONG_POLL_TIMEOUT`, even if no ack has arrived. So A detects
//! a dead node within one request timeout, however long clients may take, and the acks of that node's sockets become
//! errors in the stream.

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
    client::work::Job,
    peer::{AckOutcome, PeerRequest, PeerResponse},
    socketio::{Hub, PeerAdapter, Reach},
};

/// Timeout after which a poll gets a response even if no ack has arrived.
const HELD: Duration = Duration::from_millis(200);
/// Largest number of acks in one response.
const ACKS_MAX: usize = 256;
/// Largest number of broadcasts whose acks a node collects for other nodes. A further one is not sent to its sockets.
const GATHERS_MAX: usize = 4096;
/// Time after which a collector that is no longer polled expires. Expired ones are evicted when the table is full.
const FORGOTTEN: Duration = Duration::from_secs(10);

type Acks = BoxStream<'static, (Sid, Result<Value, AckError>)>;

/// The broadcasts whose acks this node collects for other nodes.
#[derive(Default)]
pub struct Gathers(Mutex<AckTable>);

#[derive(Default)]
struct AckTable {
    last: u64,
    open: HashMap<u64, Gather>,
}

struct Gather {
    acks: Acks,
    /// Deadline for the next poll.
    until: Instant,
}

impl Gathers {
    fn has_room(&self) -> bool {
        let mut table = self.0.lock();
        if table.open.len() >= GATHERS_MAX {
            let now = Instant::now();
            table.open.retain(|_, gather| gather.until > now);
        }
        table.open.len() < GATHERS_MAX
    }

    fn open(&self, acks: Acks) -> u64 {
        let mut table = self.0.lock();
        table.last += 1;
        let id = table.last;
        table.open.insert(id, Gather { acks, until: Instant::now() + FORGOTTEN });
        id
    }

    /// Returns the acks that have arrived since the last poll.
    pub async fn answer(&self, id: u64) -> PeerResponse {
        // The stream is removed from the table while it is read. If the request is cancelled, the stream is dropped
        // with this future.
        let gather = self.0.lock().open.remove(&id);
        let Some(Gather { mut acks, .. }) = gather else { return PeerResponse::Unknown };
        let mut come = Vec::new();
        let mut next = timeout(HELD, acks.next()).await;
        let more = loop {
            match next {
                Err(_) => break true,
                Ok(None) => break false,
                Ok(Some((sid, result))) => come.push((sid.to_string(), AckOutcome::from(result))),
            }
            if come.len() == ACKS_MAX {
                break true;
            }
            match acks.next().now_or_never() {
                Some(item) => next = Ok(item),
                None => break true,
            }
        };
        if more {
            let gather = Gather { acks, until: Instant::now() + FORGOTTEN };
            self.0.lock().open.insert(id, gather);
        }
        PeerResponse::Acks { acks: come, more }
    }
}

impl PeerAdapter {
    /// Emits to this node's sockets. The acks carry the sockets' public sids.
    pub(super) fn gather_here(&self, packet: Packet, opts: BroadcastOptions, timeout: Duration) -> Acks {
        let opts = self.here(opts);
        self.count(&packet, &opts);
        for transport in self.transports(self.local.sockets(opts.clone())) {
            transport.work().expect_ack(timeout);
        }
        let (acks, _) = self.local.broadcast_with_ack(packet, opts, Some(timeout));
        let ids = self.ids.clone();
        // A socket that has ended no longer has a public sid, but its ack still counts.
        acks.map(move |(socket, result)| (ids.public_sids([socket]).first().copied().unwrap_or(Sid::ZERO), result))
            .boxed()
    }

    pub(super) fn gather(&self, packet: Packet, opts: BroadcastOptions, timeout: Duration) -> PeerResponse {
        if !self.hub.gathers().has_room() {
            return PeerResponse::Unknown;
        }
        let sids = self.sockets_here(opts.clone()).iter().map(Sid::to_string).collect();
        let id = self.hub.gathers().open(self.gather_here(packet, opts, timeout));
        PeerResponse::Gathering { id, sids }
    }
}

struct Pull {
    hub: Hub,
    node: NodeId,
    id: u64,
    due: HashSet<Sid>,
    come: VecDeque<(Sid, Result<Value, AckError>)>,
    more: bool,
    /// Makes a planned stop of this node wait for the acks.
    _job: Job,
}

/// Returns a stream that polls another node for the acks that it collects.
pub fn pull(hub: Hub, node: NodeId, id: u64, sids: Vec<String>) -> Acks {
    let due = sids.iter().filter_map(|sid| sid.parse().ok()).collect();
    let pull = Pull { _job: hub.work().begin(), hub, node, id, due, come: VecDeque::new(), more: true };
    stream::unfold(pull, |mut pull| async {
        while pull.more && pull.come.is_empty() {
            pull.ask().await;
        }
        Some((pull.come.pop_front()?, pull))
    })
    .boxed()
}

impl Pull {
    async fn ask(&mut self) {
        let answers = self.hub.ask(Reach::On(self.node), PeerRequest::Acks { id: self.id }).await;
        if let Some((_, PeerResponse::Acks { acks, more })) = answers.into_iter().next() {
            for (sid, acked) in acks {
                let sid = sid.parse().unwrap_or(Sid::ZERO);
                self.due.remove(&sid);
                self.come.push_back((sid, acked.into()));
            }
            self.more = more;
        } else {
            // The node is gone, and its sockets with it.
            self.come.extend(self.due.drain().map(|sid| (sid, AckOutcome::Gone.into())));
            self.more = false;
        }
    }
}
