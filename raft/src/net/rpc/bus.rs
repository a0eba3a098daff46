//! The bus: one-way frames for the layers above on other nodes.
//!
//! Each peer has a queue and a task. Sending never waits, and frames arrive at most once, in order.
//!
//! | frame | largest size | if a peer is far behind |
//! | --- | --- | --- |
//! | volatile | [`VOLATILE_BYTES_MAX`] | that peer misses it |
//! | broadcast | [`BROADCAST_BYTES_MAX`] | no peer gets it, and the sender gets an error |
//!
//! An unreachable peer misses both kinds, and holds nothing up. Missed frames are counted.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::link::Link;
use crate::{
    error::{Error, Result},
    net::{connect::dial::dial, local::LocalNode, protocol::hello::Lane},
    raft::{NodeId, Peer},
};

pub const VOLATILE_BYTES_MAX: usize = 64 << 10;
pub const BROADCAST_BYTES_MAX: usize = 24 << 20;
/// Volatile frames are dropped while a peer's queue is larger than this.
const VOLATILE_BACKLOG_BYTES_MAX: usize = 4 << 20;
/// No frames are queued while a peer's queue is larger than this.
const BROADCAST_BACKLOG_BYTES_MAX: usize = 64 << 20;
/// Approximate memory that a frame takes in a queue, in addition to its bytes.
const QUEUED_FRAME_OVERHEAD_BYTES: usize = 64;
const BUS_REDIAL_DELAY: Duration = Duration::from_millis(250);
/// A peer that accepts no frame for this long gets a new connection, because the path may be broken.
const BUS_SEND_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Bus {
    queues: Mutex<BTreeMap<NodeId, BusPeerQueue>>,
    dropped_frames: Arc<AtomicU64>,
}

struct BusPeerQueue {
    peer: Peer,
    /// Unbounded, because `queue_or_drop` enforces the limit by checking `backlog`.
    frames: mpsc::UnboundedSender<Bytes>,
    backlog: Arc<BusBacklog>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct BusBacklog {
    bytes: AtomicUsize,
    has_last_send_failed: AtomicBool,
}

impl BusBacklog {
    fn add(&self, frame: &Bytes) {
        self.bytes.fetch_add(QUEUED_FRAME_OVERHEAD_BYTES + frame.len(), Relaxed);
    }

    fn remove(&self, frame: &Bytes) {
        self.bytes.fetch_sub(QUEUED_FRAME_OVERHEAD_BYTES + frame.len(), Relaxed);
    }

    fn blocks_broadcasts(&self) -> bool {
        let is_far_behind = self.bytes.load(Relaxed) > BROADCAST_BACKLOG_BYTES_MAX;
        is_far_behind && !self.has_last_send_failed.load(Relaxed)
    }
}

impl Bus {
    /// Sets the peers, ignoring this node. Unchanged peers keep their queue and connection.
    pub fn set_peers(&self, local: &Arc<LocalNode>, peers: impl IntoIterator<Item = (NodeId, Peer)>) {
        let mut queues = self.queues.lock();
        let mut old_queues = std::mem::take(&mut *queues);
        for (node, peer) in peers.into_iter().filter(|(node, _)| *node != local.node()) {
            let kept = old_queues.remove(&node).filter(|old| old.peer == peer);
            queues.insert(node, kept.unwrap_or_else(|| self.spawn_sender(local.clone(), node, peer)));
        }
    }

    pub fn send_volatile(&self, to: Option<NodeId>, frame: &Bytes) -> Result<()> {
        check_frame_size(frame, VOLATILE_BYTES_MAX)?;
        recipient_queues(&self.queues.lock(), to)
            .for_each(|queue| self.queue_or_drop(queue, frame, VOLATILE_BACKLOG_BYTES_MAX));
        Ok(())
    }

