//! Stable mirrors of openraft's types, for storing in the log and sending to peers.
//!
//! openraft's types change between versions and bincode depends on field order, so openraft's serde derives would tie
//! moim's files to one version. Never reorder, add or remove fields here: define a new struct with a new *envelope
//! kind*, the tag in front of each encoded value. Add enum variants only at the end.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::{
    EntryPayload,
    entry::RaftEntry,
    type_config::alias::{CommittedLeaderIdOf, LeaderIdOf},
};
use serde::{Deserialize, Serialize};

use crate::{
    error::{Error, Result},
    raft::{EncodedBatch, LogEntry, LogId, NodeId, Peer, SnapshotMeta, StoredMembership, TypeConfig, Vote},
};

type LeaderId = LeaderIdOf<TypeConfig>;
type CommittedLeaderId = CommittedLeaderIdOf<TypeConfig>;
type Membership = openraft::Membership<NodeId, Peer>;

/// A node's term and vote. `committed` is true once a quorum has granted the vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireVote {
    pub term: u64,
    pub node: NodeId,
    pub committed: bool,
}

/// A log entry's term and zero-based index. `node` is written as 0 and ignored when read, because a term has only one
/// leader. The first version wrote the leader's id there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireLogId {
    pub term: u64,
    pub node: NodeId,
    pub index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireEntry {
    pub id: WireLogId,
    pub payload: WirePayload,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WirePayload {
    /// Proposed by each new leader, to commit the entries before it.
    Blank,
    /// One encoded batch, not decoded here.
    Normal(Bytes),
    /// The cluster's nodes from this entry on.
    Membership(WireMembership),
}

/// The voters, and the addresses of all nodes. There are two sets of voters during a membership change. A node that is
/// only in `nodes` is a learner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireMembership {
    pub voters: Vec<Vec<NodeId>>,
    pub nodes: Vec<(NodeId, Peer)>,
}

/// A membership, and the entry that contains it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireStoredMembership {
    pub id: Option<WireLogId>,
    pub membership: WireMembership,
}

/// Last entry and membership that a snapshot covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireSnapshotMeta {
    pub last: Option<WireLogId>,
    pub membership: WireStoredMembership,
}

impl From<&Vote> for WireVote {
    fn from(vote: &Vote) -> Self {
        Self { term: vote.leader_id.term, node: vote.leader_id.voted_for, committed: vote.committed }
    }
}

impl From<WireVote> for Vote {
    fn from(wire: WireVote) -> Self {
        Self { leader_id: LeaderId { term: wire.term, voted_for: wire.node }, committed: wire.committed }
    }
}

impl From<&LogId> for WireLogId {
    fn from(id: &LogId) -> Self {
        Self { term: id.leader_id.term, node: 0, index: id.index }
    }
}

impl From<WireLogId> for LogId {
    fn from(wire: WireLogId) -> Self {
        Self::new(CommittedLeaderId::new(wire.term), wire.index)
    }
}

impl From<&LogEntry> for WireEntry {
    fn from(entry: &LogEntry) -> Self {
        let payload = match &entry.payload {
            EntryPayload::Blank => WirePayload::Blank,
            EntryPayload::Normal(EncodedBatch(bytes)) => WirePayload::Normal(bytes.clone()),
            EntryPayload::Membership(membership) => WirePayload::Membership(membership.into()),
        };
        Self { id: (&entry.log_id).into(), payload }
    }
}

impl TryFrom<WireEntry>
    for openraft::Entry<CommittedLeaderId, EntryPayload<EncodedBatch, openraft::Membership<NodeId, Peer>>>
{
    type Error = Error;

    fn try_from(wire: WireEntry) -> Result<Self> {
        let payload = match wire.payload {
            WirePayload::Blank => EntryPayload::Blank,
            WirePayload::Normal(bytes) => EntryPayload::Normal(EncodedBatch(bytes)),
            WirePayload::Membership(membership) => EntryPayload::Membership(membership.try_into()?),
        };
        Ok(Self::new(wire.id.into(), payload))
    }
}

impl From<&Membership> for WireMembership {
    fn from(membership: &Membership) -> Self {
        Self {
            voters: membership.get_joint_config().iter().map(|set| set.iter().copied().collect()).collect(),
            nodes: membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect(),
        }
    }
}

/// Fails if a set of voters is empty or a voter has no address.
impl TryFrom<WireMembership> for Membership {
    type Error = Error;

