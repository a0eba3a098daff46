//! Tests the encryption of connections between nodes, including man-in-the-middle attacks, all on loopback. Nodes have
//! a connection for each *lane*, or kind of traffic. Test nodes echo an `Ask("<ms> …")` after that many milliseconds.
//!
//! Released versions without TLS, the *old* nodes, are imitated by the `pre_tls_` functions. Each node announces the
//! compatibility *levels* that it supports, and TLS came with level 3.

mod certificates;

use std::{
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use hmac::{Hmac, KeyInit, Mac};
use moim_raft::{
    Error, NodeId, Result,
    level::{KNOWN, Level, Levels},
    net::{CallResponse, ClusterView, Lane, PeerStream, Secret, dial, protocol::frame},
};
use rustls::{
    ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime},
};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::node_fixture::NetworkTestNode;
use crate::ports;
use crate::temp_directory;

const CLUSTER_SECRET: &str = "secret";
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const PRE_TLS_LEVELS: Levels = Levels { min: 1, max: 2 };
const ALL_LANES: [Lane; 6] = [Lane::Raft, Lane::Beat, Lane::Call, Lane::Bulk, Lane::Bus, Lane::Tunnel];

async fn start_node_with_secret(dir: &Path, secret: &str) -> NetworkTestNode {
    NetworkTestNode::start_in_cluster(dir, "one", secret).await
}

struct FixedLevelsClusterView {
    cluster_level: Level,
    announced_by_every_node: Levels,
}

const PRE_TLS_CLUSTER: FixedLevelsClusterView =
    FixedLevelsClusterView { cluster_level: 2, announced_by_every_node: PRE_TLS_LEVELS };
const TLS_CLUSTER: FixedLevelsClusterView = FixedLevelsClusterView { cluster_level: 3, announced_by_every_node: KNOWN };

impl ClusterView for FixedLevelsClusterView {
    fn level(&self) -> Option<Level> {
        Some(self.cluster_level)
    }

    fn addr_of(&self, _node: NodeId) -> Option<String> {
        None
    }

    fn levels_of(&self, _node: NodeId) -> Option<Levels> {
        Some(self.announced_by_every_node)
    }

    fn is_removed(&self, _node: NodeId) -> bool {
        false
    }

    fn members(&self) -> usize {
        3
    }

    fn has_quorum(&self) -> bool {
        true
    }
}

fn refusal_reason<T>(result: Result<T>) -> String {
    match result {
        Err(Error::Refused(why)) => why,
        Err(other) => panic!("not refused but {other}"),
        Ok(_) => panic!("not refused"),
    }
}

/// Starts a proxy in front of a node, and returns its address. `handler` receives the dialer's stream and the node's.
async fn start_intercepting_proxy<F>(
    node: &NetworkTestNode,
    handler: impl Fn(TcpStream, TcpStream) -> F + Send + 'static,
) -> (String, JoinHandle<()>)
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node_addr = node.addr.clone();
    let addr = listener.local_addr().unwrap().to_string();
    let task = tokio::spawn(async move {
        loop {
            let (dialer, _) = listener.accept().await.unwrap();
            let node = TcpStream::connect(&node_addr).await.unwrap();
            tokio::spawn(handler(dialer, node));
        }
    });
    (addr, task)
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Direction {
    FromDialer,
    FromNode,
}

/// Forwards bytes both ways until either side closes. `intercept` sees each chunk first, and may alter it.
async fn forward_chunks(mut dialer: TcpStream, mut node: TcpStream, intercept: impl Fn(Direction, &mut [u8])) {
    let mut from_dialer = vec![0; 4096];
    let mut from_node = vec![0; 4096];
    loop {
        let (read, buffer, destination, direction) = tokio::select! {
            read = dialer.read(&mut from_dialer) => (read, &mut from_dialer, &mut node, Direction::FromDialer),
            read = node.read(&mut from_node) => (read, &mut from_node, &mut dialer, Direction::FromNode),
        };
        let Ok(len @ 1..) = read else { return };
        intercept(direction, &mut buffer[..len]);
        if destination.write_all(&buffer[..len]).await.is_err() {
            return;
        }
    }
}

