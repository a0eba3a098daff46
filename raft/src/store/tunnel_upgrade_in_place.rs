//! Tunnels through an upgrade in place: the process that is replaced parks them, and its successor resumes them.

use std::{collections::HashSet, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};

use super::Store;
use crate::{
    error::{Error, Result},
    net::{ParkedTunnel, TunnelEnd},
    raft::{NodeId, Peer},
};

impl Store {
    /// Notifies the other nodes that this process is about to be replaced. Returns true if all that are live have
    /// responded within the timeout, and can wait for the successor. Earlier versions cannot.
    pub fn can_park_tunnels(&self, timeout: Duration) -> BoxFuture<'_, bool> {
        async move { self.0.peers.park_tunnels(&self.live_peers(), &HashSet::new(), timeout).await.1 }.boxed()
    }

    /// True if `node` has announced an upgrade in place a moment ago.
    pub fn is_upgrading(&self, node: NodeId) -> bool {
        self.0.local.tunnels.is_upgrading(node)
    }

    /// Parks these tunnels for the successor of this process. A tunnel that is not parked within the timeout ends with
    /// the process. Plain tunnels are not returned, because their connection stays open by itself.
    pub fn park_tunnels(&self, ends: HashSet<TunnelEnd>, timeout: Duration) -> BoxFuture<'_, Vec<ParkedTunnel>> {
        async move { self.0.peers.park_tunnels(&self.live_peers(), &ends, timeout).await.0 }.boxed()
    }

    /// Reconnects a tunnel that the predecessor of this process has parked.
    ///
    /// # Errors
    /// `Unavailable` when its node is not reached, or has closed the tunnel. The tunnel is closed here too then.
    pub fn resume_tunnel(&self, tunnel: ParkedTunnel) -> BoxFuture<'_, Result<()>> {
        async move {
            let peer = self
                .0
                .consensus
                .member_by_id(tunnel.node)
                .ok_or_else(|| Error::unavailable("its node is not a member"))?;
            self.0.peers.resume_tunnel(tunnel, &peer.addr).await
        }
        .boxed()
    }

    fn live_peers(&self) -> Vec<(NodeId, Peer)> {
        let is_live = |id| self.read(|state| state.node(id)).is_some_and(|node| node.live);
        self.0.consensus.members().into_iter().filter(|(id, _)| *id != self.node() && is_live(*id)).collect()
    }
}
