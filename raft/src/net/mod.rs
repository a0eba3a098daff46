//! The network between nodes.
//!
//! Every node listens on one peer port. A connection begins with a [`handshake`] and then carries one [`Lane`] of
//! traffic as [`frame`]s. So entries do not wait behind snapshots, heartbeats do not wait behind entries, and Raft does
//! not wait for the layers above.
//!
//! Invariants:
//! * Nothing is accepted from a peer before it has proved the cluster's secret and named the node that it wants to
//!   reach.
//! * No memory is allocated for a length that was only declared.
//! * Every queue has a limit.
//!
//! # Protection of a connection
//!
//! * Nodes with a secret use TLS 1.3. Each process makes a certificate for itself, so nobody has to manage any. The
//!   proof of the secret also covers keying material of the TLS connection, so nobody can stand in between.
//! * Nodes without a secret use plain connections. Only loopback addresses are allowed then, and every process of the
//!   machine can connect.
//! * Nodes of a version that does not know TLS use plain connections with a proof of the secret, until the cluster's
//!   [level](crate::level) says that all nodes know TLS.
//!
//! Anybody who has the secret can join the cluster, and read and change everything. Operators who have an authority of their
//! own can demand a certificate as well ([`certificates`]). A connection that is open stays open when the secret or a
//! certificate is changed; a restart of the node ends it.
//!
//! # Modules
//!
//! | module | |
//! |---|---|
//! | [`local`] | this node, as it presents itself to the others |
//! | [`secret`] | the cluster's secret, and how it is changed |
//! | [`certificates`] | certificates of an operator's own authority, beside the secret |
//! | [`reach`] | connects to a node, in the form that it understands |
//! | [`handshake`], `prelude` | both sides say who they are, and prove it |
//! | `tls`, `stream` | an encrypted or plain connection |
//! | `dial` | the place of one connection, which is made when it is needed |
//! | [`link`] | requests and answers, many at a time, over one connection |
//! | [`message`], `member` | requests and answers between nodes; the cluster's nodes in them |
//! | [`network`] | openraft's side: sends |
//! | [`consensus`] | openraft's side: receives |
//! | [`serve()`] | the listener |
//! | `acked` | whether a follower still has what it acknowledged |
//! | `runtimes` | the runtime on which each task of the network runs |
//! | `signs` | when another node was last alive |
//! | `heir` | connections between a recovered cluster and nodes of the old one |
//! | `refusals` | how often a node that refused this one is tried again |
//! | `originals` | which process is the node, if two claim the same id |
//! | [`peers`], [`bus`], `tunnel` | requests of the layers above, their frames without an answer, and connections that they use as they like |
//! | [`snapshot`], `incoming` | snapshots over the bulk lane, and the file that is being received |
//! | [`transfers`] | speed limit of snapshots, and the part of the log that is kept for them |

mod acked;
mod arrival;
pub mod bus;
pub mod certificates;
pub mod consensus;
mod dial;
pub mod frame;
pub mod handshake;
mod heir;
mod incoming;
pub mod link;
pub mod local;
mod member;
pub mod message;
mod moved;
pub mod network;
mod originals;
pub mod peers;
mod prelude;
pub mod reach;
mod refusals;
mod runtimes;
pub mod secret;
pub mod serve;
mod signs;
pub mod snapshot;
mod stream;
mod tls;
pub mod transfers;
mod tunnel;

pub(crate) use acked::Acked;
pub use certificates::Certificates;
pub use consensus::{Consensus, Heard, RaftConsensus};
pub use handshake::{Lane, Remote};
pub(crate) use heir::HAS_MAJORITY;
pub(crate) use incoming::clean;
pub use local::{ClusterView, Local};
pub(crate) use member::REMOVED;
pub use member::{Change, Member};
#[doc(hidden)] // Its former name.
pub use message::FromLeader as Leadership;
pub use message::{Ask, CallRequest, CallResponse, Forwarded, FromLeader, Probed};
pub use network::Network;
pub use peers::Peers;
pub use reach::dial;
pub(crate) use runtimes::Runtimes;
pub use secret::Secret;
pub use serve::{App, serve};
pub use signs::Signs;
pub use snapshot::SnapshotFile;
pub use stream::Stream;
pub use transfers::Transfers;
pub use tunnel::{
    Pumped,
    parking::{ParkedTunnel, RESUMED_WITHIN, TunnelEnd, TunnelId},
    pump,
};
