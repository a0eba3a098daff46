//! The types that this crate chooses for openraft.
//!
//! The log holds opaque bytes: an entry is stored, replicated and forwarded without being decoded. It is decoded once,
//! in the state machine, when it is applied. A reply never travels through Raft (each node computes its own), so the
//! response type is empty.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::aliases::raft::*;

/// Id of a node in Raft: random, made together with its data directory, never used again.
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

/// Name and address of a node. Raft's configuration holds them, so every node knows how to reach the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Name that the operator gave the node, such as its host name or pod name.
    pub name: String,
    /// `host:port` at which the node listens for its peers.
    pub addr: String,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.name, self.addr)
    }
}

/// openraft's response type for an applied entry: nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EmptyApplyResponse;

impl fmt::Display for EmptyApplyResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("done")
    }
}

openraft::declare_raft_types!(
    /// The types, chosen once.
    pub TypeConfig:
        D = EncodedBatch,
        R = EmptyApplyResponse,
        NodeId = NodeId,
        Node = Peer,
        // The standard rule of Raft: at most one leader per term. openraft's default allows several, ordered by their
        // ids.
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, NodeId>,
);

pub type LogEntry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
