//! Proxy: forwards each request for a session of another node to that node, so that no sticky sessions are needed.
//!
//! Requests go through *tunnels*. A tunnel is a connection to the other node's peer port, on a lane of its own, and
//! carries HTTP like the client port. Only one request uses a tunnel at a time, and a WebSocket keeps its tunnel for
//! life. Therefore:
//! * A poll that waits for long delays no other request.
//! * Data that a client does not read is not read from the other node either (backpressure).
//! * A client that disconnects ends its request.
//! * The death of a node is noticed at once.
//!
//! The other node serves a tunnel like any client's connection, within the same limits.
//!
//! Invariants:
//! * A request passes through one node at most: requests that come out of a tunnel never go into another one.
//! * Every failure on the way gives the client "session unknown". The client then starts a new session on any node, and
//!   recovers.
//! * No client waits for a node that does not respond: this node probes the other one as long as anything is in flight
//!   to it. A process that has ended closes its tunnels by itself, but a machine that is cut off or a process that
//!   hangs does not.
//!
//! Proxied WebSockets have a price: each byte passes through two nodes, and the WebSocket ends when either node stops,
//! except in an upgrade in place. Clients that set `transports: ["websocket"]` never have a proxied one.

mod drain;
mod probe;
mod retry;
pub(super) mod tunnel;
mod websocket;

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
use futures_util::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(super) use self::retry::AGAIN;
pub use self::tunnel::Dial;
use self::tunnel::{TunnelBody, Tunnels, inward, outward};
pub(crate) use self::websocket::RelayedWebSocket;
use super::{
    request::UNKNOWN_SID,
    transport::{
        Transport,
        connection::{Connection, MovedConnection},
    },
};
use crate::packet::PATH;

/// Closes a transport as a drain does.
pub type LetGo = Arc<dyn Fn(Transport) -> BoxFuture<'static, ()> + Send + Sync>;

/// Callbacks through which the proxy reaches other nodes and closes clients, and the id of this node.
#[derive(Clone)]
pub struct Others {
    /// This node's id, which is the prefix of its polling ids.
    pub me: u64,
    pub dial: Dial,
    /// True if a node is up, as far as the cluster knows.
    pub is_up: Arc<dyn Fn(u64) -> bool + Send + Sync>,
    pub let_go: LetGo,
}

/// Forwards requests to other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Relay(Arc<RelayInner>);

struct RelayInner {
    others: Others,
    tunnels: Tunnels,
    passing: Mutex<HashMap<u64, PassingRequest>>,
    watched: Mutex<HashMap<u64, WatchedNode>>,
    last: AtomicU64,
    tasks: TaskTracker,
    stop: CancellationToken,
    /// Checks whether a node has just announced its upgrade in place.
    is_replaced: OnceLock<retry::IsReplaced>,
    /// Cancelled when the WebSockets have to stop for an upgrade in place.
    moving: CancellationToken,
    /// Receives the WebSockets that have stopped.
    collector: OnceLock<mpsc::UnboundedSender<RelayedWebSocket<MovedConnection>>>,
}

/// A node to which requests or WebSockets are in flight.
struct WatchedNode {
    users: usize,
    /// Cancelled when the node does not respond, or when nothing is in flight to it any more.
    over: CancellationToken,
}

/// A proxied request or WebSocket that has not ended yet.
#[derive(Clone)]
struct PassingRequest {
    to: u64,
    id: String,
    carries: Carries,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Carries {
    Request,
    /// A WebSocket that this node does not encrypt. It can be kept in an upgrade in place.
    PlainWebSocket,
    TlsWebSocket,
}

impl Relay {
    pub fn new(others: Others) -> Self {
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let tunnels = Tunnels::new(others.dial.clone(), tasks.clone(), stop.clone());
        let (passing, watched) = (Mutex::default(), Mutex::default());
        let (last, moving, collector) = (AtomicU64::new(0), CancellationToken::new(), OnceLock::new());
        let is_replaced = OnceLock::new();
        Self(Arc::new(RelayInner {
            others,
            tunnels,
            passing,
            watched,
            last,
            tasks,
            stop,
            is_replaced,
            moving,
            collector,
        }))
    }

    /// The proxy of a node that is alone in its cluster.
    pub fn alone(me: u64) -> Self {
        let dial: Dial = Arc::new(|_| Box::pin(std::future::ready(Err(io::ErrorKind::HostUnreachable.into()))));
        let let_go: LetGo = Arc::new(|transport| Box::pin(async move { transport.close_gently().await }));
        Self::new(Others { me, dial, is_up: Arc::new(|_| false), let_go })
    }

    /// This node's id, which is the prefix of its polling ids.
    pub fn me(&self) -> u64 {
        self.0.others.me
    }

    /// Number of WebSockets that this node proxies to others.
    pub fn websockets(&self) -> usize {
        self.count(|carries| carries != Carries::Request)
    }

    /// Number of proxied WebSockets that this node encrypts.
    pub(crate) fn tls_websockets(&self) -> usize {
        self.count(|carries| carries == Carries::TlsWebSocket)
    }

