//! Messages of the handshake, and the lane that a dialer names in its hello.

use serde::{Deserialize, Serialize};

use crate::{
    disk::identity::ClusterId,
    level::{Level, Levels},
    raft::NodeId,
};

/// Purpose of a connection. Each kind of traffic has a separate connection, which avoids head-of-line blocking. This
/// type is sent between nodes, so variants may only be added at the end.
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
    /// The id of a parked tunnel, and then its bytes.
    Resume,
}

/// Introduction of one side. It is sent, so a change needs a new protocol version.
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
    /// Levels that the side's program knows, and the level of its cluster as far as it has applied it.
    pub levels: Levels,
    pub level: Option<Level>,
    /// Sixteen bytes that identify the process, the same in each of its handshakes, then sixteen fresh ones. Programs
    /// below level 2 send fresh bytes only.
    pub nonce: [u8; 32],
}

/// One message of the handshake. It is sent, so variants may only be added at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum HandshakeStep {
    Hello(Hello),
    Proof([u8; 32]),
    Refuse(String),
    /// The dialer was removed from this cluster. The proof is like a listener's, so that nobody else can claim the
    /// removal.
    Removed([u8; 32]),
    /// The listener's cluster is the successor of the dialer's, which an operator has abandoned. See
    /// `connect::recovered_cluster_notice`.
    Heir {
        proof: [u8; 32],
        is_alone: bool,
    },
}
