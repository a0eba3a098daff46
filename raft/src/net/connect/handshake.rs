//! The handshake: both sides identify themselves, check that they wanted each other, and prove that they know the
//! cluster's secret. This file has the shared proofs and checks, the dialer's steps, and the probes with which a CLI
//! command finds out who listens at an address.
//!
//! ```text
//! dialer                                   listener
//!   magic, versions, Hello          ──▶
//!                                   ◀──    magic, versions, Hello   (or Refuse)
//!   Proof                           ──▶
//!                                   ◀──    Proof                    (or Refuse, Removed, Heir: "cluster replaced")
//! ```
//!
//! Nodes with a secret perform the handshake inside TLS, which the listener recognises by the first byte. A proof is an
//! HMAC-SHA256, keyed with the cluster's secret, over the side's role, both hellos, and the TLS channel binding. It
//! thus covers both nonces, both ids, the lane and the cluster, and cannot be misused:
//! * A replayed proof fails, because the nonces are fresh.
//! * A reflected proof fails, because the roles differ.
//! * A proof forwarded by a man in the middle fails, because the attacker's two connections have different bindings.
//!
//! Inside TLS, the dialer sends its proof right after its hello, which wins back the round trip that TLS costs. That
//! proof cannot cover the listener's hello, but the binding still makes it fresh.
//!
//! Nodes without a secret, which are allowed on loopback only ([`crate::net::Secret::check`]), use an empty key and a
//! plain connection. A man in the middle would not be noticed, but there is none on loopback.
//!
//! Versions without TLS (below level 3) exchange the same proofs over a plain connection, without a binding, so that a
//! cluster can be upgraded node by node. Since the proved hellos state both sides' levels, a man in the middle cannot
//! downgrade two nodes that support TLS: both refuse the plain connection.

use std::{io::ErrorKind, time::Duration};

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use tokio::{io::AsyncWriteExt, time::timeout};

use super::recovered_cluster_notice::{self, REFUSAL_HAS_MAJORITY_SUFFIX};
use crate::{
    disk::identity::{ClusterId, ProcessToken},
    error::{Error, Result},
    level,
    net::{
        local::LocalNode,
        protocol::{
            frame,
            hello::{HandshakeStep, Hello, Lane},
            membership::NODE_REMOVED_MESSAGE,
            preamble::PeerPreamble,
        },
        transport::{secret, stream::PeerStream, tls},
    },
    raft::NodeId,
    resolver,
};

pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Largest frame that is accepted from an unauthenticated peer.
const HELLO_BYTES_MAX: usize = 4096;
/// The node id in the hello of a CLI command, which proves nothing and is disconnected after the hellos.
pub(super) const CLI_NODE_ID: NodeId = 0;

/// The node at the other end. Its claims are trusted because it knows the secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteNode {
    pub node: NodeId,
    pub name: String,
    pub cluster: Option<ClusterId>,
    pub lane: Lane,
    /// Identifies the node's process; `None` for versions that do not send it.
    pub process: Option<ProcessToken>,
}

/// Both hellos, as the dialer holds them before either side has proved anything.
pub(super) struct HelloExchange {
    mine: Hello,
    theirs: Hello,
}

impl HelloExchange {
    /// The dialer's first step: exchanges preambles and hellos. Inside TLS, it also sends the dialer's proof.
    pub async fn start(local: &LocalNode, stream: &mut PeerStream, lane: Lane, wanted: Option<NodeId>) -> Result<Self> {
        let mine = make_hello(local, lane, wanted)?;
        PeerPreamble::send(stream).await?;
        send_handshake_step(stream, &HandshakeStep::Hello(mine.clone())).await?;
        if stream.is_encrypted() {
            let listener_hello = None;
            let proof = HandshakeProofInputs::new(local, stream, &mine)?.prove(ProofRole::Dialer, listener_hello)?;
            send_handshake_step(stream, &HandshakeStep::Proof(proof)).await?;
        }
        PeerPreamble::read(stream).await?.check_version_overlap()?;
        let theirs = receive_hello(stream).await?;
        Ok(Self { mine, theirs })
    }

    pub fn should_redial_with_tls(&self, local: &LocalNode, stream: &PeerStream) -> bool {
        refuse_plain_if_tls_expected(local, stream, &self.mine, &self.theirs).is_err()
    }

