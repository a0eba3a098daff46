//! A small HTTP load balancer in front of the `moim dev` nodes, so that they behave like a production cluster.
//!
//! A request goes to the node whose id is in its sid, if that node is ready. Like the shipped HAProxy configurations,
//! the balancer learns node ids from handshakes. Any other request goes to the ready node with the fewest WebSockets,
//! with ties broken round-robin. A node is ready if its last `GET /readyz` returned 200. A WebSocket stays on its node
//! until either end closes it, as drains expect.
//!
//! With `--worker`, only Socket.IO requests go to the nodes, and all others go to the user's app.

use std::{
    net::SocketAddr,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::{Request, State},
    http::{
        HeaderValue, Method, StatusCode, Uri,
        header::{REFRESH, VIA},
    },
    response::{IntoResponse, Response},
    serve::ListenerExt,
};
use hyper::{client::conn::http1::handshake, upgrade};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
    time::{interval, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    cli::http_request::fetch_http_response,
    client::{ClientPath, polling_id::parse_polling_id, request::query_param},
    node::upgrade::successor_record::check_system_support,
};

const READY_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A backend that responds more slowly counts as unready.
const READY_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
const BACKEND_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const HANDSHAKE_BYTES_MAX: usize = 1 << 20;
/// The `Via` header tells the chat page that it runs behind `moim dev`, which can restart nodes for it, and whether
/// upgrades in place are available.
static VIA_HEADER_VALUE: LazyLock<HeaderValue> = LazyLock::new(|| {
    HeaderValue::from_static(if check_system_support().is_ok() { "1.1 moim-dev" } else { "1.1 moim-dev (no upgrade)" })
});

#[derive(Clone)]
pub struct AppRoute {
    pub state: watch::Receiver<AppState>,
    /// Socket.IO's path, whose requests go to the nodes instead.
    pub client_path: ClientPath,
}

#[derive(Clone, Copy, PartialEq)]
pub enum AppState {
    /// A deploy is about to start the app. Requests wait for the outcome.
    Starting,
    Running(SocketAddr),
    /// The app is down until the next deploy. Requests fail.
    Down,
}

impl AppRoute {
    /// Waits while the app is starting, and returns its address if it is running.
    async fn wait_for_address(&self) -> Option<SocketAddr> {
        let mut state = self.state.clone();
        match *state.wait_for(|state| *state != AppState::Starting).await.ok()? {
            AppState::Running(address) => Some(address),
            AppState::Starting | AppState::Down => None,
        }
    }
}

struct BalancerBackend {
    address: SocketAddr,
    /// Learned from the node's latest handshake.
    node_id: Mutex<Option<u64>>,
    is_ready: AtomicBool,
    websockets: AtomicUsize,
    /// Cancelled when the backend is removed, which stops its readiness checks.
    removed: CancellationToken,
}

impl BalancerBackend {
    fn new(address: SocketAddr, removed: CancellationToken) -> Self {
        Self { address, node_id: Mutex::default(), is_ready: false.into(), websockets: 0.into(), removed }
    }
}

