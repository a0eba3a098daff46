//! The network between nodes.
//!
//! Every node listens on one peer port. A connection begins with a [handshake](connect::handshake) and then carries one
//! [`Lane`] of traffic as [frames](protocol::frame). Separate lanes keep entries from waiting behind snapshots,
//! heartbeats behind entries, and Raft behind the layers above.
//!
//! Invariants:
//! * Nothing is accepted from a peer before it has proved the cluster's secret and named the node that it wants to
//!   reach.
//! * The length that a peer declares for a frame is checked against a limit before memory is allocated for it.
//! * Every queue is bounded.
//!
//! # Connection security
//!
//! * Nodes with a secret use TLS 1.3. Each process generates a self-signed certificate, so nobody has to manage any.
//!   The proof of the secret also covers the TLS connection's keying material, which defeats a man in the middle.
//! * Nodes without a secret use plain connections. They may listen only on loopback, where any local process can
//!   connect.
//! * Versions without TLS use plain connections with a proof of the secret, until the cluster's [level](crate::level)
//!   says that all nodes support TLS.
//!
//! Anybody who has the secret can join the cluster, and read and change everything. Operators with a certificate
//! authority can require a certificate as well ([`transport::certificates`]). Rotating the secret or a certificate
//! leaves existing connections open until the node restarts.
//!
//! # Modules
//!
//! The modules are layers, listed from the ground up: each uses only those listed before it.
//!
//! | module | holds |
//! | --- | --- |
//! | [`transport`] | byte streams: TLS, the secret and certificates, tunnels |
//! | [`protocol`] | the wire format: frames and the messages in them |
//! | [`local`] | this node as its peers see it, and the state that its connections share |
//! | [`connect`] | opening a connection: dialing, accepting, the handshake |
//! | [`rpc`] | sending requests and one-way frames |
//! | [`replication`] | openraft over the network: entries, votes, snapshots |
//! | [`listener`] | the server on the peer port, which dispatches each lane to Raft or to the layers above |

pub mod connect;
pub mod listener;
pub mod local;
pub mod protocol;
pub mod replication;
pub mod rpc;
pub mod transport;

pub use connect::{dial::dial, handshake::RemoteNode};
pub(crate) use connect::{duplicate_id::clone_refusal, recovered_cluster_notice::REFUSAL_HAS_MAJORITY_SUFFIX};
pub use listener::{PeerApp, serve};
#[doc(hidden)]
pub use local::address_claims::yielded_refusal;
pub(crate) use local::liveness::LivenessTracker;
pub use local::snapshot_progress::SnapshotStage;
pub use local::{ClusterView, LocalNode, liveness::Liveness};
pub(crate) use local::{
    address_claims::AddressClaim,
    runtimes::StoreAndAppRuntimes,
    snapshot_progress::{SNAPSHOT_PROGRESS_TIMEOUT, SnapshotReceiveProgress},
};
pub use protocol::{
    call::{BatchForwardResult, CallHandler, CallRequest, CallResponse, FromLeader, ProbeResponse},
    hello::Lane,
    membership::{Member, MembershipChange},
    progress::{DurablePoint, ProgressReport, Stall, StallCause},
};
pub(crate) use protocol::{membership::NODE_REMOVED_MESSAGE, progress::PendingAges};
pub(crate) use replication::{
    follower_acks::FollowerAcks, raft_client::ProbeOutcome, snapshot_file::remove_stale_snapshots,
};
pub use replication::{
    leader_contact::LeaderContact,
    outgoing_snapshots::OutgoingSnapshots,
    raft_client::PeerClientFactory,
    raft_rpc_handler::{Consensus, RaftConsensus},
    snapshot_file::SnapshotFile,
};
pub use rpc::peers::Peers;
pub(crate) use transport::tunnel::upgrade_in_place::TunnelKey;
pub use transport::{
    byte_stream::ByteStream,
    certificates::Certificates,
    pipe::Pipe,
    secret::Secret,
    stream::PeerStream,
    tunnel::{
        StreamCopyEndReason, pump,
        upgrade_in_place::{ParkedStream, ParkedTunnel, TUNNEL_RESUME_TIMEOUT, TunnelEnd, TunnelId},
    },
};

#[doc(hidden)]
pub use crate::aliases::net::*;