    fn try_from(wire: WireMembership) -> Result<Self> {
        let voters: Vec<BTreeSet<NodeId>> = wire.voters.into_iter().map(BTreeSet::from_iter).collect();
        let nodes: BTreeMap<NodeId, Peer> = wire.nodes.into_iter().collect();
        Self::new(voters, nodes).map_err(|e| Error::refused(format!("not a membership: {e}")))
    }
}

impl From<&StoredMembership> for WireStoredMembership {
    fn from(stored: &StoredMembership) -> Self {
        Self { id: stored.log_id().as_ref().map(WireLogId::from), membership: stored.membership().into() }
    }
}

impl TryFrom<WireStoredMembership> for StoredMembership {
    type Error = Error;

    fn try_from(wire: WireStoredMembership) -> Result<Self> {
        Ok(Self::new(wire.id.map(LogId::from), wire.membership.try_into()?))
    }
}

impl From<&SnapshotMeta> for WireSnapshotMeta {
    fn from(meta: &SnapshotMeta) -> Self {
        Self {
            last: meta.last_log_id.as_ref().map(WireLogId::from),
            membership: WireStoredMembership::from(&meta.last_membership),
        }
    }
}

impl TryFrom<WireSnapshotMeta> for SnapshotMeta {
    type Error = Error;

    fn try_from(wire: WireSnapshotMeta) -> Result<Self> {
        Ok(Self { last_log_id: wire.last.map(LogId::from), last_membership: wire.membership.try_into()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    const SAMPLE_LOG_ID: WireLogId = WireLogId { term: 3, node: 0, index: 812 };

    fn sample_peer(name: &str) -> Peer {
        Peer { name: name.into(), addr: "127.0.0.1:1".into() }
    }

    fn assert_round_trip(payload: WirePayload) {
        let wire = WireEntry { id: SAMPLE_LOG_ID, payload };
        let read: WireEntry = codec::from_body(&codec::body(&wire).unwrap()).unwrap();
        let entry = LogEntry::try_from(read).unwrap();
        assert_eq!(WireEntry::from(&entry), wire);
    }

    #[test]
    fn every_payload_round_trips() {
        let joint = WireMembership {
            voters: vec![vec![1, 2], vec![2, 3]],
            nodes: vec![
                (1, sample_peer("a")),
                (2, sample_peer("b")),
                (3, sample_peer("c")),
                (4, sample_peer("learner")),
            ],
        };
        assert_round_trip(WirePayload::Blank);
        assert_round_trip(WirePayload::Normal(Bytes::from_static(b"\0batch")));
        assert_round_trip(WirePayload::Membership(joint));
        assert_round_trip(WirePayload::Membership(WireMembership { voters: vec![], nodes: vec![] }));
    }

    #[test]
    fn votes_and_snapshot_metas_round_trip() {
        let vote = WireVote { term: 9, node: 4, committed: true };
        assert_eq!(WireVote::from(&Vote::from(vote)), vote);
        let membership = WireMembership { voters: vec![vec![1]], nodes: vec![(1, sample_peer("a"))] };
        let meta = WireSnapshotMeta {
            last: Some(SAMPLE_LOG_ID),
            membership: WireStoredMembership { id: Some(SAMPLE_LOG_ID), membership },
        };
        assert_eq!(WireSnapshotMeta::from(&SnapshotMeta::try_from(meta.clone()).unwrap()), meta);
    }

    #[test]
    fn a_voter_without_an_address_is_refused() {
        let wire = WireMembership { voters: vec![vec![1, 2]], nodes: vec![(1, sample_peer("a"))] };
        assert!(Membership::try_from(wire).is_err());
    }

    /// These bytes are on users' disks, so changing them needs a new envelope kind.
    #[test]
    fn the_encoding_of_a_log_entry_does_not_change() {
        let id = WireLogId { node: 7, ..SAMPLE_LOG_ID };
        assert_eq!(LogId::from(id), LogId::from(SAMPLE_LOG_ID), "the leader's id is ignored");
        let wire = WireEntry { id, payload: WirePayload::Normal(Bytes::from_static(b"hi")) };
        // The term, the node, the index (251 announces two bytes: 3 * 256 + 44), the variant, the length and the bytes.
        assert_eq!(codec::body(&wire).unwrap(), [3, 7, 251, 3, 44, 1, 2, b'h', b'i']);
    }
}
