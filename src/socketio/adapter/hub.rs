//! The hub: this node's adapters, one for each namespace, and their connection to the same adapters of other nodes.

mod incoming_requests;

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use moim_raft::{NodeId, Store, command};
use parking_lot::Mutex;
use socketioxide::socket::Sid;
use socketioxide_core::Str;

use super::{PEER_TIMEOUT, broadcast_acks::AckCollectors};
use crate::{
    client::{Transport, pending_work_tracker::JobTracker},
    peer,
    peer::{PeerNotice, PeerRequest, PeerResponse, PeerSendError, SocketDescription},
    socketio::{
        PeerAdapter, SendQueueLimit, ServerSideEmitHandlers, SocketIo, SocketRef, TargetNodes,
        namespaces::ServedNamespaces, socket_disconnect::SocketLifetimes, socket_state::SocketStateSaver,
    },
};

/// State that all adapters of a node share. Cheap to clone. The default one belongs to a server without other nodes.
#[derive(Clone, Default)]
pub struct Hub(Arc<AdapterHubInner>);

/// Returns the retention of a namespace's broadcasts, or `None` if it does not keep them.
pub type BroadcastRetentionLookup = Box<dyn Fn(&str) -> Option<Duration> + Send + Sync>;

#[derive(Default)]
struct AdapterHubInner {
    store: Option<Store>,
    queue_limit: Option<SendQueueLimit>,
    /// Namespaces of this node, including those that match a pattern and that no client has connected to yet.
    served: ServedNamespaces,
    /// The references are weak, because adapters hold the hub.
    namespaces: Mutex<HashMap<Str, Weak<PeerAdapter>>>,
    ack_collectors: AckCollectors,
    event_retention: Option<BroadcastRetentionLookup>,
    lifetimes: SocketLifetimes,
    work: JobTracker,
    /// The application's handlers of events from other nodes.
    server_side: OnceLock<ServerSideEmitHandlers>,
    /// The server above the adapters. Weak, because it holds them.
    io: OnceLock<Weak<SocketIo>>,
}

impl Hub {
    pub fn new(
        store: Store,
        queue_limit: SendQueueLimit,
        served: ServedNamespaces,
        keeps_events: BroadcastRetentionLookup,
    ) -> Self {
        Self(Arc::new(AdapterHubInner {
            store: Some(store),
            queue_limit: Some(queue_limit),
            served,
            event_retention: Some(keeps_events),
            ..AdapterHubInner::default()
        }))
    }

    /// Sets the handlers of events from other nodes. May be called once.
    pub fn on_server_side(&self, handlers: ServerSideEmitHandlers) {
        if self.0.server_side.set(handlers).is_err() {
            tracing::error!("duplicate server-side event handlers were ignored (a bug)");
        }
    }

    /// Sets the server that has the adapters. May be called once.
    pub fn belongs_to(&self, io: &Arc<SocketIo>) {
        if self.0.io.set(Arc::downgrade(io)).is_err() {
            tracing::error!("a second server for the same adapters was ignored (a bug)");
        }
    }

    /// The server that has the adapters; `None` before it runs and after it has ended.
    pub fn io(&self) -> Option<SocketIo> {
        self.0.io.get()?.upgrade().map(|io| SocketIo::clone(&io))
    }

    pub fn serves(&self, ns: &str) -> bool {
        self.0.served.contains(ns)
    }

    /// See [`ServedNamespaces::matching_pattern`].
    pub(crate) fn namespace_pattern_of(&self, ns: &str) -> Option<&str> {
        self.0.served.matching_pattern(ns)
    }

    /// True if another live node serves this namespace. A node that does not respond, or whose version does not know
    /// the request, may serve it, so it counts too.
    pub async fn is_served_elsewhere(&self, ns: &str) -> bool {
        let others = self.others().len();
        let responses =
            self.request_from_nodes(TargetNodes::Everywhere, PeerRequest::Serves { ns: ns.to_owned() }).await;
        responses.len() < others || responses.iter().any(|(_, response)| *response != PeerResponse::Serves(false))
    }

    /// Registers a socket under the public sid of its session. Call it in the connect middleware. Returns false if
    /// the application has deleted the socket's namespace: the socket would get no broadcasts, so it has to be cut.
    pub fn name(&self, socket: &SocketRef, sid: &command::Sid, transport: &Transport) -> bool {
        // Earlier versions made longer sids, which socketioxide cannot parse. Other nodes do not see these sockets.
        let Ok(public) = sid.as_str().parse::<Sid>() else { return true };
        let Some(adapter) = self.adapter(socket.ns()) else { return false };
        adapter.ids.register(socket, public, (transport.clone(), SocketStateSaver::of(socket)));
        // The socket has joined the room of its sid in its own namespace. This adapter sees that only if the namespace
        // is the same.
        adapter.local.socket_rooms(socket.id).contains(public.as_str())
    }

    /// Sends a notice to other nodes. The notice may be lost. Never waits.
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

    /// Sends a request to all target nodes concurrently. Nodes that do not respond within [`PEER_TIMEOUT`] are left
    /// out.
    pub(super) async fn request_from_nodes(
        &self,
        targets: TargetNodes,
        request: PeerRequest,
    ) -> Vec<(NodeId, PeerResponse)> {
        self.ask_within(targets, request, PEER_TIMEOUT).await
    }

    /// Sends a request to all target nodes concurrently. Nodes that do not respond within `timeout` are left out.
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

    /// Describes the sockets of all nodes that have these public sids.
    ///
    /// # Errors
    /// If a node runs a version that does not know the request.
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

    /// The other nodes that the log counts as live.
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

    pub fn keeps_events(&self, ns: &str) -> Option<Duration> {
        self.0.event_retention.as_ref()?(ns)
    }

    /// Waits for the end of the earlier sockets of a session: those of this node, and those of the node that had it last.
    pub async fn ended_before(&self, epoch: &command::SessionEpoch, last: Option<NodeId>) {
        let targets = last.filter(|node| self.others().contains(node)).map_or(TargetNodes::Here, TargetNodes::On);
        tokio::join!(
            self.lifetimes().wait_for_earlier_sockets(epoch, PEER_TIMEOUT),
            self.request_from_nodes(targets, PeerRequest::EndedBefore(epoch.clone()))
        );
    }

    pub fn lifetimes(&self) -> &SocketLifetimes {
        &self.0.lifetimes
    }

    /// All handlers that run on this node. A planned stop waits for them.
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
        self.0.namespaces.lock().insert(adapter.local.path().clone(), Arc::downgrade(adapter));
    }

    /// Removes the namespace, unless another adapter has replaced this one.
    pub(super) fn remove_adapter(&self, adapter: &PeerAdapter) {
        let mut namespaces = self.0.namespaces.lock();
        if namespaces.get(adapter.local.path()).is_some_and(|current| std::ptr::eq(current.as_ptr(), adapter)) {
            namespaces.remove(adapter.local.path());
        }
    }

    pub(crate) fn adapter(&self, ns: &str) -> Option<Arc<PeerAdapter>> {
        self.0.namespaces.lock().get(ns)?.upgrade()
    }
}
