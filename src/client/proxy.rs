//! Forwards each request for another node's session to that node, so that no sticky sessions are needed.
//!
//! Requests go through *tunnels*: dedicated connections to the other node's peer port, which carry HTTP like the client
//! port. Only one request uses a tunnel at a time, and a WebSocket keeps its tunnel for life. Therefore:
//! * A long-running poll delays no other request.
//! * Data that a client does not read is not read from the other node either (backpressure).
//! * A client that disconnects ends its request.
//! * A node's crash is noticed immediately.
//!
//! The other node serves a tunnel like any client's connection, but the client only counts against this one's capacity.
//!
//! Invariants:
//! * A request passes through one node at most: requests that come out of a tunnel never go into another one.
//! * Any failure along the way gives the client "session unknown", so it opens a new session on any node and recovers.
//! * No client waits for an unresponsive node, because a node is *watched* (probed) while anything is in flight to it.
//!   A process that exits closes its tunnels, but a partitioned machine or a hung process does not.
//!
//! Proxying a WebSocket has a price: each byte crosses two nodes, and the WebSocket ends when either stops, except in
//! an upgrade in place. It is never needed if the client starts with a WebSocket or its balancer routes by sid.

mod drain;
mod liveness_probe;
pub(super) mod tunnel;
mod upgrade_retry;
mod websocket;
mod websocket_probe;

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use axum::body::Body;
use bytes::Bytes;
use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::{future::FutureExt as _, sync::CancellationToken, task::TaskTracker};

pub(crate) use self::drain::ProxiedWebSocket;
pub use self::tunnel::DialPeerFn;
use self::tunnel::{OpenTunnelFn, TunnelBody, TunnelPool, prepare_tunnel_request, strip_tunnel_headers};
pub(super) use self::upgrade_retry::NODE_UPGRADING_HTTP_STATUS;
pub(crate) use self::websocket::DetachedProxiedWebSocket;
pub(super) use self::websocket_probe::ProxiedProbe;
use super::{
    request::UNKNOWN_SID_ERROR,
    transport::{
        Transport,
        connection::{Connection, DetachedConnection},
    },
};
use crate::packet::SOCKET_IO_PATH;

/// Closes a transport as a drain does.
pub type CloseTransportFn = Arc<dyn Fn(Transport) -> BoxFuture<'static, ()> + Send + Sync>;

type IsNodeUpFn = Arc<dyn Fn(u64) -> bool + Send + Sync>;

#[derive(Clone)]
pub struct ProxyCallbacks {
    /// This node's id, which is the prefix of its polling ids.
    pub node_id: u64,
    pub dial: DialPeerFn,
    /// True if a node is up, as far as the cluster knows.
    pub is_up: Arc<dyn Fn(u64) -> bool + Send + Sync>,
    pub close_transport: CloseTransportFn,
}

/// Forwards requests to other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Proxy(Arc<ProxyInner>);

struct ProxyInner {
    node_id: u64,
    is_up: IsNodeUpFn,
    close_transport: CloseTransportFn,
    tunnels: TunnelPool,
    /// Indexed by a key from `next_key`.
    in_flight: Mutex<HashMap<u64, ProxiedRequest>>,
    /// Indexed by node id.
    watched: Mutex<HashMap<u64, NodeWatch>>,
    next_key: AtomicU64,
    tasks: TaskTracker,
    stop: CancellationToken,
    /// Checks whether a node has just announced its upgrade in place.
    is_upgrading: OnceLock<upgrade_retry::IsNodeUpgradingFn>,
    store_responds: OnceLock<Box<dyn Fn(u64) -> bool + Send + Sync>>,
    /// Cancelled when the WebSockets have to stop for an upgrade in place.
    detach_signal: CancellationToken,
    /// Receives the WebSockets that `detach_signal` has stopped.
    detached_tx: OnceLock<mpsc::UnboundedSender<DetachedProxiedWebSocket<DetachedConnection>>>,
}

struct NodeWatch {
    in_flight_count: usize,
    /// Cancelling this stops the probes and ends everything in flight to the node. That happens when the node stops
    /// responding, in [`Proxy::cut_all`], and when the count reaches zero.
    watch_ended: CancellationToken,
}

