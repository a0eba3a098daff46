//! Parking, which lets an encrypted tunnel (a byte stream to another node) survive an upgrade in place.
//!
//! A tunnel copies between a TLS connection and a local connection to the layers above. TLS keys die with the process,
//! but the new process, its *successor*, inherits the local connection. The two nodes therefore drain and close the TLS
//! connection and keep their local ends open, and the successor reconnects them:
//!
//! ```text
//! upgrading node                            waiting node
//!   `ParkTunnels` with their ids     ──▶    stops reading its local end, ends its TLS stream
//!   reads to EOF, ends its stream    ◀─▶    reads to EOF
//!   (the successor runs)
//!   sends an id on `Lane::Resume`    ──▶    responds with one byte, and both copy bytes again
//! ```
//!
//! Each tunnel needs a handshake, so the successor starts with those that have *traffic* (bytes to send). To learn of
//! the waiting node's traffic, it dials and sends [`TRAFFIC_REPORT_ID`] in place of an id. That node then writes each
//! parked tunnel's id as soon as the tunnel has traffic. Older versions close that connection instead.
//!
//! Invariants:
//! - No byte is lost or repeated. Each side parks only after a clean end of TLS in both directions, and unread bytes
//!   stay in the local connection.
//! - A parked tunnel is closed once the successor has resumed no tunnel for [`TUNNEL_RESUME_TIMEOUT`].

use std::{
    collections::{HashMap, HashSet},
    io, mem,
    net::SocketAddr,
    os::fd::OwnedFd,
    time::Duration,
};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{Notify, mpsc, oneshot},
    time::{Instant, sleep_until},
};

use crate::{
    error::{Error, Result},
    net::transport::{byte_stream::ByteStream, stream::PeerStream},
    raft::NodeId,
};

/// How long a parked tunnel waits for the other node's new process to make progress.
pub const TUNNEL_RESUME_TIMEOUT: Duration = Duration::from_secs(10);
/// The response to a tunnel's id, which confirms that it is resumed.
pub(super) const TUNNEL_RESUME_ACK: u8 = 1;

pub(in crate::net) const TRAFFIC_REPORT_ID: TunnelId = [0; 16];

/// Both nodes derive the id from the keys of the tunnel's first TLS connection.
pub type TunnelId = [u8; 16];

/// The local and peer address of the socket that the layers above hold.
pub type TunnelEnd = (SocketAddr, SocketAddr);

/// A tunnel whose other node waits for this node's successor.
#[derive(Debug)]
pub struct ParkedTunnel {
    pub id: TunnelId,
    pub node: NodeId,
    /// The copying task's end of the local connection, not the one that the layers above hold. It has to stay open.
    pub end: OwnedFd,
}

/// Like [`ParkedTunnel`], but its end may be a pipe.
pub struct ParkedStream {
    pub id: TunnelId,
    pub node: NodeId,
    pub end: ByteStream,
}

/// Identifies a tunnel by the local end that the layers above hold. Unlike a [`TunnelId`], only this node uses it.
#[derive(PartialEq, Eq, Hash)]
pub(crate) enum TunnelKey {
    Socket(TunnelEnd),
    Pipe(TunnelId),
}

impl TunnelKey {
    pub fn of(stream: &ByteStream) -> io::Result<Self> {
        Ok(match stream {
            ByteStream::Tcp(tcp) => Self::Socket((tcp.local_addr()?, tcp.peer_addr()?)),
            ByteStream::Pipe(pipe) => Self::Pipe(pipe.tunnel_id()),
        })
    }

    fn of_opposite_end(self) -> Self {
        match self {
            Self::Socket((local, peer)) => Self::Socket((peer, local)),
            Self::Pipe(id) => Self::Pipe(id),
        }
    }
}

pub(super) enum TunnelCommand {
    /// The other node is upgrading in place: drain the connection, and wait for its successor.
    AwaitSuccessor,
    /// This node is upgrading in place: drain the connection, and return the local end for the successor to inherit.
    Detach(oneshot::Sender<ByteStream>),
    /// The successor has connected.
    Resume(PeerStream),
}

#[derive(Default)]
pub(crate) struct TunnelRegistry {
    open: Mutex<HashMap<TunnelId, OpenTlsTunnelEntry>>,
    /// The latest upgrade in place of each other node, so its size is bounded by the number of nodes.
    upgrades: Mutex<HashMap<NodeId, PeerUpgrade>>,
    traffic_arrived: Notify,
}

struct PeerUpgrade {
    announced_at: Instant,
    /// When the successor last resumed a tunnel; initially `announced_at`.
    progress_at: Instant,
    unreported_traffic: Vec<TunnelId>,
}

struct OpenTlsTunnelEntry {
    node: NodeId,
    key: TunnelKey,
    commands: mpsc::Sender<TunnelCommand>,
}

/// A tunnel that is being parked. `end` receives its local end once it is drained.
pub(in crate::net) struct ParkingTunnel {
    pub id: TunnelId,
    pub node: NodeId,
    pub end: oneshot::Receiver<ByteStream>,
}

/// Keeps a tunnel in the registry until it is dropped.
pub(super) struct TunnelRegistration<'a> {
    registry: &'a TunnelRegistry,
    id: TunnelId,
}

