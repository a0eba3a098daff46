//! Carries proxied WebSockets through an upgrade in place of either the proxying node or the session's node.
//!
//! A *tunnel* connects the two nodes. The session's node keeps it like any client's connection. The proxying node keeps
//! both the client's connection and the tunnel. An encrypted tunnel is used through an in-memory *pipe*, and cannot
//! survive an exec. The store therefore *parks* it, and the successor reconnects it.

use std::{
    collections::HashSet,
    io,
    net::SocketAddr,
    os::fd::{AsRawFd, RawFd},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use moim_raft::net::{ByteStream, ParkedStream, TunnelId};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{
    inherited_streams::{InheritedPipes, InheritedStream},
    leaving_clients::ResumedClient,
};
use crate::{
    client::{
        accept::inherited_connections::{ConnectionSlots, InheritedConnections, log_dropped_connection},
        proxy::DetachedProxiedWebSocket,
        transport::connection::DetachedConnection,
    },
    node::Node,
    session::inherited_seats::StreamRecord,
};

#[derive(Default, Serialize, Deserialize)]
pub struct ProxyUpgradeRecord {
    /// WebSockets that this node proxies.
    passing: Vec<ProxiedSocketUpgradeRecord>,
    /// Parked tunnels, both for these WebSockets and for this node's own sessions.
    tunnels: Vec<TunnelUpgradeRecord>,
}

#[derive(Clone, Serialize, Deserialize)]
struct ProxiedSocketUpgradeRecord {
    client: StreamRecord,
    peer: SocketAddr,
    tunnel: StreamRecord,
    /// The session's node.
    to: u64,
    /// The session's Engine.IO id.
    id: String,
}

#[derive(Serialize, Deserialize)]
struct TunnelUpgradeRecord {
    id: TunnelId,
    node: u64,
    end: TunnelEndRecord,
}

/// A parked tunnel's end of the local connection between it and its WebSocket.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum TunnelEndRecord {
    Socket(RawFd),
    /// The unread bytes at the tunnel's end of the pipe, and at the other end.
    Pipe([Vec<u8>; 2]),
}

/// Proxied WebSockets and parked tunnels that a process leaves to its successor.
#[derive(Default)]
pub(super) struct DetachedProxyState {
    websockets: Vec<DetachedProxiedWebSocket<DetachedConnection>>,
    tunnels: Vec<ParkedStream>,
    /// Number of proxied WebSockets that could not be kept.
    pub closed: usize,
}

impl DetachedProxyState {
    /// Detaches the proxied WebSockets from this process. Then parks their tunnels, and the `inbound` ones that lead to
    /// this node's own sessions. Each of the two steps times out after `within`.
    pub async fn detach(node: &Node, inbound: Vec<&ByteStream>, within: Duration) -> Self {
        let count_before = node.proxy.websocket_count();
        let websockets = node.proxy.detach_websockets(within).await;
        let outbound = websockets.iter().map(|websocket| &websocket.tunnel);
        let streams: Vec<_> = inbound.into_iter().chain(outbound).collect();
        let tunnels = node.store.park_streams(&streams, within).await;
        Self { closed: count_before.saturating_sub(websockets.len()), websockets, tunnels }
    }

    pub fn to_upgrade_record(&self) -> ProxyUpgradeRecord {
        let websockets = self.websockets.iter().map(|DetachedProxiedWebSocket { client, peer, tunnel, to, id }| {
            let [client, tunnel] = [client.stream(), tunnel].map(StreamRecord::of);
            ProxiedSocketUpgradeRecord { client, peer: *peer, tunnel, to: *to, id: id.clone() }
        });
        let tunnels = self.tunnels.iter().map(|tunnel| TunnelUpgradeRecord {
            id: tunnel.id,
            node: tunnel.node,
            end: match &tunnel.end {
                ByteStream::Tcp(tcp) => TunnelEndRecord::Socket(tcp.as_raw_fd()),
                ByteStream::Pipe(pipe) => TunnelEndRecord::Pipe(pipe.unread()),
            },
        });
        ProxyUpgradeRecord { passing: websockets.collect(), tunnels: tunnels.collect() }
    }

    /// The connections that have to stay open.
    pub fn streams(&self) -> impl Iterator<Item = &ByteStream> {
        let websockets = self.websockets.iter().flat_map(|websocket| [websocket.client.stream(), &websocket.tunnel]);
        websockets.chain(self.tunnels.iter().map(|tunnel| &tunnel.end))
    }
}

/// Proxied WebSockets and parked tunnels that the predecessor left open.
#[derive(Default)]
pub(super) struct InheritedProxyState {
    websockets: Vec<InheritedProxiedWebSocket>,
    tunnels: Vec<InheritedTunnel>,
}

struct InheritedProxiedWebSocket {
    record: ProxiedSocketUpgradeRecord,
    client: InheritedStream,
    tunnel: InheritedStream,
}

struct InheritedTunnel {
    id: TunnelId,
    node: u64,
    end: InheritedStream,
}

