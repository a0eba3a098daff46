//! Requests and responses of the `call` lane. These types are the wire format: add enum variants only at the end, and
//! never change a struct.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::membership::{Member, MembershipChange};
use crate::{
    command::Fullness,
    disk::identity::{ClusterId, FoundingMembers},
    net::transport::tunnel::upgrade_in_place::TunnelId,
    raft::{NodeId, Peer},
};

/// Handles requests that other nodes send to the layers above the store. Request and response are opaque bytes.
pub type CallHandler = Box<dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// A request on the `call` lane.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallRequest {
    /// Forwards an encoded batch for the leader to append. Response: [`CallResponse::Forwarded`].
    Forward { batch: Bytes },
    /// Requests the leader's commit index, confirmed by a quorum. Response: [`CallResponse::ReadIndex`].
    ReadIndex,
    /// Requests a node's name, address, cluster and clock. Response: [`CallResponse::Probe`].
    Probe,
    /// Proposes that a node be one of the first voters of a new cluster. Response: [`CallResponse::Form`].
    Form { cluster: ClusterId, members: FoundingMembers },
    /// Requests that the leader add a node as a learner. Response: [`CallResponse::Join`].
    Join { id: NodeId, peer: Peer },
    /// A request to the layers above, opaque to this crate. Response: [`CallResponse::Ask`].
    Ask(Bytes),
    /// Requests a node's newest state hashes. Response: [`CallResponse::Hashes`].
    Hashes,
    /// Asks the leader to make an operator's membership change. Response: [`CallResponse::Changed`].
    Change(MembershipChange),
    /// Requests the leader's list of the cluster's nodes. Response: [`CallResponse::Members`].
    Members,
    /// Checks whether a voter has lost the leader of this term. Response: [`CallResponse::Lost`].
    HasLost { term: u64 },
    /// Announces an upgrade in place: these tunnels must wait for the sender's new process. Response:
    /// [`CallResponse::Parking`].
    ParkTunnels(Vec<TunnelId>),
    /// Checks that a large request arrives. Response: [`CallResponse::Arrived`].
    Padding(Bytes),
    /// Reports how full the sender's disk is. Response: [`CallResponse::Fullness`], with the receiver's.
    Fullness(Fullness),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallResponse {
    Forwarded(BatchForwardResult),
    ReadIndex(FromLeader<u64>),
    Probe(ProbeResponse),
    /// The error is the reason for refusing.
    Form(Result<(), String>),
    Join(FromLeader<Result<(), String>>),
    Ask(Bytes),
    /// State hashes by applied index, oldest first.
    Hashes(Vec<(u64, u128)>),
    /// The error is the reason for refusing.
    Changed(FromLeader<Result<(), String>>),
    Members(FromLeader<Vec<Member>>),
    /// The index of the voter's last entry; `None` if it has not lost the leader.
    Lost(Option<u64>),
    Parking,
    Arrived,
    Fullness(Fullness),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchForwardResult {
    /// The batch was committed by a quorum at this index of the log.
    Accepted { index: u64 },
    /// See [`FromLeader::NotLeader`].
    NotLeader { leader: Option<NodeId> },
}

/// A response that only the leader can give.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromLeader<T> {
    Leader(T),
    /// The responding node is not the leader. Older versions fill in `leader`, but no version reads it.
    NotLeader {
        leader: Option<NodeId>,
    },
}

impl<T> FromLeader<T> {
    pub fn not_leader() -> Self {
        Self::NotLeader { leader: None }
    }
}

/// A node's response to [`CallRequest::Probe`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeResponse {
    pub node: NodeId,
    /// Name and advertised peer address.
    pub peer: Peer,
    /// Cluster that the node is in, or has agreed to join.
    pub cluster: Option<ClusterId>,
    /// True if the node's cluster is final.
    pub formed: bool,
    /// How many voters the node needs to form a cluster.
    pub expect: u64,
    /// Why the node would not take part in forming a cluster, if anything bars it.
    pub barred: Option<String>,
    /// The node's wall clock, in milliseconds since 1970.
    pub clock_ms: u64,
}
