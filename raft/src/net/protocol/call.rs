//! Requests and responses of the `call` lane. They are sent, so enums grow only at their end, and structs do not
//! change.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::membership::{Change, Member};
use crate::{
    disk::identity::{ClusterId, Members},
    net::transport::tunnel::parking::TunnelId,
    raft::{NodeId, Peer},
};

/// Answers questions that other nodes ask the layers above the store. Question and answer are opaque bytes.
pub type Ask = Box<dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// A request on the `call` lane.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallRequest {
    /// Asks the leader to append an encoded batch. Answered by [`CallResponse::Forwarded`].
    Forward { batch: Bytes },
    /// Asks the leader for the index up to which it has committed, confirmed by a quorum. Answered by
    /// [`CallResponse::ReadIndex`].
    ReadIndex,
    /// Asks a node for its name, its address, its cluster and its clock. Answered by [`CallResponse::Probe`].
    Probe,
    /// Asks a node to be one of the first voters of a new cluster. Answered by [`CallResponse::Form`].
    Form { cluster: ClusterId, members: Members },
    /// Asks the leader to add a node as a learner. Answered by [`CallResponse::Join`].
    Join { id: NodeId, peer: Peer },
    /// A question to the layers above, opaque to this crate. Answered by [`CallResponse::Ask`].
    Ask(Bytes),
    /// Asks a node for its newest state hashes. Answered by [`CallResponse::Hashes`].
    Hashes,
    /// An operator's change of the cluster's nodes, for the leader. Answered by [`CallResponse::Changed`].
    Change(Change),
    /// Asks the leader for the list of the cluster's nodes. Answered by [`CallResponse::Members`].
    Members,
    /// Asks a voter whether it has lost the leader of this term. Answered by [`CallResponse::Lost`].
    HasLost { term: u64 },
    /// Tells a node that the sender's process is replaced, and that these tunnels have to wait for its successor. Answered
    /// by [`CallResponse::Parking`].
    ParkTunnels(Vec<TunnelId>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallResponse {
    Forwarded(Forwarded),
    ReadIndex(FromLeader<u64>),
    Probe(Probed),
    /// The error is the reason of a refusal.
    Form(Result<(), String>),
    Join(FromLeader<Result<(), String>>),
    Ask(Bytes),
    /// State hashes by applied index, oldest first.
    Hashes(Vec<(u64, u128)>),
    /// The error is the reason of a refusal.
    Changed(FromLeader<Result<(), String>>),
    Members(FromLeader<Vec<Member>>),
    /// The index of the voter's last entry; `None` if it has not lost the leader.
    Lost(Option<u64>),
    Parking,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Forwarded {
    /// The batch was committed by a quorum at this index of the log.
    Accepted { index: u64 },
    /// See [`FromLeader::NotLeader`].
    NotLeader { leader: Option<NodeId> },
}

/// An answer that only the leader can give.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromLeader<T> {
    Leader(T),
    /// The node that was asked does not lead. Earlier versions name the leader that they know, but no version reads
    /// that.
    NotLeader {
        leader: Option<NodeId>,
    },
}

impl<T> FromLeader<T> {
    /// The answer of a node that does not lead.
    pub fn nobody() -> Self {
        Self::NotLeader { leader: None }
    }
}

/// A node's answer to [`CallRequest::Probe`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probed {
    pub node: NodeId,
    /// Name and advertised peer address.
    pub peer: Peer,
    /// Cluster that the node is in, or has agreed to join.
    pub cluster: Option<ClusterId>,
    /// True if the node's cluster is final.
    pub formed: bool,
    /// Number of voters with which the node would form a cluster.
    pub expect: u64,
    /// Reason why the node would not take part in forming a cluster, if any.
    pub barred: Option<String>,
    /// The node's wall clock, in milliseconds since 1970.
    pub clock_ms: u64,
}