#[derive(Clone)]
struct DevLoadBalancer {
    backends: Arc<Mutex<Vec<Arc<BalancerBackend>>>>,
    app: Option<AppRoute>,
    round_robin: Arc<AtomicUsize>,
    /// Tracks backend connections and WebSocket tunnels.
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

/// Serves `listener` until `shutdown`, then cuts every connection. Requests to `local_routes` are not proxied.
pub async fn run_balancer(
    listener: TcpListener,
    backends: watch::Receiver<Vec<SocketAddr>>,
    app: Option<AppRoute>,
    local_routes: Router,
    shutdown: CancellationToken,
) {
    let balancer = DevLoadBalancer::new(app, shutdown.clone());
    balancer.spawn_until(&shutdown, balancer.clone().follow_backends(backends));
    let tasks = balancer.tasks.clone();
    let router = local_routes.fallback_service(Router::new().fallback(route_request).with_state(balancer));
    let listener = listener.tap_io(|client| _ = client.set_nodelay(true));
    // `serve` only returns an error if the listener fails permanently.
    _ = axum::serve(listener, router).with_graceful_shutdown(shutdown.cancelled_owned()).await;
    tasks.close();
    tasks.wait().await;
}

async fn poll_backend_readiness(backend: Arc<BalancerBackend>) {
    let address = backend.address.to_string();
    let mut tick = interval(READY_CHECK_INTERVAL);
    loop {
        tick.tick().await;
        let response = fetch_http_response(Method::GET, &address, "/readyz", READY_CHECK_TIMEOUT).await;
        backend.is_ready.store(matches!(response, Ok((StatusCode::OK, _))), Ordering::Relaxed);
    }
}

async fn route_request(State(balancer): State<DevLoadBalancer>, request: Request) -> Response {
    if let Some(app) = &balancer.app
        && !app.client_path.matches(request.uri())
    {
        let response = match app.wait_for_address().await {
            Some(address) => balancer.forward_to_app(address, request).await,
            None => None,
        };
        return response.unwrap_or_else(|| {
            let why = "The app is not responding. See the \"moim dev\" terminal for the reason.";
            (StatusCode::SERVICE_UNAVAILABLE, [(REFRESH, "1")], why).into_response()
        });
    }
    let mut response = match balancer.connect_to_backend(requested_node(request.uri())).await {
        Some((backend, stream)) => balancer.forward_to_node(backend, stream, request).await.unwrap_or_else(|error| {
            (StatusCode::BAD_GATEWAY, format!("the node did not respond: {error}")).into_response()
        }),
        None => (StatusCode::SERVICE_UNAVAILABLE, "no node is ready yet").into_response(),
    };
    response.headers_mut().append(VIA, VIA_HEADER_VALUE.clone());
    response
}

fn requested_node(uri: &Uri) -> Option<u64> {
    let (node, _secret) = parse_polling_id(query_param(uri, "sid")?)?;
    Some(node)
}

fn responding_node(handshake: &[u8]) -> Option<u64> {
    // `0` is the type of Engine.IO's OPEN packet.
    let open: serde_json::Value = serde_json::from_slice(handshake.strip_prefix(b"0")?).ok()?;
    let (node, _secret) = parse_polling_id(open.get("sid")?.as_str()?)?;
    Some(node)
}

impl DevLoadBalancer {
    fn new(app: Option<AppRoute>, shutdown: CancellationToken) -> Self {
        Self { backends: Arc::default(), app, round_robin: Arc::default(), tasks: TaskTracker::new(), shutdown }
    }

    fn spawn_until(&self, cancel: &CancellationToken, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(cancel.clone().run_until_cancelled_owned(task));
    }

    async fn follow_backends(self, mut addresses: watch::Receiver<Vec<SocketAddr>>) {
        loop {
            self.set_backends(&addresses.borrow_and_update());
            if addresses.changed().await.is_err() {
                return;
            }
        }
    }

    /// Adds and removes backends to match `addresses`. Existing ones keep their state.
    fn set_backends(&self, addresses: &[SocketAddr]) {
        let mut backends = self.backends.lock();
        for gone in backends.extract_if(.., |backend| !addresses.contains(&backend.address)) {
            gone.removed.cancel();
        }
        for address in addresses {
            if backends.iter().all(|backend| backend.address != *address) {
                let backend = Arc::new(BalancerBackend::new(*address, self.shutdown.child_token()));
                self.spawn_until(&backend.removed, poll_backend_readiness(backend.clone()));
                backends.push(backend);
            }
        }
    }

