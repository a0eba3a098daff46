//! openraft's receiving side: the [`Consensus`] trait that the peer listener calls, and its implementation.

use std::{fs, path::Path};

use futures_util::future::BoxFuture;
use openraft::{
    Raft,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
        VoteResponse,
    },
    storage::{RaftStateMachine, Snapshot},
};

use super::{leader_contact::LeaderContact, snapshot_file::SnapshotFile};
use crate::{
    disk::space::IncomingSnapshotSpace,
    error::{Error, Result},
    net::protocol::progress::{DurablePoint, ProgressReport},
    raft::{NodeId, SnapshotMeta, TypeConfig, Vote},
    wire::WireLogId,
};

/// The part of Raft that the network needs. Implemented by openraft, and by a simple model in tests.
pub trait Consensus: Send + Sync + 'static {
    fn append(&self, rpc: AppendEntriesRequest<TypeConfig>) -> BoxFuture<'_, Result<AppendResult<TypeConfig>>>;
    fn vote(&self, rpc: VoteRequest<TypeConfig>) -> BoxFuture<'_, Result<VoteResponse<TypeConfig>>>;
    fn pre_vote(&self, rpc: VoteRequest<TypeConfig>) -> BoxFuture<'_, Result<VoteResponse<TypeConfig>>>;
    fn transfer(
        &self,
        rpc: TransferLeaderRequest<TypeConfig>,
    ) -> BoxFuture<'_, Result<TransferLeaderResponse<TypeConfig>>>;
    /// Takes over the file and installs it. Returns the node's vote.
    fn install(&self, vote: Vote, meta: SnapshotMeta, file: SnapshotFile) -> BoxFuture<'_, Result<Vote>>;
    /// True if the node has a log or has voted, which means that it is in a cluster already.
    fn initialized(&self) -> BoxFuture<'_, Result<bool>>;
    /// Responds to a progress probe. The requester knows that this node has synced `durable`.
    fn progress(&self, _requester: NodeId, _durable: DurablePoint) -> Option<ProgressReport> {
        None
    }
    /// Frees the disk space that is reserved for a second copy of the state, so that an incoming snapshot can use it.
    fn make_space_for_snapshot(&self) -> BoxFuture<'_, IncomingSnapshotSpace> {
        Box::pin(async { IncomingSnapshotSpace::default() })
    }
    /// Size of the node's snapshot files, which an installation deletes first if space is short. Blocks.
    fn stored_snapshot_bytes(&self) -> u64 {
        0
    }
}

pub struct RaftConsensus<SM: RaftStateMachine<TypeConfig>> {
    raft: Raft<TypeConfig, SM>,
    leader_contact: LeaderContact,
    check: SnapshotCheck,
}

/// Reads a received snapshot to its end. Returns `Refused` if the file is damaged or does not end at the given entry.
pub type SnapshotCheck = fn(&Path, Option<WireLogId>) -> Result<()>;

impl<SM: RaftStateMachine<TypeConfig>> RaftConsensus<SM> {
    /// `leader_contact` is updated whenever this node accepts a leader's request.
    pub fn new(raft: Raft<TypeConfig, SM>, leader_contact: LeaderContact, check: SnapshotCheck) -> Self {
        Self { raft, leader_contact, check }
    }

    /// Checks the file before openraft sees it. A failed installation stops the state machine, and damage on the
    /// sender's disk must not cause that.
    async fn verify_and_install_snapshot(&self, vote: Vote, meta: SnapshotMeta, file: SnapshotFile) -> Result<Vote>
    where
        SM: RaftStateMachine<TypeConfig, SnapshotData = SnapshotFile>,
    {
        let path = file.path.clone();
        let last = meta.last_log_id.as_ref().map(WireLogId::from);
        let check = self.check;
        let checked = tokio::task::spawn_blocking(move || check(&path, last)).await.map_err(Error::fatal)?;
        checked?;
        let response = self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot: file }).await;
        let response = response.map_err(Error::unavailable)?;
        let is_sender_leader = response.vote == vote;
        if is_sender_leader {
            self.leader_contact.record();
        }
        Ok(response.vote)
    }
}

impl<SM> Consensus for RaftConsensus<SM>
where
    SM: RaftStateMachine<TypeConfig, SnapshotData = SnapshotFile>,
{
    fn append(&self, rpc: AppendEntriesRequest<TypeConfig>) -> BoxFuture<'_, Result<AppendResult<TypeConfig>>> {
        Box::pin(async move {
            let response = self.raft.append_entries(rpc).await.map_err(Error::unavailable)?;
            // A conflict counts as contact too. Only a higher vote means that the sender no longer leads.
            if !matches!(response, Err(AppendError::HigherVote(_))) {
                self.leader_contact.record();
            }
            Ok(response)
        })
    }

    fn vote(&self, rpc: VoteRequest<TypeConfig>) -> BoxFuture<'_, Result<VoteResponse<TypeConfig>>> {
        Box::pin(async move { self.raft.vote(rpc).await.map_err(Error::unavailable) })
    }

    fn pre_vote(&self, rpc: VoteRequest<TypeConfig>) -> BoxFuture<'_, Result<VoteResponse<TypeConfig>>> {
        Box::pin(async move { self.raft.pre_vote(rpc).await.map_err(Error::unavailable) })
    }

    fn transfer(
        &self,
        rpc: TransferLeaderRequest<TypeConfig>,
    ) -> BoxFuture<'_, Result<TransferLeaderResponse<TypeConfig>>> {
        Box::pin(async move { self.raft.handle_transfer_leader(rpc).await.map_err(Error::unavailable) })
    }

    fn install(&self, vote: Vote, meta: SnapshotMeta, file: SnapshotFile) -> BoxFuture<'_, Result<Vote>> {
        Box::pin(async move {
            let path = file.path.clone();
            let installed = self.verify_and_install_snapshot(vote, meta, file).await;
            // An installed file has been renamed by now, so this only deletes one that openraft did not need.
            _ = fs::remove_file(path);
            installed
        })
    }

    fn initialized(&self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move { self.raft.is_initialized().await.map_err(Error::unavailable) })
    }
}

#[cfg(test)]
mod tests;
