//! Filters other nodes' Raft requests before they reach openraft. Requests wait until the [`rollback`](super::rollback)
//! check has shown that this node's disk is not an old copy. Pre-votes go to [`election`](super::election), and the
//! filter itself responds to heartbeats and probes while openraft is blocked.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::{task::spawn_blocking, time::timeout};

use super::{election::Election, progress::ProgressMonitor, raft_handle::RaftHandle, rollback::RollbackCheck};
use crate::{
    disk::{snapshot::Snapshots, space::IncomingSnapshotSpace},
    error::{Error, Result},
    machine::StateMachine,
    net::{Consensus, DurablePoint, ProgressReport, RaftConsensus, SnapshotFile},
    raft::{LogId, NodeId, SnapshotMeta, TypeConfig, Vote},
};

/// How long openraft gets to respond to a heartbeat before the filter does. openraft is silent while it syncs a vote,
/// installs a snapshot, or waits on a full disk or apply queue.
const HEARTBEAT_RESPONSE_TIMEOUT: Duration = Duration::from_millis(50);
/// Entries are refused once a sync has been pending this long. Otherwise the leader's retries would exhaust memory.
const APPEND_BACKPRESSURE_AGE: Duration = Duration::from_secs(5);

pub(crate) struct RaftRequestFilter {
    pub openraft: RaftConsensus<StateMachine>,
    pub consensus: RaftHandle,
    pub election: Arc<Election>,
    pub rollback: Arc<RollbackCheck>,
    pub progress: Arc<ProgressMonitor>,
    pub snapshots: Snapshots,
}

impl RaftRequestFilter {
    async fn filter_append(&self, rpc: AppendEntriesRequest<TypeConfig>) -> Result<AppendResult<TypeConfig>> {
        self.rollback.wait_until_passed().await;
        let vote = rpc.vote;
        let prev = rpc.prev_log_id;
        let is_heartbeat = rpc.entries.is_empty();
        let log_ids = prev.into_iter().chain(rpc.entries.iter().map(|entry| entry.log_id));
        let is_current_leader = self.check_sender(vote, log_ids)?;
        if is_current_leader {
            self.consensus.record_leader_request(vote, rpc.leader_commit);
            self.election.record_leader_request(vote);
        }
        if !is_heartbeat && self.consensus.log.sync_timer().pending() >= APPEND_BACKPRESSURE_AGE {
            return Err(Error::unavailable("this node's disk is stalled"));
        }
        let mut response = self.openraft.append(rpc);
        if !is_heartbeat {
            return response.await;
        }
        match timeout(HEARTBEAT_RESPONSE_TIMEOUT, &mut response).await {
            Ok(response) => response,
            Err(_) if self.consensus.log.confirms_heartbeat(vote, prev) => {
                let log_matches_up_to_prev: AppendResult<TypeConfig> = Ok(prev);
                Ok(log_matches_up_to_prev)
            }
            Err(_) => response.await,
        }
    }

    /// Returns whether the sender is the current leader; openraft rejects other senders. If the current leader's
    /// `entries` contradict this node's log, fails and stops the node.
    fn check_sender(&self, vote: Vote, entries: impl Iterator<Item = LogId>) -> Result<bool> {
        // Read before this node's vote, so that a later leader's commit point is never compared with the sender's log.
        let committed = self.consensus.log.committed();
        let is_current = vote >= self.consensus.vote();
        if is_current && let Some(committed) = committed {
            self.rollback.check_leader_log(vote.leader_id().voted_for, entries, committed)?;
        }
        Ok(is_current)
    }

    async fn filter_vote(&self, mut rpc: VoteRequest<TypeConfig>) -> Result<VoteResponse<TypeConfig>> {
        self.rollback.wait_until_passed().await;
        if !self.rollback.may_lead(rpc.last_log_id) {
            let is_granted = false;
            return Ok(VoteResponse::new(self.consensus.vote(), self.consensus.log.last_log_id(), is_granted));
        }
        // `election` enforces the leader's lease, so openraft must not. It skips its own lease check if the request
        // poses as a leadership transfer from the last leader.
        rpc.leadership_transfer_from = Some(self.consensus.vote());
        self.openraft.vote(rpc).await
    }
}

impl Consensus for RaftRequestFilter {
    fn append(&self, rpc: AppendEntriesRequest<TypeConfig>) -> BoxFuture<'_, Result<AppendResult<TypeConfig>>> {
        self.filter_append(rpc).boxed()
    }

    fn vote(&self, rpc: VoteRequest<TypeConfig>) -> BoxFuture<'_, Result<VoteResponse<TypeConfig>>> {
        self.filter_vote(rpc).boxed()
    }

    fn pre_vote(&self, rpc: VoteRequest<TypeConfig>) -> BoxFuture<'_, Result<VoteResponse<TypeConfig>>> {
        Box::pin(async move { Ok(self.election.pre_vote(&rpc)) })
    }

    fn transfer(
        &self,
        rpc: TransferLeaderRequest<TypeConfig>,
    ) -> BoxFuture<'_, Result<TransferLeaderResponse<TypeConfig>>> {
        self.rollback.wait_until_passed().then(|_| self.openraft.transfer(rpc)).boxed()
    }

    fn install(&self, vote: Vote, meta: SnapshotMeta, file: SnapshotFile) -> BoxFuture<'_, Result<Vote>> {
        Box::pin(async move {
            self.rollback.wait_until_passed().await;
            self.check_sender(vote, meta.last_log_id.into_iter())?;
            self.openraft.install(vote, meta, file).await
        })
    }

    fn initialized(&self) -> BoxFuture<'_, Result<bool>> {
        self.openraft.initialized()
    }

    fn make_space_for_snapshot(&self) -> BoxFuture<'_, IncomingSnapshotSpace> {
        let space = self.consensus.space.clone();
        spawn_blocking(move || space.make_space_for_incoming_snapshot()).map(|space| space.unwrap_or_default()).boxed()
    }

    fn stored_snapshot_bytes(&self) -> u64 {
        self.snapshots.total_bytes()
    }

    fn progress(&self, requester: NodeId, durable: DurablePoint) -> Option<ProgressReport> {
        self.rollback.record_if_went_back(requester, durable);
        Some(self.progress.report(requester))
    }
}