#[tokio::test]
async fn nodes_with_a_secret_encrypt_every_lane_and_nodes_without_one_do_not() {
    let temp = temp_directory::temp_dir();
    for (secret, encrypted) in [(CLUSTER_SECRET, true), ("", false)] {
        let a = start_node_with_secret(&temp.path().join(format!("a{encrypted}")), secret).await;
        let b = start_node_with_secret(&temp.path().join(format!("b{encrypted}")), secret).await;
        for lane in ALL_LANES {
            let (stream, remote) = dial(&a.local, &b.addr, lane, Some(b.id)).await.unwrap();
            assert_eq!((matches!(stream, PeerStream::Tls(_)), remote.node), (encrypted, b.id), "{lane:?}");
        }
    }
}

#[tokio::test]
async fn an_eavesdropper_sees_no_plaintext() {
    let temp = temp_directory::temp_dir();
    let a = start_node_with_secret(&temp.path().join("alice"), CLUSTER_SECRET).await;
    let b = start_node_with_secret(&temp.path().join("bob"), CLUSTER_SECRET).await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let recorded = seen.clone();
    let (addr, _task) = start_intercepting_proxy(&b, move |dialer, node| {
        let recorded = recorded.clone();
        forward_chunks(dialer, node, move |_, chunk| recorded.lock().unwrap().extend_from_slice(chunk))
    })
    .await;

    let words = "0 a sentence that nobody else may read";
    let request = moim_raft::net::CallRequest::Ask(words.as_bytes().to_vec().into());
    let response = a.peers.call(b.id, &addr, &request, WAIT_TIMEOUT).await.unwrap();
    assert_eq!(response, CallResponse::Ask(words.as_bytes().to_vec().into()));
    let seen = seen.lock().unwrap();
    assert!(seen.len() > 500, "the traffic has passed through the proxy");
    let protocol_magic = "moimpeer";
    for plaintext in [words, "alice", "bob", protocol_magic, CLUSTER_SECRET] {
        assert!(!seen.windows(plaintext.len()).any(|window| window == plaintext.as_bytes()), "{plaintext}");
    }
}

#[tokio::test]
async fn a_bit_flipped_in_either_direction_ends_the_connection_and_the_next_one_works() {
    let temp = temp_directory::temp_dir();
    let a = start_node_with_secret(&temp.path().join("a"), CLUSTER_SECRET).await;
    let b = start_node_with_secret(&temp.path().join("b"), CLUSTER_SECRET).await;
    let pending_flip = Arc::new(Mutex::new(None::<Direction>));
    let shared_flip = pending_flip.clone();
    let (addr, _task) = start_intercepting_proxy(&b, move |dialer, node| {
        let pending_flip = shared_flip.clone();
        forward_chunks(dialer, node, move |direction, chunk| {
            let mut pending_flip = pending_flip.lock().unwrap();
            if *pending_flip == Some(direction) {
                *pending_flip = None;
                *chunk.last_mut().unwrap() ^= 1;
            }
        })
    })
    .await;
    let call = async |text: &str| {
        let request = moim_raft::net::CallRequest::Ask(text.as_bytes().to_vec().into());
        a.peers.call(b.id, &addr, &request, WAIT_TIMEOUT).await
    };

    for direction in [Direction::FromDialer, Direction::FromNode] {
        call("0 before").await.unwrap();
        *pending_flip.lock().unwrap() = Some(direction);
        let altered = call("0 altered").await;
        assert!(matches!(altered, Err(Error::Unavailable(_))), "{altered:?}");
        assert_eq!(*pending_flip.lock().unwrap(), None, "the proxy has flipped a bit");
    }
    call("0 after").await.unwrap();
}

/// A rotation appends the new secret, moves it to the front, and then drops the old one.
#[tokio::test]
async fn nodes_one_step_apart_in_a_secret_rotation_reach_each_other() {
    let temp = temp_directory::temp_dir();
    let [old, new] = ["old", "new"].map(|name| temp.path().join(name));
    std::fs::write(&old, "the old secret\n").unwrap();
    std::fs::write(&new, "the new secret\n").unwrap();
    let steps = [vec![old.clone()], vec![old.clone(), new.clone()], vec![new.clone(), old], vec![new]];
    let mut nodes = Vec::new();
    for (step, files) in steps.into_iter().enumerate() {
        let dir = temp.path().join(format!("n{step}"));
        let addr = ports::reserve_address().to_string();
        let secret = Secret::open(files).unwrap();
        nodes.push(NetworkTestNode::start_in_cluster_with_secret(&dir, &addr, "one", secret).await);
    }
    for (i, from) in nodes.iter().enumerate() {
        for (j, to) in nodes.iter().enumerate().filter(|(j, _)| *j != i) {
            let dialed = dial(&from.local, &to.addr, Lane::Raft, Some(to.id)).await;
            let steps_apart = i.abs_diff(j);
            if steps_apart == 1 {
                dialed.unwrap_or_else(|e| panic!("{i} to {j}: {e}"));
            } else {
                assert!(refusal_reason(dialed).contains("secrets differ"), "{i} to {j}");
            }
        }
    }
}

