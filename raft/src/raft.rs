//! The types that this crate plugs into openraft.
//!
//! Log entries are opaque bytes, which are stored, replicated and forwarded as they are, and only decoded when the
//! state machine applies them. Replies never travel through Raft, because each node computes its own, so the response
//! type is empty.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::aliases::raft::*;

/// A node's Raft id. It is generated randomly with the data directory, and never reused.
pub type NodeId = u64;

/// One encoded [`crate::command::Batch`]. See [`crate::codec`] for its envelope.
#[derive(Clone, PartialEq, Eq)]
pub struct EncodedBatch(pub Bytes);

impl fmt::Debug for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

impl fmt::Display for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// A node's name and address. They are part of Raft's membership, so every node knows how to reach the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Name that the operator gave the node, such as its host name or pod name.
    pub name: String,
    /// The `host:port` where the node listens for its peers.
    pub addr: String,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.name, self.addr)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EmptyApplyResponse;

impl fmt::Display for EmptyApplyResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("done")
    }
}

openraft::declare_raft_types!(
    /// The openraft type configuration.
    pub TypeConfig:
        D = EncodedBatch,
        R = EmptyApplyResponse,
        NodeId = NodeId,
        Node = Peer,
        // Standard Raft: at most one leader per term. openraft's default allows several, ordered by id.
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, NodeId>,
);

pub type LogEntry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
