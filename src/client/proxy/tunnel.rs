//! Pools tunnels, the proxy's connections to other nodes. Each carries one request at a time, or a WebSocket for life.
//!
//! Invariant: a tunnel is reused only after its last response was read to the end. Abandoning a response closes the
//! tunnel, which tells the other node that nobody is waiting anymore.

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{
    HeaderValue, Request,
    header::{self, HeaderName},
};
use http_body::{Frame, SizeHint};
use http_body_util::Full;
use hyper::{
    body::Incoming,
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;
use moim_raft::net::ByteStream;
use parking_lot::{Mutex, MutexGuard};
use tokio::{net::TcpStream, time::timeout};
use tokio_util::{future::FutureExt as _, sync::CancellationToken, task::TaskTracker};

use crate::limits::file_descriptors::tunnel_uses_reserved_fd;

/// Tells the other node the client's address. Only accepted from a tunnel.
pub(in crate::client) const CLIENT_ADDRESS_HEADER: HeaderName = HeaderName::from_static("moim-client");

/// A dead process refuses immediately, but a busy machine can be slow to accept.
const TUNNEL_DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of idle tunnels kept per node.
const IDLE_TUNNELS_MAX: usize = 64;
/// Shorter than the other node's timeout for the next request.
const TUNNEL_IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Makes a connection to a node's peer port.
pub type DialPeerFn = Arc<dyn Fn(u64) -> BoxFuture<'static, io::Result<TcpStream>> + Send + Sync>;

/// Like [`DialPeerFn`], but the connection may be an encrypted pipe.
pub(crate) type OpenTunnelFn = Arc<dyn Fn(u64) -> BoxFuture<'static, io::Result<ByteStream>> + Send + Sync>;

pub(super) type PeerHttpTunnel = SendRequest<Full<Bytes>>;

/// Idle tunnels by node, with the time of their last use.
type IdleTunnels = HashMap<u64, Vec<(PeerHttpTunnel, Instant)>>;

/// Opens tunnels, and keeps idle ones. Cheap to clone.
#[derive(Clone)]
pub(super) struct TunnelPool {
    dial: OpenTunnelFn,
    idle: Arc<Mutex<IdleTunnels>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl TunnelPool {
    /// Runs the driver of each tunnel in `tasks`, until `stop` is cancelled.
    pub fn new(dial: OpenTunnelFn, tasks: TaskTracker, stop: CancellationToken) -> Self {
        Self { dial, idle: Arc::default(), tasks, stop }
    }

    /// Returns an idle tunnel to a node, or opens a new one.
    pub async fn get(&self, to: u64) -> Result<PeerHttpTunnel, axum::BoxError> {
        while let Some((tunnel, since)) = self.lock_idle_tunnels().get_mut(&to).and_then(Vec::pop) {
            if tunnel.is_ready() && since.elapsed() < TUNNEL_IDLE_TIMEOUT {
                return Ok(tunnel);
            }
        }
        let stream = timeout(TUNNEL_DIAL_TIMEOUT, (self.dial)(to)).await??;
        if tunnel_uses_reserved_fd(&stream) {
            return Err("no file descriptor is available".into());
        }
        let (tunnel, driver) = http1::handshake(TokioIo::new(stream)).await?;
        let stop = self.stop.clone();
        // The driver's errors reach the caller that is waiting for a response.
        self.tasks.spawn(driver.with_upgrades().with_cancellation_token_owned(stop));
        Ok(tunnel)
    }

    pub fn put_back(&self, to: u64, tunnel: PeerHttpTunnel) {
        let mut idle = self.lock_idle_tunnels();
        let tunnels = idle.entry(to).or_default();
        tunnels.retain(|(tunnel, since)| !tunnel.is_closed() && since.elapsed() < TUNNEL_IDLE_TIMEOUT);
        if tunnels.len() < IDLE_TUNNELS_MAX {
            tunnels.push((tunnel, Instant::now()));
        }
    }

    pub fn clear(&self) {
        self.lock_idle_tunnels().clear();
    }

    fn lock_idle_tunnels(&self) -> MutexGuard<'_, IdleTunnels> {
        self.idle.lock()
    }
}

/// Removes the headers that belong to the client's connection, and adds the client's address.
pub(super) fn prepare_tunnel_request(mut request: Request<Full<Bytes>>, client: SocketAddr) -> Request<Full<Bytes>> {
    let headers = request.headers_mut();
    let is_upgrade = headers.contains_key(header::UPGRADE);
    for name in [header::CONNECTION, header::TRANSFER_ENCODING, header::CONTENT_LENGTH, header::EXPECT] {
        headers.remove(name);
    }
    headers.remove("keep-alive");
    if is_upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    }
    if let Ok(client) = HeaderValue::try_from(client.to_string()) {
        headers.insert(CLIENT_ADDRESS_HEADER, client);
    }
    *request.version_mut() = http::Version::HTTP_11;
    request
}

/// Removes the response headers that belong to the tunnel, and the date, which is set again for the client.
pub(super) fn strip_tunnel_headers(mut parts: http::response::Parts) -> http::response::Parts {
    for name in [header::CONNECTION, header::TRANSFER_ENCODING, header::DATE] {
        parts.headers.remove(name);
    }
    parts
}

/// A response body that returns its tunnel to the pool once it has been read to the end.
pub(super) struct TunnelBody<P> {
    body: Incoming,
    lease: Option<TunnelLease>,
    /// Keeps the request in the proxy's count until the response is read.
    _in_flight: P,
}

struct TunnelLease {
    pool: TunnelPool,
    node: u64,
    tunnel: PeerHttpTunnel,
}

impl<P> TunnelBody<P> {
    pub fn new(body: Incoming, tunnels: TunnelPool, to: u64, tunnel: PeerHttpTunnel, in_flight: P) -> Self {
        Self { body, lease: Some(TunnelLease { pool: tunnels, node: to, tunnel }), _in_flight: in_flight }
    }
}

impl<P: Unpin> http_body::Body for TunnelBody<P> {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let is_complete = match &frame {
            None => true,
            Some(Ok(_)) => self.body.is_end_stream(),
            Some(Err(_)) => false,
        };
        if is_complete && let Some(TunnelLease { pool, node, tunnel }) = self.lease.take() {
            pool.put_back(node, tunnel);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