#[derive(Debug)]
struct AcceptAnyCertVerifier;

impl ServerCertVerifier for AcceptAnyCertVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crypto_provider().signature_verification_algorithms.supported_schemes()
    }
}

#[expect(deprecated, reason = "the same provider as the product's")]
fn crypto_provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// An attacker's TLS server and client, with a self-signed certificate.
fn impostor_tls_endpoints() -> (TlsAcceptor, TlsConnector) {
    let self_signed = rcgen::generate_simple_self_signed(["moim".to_owned()]).unwrap();
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(self_signed.signing_key.serialize_der()));
    let server = ServerConfig::builder_with_provider(crypto_provider()).with_safe_default_protocol_versions().unwrap();
    let server = server.with_no_client_auth().with_single_cert(vec![self_signed.cert.into()], key).unwrap();
    let client = ClientConfig::builder_with_provider(crypto_provider()).with_safe_default_protocol_versions().unwrap();
    let client =
        client.dangerous().with_custom_certificate_verifier(Arc::new(AcceptAnyCertVerifier)).with_no_client_auth();
    (TlsAcceptor::from(Arc::new(server)), TlsConnector::from(Arc::new(client)))
}

/// An attacker terminates TLS on both sides and forwards every byte. A node's proof of the secret is bound to its TLS
/// session, so the two proofs no longer match.
#[tokio::test]
async fn a_man_in_the_middle_that_terminates_tls_is_refused() {
    let temp = temp_directory::temp_dir();
    let a = start_node_with_secret(&temp.path().join("a"), CLUSTER_SECRET).await;
    let b = start_node_with_secret(&temp.path().join("b"), CLUSTER_SECRET).await;
    let tls_handshakes = Arc::new(AtomicUsize::new(0));
    let counted = tls_handshakes.clone();
    let (acceptor, connector) = impostor_tls_endpoints();
    let (addr, _task) = start_intercepting_proxy(&b, move |dialer, node| {
        let counted = counted.clone();
        let acceptor = acceptor.clone();
        let connector = connector.clone();
        async move {
            let mut dialer = acceptor.accept(dialer).await.unwrap();
            let mut node = connector.connect("moim".try_into().unwrap(), node).await.unwrap();
            counted.fetch_add(1, SeqCst);
            _ = copy_bidirectional(&mut dialer, &mut node).await;
        }
    })
    .await;
    for lane in ALL_LANES {
        assert!(refusal_reason(dial(&a.local, &addr, lane, Some(b.id)).await).contains("secrets differ"), "{lane:?}");
    }
    assert_eq!(tls_handshakes.load(SeqCst), ALL_LANES.len(), "the TLS handshakes themselves succeed");

    // A proxy that only forwards the bytes does no harm.
    let (addr, _task) = start_intercepting_proxy(&b, |mut dialer, mut node| async move {
        _ = copy_bidirectional(&mut dialer, &mut node).await;
    })
    .await;
    dial(&a.local, &addr, Lane::Raft, Some(b.id)).await.unwrap();
}

/// An attacker forwards only plain connections, as if the other node were an old one.
#[tokio::test]
async fn a_downgrade_to_plaintext_is_refused() {
    let temp = temp_directory::temp_dir();
    let a = start_node_with_secret(&temp.path().join("a"), CLUSTER_SECRET).await;
    let b = start_node_with_secret(&temp.path().join("b"), CLUSTER_SECRET).await;
    let plain = Arc::new(AtomicUsize::new(0));
    let counted = plain.clone();
    let (addr, _task) = start_intercepting_proxy(&b, move |mut dialer, mut node| {
        let counted = counted.clone();
        async move {
            let mut first_byte = [0];
            let is_plain = dialer.peek(&mut first_byte).await.is_ok() && first_byte[0] == PRE_TLS_PREAMBLE[0];
            if is_plain {
                counted.fetch_add(1, SeqCst);
                _ = copy_bidirectional(&mut dialer, &mut node).await;
            }
        }
    })
    .await;
    let why = refusal_reason(dial(&a.local, &addr, Lane::Raft, Some(b.id)).await);
    assert!(why.contains("something between them blocks"), "{why}");
    assert_eq!(plain.load(SeqCst), 1, "the dialer has tried plaintext, and noticed that the node supports TLS");

    // The listener also refuses a dialer that announces the current levels, which include TLS, over plaintext.
    let mut stream = TcpStream::connect(&b.addr).await.unwrap();
    let hello = pre_tls_hello(Lane::Raft, KNOWN);
    let why = pre_tls_dial_handshake(&mut stream, CLUSTER_SECRET, &hello).await.unwrap_err();
    assert!(why.contains("accepts encrypted connections only"), "{why}");
}