    /// Connects to a ready backend, preferring `node_id` and then the one with the fewest WebSockets.
    async fn connect_to_backend(&self, node_id: Option<u64>) -> Option<(Arc<BalancerBackend>, TcpStream)> {
        let mut candidates = self.backends.lock().clone();
        let first = self.round_robin.fetch_add(1, Ordering::Relaxed).checked_rem(candidates.len())?;
        candidates.rotate_left(first);
        // The sort is stable, so ties stay round-robin.
        candidates.sort_by_cached_key(|backend| {
            let is_requested = node_id.is_some() && *backend.node_id.lock() == node_id;
            (!is_requested, backend.websockets.load(Ordering::Relaxed))
        });
        for backend in candidates {
            if !backend.is_ready.load(Ordering::Relaxed) {
                continue;
            }
            match timeout(BACKEND_CONNECT_TIMEOUT, TcpStream::connect(backend.address)).await {
                Ok(Ok(stream)) => return Some((backend, stream)),
                _ => backend.is_ready.store(false, Ordering::Relaxed), // Until the next check.
            }
        }
        None
    }

    /// Proxies a request to a backend, learning its node id if the request is a handshake.
    async fn forward_to_node(
        &self,
        backend: Arc<BalancerBackend>,
        stream: TcpStream,
        request: Request,
    ) -> Result<Response, axum::BoxError> {
        let uri = request.uri();
        let is_handshake = query_param(uri, "transport") == Some("polling") && query_param(uri, "sid").is_none();
        let response = self.proxy_request(Some(backend.clone()), stream, request).await?;
        if !is_handshake {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = to_bytes(body, HANDSHAKE_BYTES_MAX).await?;
        if let Some(node_id) = responding_node(&body) {
            *backend.node_id.lock() = Some(node_id);
        }
        Ok(Response::from_parts(head, body.into()))
    }

    async fn forward_to_app(&self, address: SocketAddr, request: Request) -> Option<Response> {
        let stream = timeout(BACKEND_CONNECT_TIMEOUT, TcpStream::connect(address)).await.ok()?.ok()?;
        self.proxy_request(None, stream, request).await.ok()
    }

    /// Proxies a request, and tunnels it if it becomes a WebSocket. `backend` is `None` for the app.
    async fn proxy_request(
        &self,
        backend: Option<Arc<BalancerBackend>>,
        stream: TcpStream,
        mut request: Request,
    ) -> hyper::Result<Response> {
        _ = stream.set_nodelay(true);
        let (mut sender, connection) = handshake::<_, Body>(TokioIo::new(stream)).await?;
        self.tasks.spawn(self.shutdown.clone().run_until_cancelled_owned(connection.with_upgrades()));
        let client_upgrade = upgrade::on(&mut request);
        let mut response = sender.send_request(request).await?;

        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let server_upgrade = upgrade::on(&mut response);
            if let Some(backend) = &backend {
                backend.websockets.fetch_add(1, Ordering::Relaxed);
            }
            let tunnel = async move {
                if let (Ok(client), Ok(server)) = tokio::join!(client_upgrade, server_upgrade) {
                    // An error closes the connection, which both ends will notice.
                    _ = copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(server)).await;
                }
            };
            let shutdown = self.shutdown.clone();
            self.tasks.spawn(async move {
                shutdown.run_until_cancelled(tunnel).await;
                if let Some(backend) = backend {
                    backend.websockets.fetch_sub(1, Ordering::Relaxed);
                }
            });
        }
        Ok(response.map(Body::new))
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        time::sleep,
    };

    use super::*;

    /// Starts a backend that reports its readiness according to `ready`, and returns `word` for every other request.
    async fn spawn_mock_backend(
        word: &'static str,
        ready: Arc<AtomicBool>,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let stop = stop.clone();
        tasks.spawn(async move {
            let serve = async {
                while let Ok((mut client, _)) = listener.accept().await {
                    let mut request = [0; 1024];
                    let read = client.read(&mut request).await.unwrap_or(0);
                    let requested = String::from_utf8_lossy(&request[..read]).into_owned();
                    let status = if ready.load(Ordering::Relaxed) { "200 OK" } else { "503 Service Unavailable" };
                    let (status, body) = if requested.contains("/readyz") { (status, "") } else { ("200 OK", word) };
                    let response = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                    let _ = client.write_all(response.as_bytes()).await;
                }
            };
            stop.run_until_cancelled(serve).await;
        });
        address
    }

    struct BalancerFixture {
        address: String,
        ready: Vec<Arc<AtomicBool>>,
        tasks: TaskTracker,
        stop: CancellationToken,
    }

