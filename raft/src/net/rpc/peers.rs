//! The client that the layers above use to reach other nodes: calls, the bus, and tunnels.
//!
//! Calls to a peer share one connection, which is opened on first use. The bus carries one-way frames. A tunnel is a
//! separate connection that the layers above use as they like, so its traffic delays nothing else.

mod tunnel_resume;
mod tunnels;

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::{task::JoinSet, time::Instant};

use super::{bus::Bus, on_demand_link::OnDemandLink};
use crate::{
    codec,
    error::Result,
    net::{
        connect::dial::dial_with_backoff,
        local::LocalNode,
        protocol::{
            call::{CallRequest, CallResponse},
            hello::Lane,
        },
    },
    raft::{NodeId, Peer},
    resolver::all_addresses::all_addresses,
};

const CALL_LINKS_PURGE_THRESHOLD: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct CallTarget {
    addr: String,
    /// `None` accepts whichever node listens at `addr`.
    node: Option<NodeId>,
}

pub struct Peers {
    local: Arc<LocalNode>,
    links: Mutex<HashMap<CallTarget, Arc<OnDemandLink>>>,
    bus: Bus,
    /// One copying task for each encrypted tunnel. The layers above limit the number of tunnels.
    tunnels: Mutex<JoinSet<()>>,
}

impl Peers {
    pub fn new(local: Arc<LocalNode>) -> Self {
        Self { local, links: Mutex::default(), bus: Bus::default(), tunnels: Mutex::default() }
    }

    /// Sends a request to a node, which must be the one that listens at `addr`.
    ///
    /// # Errors
    /// `Unavailable` when the node is unreachable or does not respond in time; the outcome is then unknown. `Refused`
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

    /// Sends a request to every address that a name resolves to, and returns at least one result. Service discovery
    /// gives all nodes one name, whose first address may belong to this node or to one that has not joined yet.
    pub(crate) async fn call_each_address(
        &self,
        addr: &str,
        request: &CallRequest,
        within: Duration,
    ) -> Vec<Result<CallResponse>> {
        let addresses = all_addresses(addr);
        if addresses.len() <= 1 {
            return vec![self.call_addr(addr, request, within).await];
        }
        join_all(addresses.iter().map(async |address| self.call_addr(&address.to_string(), request, within).await))
            .await
    }

    async fn send_call_to(&self, target: CallTarget, request: &CallRequest, within: Duration) -> Result<CallResponse> {
        let body = Bytes::from(codec::body(request)?);
        let deadline = Instant::now() + within;
        let on_demand_link = self.on_demand_link_to(&target);
        let link = on_demand_link.get_or_dial(&self.local, &target.addr, Lane::Call, target.node, within).await?;
        let response = link.request(body, deadline.saturating_duration_since(Instant::now())).await?;
        codec::from_body(&response)
    }

    /// Records that a member has announced `addr` over its own connection. That address is tried first from now on.
    pub fn set_address_hint(&self, node: NodeId, addr: &str) {
        self.local.moved_addresses.set_address(node, addr);
    }

    /// Checks that a node listens at exactly `addr`. A call cannot prove that, because it may follow a hint.
    pub(crate) async fn check_address(&self, node: NodeId, addr: &str) -> Result<()> {
        dial_with_backoff(&self.local, addr, Lane::Call, Some(node)).await.map(drop)
    }

    fn on_demand_link_to(&self, target: &CallTarget) -> Arc<OnDemandLink> {
        let mut links = self.links.lock();
        if links.len() >= CALL_LINKS_PURGE_THRESHOLD {
            links.retain(|_, link| {
                let is_in_use = Arc::strong_count(link) > 1;
                is_in_use || link.open_link().is_some()
            });
        }
        Arc::clone(links.entry(target.clone()).or_default())
    }

    /// Sets the peers of the bus, ignoring this node. Unchanged peers keep their queue and connection.
    pub fn set_peers(&self, peers: impl IntoIterator<Item = (NodeId, Peer)>) {
        self.bus.set_peers(&self.local, peers);
    }

    /// Sends a frame to one peer of the [bus](super::bus), or to all. A peer that is far behind misses it.
    pub fn bus_send(&self, to: Option<NodeId>, bytes: &Bytes) -> Result<()> {
        self.bus.send_volatile(to, bytes)
    }

    /// Sends a frame to one peer of the [bus](super::bus), or to all. No peer gets it if this returns an error.
    pub fn bus_broadcast(&self, to: Option<NodeId>, bytes: &Bytes) -> Result<()> {
        self.bus.broadcast(to, bytes)
    }

    /// Bus frames dropped since startup. A frame for several peers counts once for each.
    pub fn bus_dropped(&self) -> u64 {
        self.bus.dropped_frames()
    }
}
