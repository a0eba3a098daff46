//! This node as its peers see it ([`LocalNode`]), and the state that all of its connections share.
//!
//! | file | holds |
//! | --- | --- |
//! | `liveness` | when each peer last sent a frame, and when one of its connections last closed |
//! | `refusals` | backoff for addresses that refused this node; throttling of log lines about refusals |
//! | `address_claims` | calls from other clusters that expect one of their members at this node's address |
//! | `moved_addresses` | new addresses of peers that the cluster has not recorded yet |
//! | `verified_processes` | the process that was verified for each node id |
//! | `round_trips` | the network delay to each node |
//! | `snapshot_progress` | progress of the snapshot that this node is receiving |
//! | `runtimes` | which runtime each network task runs on |

pub(super) mod address_claims;
pub(super) mod liveness;
mod moved_addresses;
mod refusals;
mod round_trips;
pub(super) mod runtimes;
pub(super) mod snapshot_progress;
mod verified_processes;

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};

use self::{
    address_claims::AddressClaims,
    liveness::{Liveness, LivenessTracker},
    moved_addresses::MovedNodeAddresses,
    refusals::DialRefusals,
    round_trips::RoundTrips,
    runtimes::StoreAndAppRuntimes,
    snapshot_progress::SnapshotReceiveProgress,
    verified_processes::VerifiedPeerProcesses,
};
use super::transport::{
    certificates::Certificates,
    pipe::Pipe,
    secret::Secret,
    stream::PeerStream,
    tls::{self, PeerTlsConfig},
    tunnel::upgrade_in_place::TunnelRegistry,
};
use crate::{
    disk::identity::{ClusterId, Identity},
    error::Result,
    level::{self, Level, Levels},
    raft::{NodeId, Peer},
};

#[doc(hidden)]
pub use crate::aliases::net_local::*;

/// The part of the cluster's applied state that connections need.
pub trait ClusterView: Send + Sync + 'static {
    fn level(&self) -> Option<Level>;
    fn addr_of(&self, node: NodeId) -> Option<String>;
    /// Levels that a node has announced.
    fn levels_of(&self, node: NodeId) -> Option<Levels>;
    /// True if a node was removed and Raft no longer needs its vote.
    fn is_removed(&self, node: NodeId) -> bool;
    /// `Some` if this cluster was started from the data of `cluster`. The value is true if an operator has abandoned
    /// `cluster`.
    fn succeeds(&self, _cluster: &str) -> Option<bool> {
        None
    }
    /// The cluster's size; 0 if this node has not been admitted yet.
    fn members(&self) -> usize;
    /// True if this node had contact with a quorum recently (see [`crate::cluster::limits::LOST_CLUSTER_TIMEOUT`]).
    fn has_quorum(&self) -> bool;
}

/// This node, as it presents itself on each connection.
pub struct LocalNode {
    node: NodeId,
    dir: PathBuf,
    /// Name that the operator gave this node, and its advertised address.
    pub peer: Peer,
    pub secret: Secret,
    /// Certificates in addition to the secret, if an operator gave any.
    pub certificates: Certificates,
    /// The levels that this binary supports.
    pub levels: Levels,
    /// Unset until there is a state.
    view: OnceLock<Box<dyn ClusterView>>,
    identity: Arc<Mutex<Identity>>,
    /// See [`LocalNode::expelled`].
    expelled: watch::Sender<bool>,
    /// See [`LocalNode::superseded`].
    superseded: watch::Sender<Option<String>>,
    pub(crate) liveness: Arc<LivenessTracker>,
    tls_config: OnceLock<PeerTlsConfig>,
    /// Whether the last connection to each node was encrypted. Bounded by the ids that this process ever reached.
    last_encrypted: Mutex<HashMap<NodeId, bool>>,
    pub(crate) snapshot_progress: Arc<SnapshotReceiveProgress>,
    pub(crate) round_trips: RoundTrips,
    pub(super) refusals: DialRefusals,
    pub(crate) address_claims: AddressClaims,
    pub(super) moved_addresses: MovedNodeAddresses,
    pub(super) verified_processes: VerifiedPeerProcesses,
    pub(crate) tunnels: TunnelRegistry,
    /// Passes incoming encrypted tunnels to the layers above, as in-process pipes. If unset, loopback TCP is used.
    pub(crate) tunnel_pipes: OnceLock<mpsc::Sender<Pipe>>,
    pub(crate) runtimes: StoreAndAppRuntimes,
}

impl LocalNode {
    pub fn new(identity: Identity, peer: Peer, secret: Secret) -> Self {
        Self::with_shared_identity(Arc::new(Mutex::new(identity)), peer, secret)
    }

    fn with_shared_identity(identity: Arc<Mutex<Identity>>, peer: Peer, secret: Secret) -> Self {
        let (node, dir) = {
            let identity = identity.lock();
            (identity.node(), identity.dir().to_owned())
        };
        Self {
            node,
            dir,
            peer,
            secret,
            certificates: Certificates::default(),
            levels: level::KNOWN,
            view: OnceLock::new(),
            identity,
            expelled: watch::Sender::new(false),
            superseded: watch::Sender::default(),
            liveness: Arc::default(),
            tls_config: OnceLock::new(),
            last_encrypted: Mutex::default(),
            round_trips: RoundTrips::default(),
            snapshot_progress: Arc::default(),
            refusals: DialRefusals::default(),
            address_claims: AddressClaims::default(),
            moved_addresses: MovedNodeAddresses::default(),
            verified_processes: VerifiedPeerProcesses::default(),
            tunnels: TunnelRegistry::default(),
            tunnel_pipes: OnceLock::new(),
            runtimes: StoreAndAppRuntimes::default(),
        }
    }