impl InheritedProxyState {
    /// Takes ownership of the connections in the record. Leaves the pipes of this node's own sessions in `pipes`.
    pub fn adopt(record: &ProxyUpgradeRecord, pipes: &mut InheritedPipes) -> io::Result<Self> {
        let mut state = Self::default();
        // Tunnels come first, because restoring one creates the pipe whose other end a WebSocket then adopts.
        for TunnelUpgradeRecord { id, node, end } in &record.tunnels {
            let end = match end {
                TunnelEndRecord::Socket(fd) => pipes.adopt(StreamRecord::Socket(*fd))?,
                TunnelEndRecord::Pipe(unread) => pipes.restore(*id, unread),
            };
            state.tunnels.push(InheritedTunnel { id: *id, node: *node, end });
        }
        for websocket in &record.passing {
            let client = pipes.adopt(websocket.client)?;
            let tunnel = pipes.adopt(websocket.tunnel)?;
            state.websockets.push(InheritedProxiedWebSocket { record: websocket.clone(), client, tunnel });
        }
        Ok(state)
    }

    pub fn websocket_count(&self) -> usize {
        self.websockets.len()
    }

    /// The connections that have to stay open.
    pub fn streams(&self) -> impl Iterator<Item = &InheritedStream> {
        let websockets = self.websockets.iter().flat_map(|websocket| [&websocket.client, &websocket.tunnel]);
        websockets.chain(self.tunnels.iter().map(|tunnel| &tunnel.end))
    }

    /// Reserves the slots of all WebSockets, so that new clients cannot displace them.
    pub fn reserve(self, client_port: &InheritedConnections) -> ReservedProxyState {
        let websockets = self.websockets.into_iter().filter_map(|websocket| {
            let slots = client_port.reserve(websocket.record.peer.ip())?;
            Some((websocket, slots))
        });
        ReservedProxyState { websockets: websockets.collect(), tunnels: self.tunnels }
    }
}

pub(super) struct ReservedProxyState {
    websockets: Vec<(InheritedProxiedWebSocket, ConnectionSlots)>,
    tunnels: Vec<InheritedTunnel>,
}

impl ReservedProxyState {
    /// Resumes the proxied WebSockets and all tunnels, delaying idle tunnels until `idle_start`. Returns the WebSockets
    /// that are served again, and the number of tunnels that were lost.
    pub async fn resume(
        self,
        node: &Node,
        client_port: &InheritedConnections,
        idle_start: impl Future<Output = ()> + Send,
    ) -> (Vec<ResumedClient>, usize) {
        let (resumed_tx, mut resumed_rx) = mpsc::unbounded_channel();
        let mut outbound_tunnels = HashSet::new();
        for (InheritedProxiedWebSocket { record, client, tunnel }, slots) in self.websockets {
            if let StreamRecord::Pipe(tunnel_id) = record.tunnel {
                outbound_tunnels.insert(tunnel_id);
            }
            let ProxiedSocketUpgradeRecord { peer, to, id, .. } = record;
            let proxy = node.proxy.clone();
            let resumed_tx = resumed_tx.clone();
            let serve = async move {
                let _address_slot = slots.address;
                let [client, tunnel] = [client, tunnel].map(InheritedStream::into_byte_stream);
                let websocket = DetachedProxiedWebSocket { client: client?, peer, tunnel: tunnel?, to, id: id.clone() };

                let cancellation = CancellationToken::new();
                let _cancel_on_drop = cancellation.drop_guard_ref();
                _ = resumed_tx.send(ResumedClient::Proxied { to, id, end: cancellation.clone() });
                // `resume` returns once all senders are gone, and must not wait for this WebSocket to close.
                drop(resumed_tx);
                let proxying = proxy.serve_inherited_websocket(websocket, slots.capacity);
                cancellation.run_until_cancelled(proxying).await.unwrap_or(Ok(()))
            };
            client_port.spawn(serve).await;
        }
        drop(resumed_tx);

        let lost_tunnels = resume_tunnels(node, self.tunnels, outbound_tunnels, idle_start).await;

        let resumed = stream::poll_fn(|context| resumed_rx.poll_recv(context)).collect().await;
        (resumed, lost_tunnels)
    }
}

/// Returns how many tunnels were lost. `outbound` lists those that this node opened.
async fn resume_tunnels(
    node: &Node,
    tunnels: Vec<InheritedTunnel>,
    outbound: HashSet<TunnelId>,
    idle_start: impl Future<Output = ()> + Send,
) -> usize {
    let tunnel_count = tunnels.len();
    let to_parked_stream =
        |InheritedTunnel { id, node, end }| Some(ParkedStream { id, node, end: end.into_byte_stream().ok()? });
    let parked: Vec<_> = tunnels.into_iter().filter_map(to_parked_stream).collect();
    let unusable = tunnel_count - parked.len();
    let errors = node.store.resume_streams(parked, outbound, idle_start).await;
    errors.iter().for_each(|error| log_dropped_connection(error));
    unusable + errors.len()
}
