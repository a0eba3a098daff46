//! The hub holds this node's adapters, one per namespace, and connects them to their counterparts on other nodes.
//!
//! It sends *notices*, which may be lost ([`Hub::tell`]), and *requests*, which get responses ([`Hub::ask_within`]). It
//! also registers sockets under their [public sids](super::public_sid), and tracks their lifetimes and handlers.

mod incoming_requests;

use std::{
    collections::HashMap,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use moim_raft::{
    NodeId, Store,
    command::{self, Position},
};
use parking_lot::Mutex;
use socketioxide::socket::Sid;
use socketioxide_core::Str;

use super::{PEER_TIMEOUT, RegisteredSocket, broadcast_acks::AckCollectors};
use crate::{
    client::{Transport, pending_work_tracker::JobTracker},
    peer,
    peer::{PeerNotice, PeerRequest, PeerResponse, PeerSendError, SocketDescription},
    socketio::{
        PeerAdapter, SendQueueLimit, ServerSideEmitHandlers, SocketIo, SocketRef, TargetNodes,
        namespaces::ServedNamespaces, socket_disconnect::SocketLifetimes, socket_state::SocketStateSaver,
    },
};

/// The state shared by all of a node's adapters. Cheap to clone. The default value is for a server without other nodes.
#[derive(Clone, Default)]
pub struct Hub(Arc<AdapterHubInner>);

/// Tells whether a namespace's stored broadcasts carry their offset as an extra argument.
pub type OffsetArgumentLookup = Box<dyn Fn(&str) -> bool + Send + Sync>;

#[derive(Default)]
struct AdapterHubInner {
    store: Option<Store>,
    queue_limit: Option<SendQueueLimit>,
    /// This node's namespaces, including pattern matches that no client has connected to yet.
    served: ServedNamespaces,
    /// Weak, because adapters hold the hub.
    adapters: Mutex<HashMap<Str, Weak<PeerAdapter>>>,
    ack_collectors: AckCollectors,
    /// How long broadcasts are stored for disconnected clients.
    retention: Duration,
    has_offset_argument: Option<OffsetArgumentLookup>,
    /// Position of the last broadcast that this node has stored, or zero.
    last_broadcast: AtomicU64,
    lifetimes: SocketLifetimes,
    work: JobTracker,
    server_side: OnceLock<ServerSideEmitHandlers>,
    /// The server that owns the adapters. Weak, to avoid a cycle.
    io: OnceLock<Weak<SocketIo>>,
}

impl Hub {
    pub fn new(
        store: Store,
        queue_limit: SendQueueLimit,
        served: ServedNamespaces,
        retention: Duration,
        has_offset_argument: OffsetArgumentLookup,
    ) -> Self {
        Self(Arc::new(AdapterHubInner {
            store: Some(store),
            queue_limit: Some(queue_limit),
            served,
            retention,
            has_offset_argument: Some(has_offset_argument),
            ..AdapterHubInner::default()
        }))
    }

    /// Sets the handlers for events from other nodes. Call it only once.
    pub fn on_server_side(&self, handlers: ServerSideEmitHandlers) {
        if self.0.server_side.set(handlers).is_err() {
            tracing::error!("duplicate server-side event handlers were ignored (a bug)");
        }
    }

    /// Sets the server that owns the adapters. Call it only once.
    pub fn belongs_to(&self, io: &Arc<SocketIo>) {
        if self.0.io.set(Arc::downgrade(io)).is_err() {
            tracing::error!("a second server for the same adapters was ignored (a bug)");
        }
    }

    /// The server that owns the adapters, or `None` while it is not running.
    pub fn io(&self) -> Option<SocketIo> {
        self.0.io.get()?.upgrade().map(|io| SocketIo::clone(&io))
    }

    pub fn serves(&self, ns: &str) -> bool {
        self.0.served.contains(ns)
    }

    pub(crate) fn namespace_pattern_of(&self, ns: &str) -> Option<&str> {
        self.0.served.matching_pattern(ns)
    }

    /// True if another live node serves this namespace, or might: a node that does not respond or does not understand
    /// the request counts too.
    pub async fn is_served_elsewhere(&self, ns: &str) -> bool {
        let other_node_count = self.others().len();
        let responses =
            self.request_from_nodes(TargetNodes::Everywhere, PeerRequest::Serves { ns: ns.to_owned() }).await;
        let is_response_missing = responses.len() < other_node_count;
        is_response_missing || responses.iter().any(|(_, response)| *response != PeerResponse::Serves(false))
    }

    /// Registers a socket under its session's public sid. Call it in the connect middleware. Returns false if the
    /// application has deleted the socket's namespace; the socket would receive no broadcasts, so it must be cut.
    pub fn name(&self, socket: &SocketRef, sid: &command::Sid, transport: &Transport) -> bool {
        // Earlier versions issued longer sids, which socketioxide cannot parse. Other nodes do not see these sockets.
        let Ok(public) = sid.as_str().parse::<Sid>() else { return true };
        let Some(adapter) = self.adapter(socket.ns()) else { return false };
        let registered = RegisteredSocket { transport: transport.clone(), saver: SocketStateSaver::of(socket) };
        adapter.ids.register(socket, public, registered);
        // Registering put the socket into its sid's room. If the namespace was deleted and recreated since the socket
        // connected, that room belongs to the old adapter, and the new adapter does not have it.
        adapter.local.socket_rooms(socket.id).contains(public.as_str())
    }

    /// Sends a notice to other nodes without waiting. It may be lost.
    ///
    /// # Errors
    /// If the notice is too large for the bus.
    pub fn tell(&self, targets: TargetNodes, notice: &PeerNotice) -> Result<(), PeerSendError> {
        let Some(store) = &self.0.store else { return Ok(()) };
        let bytes = peer::encode_peer_message(notice)?;
        let sent = match targets {
            TargetNodes::Here => Ok(()),
            TargetNodes::On(node) => store.bus_send_to(node, &bytes),
            TargetNodes::Everywhere => store.bus_send(&bytes),
        };
        sent.map_err(|e| PeerSendError(e.to_string()))
    }

    pub(super) async fn request_from_nodes(
        &self,
        targets: TargetNodes,
        request: PeerRequest,
    ) -> Vec<(NodeId, PeerResponse)> {
        self.ask_within(targets, request, PEER_TIMEOUT).await
    }

    /// Sends a request to all target nodes concurrently, omitting any that do not respond within `timeout`.
    pub async fn ask_within(
        &self,
        targets: TargetNodes,
        request: PeerRequest,
        timeout: Duration,
    ) -> Vec<(NodeId, PeerResponse)> {
        let nodes = match targets {
            TargetNodes::Here => Vec::new(),
            TargetNodes::On(node) => vec![node],
            TargetNodes::Everywhere => self.others(),
        };
        let Some(store) = &self.0.store else { return Vec::new() };
        if nodes.is_empty() {
            return Vec::new();
        }
        let request = &request;
        let requests = nodes
            .into_iter()
            .map(|node| async move { Some((node, peer::send_peer_request(store, node, request, timeout).await?)) });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// Describes the sockets with these public sids, on any node.
    ///
    /// # Errors
    /// If a node runs a version that does not support the request.
    pub async fn describe(&self, ns: &str, sids: Vec<String>) -> Result<Vec<SocketDescription>, PeerSendError> {
        let mut described = self.adapter(ns).map(|adapter| adapter.describe_sockets(&sids)).unwrap_or_default();
        let targets = if described.len() == sids.len() { TargetNodes::Here } else { TargetNodes::Everywhere };
        for (_, response) in self.request_from_nodes(targets, PeerRequest::Describe { ns: ns.to_owned(), sids }).await {
            match response {
                PeerResponse::Described(remote) => described.extend(remote),
                PeerResponse::Unknown => {
                    return Err(PeerSendError("one of them needs a newer version of moim for this".into()));
                }
                _ => {}
            }
        }
        Ok(described)
    }

    /// The other nodes that the log considers live.
    pub fn others(&self) -> Vec<NodeId> {
        let Some(store) = &self.0.store else { return Vec::new() };
        peer::live_peers(store).iter().map(|node| node.id).collect()
    }

    /// The node that holds a session, according to the replicated state.
    pub(super) fn session_node(&self, sid: Sid) -> Option<NodeId> {
        let sid = command::Sid::parse(sid.as_str())?;
        self.0.store.as_ref()?.read(|state| state.session(&sid)).map(|session| session.node)
    }

    pub(super) fn local_node(&self) -> NodeId {
        self.0.store.as_ref().map_or(0, Store::node)
    }

    pub(super) fn store(&self) -> Option<&Store> {
        self.0.store.as_ref()
    }

    /// How long broadcasts are stored for disconnected clients, in milliseconds.
    pub fn retention_ms(&self) -> u64 {
        self.0.retention.as_millis() as u64
    }

    /// True if the namespace's stored broadcasts end in their offset, as in Socket.IO. Otherwise a `moim:offset` follows.
    pub fn has_offset_argument(&self, ns: &str) -> bool {
        self.0.has_offset_argument.as_ref().is_some_and(|lookup| lookup(ns))
    }

    pub(super) fn record_broadcast(&self, position: Position) {
        self.0.last_broadcast.fetch_max(position.0, Relaxed);
    }

    /// Like [`Hub::request_from_nodes`], for a request that must not overtake this node's stored broadcasts. Otherwise
    /// a socket could leave a room, or be disconnected, before it gets the event that announces this.
    pub(super) async fn request_after_broadcasts(
        &self,
        targets: TargetNodes,
        request: PeerRequest,
    ) -> Vec<(NodeId, PeerResponse)> {
        let last_broadcast = self.0.last_broadcast.load(Relaxed);
        if last_broadcast > 0 {
            self.request_from_nodes(targets, PeerRequest::AwaitPlay(Position(last_broadcast))).await;
        }
        self.request_from_nodes(targets, request).await
    }

    /// Waits for a session's earlier sockets to finish, both here and on the node that last held it.
    pub async fn ended_before(&self, epoch: &command::SessionEpoch, last_node: Option<NodeId>) {
        let targets = match last_node {
            Some(node) if self.others().contains(&node) => TargetNodes::On(node),
            _ => TargetNodes::Here,
        };
        tokio::join!(
            self.lifetimes().wait_for_earlier_sockets(epoch, PEER_TIMEOUT),
            self.request_from_nodes(targets, PeerRequest::EndedBefore(epoch.clone()))
        );
    }

    pub fn lifetimes(&self) -> &SocketLifetimes {
        &self.0.lifetimes
    }

    /// Tracks all handlers running on this node. A graceful shutdown waits for them.
    pub fn work(&self) -> &JobTracker {
        &self.0.work
    }

    pub(super) fn queue_limit(&self) -> Option<&SendQueueLimit> {
        self.0.queue_limit.as_ref()
    }

    pub(super) fn ack_collectors(&self) -> &AckCollectors {
        &self.0.ack_collectors
    }

    pub(super) fn add_adapter(&self, adapter: &Arc<PeerAdapter>) {
        self.0.adapters.lock().insert(adapter.local.path().clone(), Arc::downgrade(adapter));
    }

    /// Does nothing if a newer adapter has taken over the namespace.
    pub(super) fn remove_adapter(&self, adapter: &PeerAdapter) {
        let mut adapters = self.0.adapters.lock();
        if adapters.get(adapter.local.path()).is_some_and(|current| std::ptr::eq(current.as_ptr(), adapter)) {
            adapters.remove(adapter.local.path());
        }
    }

    pub(crate) fn adapter(&self, ns: &str) -> Option<Arc<PeerAdapter>> {
        self.0.adapters.lock().get(ns)?.upgrade()
    }
}