    /// This node's identity with another secret and, if given, other certificates. Connection state is not shared.
    pub(crate) fn with_credentials(&self, secret: Secret, certificates: Option<Certificates>) -> Self {
        let certificates = certificates.unwrap_or_else(|| self.certificates.clone());
        let local = Self::with_shared_identity(self.identity.clone(), self.peer.clone(), secret);
        Self { certificates, levels: self.levels, ..local }
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn peer_liveness(&self, node: NodeId) -> Liveness {
        self.liveness.get(node)
    }

    /// Waits until any peer's connection has closed since the last call. Only one task may wait.
    pub(crate) async fn wait_for_peer_disconnect(&self) {
        self.liveness.disconnected.notified().await;
    }

    /// The reason that another node gave, if one recently refused this node.
    pub fn last_refusal_by_peer(&self) -> Option<String> {
        self.refusals.newest_reason()
    }

    pub(super) fn record_frame_received(&self, from: NodeId) {
        self.liveness.record_frame(from);
    }

    pub(super) fn record_peer_disconnect(&self, node: NodeId) {
        self.liveness.record_disconnect(node);
    }

    pub fn dir(&self) -> &std::path::Path {
        &self.dir
    }

    /// Cluster that this node is in, or has agreed to join.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.identity().cluster().cloned()
    }

    /// May be called only once. Each handshake reads the view afresh, because a copy would still admit a node that has
    /// since been removed.
    pub fn set_cluster_view(&self, view: impl ClusterView) {
        if self.view.set(Box::new(view)).is_err() {
            tracing::error!("a second view of the cluster was ignored (a bug)");
        }
    }

    /// Level of the cluster, as far as this node has applied it.
    pub fn level(&self) -> Option<Level> {
        self.view.get()?.level()
    }

    /// True if the cluster's level includes this feature, as far as this node has applied it.
    pub(super) fn cluster_supports(&self, feature: Level) -> bool {
        self.level().unwrap_or(level::BASE) >= feature
    }

    /// True if this node encrypts its connections to all nodes that support TLS.
    pub(super) fn uses_tls(&self) -> bool {
        !self.secret.is_empty() && tls::levels_support_tls(self.levels)
    }

    /// True if plain connections are refused: either the whole cluster supports TLS, or certificates are required.
    pub(super) fn requires_tls(&self) -> bool {
        self.uses_tls() && (self.certificates.are_required() || self.cluster_supports(level::PEER_TLS))
    }

    /// True if a node seems to run a version without TLS, judged by the last connection to it, or else by the levels
    /// that it announced at its last start.
    pub(super) fn peer_seems_to_lack_tls(&self, node: NodeId) -> bool {
        if let Some(encrypted) = self.last_encrypted.lock().get(&node) {
            return !encrypted;
        }
        let levels = self.view.get().and_then(|view| view.levels_of(node));
        levels.is_some_and(|levels| !tls::levels_support_tls(levels))
    }

    pub(super) fn record_peer_encryption(&self, node: NodeId, encrypted: bool) {
        self.last_encrypted.lock().insert(node, encrypted);
    }

    /// This process's TLS configuration. Its certificate is generated on first use.
    pub(super) fn tls_config(&self) -> Result<&PeerTlsConfig> {
        if let Some(config) = self.tls_config.get() {
            return Ok(config);
        }
        let config = PeerTlsConfig::new(self.certificates.clone())?;
        Ok(self.tls_config.get_or_init(|| config))
    }

    /// Checks the certificate that node `other` presented. Plain connections pass, because the handshake's
    /// `refuse_plain_if_tls_expected` decides on them.
    pub(super) fn check_certificate(&self, stream: &PeerStream, other: &str) -> Result<()> {
        match stream {
            PeerStream::Plain(_) => Ok(()),
            PeerStream::Tls(stream) => {
                self.certificates.check_peer(&self.peer.name, other, tls::peer_certificates(stream))
            }
        }
    }

    pub(super) fn peer_address(&self, node: NodeId) -> Option<String> {
        self.view.get()?.addr_of(node)
    }

    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        self.view.get().is_some_and(|view| view.is_removed(node))
    }

    /// Becomes true when a member has reported in a handshake that this node was removed. The report is trusted because
    /// the member proves the cluster's secret, and a single report is enough because ids are never reused.
    pub fn expelled(&self) -> watch::Receiver<bool> {
        self.expelled.subscribe()
    }

    pub(crate) fn mark_expelled(&self) {
        self.expelled.send_replace(true);
    }

    /// Set to the reason once this node must stop: its cluster was replaced, or has a different history than its data.
    pub fn superseded(&self) -> watch::Receiver<Option<String>> {
        self.superseded.subscribe()
    }

    pub(crate) fn mark_superseded(&self, why: &str) {
        self.superseded.send_replace(Some(why.to_owned()));
    }

    pub(super) fn cluster_view(&self) -> Option<&dyn ClusterView> {
        self.view.get().map(AsRef::as_ref)
    }

    /// The stored identity. Do not hold the guard across an `.await`. The rare changes block while they sync a small
    /// file. They write the file before the value in memory, so a panic in between leaves nothing half done.
    pub fn identity(&self) -> MutexGuard<'_, Identity> {
        self.identity.lock()
    }
}
