//! A small HTTP balancer, so that `moim dev` behaves like three nodes behind a real one.
//!
//! A request goes to the ready node with the fewest WebSockets; ties are broken round-robin. A node is ready if the
//! last `GET /readyz` returned 200. A WebSocket stays on its node until one end closes it, as drains expect.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, Method, StatusCode, header::VIA},
    response::{IntoResponse, Response},
    serve::ListenerExt,
};
use hyper::{client::conn::http1::handshake, upgrade};
use hyper_util::rt::TokioIo;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    time::{interval, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::fetch::fetch;

const CHECK_EVERY: Duration = Duration::from_millis(200);
/// Timeout of a readiness check. A backend that takes longer is not ready.
const CHECK_WITHIN: Duration = Duration::from_millis(500);
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// Value of the `Via` header. It shows the chat page that `moim dev` is in front, which restarts nodes for it.
const NAME: HeaderValue = HeaderValue::from_static("1.1 moim-dev");

struct Backend {
    address: SocketAddr,
    is_ready: AtomicBool,
    websockets: AtomicUsize,
}

#[derive(Clone)]
struct Balancer {
    backends: Arc<[Backend]>,
    turn: Arc<AtomicUsize>,
    /// Connections to the nodes, and WebSockets.
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

/// Serves `listener` until `shutdown`; then every connection is cut. Requests to `local_routes` are not proxied.
pub async fn run(listener: TcpListener, backends: Vec<SocketAddr>, own: Router, shutdown: CancellationToken) {
    let balancer = Balancer::new(backends, shutdown.clone());
    for index in 0..balancer.backends.len() {
        let (backends, shutdown) = (balancer.backends.clone(), shutdown.clone());
        balancer.tasks.spawn(async move { shutdown.run_until_cancelled(watch(&backends[index])).await });
    }
    let tasks = balancer.tasks.clone();
    let app = own.fallback_service(Router::new().fallback(forward).with_state(balancer));
    let listener = listener.tap_io(|client| _ = client.set_nodelay(true));
    // `serve` only returns an error if the listener fails permanently.
    _ = axum::serve(listener, app).with_graceful_shutdown(shutdown.cancelled_owned()).await;
    tasks.close();
    tasks.wait().await;
}

async fn watch(backend: &Backend) {
    let address = backend.address.to_string();
    let mut tick = interval(CHECK_EVERY);
    loop {
        tick.tick().await;
        let answer = fetch(Method::GET, &address, "/readyz", CHECK_WITHIN).await;
        backend.is_ready.store(matches!(answer, Ok((StatusCode::OK, _))), Ordering::Relaxed);
    }
}

async fn forward(State(balancer): State<Balancer>, request: Request) -> Response {
    let mut response = match balancer.connect().await {
        Some((index, node)) => balancer.exchange(index, node, request).await.unwrap_or_else(|error| {
            (StatusCode::BAD_GATEWAY, format!("the node did not respond: {error}")).into_response()
        }),
        None => (StatusCode::SERVICE_UNAVAILABLE, "no node is ready yet").into_response(),
    };
    response.headers_mut().append(VIA, NAME);
    response
}

impl Balancer {
    fn new(backends: Vec<SocketAddr>, shutdown: CancellationToken) -> Self {
        let backend = |address| Backend { address, is_ready: AtomicBool::new(false), websockets: AtomicUsize::new(0) };
        let backends = backends.into_iter().map(backend).collect();
        Self { backends, turn: Arc::default(), tasks: TaskTracker::new(), shutdown }
    }

    /// Connects to the ready backend with the fewest WebSockets that accepts. Returns its index too.
    async fn connect(&self) -> Option<(usize, TcpStream)> {
        let count = self.backends.len();
        let first = self.turn.fetch_add(1, Ordering::Relaxed);
        let mut order: Vec<usize> = (0..count).map(|i| (first + i) % count).collect();
        order.sort_by_key(|index| self.backends[*index].websockets.load(Ordering::Relaxed)); // Stable: ties stay round-robin.
        for index in order {
            let backend = &self.backends[index];
            if !backend.is_ready.load(Ordering::Relaxed) {
                continue;
            }
            match timeout(CONNECT_WITHIN, TcpStream::connect(backend.address)).await {
                Ok(Ok(stream)) => return Some((index, stream)),
                _ => backend.is_ready.store(false, Ordering::Relaxed), // The next check may change it.
            }
        }
        None
    }

    async fn exchange(&self, index: usize, node: TcpStream, mut request: Request) -> hyper::Result<Response> {
        _ = node.set_nodelay(true);
        let (mut sender, connection) = handshake::<_, Body>(TokioIo::new(node)).await?;
        self.tasks.spawn(self.shutdown.clone().run_until_cancelled_owned(connection.with_upgrades()));
        let client = upgrade::on(&mut request);
        let mut response = sender.send_request(request).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let node = upgrade::on(&mut response);
            let backends = self.backends.clone();
            backends[index].websockets.fetch_add(1, Ordering::Relaxed);
            let carry = async move {
                if let (Ok(client), Ok(node)) = tokio::join!(client, node) {
                    // An error ends the connection, and both ends notice that themselves.
                    _ = copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(node)).await;
                }
            };
            let shutdown = self.shutdown.clone();
            self.tasks.spawn(async move {
                shutdown.run_until_cancelled(carry).await;
                backends[index].websockets.fetch_sub(1, Ordering::Relaxed);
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

    /// Starts a backend that responds to readiness checks according to `ready`, and to every other request with `word`.
    async fn backend(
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
                    let asked = String::from_utf8_lossy(&request[..read]).into_owned();
                    let status = if ready.load(Ordering::Relaxed) { "200 OK" } else { "503 Service Unavailable" };
                    let (status, body) = if asked.contains("/readyz") { (status, "") } else { ("200 OK", word) };
                    let answer = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                    let _ = client.write_all(answer.as_bytes()).await;
                }
            };
            stop.run_until_cancelled(serve).await;
        });
        address
    }

    struct Bench {
        address: String,
        ready: Vec<Arc<AtomicBool>>,
        tasks: TaskTracker,
        stop: CancellationToken,
    }

    impl Bench {
        async fn new(words: &[&'static str], extra: &[SocketAddr]) -> Self {
            let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
            let ready: Vec<_> = words.iter().map(|_| Arc::new(AtomicBool::new(true))).collect();
            let mut backends = extra.to_vec();
            for (word, ready) in words.iter().zip(&ready) {
                backends.push(backend(word, ready.clone(), &tasks, &stop).await);
            }
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            let address = listener.local_addr().expect("bound").to_string();
            tasks.spawn(run(listener, backends, Router::new(), stop.clone()));
            Self { address, ready, tasks, stop }
        }

        async fn ask(&self) -> (u16, String) {
            let (status, body) =
                fetch(Method::GET, &self.address, "/", Duration::from_secs(5)).await.expect("the balancer responds");
            (status.as_u16(), String::from_utf8_lossy(&body).into_owned())
        }

        /// Repeats the request until `holds`, because the balancer checks its backends only at intervals.
        async fn ask_until(&self, holds: impl Fn(&(u16, String)) -> bool) {
            let asked = async { while !holds(&self.ask().await) {} };
            timeout(Duration::from_secs(5), asked).await.expect("within 25 checks");
        }

        async fn end(self) {
            self.stop.cancel();
            self.tasks.close();
            timeout(Duration::from_secs(5), self.tasks.wait()).await.expect("nothing is left running");
        }
    }

    #[tokio::test]
    async fn connections_go_round_the_ready_nodes_and_no_others() {
        let bench = Bench::new(&["a", "b", "c"], &[]).await;
        for word in ["a", "b", "c"] {
            bench.ask_until(|(_, body)| body == word).await;
        }
        let mut seen: Vec<String> = Vec::new();
        for _ in 0..3 {
            seen.push(bench.ask().await.1);
        }
        seen.sort();
        assert_eq!(seen, ["a", "b", "c"]);

        bench.ready[1].store(false, Ordering::Relaxed);
        sleep(CHECK_EVERY * 3).await; // The balancer checks at least twice in this time.
        for _ in 0..9 {
            assert_ne!(bench.ask().await.1, "b");
        }
        bench.end().await;
    }

    #[tokio::test]
    async fn without_a_ready_node_the_answer_is_503_and_then_it_is_not() {
        let bench = Bench::new(&["a"], &[]).await;
        bench.ready[0].store(false, Ordering::Relaxed);
        bench.ask_until(|(status, body)| *status == 503 && body == "no node is ready yet").await;
        bench.ready[0].store(true, Ordering::Relaxed);
        bench.ask_until(|(status, _)| *status == 200).await;
        bench.end().await;
    }

    #[tokio::test]
    async fn a_node_that_does_not_accept_is_passed_over() {
        let gone = TcpListener::bind("127.0.0.1:0").await.expect("a free port").local_addr().expect("bound");
        let balancer = Balancer::new(vec![gone], CancellationToken::new());
        balancer.backends[0].is_ready.store(true, Ordering::Relaxed);
        assert!(balancer.connect().await.is_none());
        assert!(!balancer.backends[0].is_ready.load(Ordering::Relaxed), "and not retried before the next check");

        let bench = Bench::new(&["a"], &[gone]).await;
        bench.ask_until(|(status, _)| *status == 200).await;
        for _ in 0..4 {
            assert_eq!(bench.ask().await, (200, "a".into()));
        }
        bench.end().await;
    }
}