    pub fn broadcast(&self, to: Option<NodeId>, frame: &Bytes) -> Result<()> {
        check_frame_size(frame, BROADCAST_BYTES_MAX)?;
        let queues = self.queues.lock();
        if let Some(full) = recipient_queues(&queues, to).find(|queue| queue.backlog.blocks_broadcasts()) {
            let why = format!(
                "{} MiB of earlier events are queued for node {}; send more slowly",
                BROADCAST_BACKLOG_BYTES_MAX >> 20,
                full.peer.name
            );
            return Err(Error::unavailable(why));
        }
        recipient_queues(&queues, to).for_each(|queue| self.queue_or_drop(queue, frame, BROADCAST_BACKLOG_BYTES_MAX));
        Ok(())
    }

    pub fn dropped_frames(&self) -> u64 {
        self.dropped_frames.load(Relaxed)
    }

    fn queue_or_drop(&self, queue: &BusPeerQueue, frame: &Bytes, backlog_bytes_max: usize) {
        if queue.backlog.bytes.load(Relaxed) > backlog_bytes_max {
            self.dropped_frames.fetch_add(1, Relaxed);
            return;
        }
        queue.backlog.add(frame);
        // This cannot fail, because the task lives as long as the queue.
        _ = queue.frames.send(frame.clone());
    }

    fn spawn_sender(&self, local: Arc<LocalNode>, node: NodeId, peer: Peer) -> BusPeerQueue {
        let (sender, frames) = mpsc::unbounded_channel();
        let backlog = Arc::<BusBacklog>::default();
        let task = tokio::spawn(run_bus_sender(
            local,
            node,
            peer.addr.clone(),
            frames,
            backlog.clone(),
            self.dropped_frames.clone(),
        ));
        BusPeerQueue { peer, frames: sender, backlog, _task: AbortOnDropHandle::new(task) }
    }
}

/// The queue of `to`, or all queues if it is `None`.
fn recipient_queues(
    queues: &BTreeMap<NodeId, BusPeerQueue>,
    to: Option<NodeId>,
) -> impl Iterator<Item = &BusPeerQueue> {
    queues.iter().filter(move |(node, _)| to.is_none_or(|to| to == **node)).map(|(_, queue)| queue)
}

fn check_frame_size(frame: &Bytes, max: usize) -> Result<()> {
    let bytes = frame.len();
    if bytes > max {
        return Err(Error::refused(format!("it is {bytes} bytes, and nodes forward at most {max}")));
    }
    Ok(())
}

/// Sends the frames in one peer's queue. If an attempt fails, the frames that were queued when it began are dropped,
/// because the peer was unreachable at that time.
async fn run_bus_sender(
    local: Arc<LocalNode>,
    node: NodeId,
    addr: String,
    mut frames: mpsc::UnboundedReceiver<Bytes>,
    backlog: Arc<BusBacklog>,
    dropped: Arc<AtomicU64>,
) {
    let mut link: Option<Link> = None;
    while let Some(frame) = frames.recv().await {
        backlog.remove(&frame);
        let queued_before_attempt = frames.len();
        if link.as_ref().is_none_or(Link::is_closed) {
            let dialed = dial(&local, &addr, Lane::Bus, Some(node)).await;
            link = dialed.ok().map(|(stream, _)| Link::new(stream));
        }
        let is_sent = match &link {
            Some(link) => matches!(timeout(BUS_SEND_TIMEOUT, link.send(frame)).await, Ok(Ok(()))),
            None => false,
        };
        backlog.has_last_send_failed.store(!is_sent, Relaxed);
        if !is_sent {
            link = None;
            let mut lost = 1; // The frame that just failed.
            for _ in 0..queued_before_attempt {
                let Ok(frame) = frames.try_recv() else { break };
                backlog.remove(&frame);
                lost += 1;
            }
            dropped.fetch_add(lost, Relaxed);
            sleep(BUS_REDIAL_DELAY).await;
        }
    }
}
