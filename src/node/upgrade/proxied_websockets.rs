//! Proxied WebSockets, in an upgrade in place of the proxying node or of the session's node.
//!
//! The session's node keeps the tunnel like any client's connection. The proxying node keeps two connections, the
//! client's and the tunnel. Both have the store park the tunnel if it is encrypted.

use std::{
    io,
    net::SocketAddr,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd},
    time::Duration,
};

use futures_util::{StreamExt, future, stream};
use moim_raft::net::{ParkedTunnel, TunnelId};
use serde::{Deserialize, Serialize};
use tokio::{net::TcpStream, sync::mpsc};
use tokio_util::sync::CancellationToken;

use super::{leaving_clients::ResumedClient, successor_record::adopt_inherited_socket};
use crate::{
    client::{
        accept::inherited_connections::{ConnectionSlots, InheritedConnections, log_dropped_connection},
        proxy::DetachedProxiedWebSocket,
        transport::connection::DetachedConnection,
    },
    node::Node,
};

/// Maximum number of tunnels that are reconnected concurrently. Each needs a TLS handshake.
const TUNNEL_RESUMES_MAX: usize = 32;

/// The part of the record about proxied WebSockets.
#[derive(Default, Serialize, Deserialize)]
pub struct ProxyUpgradeRecord {
    /// WebSockets that this node proxies.
    passing: Vec<ProxiedSocketUpgradeRecord>,
    /// Parked tunnels, both of these WebSockets and of this node's own sessions.
    tunnels: Vec<TunnelUpgradeRecord>,
}

#[derive(Clone, Serialize, Deserialize)]
struct ProxiedSocketUpgradeRecord {
    client: RawFd,
    peer: SocketAddr,
    tunnel: RawFd,
    to: u64,
    id: String,
}

#[derive(Serialize, Deserialize)]
struct TunnelUpgradeRecord {
    id: TunnelId,
    node: u64,
    end: RawFd,
}

/// Proxied WebSockets and parked tunnels that a process leaves to its successor.
#[derive(Default)]
pub(super) struct DetachedProxyState {
    websockets: Vec<DetachedProxiedWebSocket<DetachedConnection>>,
    tunnels: Vec<ParkedTunnel>,
    /// Number of proxied WebSockets that could not be kept.
    pub closed: usize,
}

impl DetachedProxyState {
    /// Detaches the proxied WebSockets from this process, and parks their tunnels and the `local` ones, which belong to
    /// this node's own clients. `within` is the timeout of each of the two steps.
    pub async fn detach(node: &Node, local: Vec<&TcpStream>, within: Duration) -> Self {
        let count = node.proxy.websocket_count();
        let websockets = node.proxy.detach_websockets(within).await;
        let end = |tunnel: &TcpStream| tunnel.local_addr().ok().zip(tunnel.peer_addr().ok());
        let ends = local.into_iter().chain(websockets.iter().map(|each| &each.tunnel)).filter_map(end).collect();
        let tunnels = node.store.park_tunnels(ends, within).await;
        Self { closed: count.saturating_sub(websockets.len()), websockets, tunnels }
    }

    pub fn to_upgrade_record(&self) -> ProxyUpgradeRecord {
        let websockets = self.websockets.iter().map(|websocket| {
            let ([client, tunnel], DetachedProxiedWebSocket { peer, to, id, .. }) =
                (websocket.fds().map(|fd| fd.as_raw_fd()), websocket);
            ProxiedSocketUpgradeRecord { client, peer: *peer, tunnel, to: *to, id: id.clone() }
        });
        let tunnels = self.tunnels.iter().map(|each| TunnelUpgradeRecord {
            id: each.id,
            node: each.node,
            end: each.end.as_raw_fd(),
        });
        ProxyUpgradeRecord { passing: websockets.collect(), tunnels: tunnels.collect() }
    }

    /// The descriptors that have to stay open.
    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.websockets
            .iter()
            .flat_map(DetachedProxiedWebSocket::fds)
            .chain(self.tunnels.iter().map(|each| each.end.as_fd()))
    }
}