impl Drop for TunnelRegistration<'_> {
    fn drop(&mut self) {
        self.registry.open.lock().remove(&self.id);
    }
}

pub(in crate::net) fn tunnel_id(stream: &PeerStream) -> Result<TunnelId> {
    let id = Sha256::digest(stream.channel_binding()?).first_chunk().copied();
    id.ok_or_else(|| Error::fatal("a hash is shorter than the id of a tunnel"))
}

impl TunnelRegistry {
    /// Adds a tunnel. `here` is the copying task's end, so the tunnel's key is that of the opposite end.
    pub(super) fn register(
        &self,
        id: TunnelId,
        node: NodeId,
        here: &ByteStream,
    ) -> io::Result<(TunnelRegistration<'_>, mpsc::Receiver<TunnelCommand>)> {
        // At most one command to park and one to resume are pending.
        let (commands, received) = mpsc::channel(2);
        let key = TunnelKey::of(here)?.of_opposite_end();
        self.open.lock().insert(id, OpenTlsTunnelEntry { node, key, commands });
        Ok((TunnelRegistration { registry: self, id }, received))
    }

    /// On the upgrading node: tells these tunnels to park, which each does once the other node has ended its stream.
    pub(in crate::net) fn begin_parking(&self, keys: &HashSet<TunnelKey>) -> Vec<ParkingTunnel> {
        let open = self.open.lock();
        let detach = |(id, tunnel): (&TunnelId, &OpenTlsTunnelEntry)| {
            let (end_sender, end) = oneshot::channel();
            tunnel.commands.try_send(TunnelCommand::Detach(end_sender)).ok()?;
            Some(ParkingTunnel { id: *id, node: tunnel.node, end })
        };
        open.iter().filter(|(_, tunnel)| keys.contains(&tunnel.key)).filter_map(detach).collect()
    }

    /// On the waiting node: records that `node` is upgrading in place, and tells these tunnels to park.
    pub(crate) fn park_for_upgrade(&self, node: NodeId, ids: &[TunnelId]) {
        let now = Instant::now();
        let upgrade = PeerUpgrade { announced_at: now, progress_at: now, unreported_traffic: Vec::new() };
        self.upgrades.lock().insert(node, upgrade);
        ids.iter().for_each(|id| self.send_command(node, id, TunnelCommand::AwaitSuccessor));
    }

    /// On the waiting node: gives a parked tunnel the successor's connection.
    pub(in crate::net) fn resume(&self, node: NodeId, id: &TunnelId, stream: PeerStream) {
        self.with_upgrade(node, |upgrade| upgrade.progress_at = Instant::now());
        self.send_command(node, id, TunnelCommand::Resume(stream));
    }

    /// Returns when the parked tunnel times out. If `here` gets traffic before that, queues `id` for the next report.
    pub(super) async fn wait_while_parked(&self, node: NodeId, id: TunnelId, here: &ByteStream) {
        tokio::select! {
            () = self.wait_for_resume_timeout(node) => return,
            _ = here.readable() => {}
        }
        self.with_upgrade(node, |upgrade| upgrade.unreported_traffic.push(id));
        self.traffic_arrived.notify_waiters();
        self.wait_for_resume_timeout(node).await;
    }

    /// Writes the id of each tunnel that waits for `node` and has traffic, until the successor closes the connection.
    pub(in crate::net) async fn report_traffic(&self, node: NodeId, mut successor: PeerStream) -> io::Result<()> {
        loop {
            // Created before the ids are taken, so that no later id goes unnoticed.
            let more_traffic = self.traffic_arrived.notified();
            let ids = self.with_upgrade(node, |upgrade| mem::take(&mut upgrade.unreported_traffic)).unwrap_or_default();
            successor.write_all(ids.as_flattened()).await?;
            successor.flush().await?;
            tokio::select! {
                () = more_traffic => {}
                _closed = successor.read_u8() => return Ok(()),
                () = self.wait_for_resume_timeout(node) => return Ok(()),
            }
        }
    }

    /// Waits until the successor of `node` has made no progress for [`TUNNEL_RESUME_TIMEOUT`].
    async fn wait_for_resume_timeout(&self, node: NodeId) {
        while let Some(deadline) = self.with_upgrade(node, |upgrade| upgrade.progress_at + TUNNEL_RESUME_TIMEOUT)
            && deadline > Instant::now()
        {
            sleep_until(deadline).await;
        }
    }

    /// True if `node` recently announced an upgrade in place, which briefly closes its port.
    pub(crate) fn is_upgrading(&self, node: NodeId) -> bool {
        let announced_at = self.with_upgrade(node, |upgrade| upgrade.announced_at);
        announced_at.is_some_and(|at| at.elapsed() < TUNNEL_RESUME_TIMEOUT)
    }

    fn with_upgrade<T>(&self, node: NodeId, access: impl FnOnce(&mut PeerUpgrade) -> T) -> Option<T> {
        self.upgrades.lock().get_mut(&node).map(access)
    }

    /// Sends a command to a tunnel of `node`. The command is dropped if the tunnel has ended.
    fn send_command(&self, node: NodeId, id: &TunnelId, command: TunnelCommand) {
        if let Some(tunnel) = self.open.lock().get(id).filter(|tunnel| tunnel.node == node) {
            _ = tunnel.commands.try_send(command);
        }
    }
}