    fn count(&self, counts: impl Fn(Carries) -> bool) -> usize {
        self.0.passing.lock().values().filter(|passing| counts(passing.carries)).count()
    }

    /// Forwards a request for the session `id` to its node.
    pub(super) async fn pass_on(
        &self,
        to: u64,
        id: &str,
        request: Request<Full<Bytes>>,
        client: SocketAddr,
    ) -> Response<Body> {
        if !(self.0.others.is_up)(to) && !self.is_replaced(to) {
            return UNKNOWN_SID.response();
        }
        match self.exchange_when_taken(to, id, request, client).await {
            Ok(response) => response,
            Err(why) => {
                tracing::debug!(node = %format_args!("{to:016x}"), "a request was not forwarded: {why}");
                UNKNOWN_SID.response()
            }
        }
    }

    async fn exchange(
        &self,
        passing: RelayEntry,
        mut request: Request<Full<Bytes>>,
        client: SocketAddr,
    ) -> Result<Response<Body>, axum::BoxError> {
        let to = passing.to;
        let mut tunnel = self.0.tunnels.get(to).await?;
        let from = request.extensions_mut().remove::<OnUpgrade>();
        let is_plain = request.extensions().get().is_some_and(Connection::is_plain);
        let mut response = tokio::select! {
            response = tunnel.send_request(outward(request, client)) => response?,
            () = passing.over.cancelled() => return Err("its node does not respond".into()),
        };
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let (parts, body) = response.into_parts();
            let body = TunnelBody::new(body, self.0.tunnels.clone(), to, tunnel, passing);
            return Ok(Response::from_parts(inward(parts), Body::new(body)));
        }
        let from = from.ok_or("it was not an upgrade")?;
        let there = hyper::upgrade::on(&mut response);
        let (relay, stop) = (self.clone(), self.0.stop.clone());
        passing.carries(if is_plain { Carries::PlainWebSocket } else { Carries::TlsWebSocket });
        self.0.tasks.spawn(stop.run_until_cancelled_owned(async move {
            if let (Ok(here), Ok(there)) = tokio::join!(from, there)
                && let Err(error) = relay.carry_upgraded(here, there, passing).await
            {
                tracing::debug!(%error, "a proxied WebSocket ended at its start");
            }
        }));
        Ok(response.map(|_| Body::empty()))
    }

    /// Sends a request, waits for the whole response, and discards it.
    async fn send(&self, node: u64, request: Request<Full<Bytes>>) -> Result<(), axum::BoxError> {
        let mut tunnel = self.0.tunnels.get(node).await?;
        let response = tunnel.send_request(request).await?;
        response.into_body().collect().await?;
        self.0.tunnels.keep(node, tunnel);
        Ok(())
    }

    /// Sends a control request of this node about the session `id`, and waits for the response.
    async fn ask(&self, method: Method, to: u64, id: &str) -> Result<(), axum::BoxError> {
        let uri = format!("{PATH}/?EIO=4&transport=polling&sid={id}");
        self.send(to, Request::builder().method(method).uri(uri).body(Full::default())?).await
    }

    /// Number of proxied requests and WebSockets that are in flight.
    pub fn len(&self) -> usize {
        self.0.passing.lock().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Ends all tunnels and waits for their tasks.
    pub async fn close(&self) {
        self.0.stop.cancel();
        self.0.tunnels.clear();
        self.0.tasks.close();
        self.0.tasks.wait().await;
    }

    fn enter(&self, passing: PassingRequest) -> RelayEntry {
        let key = self.0.last.fetch_add(1, Relaxed);
        let to = passing.to;
        self.0.passing.lock().insert(key, passing);
        let mut watched = self.0.watched.lock();
        let watch = watched.entry(to).or_insert_with(|| {
            let (over, stop) = (CancellationToken::new(), self.0.stop.clone());
            self.0.tasks.spawn(stop.run_until_cancelled_owned(self.clone().watch(to, over.clone())));
            WatchedNode { users: 0, over }
        });
        watch.users += 1;
        RelayEntry { relay: self.clone(), key, to, over: watch.over.clone() }
    }
}

/// An entry in the table of proxied requests and WebSockets. Dropping this removes the entry.
struct RelayEntry {
    relay: Relay,
    key: u64,
    to: u64,
    over: CancellationToken,
}

impl RelayEntry {
    fn carries(&self, carries: Carries) {
        if let Some(passing) = self.relay.0.passing.lock().get_mut(&self.key) {
            passing.carries = carries;
        }
    }

    /// Id of the session.
    fn id(&self) -> String {
        self.relay.0.passing.lock().get(&self.key).map(|passing| passing.id.clone()).unwrap_or_default()
    }
}

impl Drop for RelayEntry {
    fn drop(&mut self) {
        self.relay.0.passing.lock().remove(&self.key);
        let mut watched = self.relay.0.watched.lock();
        // The watch of this entry has ended if its node did not respond. Another watch may be in the table by now,
        // which does not count this entry.
        if let Some(watch) = watched.get_mut(&self.to).filter(|_| !self.over.is_cancelled()) {
            watch.users -= 1;
            if watch.users == 0 {
                watch.over.cancel();
                watched.remove(&self.to);
            }
        }
    }
}
