//! Parking: an encrypted tunnel survives an upgrade in place.
//!
//! The keys of a TLS connection end with their process, but the loopback connection does not. So the two nodes drain
//! and close the encrypted connection, keep their loopback ends open, and the successor reconnects them:
//!
//! ```text
//! upgrading node                            waiting node
//!   `ParkTunnels` with their ids     ──▶    stops reading its end, closes its direction
//!   reads to the end, does the same  ◀─▶    reads to the end
//!   (the successor runs)
//!   lane `Resume`, the id            ──▶    responds with one byte, and both copy bytes again
//! ```
//!
//! Invariants:
//! - No byte is lost or repeated. Each side parks only after a clean end of TLS in both directions, and unread bytes stay
//!   in the kernel.
//! - A tunnel that is not resumed within [`TUNNEL_RESUME_TIMEOUT`] is closed.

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
    net::transport::stream::PeerStream,
    raft::NodeId,
};

/// Timeout for the successor of another node's process to resume a tunnel.
pub const TUNNEL_RESUME_TIMEOUT: Duration = Duration::from_secs(10);
/// Response to the id of a tunnel: the tunnel is resumed.
pub(super) const TUNNEL_RESUME_ACK: u8 = 1;

/// Id of a tunnel. Both nodes derive it from the keys of its first connection.
pub type TunnelId = [u8; 16];

/// A tunnel as the layers above identify it: the local address of their connection, and its peer address.
pub type TunnelEnd = (SocketAddr, SocketAddr);

/// A tunnel whose other node waits for this node's successor.
#[derive(Debug)]
pub struct ParkedTunnel {
    pub id: TunnelId,
    pub node: NodeId,
    /// The other end of the connection that the layers above hold. It has to stay open.
    pub end: OwnedFd,
}

/// Command to the task that runs a tunnel.
pub(super) enum TunnelCommand {
    /// The other node upgrades in place: drain the connection, and wait for its successor.
    AwaitSuccessor,
    /// This node upgrades in place: drain the connection, and return the loopback end for the successor to inherit.
    Detach(oneshot::Sender<TcpStream>),
    /// The successor has connected.
    Resume(PeerStream),
}

/// The encrypted tunnels of this node.
#[derive(Default)]
pub(crate) struct TunnelRegistry {
    open: Mutex<HashMap<TunnelId, OpenTlsTunnelEntry>>,
    /// Time at which each node last announced an upgrade in place. Bounded by the ids of the cluster.
    upgrading: Mutex<HashMap<NodeId, Instant>>,
}

struct OpenTlsTunnelEntry {
    node: NodeId,
    end: TunnelEnd,
    commands: mpsc::Sender<TunnelCommand>,
}

/// A tunnel that is being parked. `end` receives its loopback end once it is drained.
pub(in crate::net) struct ParkingTunnel {
    pub id: TunnelId,
    pub node: NodeId,
    pub end: oneshot::Receiver<TcpStream>,
}

/// Keeps a tunnel in the table until it is dropped.
pub(super) struct TunnelRegistration<'a>(&'a TunnelRegistry, TunnelId);

impl Drop for TunnelRegistration<'_> {
    fn drop(&mut self) {
        self.0.open.lock().remove(&self.1);
    }
}

/// The id of the tunnel that begins with this encrypted connection.
pub(in crate::net) fn tunnel_id(stream: &PeerStream) -> Result<TunnelId> {
    let id = Sha256::digest(stream.channel_binding()?).first_chunk().copied();
    id.ok_or_else(|| Error::fatal("a hash is shorter than the id of a tunnel"))
}

impl TunnelRegistry {
    /// Adds a tunnel whose bytes for the layers above are written to `here`.
    pub(super) fn register(
        &self,
        id: TunnelId,
        node: NodeId,
        here: &TcpStream,
    ) -> io::Result<(TunnelRegistration<'_>, mpsc::Receiver<TunnelCommand>)> {
        // A tunnel has one order to park and one to resume at most.
        let (commands, received) = mpsc::channel(2);
        let end = (here.peer_addr()?, here.local_addr()?);
        self.open.lock().insert(id, OpenTlsTunnelEntry { node, end, commands });
        Ok((TunnelRegistration(self, id), received))
    }

    /// Commands these tunnels to park as soon as their other nodes do.
    pub(in crate::net) fn begin_parking(&self, ends: &HashSet<TunnelEnd>) -> Vec<ParkingTunnel> {
        let open = self.open.lock();
        let leave = |(id, tunnel): (&TunnelId, &OpenTlsTunnelEntry)| {
            let (successor, end) = oneshot::channel();
            tunnel.commands.try_send(TunnelCommand::Detach(successor)).ok()?;
            Some(ParkingTunnel { id: *id, node: tunnel.node, end })
        };
        open.iter().filter(|(_, tunnel)| ends.contains(&tunnel.end)).filter_map(leave).collect()
    }

    /// Records that `node` is upgrading in place, and parks these of its tunnels.
    pub(crate) fn park_for_upgrade(&self, node: NodeId, ids: &[TunnelId]) {
        self.upgrading.lock().insert(node, Instant::now());
        ids.iter().for_each(|id| self.send_command(node, id, TunnelCommand::AwaitSuccessor));
    }

    /// Gives a parked tunnel the connection of the successor.
    pub(in crate::net) fn resume(&self, node: NodeId, id: &TunnelId, stream: PeerStream) {
        self.send_command(node, id, TunnelCommand::Resume(stream));
    }

    /// True if `node` has recently announced an upgrade in place. Its port is closed for a short time then.
    pub(crate) fn is_upgrading(&self, node: NodeId) -> bool {
        self.upgrading.lock().get(&node).is_some_and(|since| since.elapsed() < TUNNEL_RESUME_TIMEOUT)
    }

    /// Sends a command to a tunnel of `node`. The command is dropped if the tunnel has ended.
    fn send_command(&self, node: NodeId, id: &TunnelId, command: TunnelCommand) {
        if let Some(tunnel) = self.open.lock().get(id).filter(|tunnel| tunnel.node == node) {
            _ = tunnel.commands.try_send(command);
        }
    }
}
