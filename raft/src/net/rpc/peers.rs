//! The client that the layers above use to reach other nodes: calls, the bus, and tunnels.
//!
//! `call` uses one connection for each peer, made when it is first needed and shared by all callers. A tunnel is a
//! separate connection that the layers above use as they like, so its traffic delays nothing else.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinSet,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{bus::Bus, on_demand_link::OnDemandLink};
use crate::{
    codec,
    error::{Error, Result},
    net::{
        connect::dial::dial,
        local::LocalNode,
        protocol::{
            call::{CallRequest, CallResponse},
            hello::Lane,
        },
        transport::{
            stream::PeerStream,
            tunnel::{
                self,
                upgrade_in_place::{self, ParkedTunnel, ParkingTunnel, TunnelEnd, TunnelId},
            },
        },
    },
    raft::{NodeId, Peer},
};

/// Delay before a node that is upgrading in place is dialed again.
const UPGRADING_PEER_REDIAL_DELAY: Duration = Duration::from_millis(20);
/// Connections for `call`. Closed ones are removed when there are more.
const CALL_LINKS_MAX: usize = 256;

/// Target of a call. The id is missing while it is not known yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct CallTarget {
    addr: String,
    node: Option<NodeId>,
}

/// The other nodes, for the layers above.
pub struct Peers {
    local: Arc<LocalNode>,
    links: Mutex<HashMap<CallTarget, Arc<OnDemandLink>>>,
    bus: Bus,
    /// Tasks that each run one encrypted tunnel. The layers above limit their number.
    tunnels: Mutex<JoinSet<()>>,
}

impl Peers {
    pub fn new(local: Arc<LocalNode>) -> Self {
        Self { local, links: Mutex::default(), bus: Bus::default(), tunnels: Mutex::default() }
    }

    /// Sends a request to a node, which must be the one that listens at `addr`.
    ///
    /// # Errors
    /// `Unavailable` when the node is not reached or does not respond in time; the outcome is unknown then. `Refused`
    /// when another node responds, or the node refuses.
    pub async fn call(
        &self,
        node: NodeId,
        addr: &str,
        request: &CallRequest,
        within: Duration,
    ) -> Result<CallResponse> {
        self.send_call_to(CallTarget { addr: addr.to_owned(), node: Some(node) }, request, within).await
    }

    /// Sends a request to whichever node listens at `addr`.
    pub async fn call_addr(&self, addr: &str, request: &CallRequest, within: Duration) -> Result<CallResponse> {
        self.send_call_to(CallTarget { addr: addr.to_owned(), node: None }, request, within).await
    }

    async fn send_call_to(&self, target: CallTarget, request: &CallRequest, within: Duration) -> Result<CallResponse> {
        let body = Bytes::from(codec::body(request)?);
        let deadline = Instant::now() + within;
        let slot = self.on_demand_link_to(&target);
        let link = slot.get_or_dial(&self.local, &target.addr, Lane::Call, target.node, within).await?;
        let response = link.request(body, deadline.saturating_duration_since(Instant::now())).await?;
        codec::from_body(&response)
    }

    /// Opens a connection to a node for the layers above on both sides. Waits for a node that is upgrading in place.
    ///
    /// # Errors
    /// `Unavailable` when the node is not reached. `Refused` when another node responds, or the node refuses.
    pub async fn tunnel(&self, node: NodeId, addr: &str) -> Result<TcpStream> {
        let dialed = loop {
            match dial(&self.local, addr, Lane::Tunnel, Some(node)).await {
                Err(Error::Unavailable(_)) if self.local.tunnels.is_upgrading(node) => {
                    sleep(UPGRADING_PEER_REDIAL_DELAY).await
                }
                dialed => break dialed?.0,
            }
        };
        let encrypted = match dialed {
            PeerStream::Plain(stream) => return Ok(stream),
            encrypted => encrypted,
        };
        let (here, other_end) = tunnel::loopback_pair().await?;
        self.spawn_tunnel(node, upgrade_in_place::tunnel_id(&encrypted)?, encrypted, other_end)?;
        Ok(here)
    }

