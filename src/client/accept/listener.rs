//! The client port: accepts, limits and tracks connections.
//!
//! Invariants:
//! - A client connection holds a *slot* of the capacity until its descriptor is closed. It belongs to a task that
//!   `serve_client_port` waits for, so none outlives that function.
//! - A silent client loses its connection. The first request's header must arrive within
//!   [`ClientPortLimits::header_timeout`], and each later one within [`ClientPortLimits::idle_timeout`]. For a
//!   WebSocket, socketioxide's `connect_timeout` and pings do the same.
//!
//! A *tunnel* is a connection that another node uses to forward its clients' requests (see `proxy`). Tunnels are served
//! like other connections, except that the reported client address is trusted and they have their own idle timeout.
//! They take no slot, because the client holds one on the other node.

use std::{convert::Infallible, io, sync::Arc, time::Duration};

use axum::body::Body;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use moim_raft::net::{ByteStream, Pipe};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, mpsc, watch},
    time::{Instant, sleep, timeout_at},
};
use tokio_util::{future::FutureExt as _, sync::CancellationToken, task::TaskTracker};
use tower::Service;

use super::{
    client_path::ClientPath,
    connection_setup::accept_proxy_header_and_tls,
    health_and_admission::AdmissionGate,
    http_connection::serve_http_connection,
    idle_connections::{ConnectionIdleState, IdleConnections},
    origins::AllowedOrigins,
    tls_queue::TlsQueue,
};
use crate::{
    client::{address::TrustedProxies, address_limit::AddressConnectionLimit, pending_work_tracker::JobTracker},
    limits::{
        address_quota::{AddressQuota, QuotaPermit},
        capacity::ConnectionCapacity,
        outcomes::OutcomeCounters,
    },
    tls::PortTls,
};

/// Limits and settings of the client port.
#[derive(Clone, Debug)]
pub struct ClientPortLimits {
    /// Capacity for connections, WebSockets included. A connection beyond it gets status 503 and is closed.
    pub capacity: ConnectionCapacity,
    /// How long a new connection has to send its first request's header before it is closed.
    pub header_timeout: Duration,
    /// How long a connection has after a request to send the next header. This exceeds load balancers' idle timeouts,
    /// because closing a connection just as a balancer reuses it gives the client a 502. Idle connections are evicted
    /// sooner once half of the capacity is in use.
    pub idle_timeout: Duration,
    /// Maximum number of header fields in a request. A request with more gets status 431.
    pub headers: usize,
    /// Maximum size of a request's header; less than 8 KiB counts as 8 KiB. A longer header gets status 431.
    pub header_bytes: usize,
    /// How long a client may go without reading what is written to it (Linux only). The kernel then resets the
    /// connection, even a closed one with unsent bytes, so that a stalled client cannot hold resources.
    pub stall_timeout: Duration,
    /// The path that clients connect to.
    pub path: ClientPath,
    /// Origins whose pages may connect.
    pub origins: AllowedOrigins,
    /// Balancers that are trusted to report a client's address.
    pub proxies: TrustedProxies,
    /// The per-address connection limit.
    pub address_limit: AddressConnectionLimit,
    /// The port's certificate. Without one, the port speaks plain HTTP.
    pub tls: Option<PortTls>,
    /// Counts the clients that the port refuses.
    pub outcomes: OutcomeCounters,
}

impl Default for ClientPortLimits {
    fn default() -> Self {
        Self {
            capacity: ConnectionCapacity::default(),
            header_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(75),
            headers: 64,
            header_bytes: 16 * 1024,
            stall_timeout: Duration::from_secs(60),
            path: ClientPath::default(),
            origins: AllowedOrigins::Any,
            proxies: TrustedProxies::default(),
            address_limit: AddressConnectionLimit::default(),
            tls: None,
            outcomes: OutcomeCounters::default(),
        }
    }
}

/// Longer than the other node keeps an idle tunnel open.
const INBOUND_TUNNEL_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How many *excess* connections, those beyond the capacity, are still served. They are meant for health probes, so
/// that a supervisor does not restart a node for being full.
const EXCESS_CONNECTIONS_MAX: usize = 32;
const EXCESS_CONNECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Sent when even the excess connections are used up, without waiting for the request. It should fit into a new
/// socket's buffer; if not, the client sees a closed connection, which means the same.
pub(super) const FULL_RESPONSE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nretry-after: 1\r\nconnection: close\r\ncontent-length: 4\r\n\r\nfull";

