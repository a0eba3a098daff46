//! Messages between nodes. Everything here is sent: enums grow only at their end, structs do not change.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use super::{Change, Member, TunnelId};
use crate::{
    disk::identity::{ClusterId, Members},
    error::{Error, Result},
    raft::{LogId, NodeId, Peer, TypeConfig, Vote},
    wire::{WireEntry, WireLogId, WireVote},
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

/// A request on the `raft` or `beat` lane.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RaftRequest {
    Append { vote: WireVote, prev: Option<WireLogId>, entries: Vec<WireEntry>, commit: Option<WireLogId> },
    Vote(WireVoteRequest),
    PreVote(WireVoteRequest),
    Transfer { from: WireVote, to: NodeId, last: Option<WireLogId> },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct WireVoteRequest {
    pub vote: WireVote,
    pub last: Option<WireLogId>,
    pub transfer: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RaftReply {
    Append(WireAppended),
    Vote { vote: WireVote, granted: bool, last: Option<WireLogId> },
    Transfer(WireTransferred),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum WireAppended {
    Success,
    Partial(Option<WireLogId>),
    Conflict,
    HigherVote(WireVote),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum WireTransferred {
    Done,
    VoteChanged { expected: WireVote, actual: WireVote },
    LogNotFlushed { expected: Option<WireLogId>, actual: Option<WireLogId> },
}

fn to_wire(id: &Option<LogId>) -> Option<WireLogId> {
    id.as_ref().map(WireLogId::from)
}

fn from_wire(id: Option<WireLogId>) -> Option<LogId> {
    id.map(LogId::from)
}

impl From<&AppendEntriesRequest<TypeConfig>> for RaftRequest {
    fn from(rpc: &AppendEntriesRequest<TypeConfig>) -> Self {
        Self::Append {
            vote: (&rpc.vote).into(),
            prev: to_wire(&rpc.prev_log_id),
            entries: rpc.entries.iter().map(WireEntry::from).collect(),
            commit: to_wire(&rpc.leader_commit),
        }
    }
}

/// Rebuilds the request that [`RaftRequest::Append`] carried. Refused when an entry is malformed.
pub(crate) fn append_request(
    vote: WireVote,
    prev: Option<WireLogId>,
    entries: Vec<WireEntry>,
    commit: Option<WireLogId>,
) -> Result<AppendEntriesRequest<TypeConfig>> {
    Ok(AppendEntriesRequest {
        vote: vote.into(),
        prev_log_id: from_wire(prev),
        entries: entries.into_iter().map(TryInto::try_into).collect::<Result<_>>()?,
        leader_commit: from_wire(commit),
    })
}

impl From<&VoteRequest<TypeConfig>> for WireVoteRequest {
    fn from(rpc: &VoteRequest<TypeConfig>) -> Self {
        Self { vote: (&rpc.vote).into(), last: to_wire(&rpc.last_log_id), transfer: rpc.leadership_transfer }
    }
}

impl From<WireVoteRequest> for VoteRequest<TypeConfig> {
    fn from(wire: WireVoteRequest) -> Self {
        let mut rpc = Self::new(wire.vote.into(), from_wire(wire.last));
        rpc.leadership_transfer = wire.transfer;
        rpc
    }
}

impl From<&TransferLeaderRequest<TypeConfig>> for RaftRequest {
    fn from(rpc: &TransferLeaderRequest<TypeConfig>) -> Self {
        let last = rpc.last_log_id().map(WireLogId::from);
        Self::Transfer { from: rpc.from_leader().into(), to: *rpc.to_node_id(), last }
    }
}

pub(crate) fn transfer_request(
    from: WireVote,
    to: NodeId,
    last: Option<WireLogId>,
) -> TransferLeaderRequest<TypeConfig> {
    TransferLeaderRequest::new(from.into(), to, from_wire(last))
}

impl From<AppendEntriesResponse<TypeConfig>> for RaftReply {
    fn from(reply: AppendEntriesResponse<TypeConfig>) -> Self {
        Self::Append(match reply {
            AppendEntriesResponse::Success => WireAppended::Success,
            AppendEntriesResponse::PartialSuccess(last) => WireAppended::Partial(to_wire(&last)),
            AppendEntriesResponse::Conflict => WireAppended::Conflict,
            AppendEntriesResponse::HigherVote(vote) => WireAppended::HigherVote((&vote).into()),
        })
    }
}

impl From<VoteResponse<TypeConfig>> for RaftReply {
    fn from(reply: VoteResponse<TypeConfig>) -> Self {
        Self::Vote { vote: (&reply.vote).into(), granted: reply.vote_granted, last: to_wire(&reply.last_log_id) }
    }
}

impl From<TransferLeaderResponse<TypeConfig>> for RaftReply {
    fn from(reply: TransferLeaderResponse<TypeConfig>) -> Self {
        Self::Transfer(match reply {
            Ok(()) => WireTransferred::Done,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                WireTransferred::VoteChanged { expected: (&expected).into(), actual: (&actual).into() }
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                WireTransferred::LogNotFlushed { expected: to_wire(&expected), actual: to_wire(&actual) }
            }
        })
    }
}

impl RaftReply {
    pub(crate) fn append(self) -> Result<AppendEntriesResponse<TypeConfig>> {
        let Self::Append(wire) = self else { return Err(wrong_answer()) };
        Ok(match wire {
            WireAppended::Success => AppendEntriesResponse::Success,
            WireAppended::Partial(last) => AppendEntriesResponse::PartialSuccess(from_wire(last)),
            WireAppended::Conflict => AppendEntriesResponse::Conflict,
            WireAppended::HigherVote(vote) => AppendEntriesResponse::HigherVote(Vote::from(vote)),
        })
    }

    pub(crate) fn vote(self) -> Result<VoteResponse<TypeConfig>> {
        let Self::Vote { vote, granted, last } = self else { return Err(wrong_answer()) };
        Ok(VoteResponse::new(Vote::from(vote), from_wire(last), granted))
    }

    pub(crate) fn transfer(self) -> Result<TransferLeaderResponse<TypeConfig>> {
        let Self::Transfer(wire) = self else { return Err(wrong_answer()) };
        Ok(match wire {
            WireTransferred::Done => Ok(()),
            WireTransferred::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged { expected: expected.into(), actual: actual.into() })
            }
            WireTransferred::LogNotFlushed { expected, actual } => {
                Err(TransferLeaderError::LogNotFlushed { expected: from_wire(expected), actual: from_wire(actual) })
            }
        })
    }
}

/// Error for a response that does not belong to the request.
pub(crate) fn wrong_answer() -> Error {
    Error::refused("an answer to another question")
}
