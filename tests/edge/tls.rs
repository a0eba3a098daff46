//! Tests TLS on the client port: WebSockets and polls, common certificate file formats, and certificate reloads.

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use futures_util::{SinkExt, StreamExt};
use moim::{
    client::{ClientPortLimits, TrustedProxies},
    config::TlsFiles,
    limits::capacity::ConnectionCapacity,
    socketio::SocketRef,
    tls::{PortTls, crypto_provider},
};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_tungstenite::{WebSocketStream, tungstenite::Message};

use crate::harness::{binary, client_port::*, in_process_node, ports};

/// A directory with a certificate for `localhost` and its key.
struct CertFiles(TempDir);

impl CertFiles {
    fn new() -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        files.renew();
        files
    }

    fn renew(&self) {
        let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        self.write("key.pem", &generated.signing_key.serialize_pem());
        self.write("cert.pem", &generated.cert.pem());
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
    }

    fn load_port_tls(&self) -> Result<PortTls, String> {
        PortTls::open(&self.path("cert.pem"), &self.path("key.pem"))
    }

    fn certificate(&self) -> CertificateDer<'static> {
        CertificateDer::from_pem_file(self.path("cert.pem")).unwrap()
    }

    /// Connects as a client that trusts only the current certificate.
    async fn connect_tls_client(&self, tcp: TcpStream) -> std::io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate()).unwrap();
        let config = ClientConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        TlsConnector::from(Arc::new(config)).connect(ServerName::try_from("localhost").unwrap(), tcp).await
    }
}

async fn start_tls_node(tls: PortTls) -> ClientPortFixture {
    let node = ClientPortFixture::start(ClientPortLimits { tls: Some(tls), ..ClientPortLimits::default() }).await;
    node.io.ns("/", async |socket: SocketRef| {
        socket.on("echo", async |socket: SocketRef, data: socketioxide::extract::Data<String>| {
            socket.emit("echoed", &data.0).ok();
        });
        socket.emit("ready", &1).ok();
    });
    node
}

type TlsWebSocket = WebSocketStream<TlsStream<TcpStream>>;

async fn open_tls_websocket(node: &ClientPortFixture, files: &CertFiles) -> TlsWebSocket {
    let tls = files
        .connect_tls_client(TcpStream::connect(&node.address).await.unwrap())
        .await
        .expect("a trusted certificate");
    let url = "wss://localhost/socket.io/?EIO=4&transport=websocket";
    let (mut ws, _) = tokio_tungstenite::client_async(url, tls).await.expect("upgraded");
    ws.send(Message::text("40")).await.unwrap();
    while !next_tls_websocket_text(&mut ws).await.expect("ready").contains("ready") {}
    ws
}

async fn next_tls_websocket_text(ws: &mut TlsWebSocket) -> Option<String> {
    match timeout(TEST_WAIT_TIMEOUT, ws.next()).await.expect("a message in time") {
        Some(Ok(Message::Text(text))) => Some(text.to_string()),
        _ => None,
    }
}

