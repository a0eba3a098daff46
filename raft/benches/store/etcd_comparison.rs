//! Benchmarks etcd for comparison, if it is installed: three nodes on loopback, accessed through the JSON gateway
//! (HTTP/1.1 with keep-alive). Its figures include the gateway and a hop from another process, whereas moim's commands
//! are proposed in-process.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

const ETCD_LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for etcd to settle after its election.
const ETCD_SETTLE_DELAY: Duration = Duration::from_secs(1);
/// About 160 bytes once decoded.
const ETCD_VALUE_BASE64_CHARS: usize = 212;

pub struct EtcdCluster {
    nodes: Vec<EtcdNode>,
}

struct EtcdNode {
    child: Child,
    client: String,
}

pub struct EtcdPutStats {
    pub rate: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
}

impl EtcdCluster {
    /// Starts the nodes. `None` if etcd is not installed.
    pub fn start(size: usize, dir: &Path) -> Option<Self> {
        let ports: Vec<(String, String)> =
            (0..size).map(|_| (unused_loopback_address(), unused_loopback_address())).collect();
        let members: Vec<String> =
            ports.iter().enumerate().map(|(i, (peer, _))| format!("n{i}=http://{peer}")).collect();
        let mut nodes = Vec::new();
        for (i, (peer, client)) in ports.into_iter().enumerate() {
            let peer_url = format!("http://{peer}");
            let client_url = format!("http://{client}");
            let mut command = Command::new("etcd");
            command.args(["--name", &format!("n{i}"), "--initial-cluster", &members.join(",")]);
            command.arg("--data-dir").arg(dir.join(format!("etcd-{i}")));
            command.args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url]);
            command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
            let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()?;
            nodes.push(EtcdNode { child, client });
        }
        Some(Self { nodes })
    }

    /// Total CPU seconds used by all nodes.
    pub fn cpu_seconds(&self) -> f64 {
        self.nodes.iter().map(|node| crate::process_cluster::process_cpu_seconds(node.child.id())).sum()
    }

    /// Writes through the leader from `clients` concurrent clients.
    pub fn measure_puts(&self, clients: usize, time: Duration) -> EtcdPutStats {
        let leader = self.leader_address();
        let from = Instant::now() + time / 10;
        let until = Instant::now() + time;
        let client = |nth: usize| {
            let mut connection = EtcdConnection::open(leader);
            let mut latencies_ms = Vec::new();
            for i in 0.. {
                let begun = Instant::now();
                if begun >= until {
                    break;
                }
                let put = format!(r#"{{"key":"{nth:04}{i:08}","value":"{}"}}"#, "A".repeat(ETCD_VALUE_BASE64_CHARS));
                connection.post("/v3/kv/put", &put);
                if begun >= from && Instant::now() <= until {
                    latencies_ms.push(begun.elapsed().as_secs_f64() * 1e3);
                }
            }
            latencies_ms
        };
        let mut latencies_ms: Vec<f64> = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..clients).map(|nth| scope.spawn(move || client(nth))).collect();
            clients.into_iter().flat_map(|client| client.join().expect("etcd responds")).collect()
        });
        latencies_ms.sort_unstable_by(f64::total_cmp);
        let quantile = |q: f64| latencies_ms.get((latencies_ms.len() as f64 * q) as usize).copied().unwrap_or(0.0);
        EtcdPutStats {
            rate: latencies_ms.len() as f64 / (until - from).as_secs_f64(),
            p50_ms: quantile(0.5),
            p99_ms: quantile(0.99),
        }
    }

    fn leader_address(&self) -> &str {
        let begun = Instant::now();
        loop {
            assert!(begun.elapsed() < ETCD_LEADER_WAIT_TIMEOUT, "etcd does not find a leader");
            sleep(ETCD_SETTLE_DELAY);
            let leads = |node: &&EtcdNode| {
                let Ok(stream) = TcpStream::connect(&node.client) else { return false };
                let status = EtcdConnection(BufReader::new(stream)).post("/v3/maintenance/status", "{}");
                let field = |name: &str| status.split(&format!(r#""{name}":""#)).nth(1)?.split('"').next();
                field("leader").is_some() && field("leader") == field("member_id")
            };
            if let Some(node) = self.nodes.iter().find(leads) {
                return &node.client;
            }
        }
    }
}

impl Drop for EtcdNode {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

/// An HTTP connection that sends one request at a time.
struct EtcdConnection(BufReader<TcpStream>);

impl EtcdConnection {
    fn open(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("etcd listens");
        stream.set_nodelay(true).expect("a TCP option");
        Self(BufReader::new(stream))
    }

    fn post(&mut self, path: &str, body: &str) -> String {
        let request = format!("POST {path} HTTP/1.1\r\nHost: etcd\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        self.0.get_mut().write_all(request.as_bytes()).expect("etcd listens");
        let mut length = 0;
        loop {
            let mut line = String::new();
            assert!(self.0.read_line(&mut line).expect("etcd responds") > 0, "etcd has hung up");
            if line.trim().is_empty() {
                break;
            }
            if let Some((_, n)) = line.to_ascii_lowercase().split_once("content-length:") {
                length = n.trim().parse().expect("a length");
            }
        }
        let mut response = vec![0; length];
        self.0.read_exact(&mut response).expect("etcd responds");
        String::from_utf8_lossy(&response).into_owned()
    }
}

fn unused_loopback_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.local_addr().expect("bound").to_string()
}