/// The hello message, exactly as the released version without TLS encodes it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct PreTlsHello {
    lane: Lane,
    cluster: Option<String>,
    settled: bool,
    node: NodeId,
    name: String,
    wanted: Option<NodeId>,
    levels: Levels,
    level: Option<Level>,
    nonce: [u8; 32],
}

#[derive(Debug, Serialize, Deserialize)]
enum PreTlsHandshakeStep {
    Hello(PreTlsHello),
    Proof([u8; 32]),
    Refuse(String),
}

/// The first bytes of a plain connection: the magic, and the lowest and highest protocol version.
const PRE_TLS_PREAMBLE: &[u8; 12] = b"moimpeer\x00\x01\x00\x01";
const PRE_TLS_NODE_ID: NodeId = 7;

fn pre_tls_hello(lane: Lane, levels: Levels) -> PreTlsHello {
    let cluster = Some("one".to_owned());
    let name = "old".to_owned();
    PreTlsHello {
        lane,
        cluster,
        settled: true,
        node: PRE_TLS_NODE_ID,
        name,
        wanted: None,
        levels,
        level: Some(2),
        nonce: [7; 32],
    }
}

fn pre_tls_secret_proof(secret: &str, role: &str, dialer: &PreTlsHello, listener: &PreTlsHello) -> [u8; 32] {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).unwrap();
    mac.update(role.as_bytes());
    mac.update(&frame::encode(dialer).unwrap());
    mac.update(&frame::encode(listener).unwrap());
    mac.finalize().into_bytes().into()
}

async fn write_handshake_step(stream: &mut TcpStream, step: PreTlsHandshakeStep) {
    stream.write_all(&frame::encode(&step).unwrap()).await.unwrap();
}

async fn read_handshake_step(stream: &mut TcpStream) -> PreTlsHandshakeStep {
    frame::read_peer_frame(stream, 4096).await.unwrap().expect("it says something")
}