/// Proxied WebSockets and parked tunnels that the predecessor has left open.
#[derive(Default)]
pub(super) struct InheritedProxyState {
    /// Each WebSocket with the connection of its client, and its tunnel.
    websockets: Vec<(ProxiedSocketUpgradeRecord, [OwnedFd; 2])>,
    tunnels: Vec<ParkedTunnel>,
}

impl InheritedProxyState {
    /// Takes ownership of the descriptors in the record.
    pub fn adopt(record: &ProxyUpgradeRecord) -> io::Result<Self> {
        let websockets = |each: &ProxiedSocketUpgradeRecord| {
            Ok((each.clone(), [adopt_inherited_socket(each.client)?, adopt_inherited_socket(each.tunnel)?]))
        };
        let tunnel = |each: &TunnelUpgradeRecord| {
            Ok(ParkedTunnel { id: each.id, node: each.node, end: adopt_inherited_socket(each.end)? })
        };
        Ok(Self {
            websockets: record.passing.iter().map(websockets).collect::<io::Result<_>>()?,
            tunnels: record.tunnels.iter().map(tunnel).collect::<io::Result<_>>()?,
        })
    }

    /// Number of WebSockets that this node proxies.
    pub fn websocket_count(&self) -> usize {
        self.websockets.len()
    }

    /// The descriptors that have to stay open.
    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let websockets = self.websockets.iter().flat_map(|(_, fds)| fds).map(AsFd::as_fd);
        websockets.chain(self.tunnels.iter().map(|each| each.end.as_fd()))
    }

    /// Reserves the slots of all WebSockets, so that new clients cannot displace them.
    pub fn reserve(self, serving: &InheritedConnections) -> ReservedProxyState {
        let websockets = self.websockets.into_iter().filter_map(|(record, fds)| {
            let slots = serving.reserve(record.peer.ip())?;
            Some((record, fds, slots))
        });
        ReservedProxyState { websockets: websockets.collect(), tunnels: self.tunnels }
    }
}

/// An [`InheritedProxyState`] whose WebSockets have their slots.
pub(super) struct ReservedProxyState {
    websockets: Vec<(ProxiedSocketUpgradeRecord, [OwnedFd; 2], ConnectionSlots)>,
    tunnels: Vec<ParkedTunnel>,
}

impl ReservedProxyState {
    /// Resumes proxying the WebSockets, and resumes all tunnels. Returns the WebSockets that are served again, and the number of
    /// tunnels that were lost.
    pub async fn resume(self, node: &Node, serving: &InheritedConnections) -> (Vec<ResumedClient>, usize) {
        let (resumed_tx, mut resumed_rx) = mpsc::unbounded_channel();
        for (ProxiedSocketUpgradeRecord { peer, to, id, .. }, fds, slots) in self.websockets {
            let (proxy, resumed_tx) = (node.proxy.clone(), resumed_tx.clone());
            let serve = async move {
                let _address_slot = slots.address;
                let [client, tunnel] = fds.map(|fd| TcpStream::from_std(fd.into()));
                let websocket = DetachedProxiedWebSocket { client: client?, peer, tunnel: tunnel?, to, id: id.clone() };
                let end = CancellationToken::new();
                let _end = end.drop_guard_ref();
                _ = resumed_tx.send(ResumedClient::Proxied { to, id, end: end.clone() });
                drop(resumed_tx);
                end.run_until_cancelled(proxy.serve_inherited_websocket(websocket, slots.capacity))
                    .await
                    .unwrap_or(Ok(()))
            };
            serving.spawn(serve).await;
        }
        drop(resumed_tx);
        let resumed = stream::iter(self.tunnels).map(|tunnel| node.store.resume_tunnel(tunnel));
        let failed = resumed.buffer_unordered(TUNNEL_RESUMES_MAX).filter_map(|resumed| future::ready(resumed.err()));
        let lost = failed.map(|error| log_dropped_connection(&error)).count().await;
        (stream::poll_fn(|context| resumed_rx.poll_recv(context)).collect().await, lost)
    }
}