async fn assert_websocket_echoes(ws: &mut TlsWebSocket, text: &str) {
    ws.send(Message::text(format!("42[\"echo\",\"{text}\"]"))).await.unwrap();
    loop {
        let response = next_tls_websocket_text(ws).await.expect("still connected");
        if response.contains("echoed") {
            assert!(response == format!("42[\"echoed\",\"{text}\"]"), "{} bytes", response.len());
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_websocket_works_and_closes_gracefully() {
    let files = CertFiles::new();
    let node = start_tls_node(files.load_port_tls().unwrap()).await;
    let mut ws = open_tls_websocket(&node, &files).await;
    for length in [1, 1000, 16 << 10, 900_000] {
        assert_websocket_echoes(&mut ws, &"x".repeat(length)).await;
    }
    let transport = node.transports.all().pop().unwrap();
    transport.close_gracefully().await;
    // A protocol error means only that the close frame is missing. A missing TLS `close_notify` would be an I/O error.
    let end = timeout(TEST_WAIT_TIMEOUT, ws.next()).await.unwrap();
    assert!(matches!(end, Some(Err(tokio_tungstenite::tungstenite::Error::Protocol(_)))), "{end:?}");
}

/// Sends `preamble` in plaintext and then a GET over TLS. Returns the whole response.
async fn https_get(node: &ClientPortFixture, files: &CertFiles, preamble: &str, path: &str) -> String {
    let mut tcp = TcpStream::connect(&node.address).await.unwrap();
    tcp.write_all(preamble.as_bytes()).await.unwrap();
    let mut tls = files.connect_tls_client(tcp).await.unwrap();
    tls.write_all(format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").as_bytes()).await.unwrap();
    let mut response = String::new();
    tls.read_to_string(&mut response).await.expect("closed gracefully");
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_polls_work_with_and_without_a_proxy_protocol_header() {
    let files = CertFiles::new();
    let handshake = "/socket.io/?EIO=4&transport=polling";
    let direct_node = start_tls_node(files.load_port_tls().unwrap()).await;
    assert!(https_get(&direct_node, &files, "", handshake).await.contains("\"upgrades\":[\"websocket\"]"));
    drop(direct_node);

    let proxy_protocol = true;
    let proxies = TrustedProxies::new(&["127.0.0.0/8".parse().unwrap()], "x-forwarded-for", proxy_protocol).unwrap();
    let node = ClientPortFixture::start(ClientPortLimits {
        tls: Some(files.load_port_tls().unwrap()),
        proxies,
        ..ClientPortLimits::default()
    })
    .await;
    assert!(https_get(&node, &files, "", "/livez").await.starts_with("HTTP/1.1 200"));
    let header = "PROXY TCP4 203.0.113.9 127.0.0.1 50123 3000\r\n";
    assert!(https_get(&node, &files, header, handshake).await.starts_with("HTTP/1.1 200"));
    assert_eq!(node.transports.all()[0].client_address().to_string(), "203.0.113.9:50123");
}

async fn start_one_slot_node(files: &CertFiles, header_timeout: Duration) -> ClientPortFixture {
    let tls = Some(files.load_port_tls().unwrap());
    let capacity = ConnectionCapacity::new(1, Default::default());
    ClientPortFixture::start(ClientPortLimits { tls, header_timeout, capacity, ..ClientPortLimits::default() }).await
}

async fn begin_stalled_handshake(node: &ClientPortFixture) -> TcpStream {
    let mut stalled = TcpStream::connect(&node.address).await.unwrap();
    let start_of_client_hello = [0x16, 3, 1, 2, 0, 1];
    stalled.write_all(&start_of_client_hello).await.unwrap();
    stalled
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_http_gets_an_error() {
    let files = CertFiles::new();
    let node = start_one_slot_node(&files, TEST_WAIT_TIMEOUT).await;
    let (status, why) = node.get("/livez").await;
    assert!(status == 400 && why.contains("https://"), "{status} {why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_handshake_holds_a_slot() {
    let files = CertFiles::new();
    let node = start_one_slot_node(&files, TEST_WAIT_TIMEOUT).await;
    let full = async {
        loop {
            // Retry, because an earlier connection may hold the only slot when the stalled one arrives.
            let _stalled = begin_stalled_handshake(&node).await;
            if https_get(&node, &files, "", "/readyz").await.ends_with("full") {
                return;
            }
        }
    };
    timeout(TEST_WAIT_TIMEOUT, full).await.expect("a handshake counts as a connection");
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_handshake_times_out() {
    let files = CertFiles::new();
    let node = start_one_slot_node(&files, Duration::from_millis(50)).await;
    let mut stalled = begin_stalled_handshake(&node).await;
    assert_eq!(timeout(TEST_WAIT_TIMEOUT, stalled.read(&mut [0; 8])).await.expect("closed").unwrap_or(0), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_reload_keeps_connections_open() {
    let files = CertFiles::new();
    let tls = files.load_port_tls().unwrap();
    let node = start_tls_node(tls.clone()).await;
    let watching = tokio::spawn(async move { tls.watch().await });
    let mut old_connection = open_tls_websocket(&node, &files).await;
    files.renew();
    let reloaded = async {
        while files.connect_tls_client(TcpStream::connect(&node.address).await.unwrap()).await.is_err() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, reloaded).await.expect("the new certificate is in use");
    assert_websocket_echoes(&mut old_connection, "still here").await;
    watching.abort();
}

/// Runs a `moim` command without blocking the node, and returns its exit code and stderr.
async fn run_moim_command(arguments: [&str; 5]) -> (Option<i32>, String) {
    let command = binary::moim_command(&arguments);
    tokio::task::spawn_blocking(|| binary::run_for_exit_code_and_stderr(command)).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_reach_an_admin_port_over_tls() {
    let files = CertFiles::new();
    let data = tempfile::tempdir().unwrap();
    let [client, admin, peer] = ports::reserve_addresses(3).try_into().unwrap();
    let mut config = in_process_node::single_node_config("node1", data.path().join("data"), [client, admin, peer]);
    config.admin_tls = TlsFiles { cert: Some(files.path("cert.pem")), key: Some(files.path("key.pem")) };
    let _running = in_process_node::InProcessNode::start(config);
    let address = format!("https://localhost:{}", admin.port());
    let ca = files.path("cert.pem");

    let succeeded = async {
        while run_moim_command(["status", "--admin", &address, "--admin-ca", ca.to_str().unwrap()]).await.0 != Some(0) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, succeeded).await.expect("a response");

    let without_https = admin.to_string();
    let (code, why) = run_moim_command(["status", "--admin", &without_https, "--admin-ca", ca.to_str().unwrap()]).await;
    assert!(code == Some(1) && why.contains("needs https://"), "{why}");

    let mut by_variable = binary::moim_command(&["status"]);
    by_variable.env("MOIM_NODES", &address).env("MOIM_ADMIN_CA", &ca);
    let (code, why) = tokio::task::spawn_blocking(|| binary::run_for_exit_code_and_stderr(by_variable)).await.unwrap();
    assert_eq!(code, Some(0), "{why}");

    let (code, why) =
        run_moim_command(["status", "--admin", &address, "--admin-ca", files.path("key.pem").to_str().unwrap()]).await;
    assert!(code == Some(2) && why.contains("contains no PEM certificate"), "{why}");

    let unrelated = CertFiles::new();
    let (code, why) =
        run_moim_command(["status", "--admin", &address, "--ca-file", unrelated.path("cert.pem").to_str().unwrap()])
            .await;
    assert!(code == Some(1) && why.contains("--admin-ca"), "{why}");
}

/// People put certificates into a file in any order, but TLS needs the server's first, followed by its issuer's.
#[test]
fn certificate_chain_is_sorted_leaf_first() {
    let files = CertFiles::new();
    let new_authority = |issuer: Option<&Issuer<'static, KeyPair>>, name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = match issuer {
            Some(issuer) => params.signed_by(&key, issuer).unwrap(),
            None => params.self_signed(&key).unwrap(),
        };
        (certificate.pem(), Issuer::new(params, key))
    };
    let (root, root_issuer) = new_authority(None, "root");
    let (middle, middle_issuer) = new_authority(Some(&root_issuer), "middle");
    let key = KeyPair::generate().unwrap();
    let leaf = CertificateParams::new(["localhost".to_owned()]).unwrap().signed_by(&key, &middle_issuer).unwrap().pem();
    files.write("key.pem", &key.serialize_pem());
    let load_chain = |texts: &[&String]| {
        files.write("cert.pem", &texts.iter().map(|text| text.as_str()).collect::<String>());
        files.load_port_tls().map(|tls| tls.certificates().iter().map(|der| der.to_vec()).collect::<Vec<_>>())
    };

    let sorted = load_chain(&[&leaf, &middle, &root]).unwrap();
    assert_eq!(sorted[0], CertificateDer::from_pem_slice(leaf.as_bytes()).unwrap().to_vec());
    for shuffled in [[&root, &middle, &leaf], [&middle, &leaf, &root], [&leaf, &root, &middle]] {
        assert_eq!(load_chain(&shuffled).unwrap(), sorted);
    }
    let why = load_chain(&[&middle, &root]).unwrap_err();
    assert!(why.contains("is not the key of the certificate"), "{why}");
}

fn run_openssl(directory: &Path, arguments: &str) {
    let output =
        Command::new("openssl").args(arguments.split(' ')).current_dir(directory).output().expect("openssl runs");
    assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "needs openssl"]
fn common_key_and_certificate_formats_are_read() {
    let files = CertFiles::new();
    let directory = files.0.path();
    let generate_key_and_certificate = |kind: &str| {
        run_openssl(
            directory,
            &format!("req -x509 -newkey {kind} -nodes -keyout pkcs8.pem -out cert.pem -subj /CN=localhost -days 9"),
        );
    };

    generate_key_and_certificate("rsa:2048");
    run_openssl(directory, "rsa -in pkcs8.pem -traditional -out pkcs1.pem");
    for key in ["pkcs8.pem", "pkcs1.pem"] {
        PortTls::open(&directory.join("cert.pem"), &directory.join(key)).expect(key);
    }

    generate_key_and_certificate("ec -pkeyopt ec_paramgen_curve:P-256");
    run_openssl(directory, "ec -in pkcs8.pem -out sec1.pem");
    run_openssl(directory, "ecparam -name prime256v1 -out parameters.pem");
    let read = |name: &str| std::fs::read_to_string(directory.join(name)).unwrap();
    files.write("both.pem", &(read("parameters.pem") + &read("sec1.pem")));
    for key in ["pkcs8.pem", "sec1.pem", "both.pem"] {
        PortTls::open(&directory.join("cert.pem"), &directory.join(key)).expect(key);
    }

    // HAProxy uses one file for key and certificates.
    files.write("all.pem", &(read("cert.pem") + &read("pkcs8.pem")));
    PortTls::open(&directory.join("all.pem"), &directory.join("all.pem")).expect("all.pem");

    run_openssl(directory, "pkcs8 -topk8 -in pkcs8.pem -out locked.pem -passout pass:secret");
    for (cert, key, why) in [
        ("cert.pem", "key.pem", "is not the key of the certificate"),
        ("cert.pem", "locked.pem", "is encrypted; \"openssl pkey"),
        ("cert.pem", "cert.pem", "contains no PEM private key"),
        ("pkcs8.pem", "pkcs8.pem", "contains no PEM certificate"),
        ("cert.pem", "missing.pem", "missing.pem: No such file"),
    ] {
        let error = PortTls::open(&directory.join(cert), &directory.join(key)).expect_err(key);
        assert!(error.contains(why), "{error}");
    }
}