/// Performs the dialer's side of the old handshake. Returns the listener's hello, or its reason for refusing.
async fn pre_tls_dial_handshake(
    stream: &mut TcpStream,
    secret: &str,
    mine: &PreTlsHello,
) -> Result<PreTlsHello, String> {
    stream.write_all(PRE_TLS_PREAMBLE).await.unwrap();
    write_handshake_step(stream, PreTlsHandshakeStep::Hello(mine.clone())).await;
    let mut preamble = [0; 12];
    stream.read_exact(&mut preamble).await.unwrap();
    assert_eq!(preamble, *PRE_TLS_PREAMBLE);
    let PreTlsHandshakeStep::Hello(theirs) = read_handshake_step(stream).await else { panic!() };
    let proof = pre_tls_secret_proof(secret, "dialer", mine, &theirs);
    write_handshake_step(stream, PreTlsHandshakeStep::Proof(proof)).await;
    match read_handshake_step(stream).await {
        PreTlsHandshakeStep::Proof(got) => assert_eq!(got, pre_tls_secret_proof(secret, "listener", mine, &theirs)),
        PreTlsHandshakeStep::Refuse(why) => return Err(why),
        PreTlsHandshakeStep::Hello(_) => panic!(),
    }
    Ok(theirs)
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum DialAttempt {
    Plain,
    Tls,
}

/// Performs the listener's side of the old handshake, and records how the dialer began.
async fn pre_tls_accept_handshake(stream: &mut TcpStream, attempts: &Mutex<Vec<DialAttempt>>) {
    let mut preamble = [0; 12];
    stream.read_exact(&mut preamble).await.unwrap();
    let attempt = if preamble == *PRE_TLS_PREAMBLE { DialAttempt::Plain } else { DialAttempt::Tls };
    attempts.lock().unwrap().push(attempt);
    if attempt == DialAttempt::Tls {
        return;
    }
    stream.write_all(PRE_TLS_PREAMBLE).await.unwrap();
    let PreTlsHandshakeStep::Hello(theirs) = read_handshake_step(stream).await else { panic!() };
    let mine = pre_tls_hello(theirs.lane, PRE_TLS_LEVELS);
    write_handshake_step(stream, PreTlsHandshakeStep::Hello(mine.clone())).await;
    let PreTlsHandshakeStep::Proof(got) = read_handshake_step(stream).await else { panic!() };
    assert_eq!(got, pre_tls_secret_proof(CLUSTER_SECRET, "dialer", &theirs, &mine));
    let proof = pre_tls_secret_proof(CLUSTER_SECRET, "listener", &theirs, &mine);
    write_handshake_step(stream, PreTlsHandshakeStep::Proof(proof)).await;
}

#[tokio::test]
async fn an_old_node_is_admitted_until_the_whole_cluster_supports_tls() {
    let temp = temp_directory::temp_dir();
    let in_old_cluster = start_node_with_secret(&temp.path().join("before"), CLUSTER_SECRET).await;
    let in_new_cluster = start_node_with_secret(&temp.path().join("after"), CLUSTER_SECRET).await;
    in_old_cluster.local.set_cluster_view(PRE_TLS_CLUSTER);
    in_new_cluster.local.set_cluster_view(TLS_CLUSTER);
    let dial_as_old_node = async |node: &NetworkTestNode, secret: &str, lane: Lane| {
        let mut stream = TcpStream::connect(&node.addr).await.unwrap();
        pre_tls_dial_handshake(&mut stream, secret, &pre_tls_hello(lane, PRE_TLS_LEVELS))
            .await
            .map(|theirs| theirs.node)
    };
    for lane in ALL_LANES {
        assert_eq!(dial_as_old_node(&in_old_cluster, CLUSTER_SECRET, lane).await, Ok(in_old_cluster.id));
        let why = dial_as_old_node(&in_new_cluster, CLUSTER_SECRET, lane).await.unwrap_err();
        assert!(why.contains("needs a newer version"), "{why}");
        for node in [&in_old_cluster, &in_new_cluster] {
            assert!(dial_as_old_node(node, "wrong", lane).await.unwrap_err().contains("secrets differ"));
        }
    }
}

#[tokio::test]
async fn an_old_node_is_dialed_with_or_without_tls_according_to_the_dialers_cluster_view() {
    let temp = temp_directory::temp_dir();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let attempts = Arc::new(Mutex::new(Vec::<DialAttempt>::new()));
    let recorded = attempts.clone();
    let _old = tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            pre_tls_accept_handshake(&mut stream, &recorded).await;
        }
    });
    let take_attempts = || std::mem::take(&mut *attempts.lock().unwrap());
    let connects_with_tls = async |node: &NetworkTestNode| {
        let dialed = dial(&node.local, &addr, Lane::Raft, Some(PRE_TLS_NODE_ID)).await;
        dialed.map(|(stream, _)| matches!(stream, PeerStream::Tls(_)))
    };

    let in_old_cluster = start_node_with_secret(&temp.path().join("known"), CLUSTER_SECRET).await;
    in_old_cluster.local.set_cluster_view(PRE_TLS_CLUSTER);
    assert!(!connects_with_tls(&in_old_cluster).await.unwrap());
    assert_eq!(take_attempts(), [DialAttempt::Plain]);

    let without_cluster_view = start_node_with_secret(&temp.path().join("unknown"), CLUSTER_SECRET).await;
    assert!(!connects_with_tls(&without_cluster_view).await.unwrap());
    assert_eq!(take_attempts(), [DialAttempt::Tls, DialAttempt::Plain]);

    let in_new_cluster = start_node_with_secret(&temp.path().join("late"), CLUSTER_SECRET).await;
    in_new_cluster.local.set_cluster_view(TLS_CLUSTER);
    let dialed = connects_with_tls(&in_new_cluster).await;
    assert!(dialed.is_err_and(|e| e.why().contains("an old version may be running there")));
    assert_eq!(take_attempts(), [DialAttempt::Tls]);
}

/// In `a`'s view of the cluster, `b` still runs an old version.
#[tokio::test]
async fn a_node_that_was_upgraded_is_reached_with_tls_before_it_has_announced_anything() {
    let temp = temp_directory::temp_dir();
    let a = start_node_with_secret(&temp.path().join("a"), CLUSTER_SECRET).await;
    let b = start_node_with_secret(&temp.path().join("b"), CLUSTER_SECRET).await;
    a.local.set_cluster_view(PRE_TLS_CLUSTER);
    let (stream, _) = dial(&a.local, &b.addr, Lane::Raft, Some(b.id)).await.unwrap();
    assert!(matches!(stream, PeerStream::Tls(_)));
}