    /// The dialer's second step: sends its proof unless `start` already has, and checks the listener's response.
    pub async fn authenticate(self, local: &LocalNode, stream: &mut PeerStream) -> Result<RemoteNode> {
        let Self { mine, theirs } = self;
        let proofs = HandshakeProofInputs::new(local, stream, &mine)?;
        refuse_plain_if_tls_expected(local, stream, &mine, &theirs)?;
        if !stream.is_encrypted() {
            let proof = proofs.prove(ProofRole::Dialer, Some(&theirs))?;
            send_handshake_step(stream, &HandshakeStep::Proof(proof)).await?;
        }
        let proof = match receive_handshake_step(stream).await? {
            HandshakeStep::Proof(proof) => proof,
            HandshakeStep::Removed(proof) if is_same_settled_cluster(&mine, &theirs) => {
                proofs.verify(ProofRole::Removed, Some(&theirs), &proof)?;
                local.mark_expelled();
                return Err(Error::refused(NODE_REMOVED_MESSAGE));
            }
            HandshakeStep::Heir { proof, is_alone } => {
                proofs.verify(ProofRole::Successor { is_alone }, Some(&theirs), &proof)?;
                return Err(recovered_cluster_notice::handle_successor_notice(local, &theirs, is_alone));
            }
            _ => return Err(unexpected_handshake_error()),
        };
        proofs.verify(ProofRole::Listener, Some(&theirs), &proof)?;
        check_wanted_node_reached(mine.wanted, theirs.node)?;
        check_hellos_compatible(&mine, &theirs)?;
        let lane = mine.lane;
        Ok(remote_from_hello(theirs, lane))
    }
}

#[derive(Debug)]
pub(crate) enum ListenerAtAddress {
    Node(RemoteNode),
    /// Something accepts connections but sends nothing, such as a node whose disk hangs. It may resume later.
    Silent,
    /// No moim node is there.
    Nobody,
    /// No response at all: the machine is off or cut off, or the network is slow.
    Unreachable,
    /// The name cannot be resolved, so nothing is known of its machine.
    Unresolved,
}

/// Finds out who listens at an address by exchanging hellos. Nothing is proved, so no secret is needed.
pub(crate) async fn identify_listener_at_address(addr: &str) -> ListenerAtAddress {
    match greet_listener(addr).await {
        Ok((node, _)) => ListenerAtAddress::Node(node),
        Err(other) => other,
    }
}

/// True if node `id` listens at `addr` and reports that its cluster has a majority. After the hellos, a node refuses
/// every CLI command. Since level 20, the text of that refusal includes the report.
pub(crate) async fn reports_majority(addr: &str, id: NodeId) -> bool {
    let Ok((remote, mut stream)) = greet_listener(addr).await else { return false };
    // Close the sending side, or an older version would wait for a proof.
    _ = stream.shutdown().await;
    let refusal = timeout(HANDSHAKE_TIMEOUT, receive_handshake_step(&mut stream)).await;
    remote.node == id && matches!(refusal, Ok(Err(Error::Refused(why))) if why.ends_with(REFUSAL_HAS_MAJORITY_SUFFIX))
}

/// Exchanges hellos as a CLI command. The error says what is at the address instead of a node.
async fn greet_listener(addr: &str) -> std::result::Result<(RemoteNode, PeerStream), ListenerAtAddress> {
    resolver::wait_for_first_lookup(addr).await;
    let stream = match timeout(HANDSHAKE_TIMEOUT, resolver::connect(addr)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return Err(ListenerAtAddress::Nobody),
        Ok(Err(_)) | Err(_) if resolver::is_unresolved(addr) => return Err(ListenerAtAddress::Unresolved),
        Ok(Err(_)) | Err(_) => return Err(ListenerAtAddress::Unreachable),
    };
    let mut stream = PeerStream::Plain(stream);
    let exchanged = timeout(HANDSHAKE_TIMEOUT, exchange_hellos_as_cli(&mut stream)).await;
    match exchanged {
        Ok(Ok(remote)) => Ok((remote, stream)),
        Ok(Err(_)) => Err(ListenerAtAddress::Nobody),
        Err(_) => Err(ListenerAtAddress::Silent),
    }
}