/// A proxied request or WebSocket that has not ended yet.
#[derive(Clone)]
struct ProxiedRequest {
    target_node: u64,
    /// The session id in the client's requests.
    id: String,
    kind: ProxiedTrafficKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProxiedTrafficKind {
    Request,
    /// A WebSocket without TLS on this node, which can survive an upgrade in place.
    PlainWebSocket,
    TlsWebSocket,
}

impl Proxy {
    pub fn new(ProxyCallbacks { node_id, dial, is_up, close_transport }: ProxyCallbacks) -> Self {
        let open_tunnel = Arc::new(move |node| dial(node).ok_into().boxed());
        Self::from_parts(node_id, open_tunnel, is_up, close_transport)
    }

    /// Like [`new`](Self::new), but tunnels may be encrypted pipes instead of TCP streams.
    pub(crate) fn from_parts(
        node_id: u64,
        open_tunnel: OpenTunnelFn,
        is_up: IsNodeUpFn,
        close_transport: CloseTransportFn,
    ) -> Self {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let tunnels = TunnelPool::new(open_tunnel, tasks.clone(), stop.clone());
        Self(Arc::new(ProxyInner {
            node_id,
            is_up,
            close_transport,
            tunnels,
            in_flight: Mutex::default(),
            watched: Mutex::default(),
            next_key: AtomicU64::new(0),
            tasks,
            stop,
            is_upgrading: OnceLock::new(),
            store_responds: OnceLock::new(),
            detach_signal: CancellationToken::new(),
            detached_tx: OnceLock::new(),
        }))
    }

    /// The proxy of a node that is alone in its cluster.
    pub fn standalone(node_id: u64) -> Self {
        let dial: DialPeerFn = Arc::new(|_| Box::pin(std::future::ready(Err(io::ErrorKind::HostUnreachable.into()))));
        let close_transport: CloseTransportFn =
            Arc::new(|transport| Box::pin(async move { transport.close_gracefully().await }));
        Self::new(ProxyCallbacks { node_id, dial, is_up: Arc::new(|_| false), close_transport })
    }

    pub fn node_id(&self) -> u64 {
        self.0.node_id
    }

    pub fn websocket_count(&self) -> usize {
        self.count_in_flight_by_kind(|kind| kind != ProxiedTrafficKind::Request)
    }

    pub(crate) fn tls_websocket_count(&self) -> usize {
        self.count_in_flight_by_kind(|kind| kind == ProxiedTrafficKind::TlsWebSocket)
    }

    fn count_in_flight_by_kind(&self, is_counted: impl Fn(ProxiedTrafficKind) -> bool) -> usize {
        self.0.in_flight.lock().values().filter(|request| is_counted(request.kind)).count()
    }

    /// True if the cluster considers a node down, unless it is upgrading in place and so keeps its sessions.
    fn is_down(&self, node: u64) -> bool {
        !(self.0.is_up)(node) && !self.is_upgrading(node)
    }

    /// Forwards a request for the session `id` to its node.
    pub(super) async fn forward(
        &self,
        to: u64,
        id: &str,
        request: Request<Full<Bytes>>,
        client: SocketAddr,
    ) -> Response<Body> {
        if self.is_down(to) {
            return UNKNOWN_SID_ERROR.response();
        }
        match self.forward_with_retry(to, id, request, client).await {
            Ok(response) => response,
            Err(why) => {
                tracing::debug!(node = %format_args!("{to:016x}"), "a request was not forwarded: {why}");
                UNKNOWN_SID_ERROR.response()
            }
        }
    }

    /// Sends a request through a tunnel. If the response upgrades it, a new task proxies the WebSocket.
    async fn forward_once(
        &self,
        in_flight: ProxiedRequestGuard,
        mut request: Request<Full<Bytes>>,
        client: SocketAddr,
    ) -> Result<Response<Body>, axum::BoxError> {
        let to = in_flight.target_node;
        let mut tunnel = self.0.tunnels.get(to).await?;
        let client_upgrade = request.extensions_mut().remove::<OnUpgrade>();
        let probe = request.extensions_mut().remove::<ProxiedProbe>();
        let is_plain = request.extensions().get::<Connection>().is_some_and(Connection::is_unencrypted);
        let mut response = tokio::select! {
            response = tunnel.send_request(prepare_tunnel_request(request, client)) => response?,
            () = in_flight.watch_ended.cancelled() => return Err("its node does not respond".into()),
        };
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let (parts, body) = response.into_parts();
            let body = TunnelBody::new(body, self.0.tunnels.clone(), to, tunnel, in_flight);
            return Ok(Response::from_parts(strip_tunnel_headers(parts), Body::new(body)));
        }