    fn spawn_tunnel(&self, node: NodeId, id: TunnelId, there: PeerStream, here: TcpStream) -> Result<()> {
        tunnel::enable_keepalive(there.tcp())?;
        let (local, mut tunnels) = (self.local.clone(), self.tunnels.lock());
        while tunnels.try_join_next().is_some() {}
        tunnels.spawn(async move { tunnel::run_tunnel(&local.tunnels, node, id, there, here).await });
        Ok(())
    }

    /// [Parks](upgrade_in_place) the encrypted ones of these tunnels, and notifies all `nodes` of this node's upgrade in place.
    /// Returns the tunnels that were parked in time, and whether all nodes have responded.
    pub(crate) async fn park_tunnels(
        &self,
        nodes: &[(NodeId, Peer)],
        ends: &HashSet<TunnelEnd>,
        within: Duration,
    ) -> (Vec<ParkedTunnel>, bool) {
        let (leaving, deadline) = (self.local.tunnels.begin_parking(ends), Instant::now() + within);
        let notified = join_all(nodes.iter().map(|(node, peer)| {
            let ids = leaving.iter().filter(|tunnel| tunnel.node == *node).map(|tunnel| tunnel.id).collect();
            async move { self.call(*node, &peer.addr, &CallRequest::ParkTunnels(ids), within).await.is_ok() }
        }));
        let are_all_notified = notified.await.into_iter().all(|is_notified| is_notified);
        let mut parked = Vec::new();
        for ParkingTunnel { id, node, end } in leaving {
            let end = timeout_at(deadline, end).await.ok().and_then(|end| end.ok()?.into_std().ok());
            parked.extend(end.map(|end| ParkedTunnel { id, node, end: end.into() }));
        }
        (parked, are_all_notified)
    }

    /// Reconnects a tunnel that the predecessor of this process has parked.
    ///
    /// # Errors
    /// `Unavailable` when its node is not reached, or has closed the tunnel. The tunnel is closed here too then.
    pub(crate) async fn resume_tunnel(&self, ParkedTunnel { id, node, end }: ParkedTunnel, addr: &str) -> Result<()> {
        let here = TcpStream::from_std(end.into()).map_err(Error::unavailable)?;
        let (mut there, _) = dial(&self.local, addr, Lane::Resume, Some(node)).await?;
        let resumed = async {
            there.write_all(&id).await?;
            there.flush().await?;
            there.read_u8().await
        };
        timeout(upgrade_in_place::TUNNEL_RESUME_TIMEOUT, resumed)
            .await
            .map_err(Error::unavailable)?
            .map_err(Error::unavailable)?;
        self.spawn_tunnel(node, id, there, here)
    }

    /// Records that a member has announced the address `addr` over its own connection. That address is tried first from
    /// now on.
    pub fn set_address_hint(&self, node: NodeId, addr: &str) {
        self.local.address_hints.set_address(node, addr);
    }

    fn on_demand_link_to(&self, target: &CallTarget) -> Arc<OnDemandLink> {
        let mut links = self.links.lock();
        if links.len() >= CALL_LINKS_MAX {
            links.retain(|_, slot| Arc::strong_count(slot) > 1 || slot.open_link().is_some());
        }
        Arc::clone(links.entry(target.clone()).or_default())
    }

    /// Sets the peers of the bus; this node is left out. Peers that stay keep their queue and connection.
    pub fn set_peers(&self, peers: impl IntoIterator<Item = (NodeId, Peer)>) {
        self.bus.set_peers(&self.local, peers);
    }

    /// Sends a volatile frame to one peer of the [bus](super::bus), or to all.
    pub fn bus_send(&self, to: Option<NodeId>, bytes: &Bytes) -> Result<()> {
        self.bus.send_volatile(to, bytes)
    }

    /// Sends a frame to one peer of the [bus](super::bus), or to all. No peer gets it if this returns an error.
    pub fn bus_broadcast(&self, to: Option<NodeId>, bytes: &Bytes) -> Result<()> {
        self.bus.broadcast(to, bytes)
    }

    /// Number of bus frames that were dropped since the start. A frame to several peers counts once for each.
    pub fn bus_dropped(&self) -> u64 {
        self.bus.dropped_frames()
    }
}