/// Everything that the client port accepts connections from.
pub struct ConnectionSources {
    pub(crate) listener: Arc<TcpListener>,
    /// The same port on `::1`.
    pub(crate) localhost: Option<TcpListener>,
    /// Connections that the old process accepted but did not read before an upgrade in place.
    pub(crate) accepted: Vec<TcpStream>,
    pub(crate) accept_control: AcceptControl,
    pub(crate) routes: AppRouteRequestTracker,
    /// Unencrypted tunnels.
    pub(crate) tunnels: mpsc::Receiver<TcpStream>,
    /// Encrypted tunnels.
    pub(crate) tunnel_pipes: mpsc::Receiver<Pipe>,
    /// One task for each connection inherited in an upgrade in place.
    pub(crate) inherited: mpsc::Receiver<BoxFuture<'static, ()>>,
}

impl ConnectionSources {
    /// The sources of a process that has taken over no clients.
    pub fn new(listener: TcpListener, tunnels: mpsc::Receiver<TcpStream>) -> Self {
        let accept_control = AcceptControl { enabled: watch::channel(true).1, new_connections: TaskTracker::new() };
        Self {
            listener: Arc::new(listener),
            localhost: None,
            accepted: Vec::new(),
            accept_control,
            routes: AppRouteRequestTracker::default(),
            tunnels,
            tunnel_pipes: mpsc::channel(1).1,
            inherited: mpsc::channel(1).1,
        }
    }
}

/// Turns accepting on and off, and tracks newly accepted connections.
pub(crate) struct AcceptControl {
    /// While this is false, new clients wait in the kernel's queue.
    pub enabled: watch::Receiver<bool>,
    /// Holds one token for each connection whose first request has no response yet.
    pub new_connections: TaskTracker,
}

