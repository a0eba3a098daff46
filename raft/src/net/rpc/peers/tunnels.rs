//! Opens tunnels (byte streams to other nodes), and *parks* them so that they survive an upgrade in place. If a tunnel
//! is encrypted, the caller gets one end of a local connection, and a task copies between its other end and TLS.

use std::{collections::HashSet, time::Duration};

use futures_util::future::join_all;
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout_at},
};

use super::Peers;
use crate::{
    error::{Error, Result},
    net::{
        connect::dial::dial,
        protocol::{call::CallRequest, hello::Lane},
        transport::{
            byte_stream::ByteStream,
            pipe::Pipe,
            stream::PeerStream,
            tunnel::{
                self,
                upgrade_in_place::{self, ParkedStream, ParkingTunnel, TunnelId, TunnelKey},
            },
        },
    },
    raft::{NodeId, Peer},
};

/// Delay before a node that is upgrading in place is dialed again.
const UPGRADING_PEER_REDIAL_DELAY: Duration = Duration::from_millis(20);

impl Peers {
    /// Opens a tunnel between the layers above on this node and on `node`. Waits if that node is upgrading in place.
    ///
    /// # Errors
    /// `Unavailable` when the node is not reached. `Refused` when another node responds, or the node refuses.
    pub async fn tunnel(&self, node: NodeId, addr: &str) -> Result<TcpStream> {
        let encrypted = match self.dial_tunnel(node, addr).await? {
            PeerStream::Plain(stream) => return Ok(stream),
            encrypted => encrypted,
        };
        let (caller_end, task_end) = tunnel::loopback_pair().await?;
        self.spawn_tunnel(node, upgrade_in_place::tunnel_id(&encrypted)?, encrypted, task_end.into());
        Ok(caller_end)
    }

    /// Like [`tunnel`](Self::tunnel), but the local connection is an in-process pipe rather than loopback TCP.
    pub(crate) async fn open_tunnel(&self, node: NodeId, addr: &str) -> Result<ByteStream> {
        let encrypted = match self.dial_tunnel(node, addr).await? {
            PeerStream::Plain(stream) => return Ok(stream.into()),
            encrypted => encrypted,
        };
        let id = upgrade_in_place::tunnel_id(&encrypted)?;
        let [caller_end, task_end] = Pipe::pair(id).map(ByteStream::Pipe);
        self.spawn_tunnel(node, id, encrypted, task_end);
        Ok(caller_end)
    }

    async fn dial_tunnel(&self, node: NodeId, addr: &str) -> Result<PeerStream> {
        loop {
            match dial(&self.local, addr, Lane::Tunnel, Some(node)).await {
                Err(Error::Unavailable(_)) if self.local.tunnels.is_upgrading(node) => {
                    sleep(UPGRADING_PEER_REDIAL_DELAY).await
                }
                dialed => return dialed.map(|(stream, _)| stream),
            }
        }
    }

    pub(super) fn spawn_tunnel(&self, node: NodeId, id: TunnelId, there: PeerStream, here: ByteStream) {
        let local = self.local.clone();
        let mut tunnels = self.tunnels.lock();
        while tunnels.try_join_next().is_some() {}
        tunnels.spawn(async move { tunnel::run_tunnel(&local.tunnels, node, id, there, here).await });
    }

    /// [Parks](upgrade_in_place) the encrypted tunnels among `keys`, and tells all `nodes` that this node is upgrading
    /// in place. Returns the tunnels that were parked in time, and whether all nodes responded.
    pub(crate) async fn park_tunnels(
        &self,
        nodes: &[(NodeId, Peer)],
        keys: &HashSet<TunnelKey>,
        within: Duration,
    ) -> (Vec<ParkedStream>, bool) {
        let parking = self.local.tunnels.begin_parking(keys);
        let deadline = Instant::now() + within;
        let notified = join_all(nodes.iter().map(|(node, peer)| {
            let ids = parking.iter().filter(|tunnel| tunnel.node == *node).map(|tunnel| tunnel.id).collect();
            async move { self.call(*node, &peer.addr, &CallRequest::ParkTunnels(ids), within).await.is_ok() }
        }));
        let are_all_notified = notified.await.into_iter().all(|is_notified| is_notified);
        let mut parked = Vec::new();
        for ParkingTunnel { id, node, end } in parking {
            if let Ok(Ok(end)) = timeout_at(deadline, end).await {
                parked.push(ParkedStream { id, node, end });
            }
        }
        (parked, are_all_notified)
    }
}
