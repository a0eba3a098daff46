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
const ETCD_LEADER_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// About 160 bytes once decoded.
const ETCD_VALUE_BASE64_CHARS: usize = 212;

pub struct EtcdCluster {
    nodes: Vec<EtcdNode>,
}

struct EtcdNode {
    child: Child,
    client_address: String,
}

pub struct EtcdPutStats {
    pub rate: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
}

impl EtcdCluster {
    /// Returns `None` if etcd is not installed.
    pub fn start(size: usize, dir: &Path) -> Option<Self> {
        let peer_addresses: Vec<String> = (0..size).map(|_| unused_loopback_address()).collect();
        let client_addresses: Vec<String> = (0..size).map(|_| unused_loopback_address()).collect();
        let members: Vec<String> =
            peer_addresses.iter().enumerate().map(|(i, peer)| format!("n{i}=http://{peer}")).collect();
        let mut nodes = Vec::new();
        for (i, (peer, client_address)) in peer_addresses.iter().zip(client_addresses).enumerate() {
            let peer_url = format!("http://{peer}");
            let client_url = format!("http://{client_address}");
            let mut command = Command::new("etcd");
            command.args(["--name", &format!("n{i}"), "--initial-cluster", &members.join(",")]);
            command.arg("--data-dir").arg(dir.join(format!("etcd-{i}")));
            command.args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url]);
            command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
            let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()?;
            nodes.push(EtcdNode { child, client_address });
        }
        Some(Self { nodes })
    }

    pub fn cpu_seconds(&self) -> f64 {
        self.nodes.iter().map(|node| crate::process_cluster::process_cpu_seconds(node.child.id())).sum()
    }

    /// Writes through the leader from `clients` concurrent clients. The first tenth of `time` is an uncounted warm-up.
    pub fn measure_puts(&self, clients: usize, time: Duration) -> EtcdPutStats {
        let leader = self.leader_address();
        let warm_up_end = Instant::now() + time / 10;
        let until = Instant::now() + time;
        let run_client = |nth: usize| {
            let mut connection = EtcdConnection::open(leader);
            let mut latencies_ms = Vec::new();
            for i in 0.. {
                let begun = Instant::now();
                if begun >= until {
                    break;
                }
                let put = format!(r#"{{"key":"{nth:04}{i:08}","value":"{}"}}"#, "A".repeat(ETCD_VALUE_BASE64_CHARS));
                connection.post("/v3/kv/put", &put);
                if begun >= warm_up_end && Instant::now() <= until {
                    latencies_ms.push(begun.elapsed().as_secs_f64() * 1e3);
                }
            }
            latencies_ms
        };
        let mut latencies_ms: Vec<f64> = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..clients).map(|nth| scope.spawn(move || run_client(nth))).collect();
            clients.into_iter().flat_map(|client| client.join().expect("etcd responds")).collect()
        });
        latencies_ms.sort_unstable_by(f64::total_cmp);
        let quantile = |q: f64| latencies_ms.get((latencies_ms.len() as f64 * q) as usize).copied().unwrap_or(0.0);
        EtcdPutStats {
            rate: latencies_ms.len() as f64 / (until - warm_up_end).as_secs_f64(),
            p50_ms: quantile(0.5),
            p99_ms: quantile(0.99),
        }
    }

    fn leader_address(&self) -> &str {
        let begun = Instant::now();
        loop {
            assert!(begun.elapsed() < ETCD_LEADER_WAIT_TIMEOUT, "etcd does not find a leader");
            sleep(ETCD_LEADER_POLL_INTERVAL);
            if let Some(node) = self.nodes.iter().find(|node| node.is_leader()) {
                return &node.client_address;
            }
        }
    }
}

impl EtcdNode {
    fn is_leader(&self) -> bool {
        let Ok(stream) = TcpStream::connect(&self.client_address) else { return false };
        let status = EtcdConnection(BufReader::new(stream)).post("/v3/maintenance/status", "{}");
        let leader = json_string_field(&status, "leader");
        leader.is_some() && leader == json_string_field(&status, "member_id")
    }
}

impl Drop for EtcdNode {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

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
        let mut response = vec![0; self.read_headers_for_content_length()];
        self.0.read_exact(&mut response).expect("etcd responds");
        String::from_utf8_lossy(&response).into_owned()
    }

    fn read_headers_for_content_length(&mut self) -> usize {
        let mut length = 0;
        loop {
            let mut line = String::new();
            assert!(self.0.read_line(&mut line).expect("etcd responds") > 0, "etcd has hung up");
            if line.trim().is_empty() {
                return length;
            }
            if let Some((_, n)) = line.to_ascii_lowercase().split_once("content-length:") {
                length = n.trim().parse().expect("a length");
            }
        }
    }
}

fn json_string_field<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    let (_, after_name) = json.split_once(&format!(r#""{name}":""#))?;
    after_name.split('"').next()
}

fn unused_loopback_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.local_addr().expect("bound").to_string()
}