    impl BalancerFixture {
        async fn new(words: &[&'static str], dead_backends: &[SocketAddr]) -> Self {
            let tasks = TaskTracker::new();
            let stop = CancellationToken::new();
            let ready: Vec<_> = words.iter().map(|_| Arc::new(AtomicBool::new(true))).collect();
            let mut backends = dead_backends.to_vec();
            for (word, ready) in words.iter().zip(&ready) {
                backends.push(spawn_mock_backend(word, ready.clone(), &tasks, &stop).await);
            }
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            let address = listener.local_addr().expect("bound").to_string();
            tasks.spawn(run_balancer(listener, watch::channel(backends).1, None, Router::new(), stop.clone()));
            Self { address, ready, tasks, stop }
        }

        async fn get(&self) -> (u16, String) {
            let (status, body) = fetch_http_response(Method::GET, &self.address, "/", Duration::from_secs(5))
                .await
                .expect("the balancer responds");
            (status.as_u16(), String::from_utf8_lossy(&body).into_owned())
        }

        /// Repeats the request until `holds` is true, because the balancer checks its backends only periodically.
        async fn poll_until(&self, holds: impl Fn(&(u16, String)) -> bool) {
            let requested = async { while !holds(&self.get().await) {} };
            timeout(Duration::from_secs(5), requested).await.expect("the balancer notices the change");
        }

        async fn shut_down(self) {
            self.stop.cancel();
            self.tasks.close();
            timeout(Duration::from_secs(5), self.tasks.wait()).await.expect("nothing is left running");
        }
    }

    #[tokio::test]
    async fn requests_go_round_robin_to_ready_nodes_only() {
        let fixture = BalancerFixture::new(&["a", "b", "c"], &[]).await;
        for word in ["a", "b", "c"] {
            fixture.poll_until(|(_, body)| body == word).await;
        }
        let mut seen: Vec<String> = Vec::new();
        for _ in 0..3 {
            seen.push(fixture.get().await.1);
        }
        seen.sort();
        assert_eq!(seen, ["a", "b", "c"]);

        fixture.ready[1].store(false, Ordering::Relaxed);
        sleep(READY_CHECK_INTERVAL * 3).await; // The balancer checks at least twice in this time.
        for _ in 0..9 {
            assert_ne!(fixture.get().await.1, "b");
        }
        fixture.shut_down().await;
    }

    #[tokio::test]
    async fn balancer_returns_503_until_a_node_is_ready() {
        let fixture = BalancerFixture::new(&["a"], &[]).await;
        fixture.ready[0].store(false, Ordering::Relaxed);
        fixture.poll_until(|(status, body)| *status == 503 && body == "no node is ready yet").await;
        fixture.ready[0].store(true, Ordering::Relaxed);
        fixture.poll_until(|(status, _)| *status == 200).await;
        fixture.shut_down().await;
    }

    async fn closed_port() -> SocketAddr {
        TcpListener::bind("127.0.0.1:0").await.expect("a free port").local_addr().expect("bound")
    }

    #[tokio::test]
    async fn node_that_refuses_a_connection_becomes_unready() {
        let gone = closed_port().await;
        let balancer = DevLoadBalancer::new(None, CancellationToken::new());
        let backend = Arc::new(BalancerBackend::new(gone, CancellationToken::new()));
        balancer.backends.lock().push(backend.clone());
        backend.is_ready.store(true, Ordering::Relaxed);
        assert!(balancer.connect_to_backend(None).await.is_none());
        assert!(!backend.is_ready.load(Ordering::Relaxed), "it is not retried before the next check");
    }

    #[tokio::test]
    async fn node_that_refuses_connections_is_skipped() {
        let fixture = BalancerFixture::new(&["a"], &[closed_port().await]).await;
        fixture.poll_until(|(status, _)| *status == 200).await;
        for _ in 0..4 {
            assert_eq!(fixture.get().await, (200, "a".into()));
        }
        fixture.shut_down().await;
    }
}
