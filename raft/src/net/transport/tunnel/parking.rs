//! Parking: an encrypted tunnel outlives a process that is replaced in place.
//!
//! The keys of a TLS connection end with their process, but the connection within the machine does not. So the two nodes
//! empty the encrypted connection and close it, keep their own ends open, and the successor connects them again:
//!
//! ```text
//! node that leaves                          node that waits
//!   `ParkTunnels` with their ids     ──▶    stops reading its end, closes its direction
//!   reads to the end, does the same  ◀─▶    reads to the end
//!   (the successor runs)
//!   lane `Resume`, the id            ──▶    answers one byte, and both carry bytes again
//! ```
//!
//! Invariants:
//! - No byte is lost or repeated. Each side parks only after a clean end of TLS in both directions, and unread bytes stay
//!   in the kernel.
//! - A tunnel that is not resumed within [`RESUMED_WITHIN`] is closed.

use std::{
    collections::{HashMap, HashSet},
    io,
    net::SocketAddr,
    os::fd::OwnedFd,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::{
    net::TcpStream,
    sync::{mpsc, oneshot},
};

use crate::{
    error::{Error, Result},
    net::transport::stream::Stream,
    raft::NodeId,
};

/// Longest time for which a node waits for the successor of another.
pub const RESUMED_WITHIN: Duration = Duration::from_secs(10);
/// Answer to the id of a tunnel that is carried again.
pub(super) const RESUMED: u8 = 1;

/// Id of a tunnel. Both nodes derive it from the keys of its first connection.
pub type TunnelId = [u8; 16];

/// A tunnel as the layers above have it: the local address of their connection, and its peer address.
pub type TunnelEnd = (SocketAddr, SocketAddr);

/// A tunnel whose other node waits for this node's successor.
#[derive(Debug)]
pub struct ParkedTunnel {
    pub id: TunnelId,
    pub node: NodeId,
    /// The other end of the connection that the layers above hold. It has to stay open.
    pub end: OwnedFd,
}

/// Order to the task that carries a tunnel.
pub(super) enum Order {
    /// The other node leaves: empty the connection, and wait for its successor.
    Wait,
    /// This node leaves: empty the connection, and hand the own end over.
    Leave(oneshot::Sender<TcpStream>),
    /// The successor has connected.
    Resume(Stream),
}

/// The encrypted tunnels of this node.
#[derive(Default)]
pub(crate) struct Tunnels {
    open: Mutex<HashMap<TunnelId, OpenTunnel>>,
    /// Time at which each node said last that it is replaced. Bounded by the ids of the cluster.
    leaving: Mutex<HashMap<NodeId, Instant>>,
}

struct OpenTunnel {
    node: NodeId,
    end: TunnelEnd,
    orders: mpsc::Sender<Order>,
}

/// A tunnel that was told to park, with the receiver of its own end.
pub(in crate::net) struct Leaving {
    pub id: TunnelId,
    pub node: NodeId,
    pub end: oneshot::Receiver<TcpStream>,
}

/// Keeps a tunnel in the table until it is dropped.
pub(super) struct Listed<'a>(&'a Tunnels, TunnelId);

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.open.lock().remove(&self.1);
    }
}

/// The id of the tunnel that begins with this encrypted connection.
pub(in crate::net) fn id_of(stream: &Stream) -> Result<TunnelId> {
    let id = Sha256::digest(stream.binding()?).first_chunk().copied();
    id.ok_or_else(|| Error::fatal("a hash is shorter than the id of a tunnel"))
}

impl Tunnels {
    /// Adds a tunnel whose bytes for the layers above are written to `here`.
    pub(super) fn list(
        &self,
        id: TunnelId,
        node: NodeId,
        here: &TcpStream,
    ) -> io::Result<(Listed<'_>, mpsc::Receiver<Order>)> {
        // A tunnel has one order to park and one to resume at most.
        let (orders, received) = mpsc::channel(2);
        let end = (here.peer_addr()?, here.local_addr()?);
        self.open.lock().insert(id, OpenTunnel { node, end, orders });
        Ok((Listed(self, id), received))
    }

    /// Tells these tunnels to park as soon as their other nodes do.
    pub(in crate::net) fn leave(&self, ends: &HashSet<TunnelEnd>) -> Vec<Leaving> {
        let open = self.open.lock();
        let leave = |(id, tunnel): (&TunnelId, &OpenTunnel)| {
            let (successor, end) = oneshot::channel();
            tunnel.orders.try_send(Order::Leave(successor)).ok()?;
            Some(Leaving { id: *id, node: tunnel.node, end })
        };
        open.iter().filter(|(_, tunnel)| ends.contains(&tunnel.end)).filter_map(leave).collect()
    }

    /// Notes that `node` is replaced, and parks these of its tunnels.
    pub(crate) fn wait_for(&self, node: NodeId, ids: &[TunnelId]) {
        self.leaving.lock().insert(node, Instant::now());
        ids.iter().for_each(|id| self.order(node, id, Order::Wait));
    }

    /// Gives a parked tunnel the connection of the successor.
    pub(in crate::net) fn resume(&self, node: NodeId, id: &TunnelId, stream: Stream) {
        self.order(node, id, Order::Resume(stream));
    }

    /// True if `node` has said a moment ago that it is replaced. Its port is closed for a short time then.
    pub(crate) fn is_replaced(&self, node: NodeId) -> bool {
        self.leaving.lock().get(&node).is_some_and(|since| since.elapsed() < RESUMED_WITHIN)
    }

    /// Passes an order on to a tunnel of `node`. It is dropped if the tunnel has ended.
    fn order(&self, node: NodeId, id: &TunnelId, order: Order) {
        if let Some(tunnel) = self.open.lock().get(id).filter(|tunnel| tunnel.node == node) {
            _ = tunnel.orders.try_send(order);
        }
    }
}
