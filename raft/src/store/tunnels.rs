//! The store's methods for *tunnels*, which are raw byte streams to other nodes. A plain tunnel is a TCP connection,
//! and an encrypted one is a *pipe*. In an upgrade in place, the old process *parks* the encrypted tunnels, so that the
//! other end waits, and its successor reconnects them.

use std::{collections::HashSet, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::{net::TcpStream, sync::mpsc};

use super::Store;
use crate::{
    error::{Error, Result},
    net::{ByteStream, ParkedStream, ParkedTunnel, Pipe, TunnelEnd, TunnelId, TunnelKey},
    raft::{NodeId, Peer},
};

/// Incoming tunnels that may wait for the layers above. Any more are closed.
pub(super) const QUEUED_TUNNELS_MAX: usize = 1024;

impl Store {
    /// Opens a separate connection to another node, as a plain stream of bytes. That node receives it from
    /// [`Feeds::tunnels`](super::Feeds::tunnels), or from [`accept_pipes`](Self::accept_pipes).
    pub fn open_tunnel(&self, node: NodeId) -> BoxFuture<'_, Result<ByteStream>> {
        async move { self.0.peers.open_tunnel(node, &self.tunnel_address(node)?).await }.boxed()
    }

    /// Like [`open_tunnel`](Self::open_tunnel), but returns a TCP connection. If encrypted, that costs two more
    /// descriptors.
    pub fn tunnel(&self, node: NodeId) -> BoxFuture<'_, Result<TcpStream>> {
        async move { self.0.peers.tunnel(node, &self.tunnel_address(node)?).await }.boxed()
    }

    /// Returns a channel that receives the encrypted tunnels that other nodes open. Only the first call has an effect.
    pub fn accept_pipes(&self) -> mpsc::Receiver<Pipe> {
        let (sender, receiver) = mpsc::channel(QUEUED_TUNNELS_MAX);
        self.0.local.tunnel_pipes.get_or_init(|| sender);
        receiver
    }

    /// Notifies the other nodes that this process is about to be replaced. Returns true if all live nodes responded in
    /// time and can wait for the successor, which older versions cannot.
    pub fn can_park_tunnels(&self, timeout: Duration) -> BoxFuture<'_, bool> {
        async move {
            let no_tunnels = HashSet::new();
            let (_, have_all_responded) = self.0.peers.park_tunnels(&self.live_peers(), &no_tunnels, timeout).await;
            have_all_responded
        }
        .boxed()
    }

    /// True if `node` has recently announced an upgrade in place.
    pub fn is_upgrading(&self, node: NodeId) -> bool {
        self.0.local.tunnels.is_upgrading(node)
    }

    /// Parks these streams' tunnels for this process's successor. A tunnel that is not parked in time dies with the
    /// process. Plain tunnels are not returned, because their connections survive anyway.
    pub fn park_streams(&self, streams: &[&ByteStream], timeout: Duration) -> BoxFuture<'_, Vec<ParkedStream>> {
        self.park(streams.iter().filter_map(|stream| TunnelKey::of(stream).ok()).collect(), timeout).boxed()
    }

    /// Reconnects the tunnels that the previous process parked: those with traffic at once, and the rest after
    /// `idle_start`. `outbound` lists the ones that this node opened. Returns an error for each tunnel that is lost.
    pub fn resume_streams<'a>(
        &'a self,
        tunnels: Vec<ParkedStream>,
        outbound: HashSet<TunnelId>,
        idle_start: impl Future<Output = ()> + Send + 'a,
    ) -> BoxFuture<'a, Vec<Error>> {
        let addresses = self.0.consensus.members().into_iter().map(|(node, peer)| (node, peer.addr)).collect();
        async move { self.0.peers.resume_tunnels(tunnels, |id| outbound.contains(id), idle_start, &addresses).await }
            .boxed()
    }

    /// Like [`park_streams`](Self::park_streams), for tunnels that are TCP connections.
    pub fn park_tunnels(&self, ends: HashSet<TunnelEnd>, timeout: Duration) -> BoxFuture<'_, Vec<ParkedTunnel>> {
        let into_socket = |ParkedStream { id, node, end }| match end {
            ByteStream::Tcp(end) => Some(ParkedTunnel { id, node, end: end.into_std().ok()?.into() }),
            ByteStream::Pipe(_) => None,
        };
        let parked = self.park(ends.into_iter().map(TunnelKey::Socket).collect(), timeout);
        parked.map(move |parked| parked.into_iter().filter_map(into_socket).collect()).boxed()
    }

    /// Reconnects a tunnel that the previous process parked with [`park_tunnels`](Self::park_tunnels).
    ///
    /// # Errors
    /// `Unavailable` when its node is unreachable or has closed the tunnel, which then closes here too.
    pub fn resume_tunnel(&self, ParkedTunnel { id, node, end }: ParkedTunnel) -> BoxFuture<'_, Result<()>> {
        async move {
            let end = TcpStream::from_std(end.into()).map_err(Error::unavailable)?.into();
            let stream = ParkedStream { id, node, end };
            let outbound = HashSet::new();
            let at_once = async {};
            let mut errors = self.resume_streams(vec![stream], outbound, at_once).await;
            errors.pop().map_or(Ok(()), Err)
        }
        .boxed()
    }

    async fn park(&self, keys: HashSet<TunnelKey>, timeout: Duration) -> Vec<ParkedStream> {
        let (parked, _) = self.0.peers.park_tunnels(&self.live_peers(), &keys, timeout).await;
        parked
    }

    fn tunnel_address(&self, node: NodeId) -> Result<String> {
        Ok(self.0.consensus.member_by_id(node).ok_or_else(|| Error::refused("no such node"))?.addr)
    }

    fn live_peers(&self) -> Vec<(NodeId, Peer)> {
        let is_live = |id| self.read(|state| state.node(id)).is_some_and(|node| node.live);
        self.0.consensus.members().into_iter().filter(|(id, _)| *id != self.node() && is_live(*id)).collect()
    }
}
