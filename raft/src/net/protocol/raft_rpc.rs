//! Raft's requests and responses, and their conversion to and from openraft's types. These types are the wire format:
//! add enum variants only at the end, and never change a struct.

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use super::progress::{DurablePoint, ProgressReport};
use crate::{
    error::{Error, Result},
    raft::{LogId, NodeId, TypeConfig, Vote},
    wire::{WireEntry, WireLogId, WireVote},
};

/// A request on the `raft` or `beat` lane. `Transfer` passes on the leadership. `Progress` asks for the receiver's
/// report, and says how far the receiver is known to have synced its log, so that it notices a rolled-back disk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RaftRequest {
    Append { vote: WireVote, prev: Option<WireLogId>, entries: Vec<WireEntry>, commit: Option<WireLogId> },
    Vote(WireVoteRequest),
    PreVote(WireVoteRequest),
    Transfer { from: WireVote, to: NodeId, last: Option<WireLogId> },
    Progress { receiver_durable: DurablePoint },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct WireVoteRequest {
    pub vote: WireVote,
    pub last: Option<WireLogId>,
    /// Marks the request as a leadership transfer, so that a voter older than 0.3.0 ignores its leader's lease. Newer
    /// versions always set it, because they apply the lease only to pre-votes.
    pub transfer: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RaftResponse {
    Append(WireAppendResponse),
    Vote { vote: WireVote, granted: bool, last: Option<WireLogId> },
    Transfer(WireTransferLeaderResponse),
    Progress(Option<Box<ProgressReport>>),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum WireAppendResponse {
    Success,
    Partial(Option<WireLogId>),
    Conflict,
    HigherVote(WireVote),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum WireTransferLeaderResponse {
    Done,
    VoteChanged { expected: WireVote, actual: WireVote },
    LogNotFlushed { expected: Option<WireLogId>, actual: Option<WireLogId> },
}

fn log_id_to_wire(id: &Option<LogId>) -> Option<WireLogId> {
    id.as_ref().map(WireLogId::from)
}

fn log_id_from_wire(id: Option<WireLogId>) -> Option<LogId> {
    id.map(LogId::from)
}

impl From<&AppendEntriesRequest<TypeConfig>> for RaftRequest {
    fn from(rpc: &AppendEntriesRequest<TypeConfig>) -> Self {
        Self::Append {
            vote: (&rpc.vote).into(),
            prev: log_id_to_wire(&rpc.prev_log_id),
            entries: rpc.entries.iter().map(WireEntry::from).collect(),
            commit: log_id_to_wire(&rpc.leader_commit),
        }
    }
}

/// An append's last entry, or the preceding entry if the append is empty.
pub(crate) fn last_log_id_of(rpc: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
    rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id)
}

/// Rebuilds the request that [`RaftRequest::Append`] carried. Refused when an entry is malformed.
pub(crate) fn append_request_from_wire(
    vote: WireVote,
    prev: Option<WireLogId>,
    entries: Vec<WireEntry>,
    commit: Option<WireLogId>,
) -> Result<AppendEntriesRequest<TypeConfig>> {
    Ok(AppendEntriesRequest {
        vote: vote.into(),
        prev_log_id: log_id_from_wire(prev),
        entries: entries.into_iter().map(TryInto::try_into).collect::<Result<_>>()?,
        leader_commit: log_id_from_wire(commit),
    })
}

impl From<&VoteRequest<TypeConfig>> for WireVoteRequest {
    fn from(rpc: &VoteRequest<TypeConfig>) -> Self {
        Self { vote: (&rpc.vote).into(), last: log_id_to_wire(&rpc.last_log_id), transfer: true }
    }
}

impl From<WireVoteRequest> for VoteRequest<TypeConfig> {
    fn from(wire: WireVoteRequest) -> Self {
        Self::new(wire.vote.into(), log_id_from_wire(wire.last))
    }
}

impl From<&TransferLeaderRequest<TypeConfig>> for RaftRequest {
    fn from(rpc: &TransferLeaderRequest<TypeConfig>) -> Self {
        let last = rpc.last_log_id().map(WireLogId::from);
        Self::Transfer { from: rpc.from_leader().into(), to: *rpc.to_node_id(), last }
    }
}

pub(crate) fn leader_transfer_from_wire(
    from: WireVote,
    to: NodeId,
    last: Option<WireLogId>,
) -> TransferLeaderRequest<TypeConfig> {
    TransferLeaderRequest::new(from.into(), to, log_id_from_wire(last))
}

impl From<VoteResponse<TypeConfig>> for RaftResponse {
    fn from(response: VoteResponse<TypeConfig>) -> Self {
        Self::Vote {
            vote: (&response.vote).into(),
            granted: response.vote_granted,
            last: log_id_to_wire(&response.last_log_id),
        }
    }
}

impl From<TransferLeaderResponse<TypeConfig>> for RaftResponse {
    fn from(response: TransferLeaderResponse<TypeConfig>) -> Self {
        Self::Transfer(match response {
            Ok(()) => WireTransferLeaderResponse::Done,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                WireTransferLeaderResponse::VoteChanged { expected: (&expected).into(), actual: (&actual).into() }
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => WireTransferLeaderResponse::LogNotFlushed {
                expected: log_id_to_wire(&expected),
                actual: log_id_to_wire(&actual),
            },
        })
    }
}

impl RaftResponse {
    /// The response to an append that ends at `last`. The wire format omits openraft's hint of where a conflict begins,
    /// so the leader finds the matching entry by binary search.
    pub(crate) fn from_append(result: AppendResult<TypeConfig>, last: Option<LogId>) -> Self {
        Self::Append(match result {
            Ok(acked) if acked == last => WireAppendResponse::Success,
            Ok(acked) => WireAppendResponse::Partial(log_id_to_wire(&acked)),
            Err(AppendError::Conflict { .. }) => WireAppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => WireAppendResponse::HigherVote((&vote).into()),
        })
    }

    /// The result of an append of the entries after `prev` up to `last`.
    pub(crate) fn into_append(self, prev: Option<LogId>, last: Option<LogId>) -> Result<AppendResult<TypeConfig>> {
        let Self::Append(wire) = self else { return Err(mismatched_response_error()) };
        Ok(match wire {
            WireAppendResponse::Success => Ok(last),
            WireAppendResponse::Partial(acked) => Ok(log_id_from_wire(acked)),
            WireAppendResponse::Conflict => {
                Err(AppendError::Conflict { log_id: prev.ok_or_else(mismatched_response_error)?, hint: None })
            }
            WireAppendResponse::HigherVote(vote) => Err(AppendError::HigherVote(Vote::from(vote))),
        })
    }

    pub(crate) fn into_vote(self) -> Result<VoteResponse<TypeConfig>> {
        let Self::Vote { vote, granted, last } = self else { return Err(mismatched_response_error()) };
        Ok(VoteResponse::new(Vote::from(vote), log_id_from_wire(last), granted))
    }

    pub(crate) fn into_leader_transfer(self) -> Result<TransferLeaderResponse<TypeConfig>> {
        let Self::Transfer(wire) = self else { return Err(mismatched_response_error()) };
        Ok(match wire {
            WireTransferLeaderResponse::Done => Ok(()),
            WireTransferLeaderResponse::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged { expected: expected.into(), actual: actual.into() })
            }
            WireTransferLeaderResponse::LogNotFlushed { expected, actual } => Err(TransferLeaderError::LogNotFlushed {
                expected: log_id_from_wire(expected),
                actual: log_id_from_wire(actual),
            }),
        })
    }
}

pub(crate) fn mismatched_response_error() -> Error {
    Error::refused("a response that does not match the request")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    /// Without the flag, a voter older than 0.3.0 refuses the request until its lease has expired.
    #[test]
    fn a_vote_request_has_the_transfer_flag_on_the_wire() {
        let request = VoteRequest::<TypeConfig>::new(Vote::new(3, 7), None);
        let bytes = codec::body(&RaftRequest::Vote((&request).into())).unwrap();
        let received: RaftRequest = codec::from_body(&bytes).unwrap();
        assert!(matches!(received, RaftRequest::Vote(WireVoteRequest { transfer: true, .. })), "{received:?}");
    }
}