async fn exchange_hellos_as_cli(stream: &mut PeerStream) -> Result<RemoteNode> {
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce).map_err(Error::fatal)?;
    let lane = Lane::Call;
    let mine = Hello {
        lane,
        cluster: None,
        settled: false,
        node: CLI_NODE_ID,
        name: "a command".to_owned(),
        wanted: None,
        levels: level::KNOWN,
        level: None,
        nonce,
    };
    PeerPreamble::send(stream).await?;
    send_handshake_step(stream, &HandshakeStep::Hello(mine)).await?;
    PeerPreamble::read(stream).await?.check_version_overlap()?;
    Ok(remote_from_hello(receive_hello(stream).await?, lane))
}

/// Refuses a plain connection between two nodes that support TLS, and any plain connection once the whole cluster does.
/// The result is reliable only after the hellos are proved, since a man in the middle could have changed them.
pub(super) fn refuse_plain_if_tls_expected(
    local: &LocalNode,
    stream: &PeerStream,
    mine: &Hello,
    theirs: &Hello,
) -> Result<()> {
    let both_support_tls = tls::levels_support_tls(mine.levels) && tls::levels_support_tls(theirs.levels);
    let expects_tls = local.uses_tls() && (both_support_tls || local.requires_tls());
    if stream.is_encrypted() || !expects_tls {
        return Ok(());
    }
    Err(Error::refused(format!(
        "{} accepts encrypted connections only: {} needs a newer version of moim, or something between them blocks TLS",
        mine.name, theirs.name
    )))
}

pub(super) fn check_wanted_node_reached(wanted: Option<NodeId>, reached: NodeId) -> Result<()> {
    if let Some(wanted) = wanted
        && wanted != reached
    {
        return Err(Error::refused(format!("expected node {wanted:016x}, but reached node {reached:016x}")));
    }
    Ok(())
}

/// Checks that the levels and clusters of the two sides allow them to talk on this lane. Both ends run this.
pub(super) fn check_hellos_compatible(mine: &Hello, theirs: &Hello) -> Result<()> {
    let may_share_cluster = mine.cluster == theirs.cluster || theirs.cluster.is_none() || mine.cluster.is_none();
    if may_share_cluster {
        check_supports_reported_level(theirs, mine.level)?;
        check_supports_reported_level(mine, theirs.level)?;
    }
    if mine.lane == Lane::Call {
        // A node is *settled* once its choice of cluster is final. Until then, it uses this lane to find a cluster.
        if mine.settled && theirs.settled && mine.cluster != theirs.cluster {
            return Err(different_clusters_error(mine, theirs));
        }
        return Ok(());
    }
    if mine.node == theirs.node {
        return Err(Error::refused(format!("node {:016x} is at both ends", mine.node)));
    }
    if mine.cluster.is_none() || mine.cluster != theirs.cluster {
        return Err(different_clusters_error(mine, theirs));
    }
    Ok(())
}

fn different_clusters_error(mine: &Hello, theirs: &Hello) -> Error {
    let cluster_of = |hello: &Hello| hello.cluster.clone().unwrap_or_else(|| "none".to_owned());
    Error::refused(format!(
        "different clusters: {} is in {}, {} is in {}",
        mine.name,
        cluster_of(mine),
        theirs.name,
        cluster_of(theirs)
    ))
}

/// Checks that `node` supports the cluster level that the other side reports. That side may lag and report an outdated
/// level, so a level below the range of `node` is ignored once `node` has applied a level itself.
fn check_supports_reported_level(node: &Hello, reported: Option<level::Level>) -> Result<()> {
    let Some(reported) = reported else { return Ok(()) };
    let is_too_high = reported > node.levels.max;
    let has_applied_no_level = node.level.is_none();
    if is_too_high || has_applied_no_level { node.levels.check(reported, &node.name) } else { Ok(()) }
}

pub(super) fn is_same_settled_cluster(mine: &Hello, theirs: &Hello) -> bool {
    mine.settled && theirs.settled && mine.cluster == theirs.cluster
}

