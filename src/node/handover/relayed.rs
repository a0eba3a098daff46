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

use super::{
    record::take_socket,
    resume::{not_kept, serve_with_share},
};
use crate::{
    client::{accept::listener::Serving, proxy::RelayedWebSocket, transport::connection::MovedConnection},
    node::Node,
};

/// Maximum number of tunnels that are reconnected concurrently. Each needs a TLS handshake.
const RESUMING_MAX: usize = 32;

/// The part of the record about proxied WebSockets.
#[derive(Default, Serialize, Deserialize)]
pub struct RelayedRecord {
    /// WebSockets that this node proxies.
    passing: Vec<PassingRecord>,
    /// Parked tunnels, both of these WebSockets and of this node's own sessions.
    tunnels: Vec<TunnelRecord>,
}

#[derive(Clone, Serialize, Deserialize)]
struct PassingRecord {
    client: RawFd,
    peer: SocketAddr,
    tunnel: RawFd,
    to: u64,
    id: String,
}

#[derive(Serialize, Deserialize)]
struct TunnelRecord {
    id: TunnelId,
    node: u64,
    end: RawFd,
}

/// Proxied WebSockets and parked tunnels that a process leaves to its successor.
#[derive(Default)]
pub(super) struct LeavingRelayed {
    passing: Vec<RelayedWebSocket<MovedConnection>>,
    tunnels: Vec<ParkedTunnel>,
    /// Number of proxied WebSockets that could not be kept.
    pub closed: usize,
}

impl LeavingRelayed {
    /// Detaches the proxied WebSockets from this process, and parks their tunnels and the `local` ones, which belong to
    /// this node's own clients. `within` is the timeout of each of the two steps.
    pub async fn move_out(node: &Node, own: Vec<&TcpStream>, within: Duration) -> Self {
        let count = node.relay.websockets();
        let passing = node.relay.move_out(within).await;
        let end = |tunnel: &TcpStream| tunnel.local_addr().ok().zip(tunnel.peer_addr().ok());
        let ends = own.into_iter().chain(passing.iter().map(|each| &each.tunnel)).filter_map(end).collect();
        let tunnels = node.store.park_tunnels(ends, within).await;
        Self { closed: count.saturating_sub(passing.len()), passing, tunnels }
    }

    pub fn record(&self) -> RelayedRecord {
        let passing = self.passing.iter().map(|websocket| {
            let ([client, tunnel], RelayedWebSocket { peer, to, id, .. }) =
                (websocket.fds().map(|fd| fd.as_raw_fd()), websocket);
            PassingRecord { client, peer: *peer, tunnel, to: *to, id: id.clone() }
        });
        let tunnels =
            self.tunnels.iter().map(|each| TunnelRecord { id: each.id, node: each.node, end: each.end.as_raw_fd() });
        RelayedRecord { passing: passing.collect(), tunnels: tunnels.collect() }
    }

    /// The descriptors that have to stay open.
    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.passing.iter().flat_map(RelayedWebSocket::fds).chain(self.tunnels.iter().map(|each| each.end.as_fd()))
    }
}

/// Proxied WebSockets and parked tunnels that the predecessor has left open.
#[derive(Default)]
pub(super) struct ArrivingRelayed {
    /// Each WebSocket with the connection of its client, and its tunnel.
    passing: Vec<(PassingRecord, [OwnedFd; 2])>,
    tunnels: Vec<ParkedTunnel>,
}

impl ArrivingRelayed {
    /// Takes ownership of the descriptors in the record.
    pub fn take(record: &RelayedRecord) -> io::Result<Self> {
        let passing = |each: &PassingRecord| Ok((each.clone(), [take_socket(each.client)?, take_socket(each.tunnel)?]));
        let tunnel =
            |each: &TunnelRecord| Ok(ParkedTunnel { id: each.id, node: each.node, end: take_socket(each.end)? });
        Ok(Self {
            passing: record.passing.iter().map(passing).collect::<io::Result<_>>()?,
            tunnels: record.tunnels.iter().map(tunnel).collect::<io::Result<_>>()?,
        })
    }

    /// Number of WebSockets that this node proxies.
    pub fn passing(&self) -> usize {
        self.passing.len()
    }

    /// The descriptors that have to stay open.
    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let passing = self.passing.iter().flat_map(|(_, fds)| fds).map(AsFd::as_fd);
        passing.chain(self.tunnels.iter().map(|each| each.end.as_fd()))
    }

    /// Resumes proxying the WebSockets, and resumes all tunnels. Returns the number of WebSockets that were lost.
    pub async fn resume(self, node: &Node, serving: &mpsc::Sender<Serving>) -> usize {
        for (PassingRecord { peer, to, id, .. }, fds) in self.passing {
            let relay = node.relay.clone();
            let serve = move |slot, place| async move {
                let (_place, [client, tunnel]) = (place, fds.map(|fd| TcpStream::from_std(fd.into())));
                relay.take_over(RelayedWebSocket { client: client?, peer, tunnel: tunnel?, to, id }, slot).await
            };
            serve_with_share(serving, peer, serve).await;
        }
        let resumed = stream::iter(self.tunnels).map(|tunnel| node.store.resume_tunnel(tunnel));
        let failed = resumed.buffer_unordered(RESUMING_MAX).filter_map(|resumed| future::ready(resumed.err()));
        failed.map(|error| not_kept(&error)).count().await
    }
}