        let client_upgrade = client_upgrade.ok_or("it was not an upgrade")?;
        let tunnel_upgrade = hyper::upgrade::on(&mut response);
        let proxy = self.clone();
        let stop = self.0.stop.clone();
        in_flight.set_kind(if is_plain {
            ProxiedTrafficKind::PlainWebSocket
        } else {
            ProxiedTrafficKind::TlsWebSocket
        });
        let proxying = async move {
            if let (Ok(client_side), Ok(tunnel_side)) = tokio::join!(client_upgrade, tunnel_upgrade)
                && let Err(error) = proxy.serve_upgraded_websocket(client_side, tunnel_side, in_flight, probe).await
            {
                tracing::debug!(%error, "a proxied WebSocket ended during setup");
            }
        };
        // This adapter holds the future once. `run_until_cancelled_owned` would reserve memory for three copies.
        self.0.tasks.spawn(proxying.with_cancellation_token_owned(stop));
        Ok(response.map(|_| Body::empty()))
    }

    async fn send_and_discard_response(&self, node: u64, request: Request<Full<Bytes>>) -> Result<(), axum::BoxError> {
        let mut tunnel = self.0.tunnels.get(node).await?;
        let response = tunnel.send_request(request).await?;
        response.into_body().collect().await?;
        self.0.tunnels.put_back(node, tunnel);
        Ok(())
    }

    /// Sends a `Release` (DELETE) or `Wait` (HEAD) request for session `id`, and waits for the response.
    async fn send_control(&self, method: Method, to: u64, id: &str) -> Result<(), axum::BoxError> {
        let uri = format!("{SOCKET_IO_PATH}/?EIO=4&transport=polling&sid={id}");
        self.send_and_discard_response(to, Request::builder().method(method).uri(uri).body(Full::default())?).await
    }

    /// Number of proxied requests and WebSockets that are in flight.
    pub fn len(&self) -> usize {
        self.0.in_flight.lock().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Cuts all requests and WebSockets in flight, because this node may be unable to forward their bytes.
    pub(crate) fn cut_all(&self) {
        self.0.watched.lock().drain().for_each(|(_, watch)| watch.watch_ended.cancel());
    }

    /// Ends all tunnels and waits for their tasks.
    pub async fn close(&self) {
        self.0.stop.cancel();
        self.0.tunnels.clear();
        self.0.tasks.close();
        self.0.tasks.wait().await;
    }

    /// Adds a request to `in_flight`, and starts watching its node if necessary.
    fn register_in_flight(&self, request: ProxiedRequest) -> ProxiedRequestGuard {
        let key = self.0.next_key.fetch_add(1, Relaxed);
        let to = request.target_node;
        self.0.in_flight.lock().insert(key, request);
        let mut watched = self.0.watched.lock();
        let watch = watched.entry(to).or_insert_with(|| {
            let watch_ended = CancellationToken::new();
            let stop = self.0.stop.clone();
            let probing = self.clone().watch_node_liveness(to, watch_ended.clone());
            self.0.tasks.spawn(stop.run_until_cancelled_owned(probing));
            NodeWatch { in_flight_count: 0, watch_ended }
        });
        watch.in_flight_count += 1;
        ProxiedRequestGuard { proxy: self.clone(), key, target_node: to, watch_ended: watch.watch_ended.clone() }
    }
}

/// Keeps a request in `in_flight`, and its node watched, until dropped.
struct ProxiedRequestGuard {
    proxy: Proxy,
    key: u64,
    target_node: u64,
    watch_ended: CancellationToken,
}

impl ProxiedRequestGuard {
    fn set_kind(&self, kind: ProxiedTrafficKind) {
        if let Some(request) = self.proxy.0.in_flight.lock().get_mut(&self.key) {
            request.kind = kind;
        }
    }

    fn session_id(&self) -> String {
        self.proxy.0.in_flight.lock().get(&self.key).map(|request| request.id.clone()).unwrap_or_default()
    }
}

impl Drop for ProxiedRequestGuard {
    fn drop(&mut self) {
        self.proxy.0.in_flight.lock().remove(&self.key);
        let mut watched = self.proxy.0.watched.lock();
        // If this request's watch has ended, it is no longer in `watched`. Any entry for the node is then a newer
        // watch, which does not count this request and must be left alone.
        if let Some(watch) = watched.get_mut(&self.target_node)
            && !self.watch_ended.is_cancelled()
        {
            watch.in_flight_count -= 1;
            if watch.in_flight_count == 0 {
                watch.watch_ended.cancel();
                watched.remove(&self.target_node);
            }
        }
    }
}