/// Requests to the application's routes, which a planned stop waits for. Cheap to clone.
#[derive(Clone, Default)]
pub struct AppRouteRequestTracker {
    /// One job for each connection whose latest request is for the application. The job ends with the connection,
    /// because only then is the whole response known to be written.
    pub(crate) in_flight: JobTracker,
    /// Cancelling this closes the port, and each connection as soon as it is idle.
    pub(crate) close: CancellationToken,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectionKind {
    Client,
    Tunnel,
}

enum Admitted {
    Client(OwnedSemaphorePermit),
    Tunnel,
    /// A client or a tunnel beyond the capacity: see [`EXCESS_CONNECTIONS_MAX`].
    Excess(QuotaPermit),
}

/// Serves `service` on connections from `sources` until `token` is cancelled. It then stops accepting, cuts the open
/// connections, and returns once all are closed. Each request carries its [`Connection`](crate::client::Connection) in
/// its extensions.
pub async fn serve_client_port<S>(
    sources: ConnectionSources,
    service: S,
    gate: AdmissionGate,
    limits: ClientPortLimits,
    token: CancellationToken,
) where
    S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible> + Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
{
    let ConnectionSources {
        listener,
        localhost,
        accepted: mut accepted_by_predecessor,
        mut accept_control,
        routes,
        mut tunnels,
        mut tunnel_pipes,
        mut inherited,
    } = sources;
    let tasks = TaskTracker::new();
    let excess_quota = AddressQuota::new(EXCESS_CONNECTIONS_MAX);
    let idle = IdleConnections::default();
    let tls_queue = TlsQueue::new(gate.balancers.clone());
    let excess_limits = ClientPortLimits { header_timeout: EXCESS_CONNECTION_TIMEOUT, ..limits.clone() };
    let tunnel_limits = ClientPortLimits {
        header_timeout: INBOUND_TUNNEL_IDLE_TIMEOUT,
        idle_timeout: INBOUND_TUNNEL_IDLE_TIMEOUT,
        ..limits.clone()
    };

    // Tunnels wait until accepting is first enabled, when the inherited sessions are known. If accepting is disabled
    // again later, only clients wait.
    let mut accepts_tunnels = false;
    loop {
        let accepts_clients = *accept_control.enabled.borrow_and_update();
        accepts_tunnels |= accepts_clients;
        let (stream, kind) = tokio::select! {
            () = token.cancelled() => break,
            () = routes.close.cancelled() => {
                idle.set_close_all(true);
                break;
            }
            Some(tcp) = async { accepted_by_predecessor.pop() }, if accepts_clients => {
                (ByteStream::Tcp(tcp), ConnectionKind::Client)
            }
            Ok(()) = accept_control.enabled.changed() => {
                let is_disabled = !*accept_control.enabled.borrow();
                idle.set_close_all(is_disabled);
                continue;
            }
            tcp = accept_connection(&listener, localhost.as_ref()), if accepts_clients => {
                (ByteStream::Tcp(tcp), ConnectionKind::Client)
            }
            Some(tcp) = tunnels.recv(), if accepts_tunnels => (ByteStream::Tcp(tcp), ConnectionKind::Tunnel),
            Some(pipe) = tunnel_pipes.recv(), if accepts_tunnels => (ByteStream::Pipe(pipe), ConnectionKind::Tunnel),
            Some(task) = inherited.recv() => {
                tasks.spawn(task.with_cancellation_token_owned(token.clone()));
                continue;
            }
        };

        let Some(admitted) = try_admit(&stream, kind, &limits.capacity, &excess_quota) else {
            stream.try_write(FULL_RESPONSE).ok();
            continue;
        };
        // A pipe, which is an encrypted tunnel, needs no timeout, because the other node closes it.
        if let Some(tcp) = stream.tcp() {
            set_tcp_stall_timeout(tcp, limits.stall_timeout);
        }
        if limits.capacity.is_over_half_full() {
            idle.evict_oldest();
        }

        let (limits, slot, excess_permit) = match admitted {
            Admitted::Client(slot) => (limits.clone(), Some(slot), None),
            Admitted::Tunnel => (tunnel_limits.clone(), None, None),
            Admitted::Excess(permit) => (excess_limits.clone(), None, Some(permit)),
        };
        let is_tunnel = kind == ConnectionKind::Tunnel;
        let gate = AdmissionGate { is_full: excess_permit.is_some(), ..gate.clone() };
        let service = service.clone();
        let token = token.clone();
        let idle_state = ConnectionIdleState::new(idle.clone());
        let app_requests = routes.in_flight.clone();
        let tls_queue = tls_queue.clone();
        let setup_token = accept_control.new_connections.token();
        // Boxed, so that its memory is freed after the last request. A WebSocket long outlives its only request.
        let serve_requests = Box::pin(async move {
            let deadline = Instant::now() + limits.header_timeout;
            let setup = accept_proxy_header_and_tls(stream, slot, setup_token, is_tunnel, &tls_queue, &limits);
            let ready = match timeout_at(deadline, setup).await {
                Ok(Ok(ready)) => ready,
                Ok(Err(error)) => {
                    tracing::debug!(%error, "a client connection ended before its first request");
                    return None;
                }
                Err(_elapsed) => return None,
            };
            Some(serve_http_connection(ready, deadline, service, gate, limits, idle_state, app_requests).await)
        });
        let connection = async move {
            let _excess_permit = excess_permit;
            let Some(maybe_websocket) = serve_requests.await else { return };
            maybe_websocket.ended().await;
        };
        // This adapter holds the future once. `run_until_cancelled_owned` would reserve memory for three copies.
        tasks.spawn(connection.with_cancellation_token_owned(token));
    }
    drop((listener, localhost, tunnels, tunnel_pipes));
    tasks.close();
    tasks.wait().await;
}

fn try_admit(
    stream: &ByteStream,
    kind: ConnectionKind,
    capacity: &ConnectionCapacity,
    excess_quota: &AddressQuota,
) -> Option<Admitted> {
    let within_capacity = match kind {
        ConnectionKind::Client => stream.tcp().and_then(|tcp| capacity.try_admit(tcp)).map(Admitted::Client),
        ConnectionKind::Tunnel => capacity.admit_tunnel(stream).then_some(Admitted::Tunnel),
    };
    within_capacity.or_else(|| {
        let peer = stream.peer_addr().ok()?;
        excess_quota.try_acquire(peer.ip()).map(Admitted::Excess)
    })
}

/// Accepts the next connection. An error that concerns a single connection is skipped. Any other error (no descriptors
/// left, no memory) may persist, so the retry is delayed.
async fn accept_connection(listener: &TcpListener, localhost: Option<&TcpListener>) -> TcpStream {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    loop {
        let accepted = match localhost {
            Some(localhost) => tokio::select! {
                accepted = listener.accept() => accepted,
                accepted = localhost.accept() => accepted,
            },
            None => listener.accept().await,
        };
        match accepted {
            Ok((tcp, _)) => return tcp,
            Err(e) if matches!(e.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept a client connection");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Makes the kernel reset the connection if the client reads nothing for `time`. The kernel has to do it, because a
/// task that is stuck writing notices nothing else on the connection. An error only means that the peer is gone.
fn set_tcp_stall_timeout(tcp: &TcpStream, time: Duration) {
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(tcp).set_tcp_user_timeout(Some(time)).ok();
    #[cfg(not(target_os = "linux"))]
    let _ = (tcp, time);
}
