//! Messages of the handshake, and the lane that a dialer names in its hello.

use serde::{Deserialize, Serialize};

use crate::{
    disk::identity::ClusterId,
    level::{Level, Levels},
    raft::NodeId,
};

/// The purpose of a connection. Each kind of traffic has its own, which avoids head-of-line blocking. This is the wire
/// format: add variants only at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Lane {
    /// Log entries.
    Raft,
    /// Heartbeats, votes, leadership transfers: small and urgent.
    Beat,
    /// Requests of the layers above. Also open to nodes that are in no cluster yet.
    Call,
    /// One snapshot per connection.
    Bulk,
    /// Ephemeral bytes, dropped rather than queued.
    Bus,
    /// A plain stream of bytes for the layers above, after the handshake.
    Tunnel,
    /// Reconnects a tunnel after an upgrade in place: carries its id, and then its bytes.
    Resume,
}

/// How each side introduces itself. Changing it requires a new protocol version.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub lane: Lane,
    pub cluster: Option<ClusterId>,
    /// True if `cluster` is final. A proposed one may still be abandoned.
    pub settled: bool,
    pub node: NodeId,
    pub name: String,
    /// Node that the dialer wants to reach, if it knows its id.
    pub wanted: Option<NodeId>,
    /// The levels that the sender's binary supports, and the cluster level that it has applied.
    pub levels: Levels,
    pub level: Option<Level>,
    /// Sixteen bytes that identify the process in all its handshakes, then sixteen fresh ones. Versions below level 2
    /// send only fresh bytes.
    pub nonce: [u8; 32],
}

/// One message of the handshake. This is the wire format: add variants only at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum HandshakeStep {
    Hello(Hello),
    Proof([u8; 32]),
    Refuse(String),
    /// The dialer was removed from this cluster. Carries a proof of the secret, so that an outsider cannot claim this.
    Removed([u8; 32]),
    /// An operator has replaced the dialer's cluster with the listener's. `is_alone` is true if that has only one node.
    /// See `connect::recovered_cluster_notice`.
    Heir {
        proof: [u8; 32],
        is_alone: bool,
    },
}