pub(super) fn make_hello(local: &LocalNode, lane: Lane, wanted: Option<NodeId>) -> Result<Hello> {
    let identity = local.identity();
    let mut nonce = [0; 32];
    // The nonce begins with this process's token, so that a peer can tell two processes with the same node id apart.
    let (process, fresh) = nonce.split_at_mut(size_of::<ProcessToken>());
    process.copy_from_slice(&identity.process());
    getrandom::fill(fresh).map_err(Error::fatal)?;
    Ok(Hello {
        lane,
        cluster: identity.cluster().cloned(),
        settled: identity.is_settled(),
        node: identity.node(),
        name: local.peer.name.clone(),
        wanted,
        levels: local.levels,
        level: local.level(),
        nonce,
    })
}

pub(super) fn remote_from_hello(theirs: Hello, lane: Lane) -> RemoteNode {
    let process = if theirs.levels.supports(level::PROCESS_IDS) { theirs.nonce.first_chunk().copied() } else { None };
    RemoteNode { node: theirs.node, name: theirs.name, cluster: theirs.cluster, lane, process }
}

/// Who sends a proof, and in which message. A proof covers its role, so it cannot be reused for another message.
/// The listener uses `Removed` and `Successor` for its `Removed` and `Heir` responses.
#[derive(Clone, Copy)]
pub(super) enum ProofRole {
    Dialer,
    Listener,
    Removed,
    Successor { is_alone: bool },
}

impl ProofRole {
    fn wire_label(self) -> &'static [u8] {
        match self {
            Self::Dialer => b"dialer",
            Self::Listener => b"listener",
            Self::Removed => b"removed",
            Self::Successor { is_alone: true } => b"heir, alone",
            Self::Successor { is_alone: false } => b"heir",
        }
    }
}

pub(super) struct HandshakeProofInputs<'a> {
    /// All accepted secrets. This node's own proofs use the first.
    secrets: Vec<Vec<u8>>,
    /// The TLS channel binding; empty on a plain connection.
    binding: Vec<u8>,
    dialer_hello: &'a Hello,
}

impl<'a> HandshakeProofInputs<'a> {
    pub fn new(local: &LocalNode, stream: &PeerStream, dialer_hello: &'a Hello) -> Result<Self> {
        Ok(Self { secrets: local.secret.accepted_values(), binding: stream.channel_binding()?, dialer_hello })
    }

    fn mac(&self, secret: &[u8], role: ProofRole, listener_hello: Option<&Hello>) -> Result<Hmac<Sha256>> {
        let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC takes a key of any length");
        mac.update(role.wire_label());
        mac.update(&frame::encode(self.dialer_hello)?);
        if let Some(hello) = listener_hello {
            mac.update(&frame::encode(hello)?);
        }
        mac.update(&self.binding);
        Ok(mac)
    }

    pub fn prove(&self, role: ProofRole, listener_hello: Option<&Hello>) -> Result<[u8; 32]> {
        Ok(self.mac(&self.secrets[0], role, listener_hello)?.finalize().into_bytes().into())
    }

    /// Checks the other side's proof, in constant time.
    pub fn verify(&self, role: ProofRole, listener_hello: Option<&Hello>, proof: &[u8; 32]) -> Result<()> {
        for key in self.secrets.iter().flat_map(|secret| secret::secret_encodings(secret)) {
            if self.mac(&key, role, listener_hello)?.verify_slice(proof).is_ok() {
                return Ok(());
            }
        }
        Err(Error::refused("the cluster secrets differ"))
    }
}

pub(super) async fn send_handshake_step(stream: &mut PeerStream, step: &HandshakeStep) -> Result<()> {
    stream.write_all(&frame::encode(step)?).await.map_err(Error::unavailable)?;
    stream.flush().await.map_err(Error::unavailable)
}

pub(super) async fn receive_handshake_step(stream: &mut PeerStream) -> Result<HandshakeStep> {
    match frame::read_peer_frame(stream, HELLO_BYTES_MAX).await? {
        Some(HandshakeStep::Refuse(why)) => Err(Error::refused(why)),
        Some(step) => Ok(step),
        None => Err(Error::unavailable("closed during the handshake")),
    }
}

pub(super) async fn receive_hello(stream: &mut PeerStream) -> Result<Hello> {
    match receive_handshake_step(stream).await? {
        HandshakeStep::Hello(hello) => Ok(hello),
        _ => Err(unexpected_handshake_error()),
    }
}

pub(super) fn unexpected_handshake_error() -> Error {
    Error::refused("an unexpected step of the handshake")
}
