//! Routes requests that only the leader can serve: locally if this node leads, and otherwise over the network.

use std::{sync::Arc, time::Duration};

use super::raft_handle::RaftHandle;
use crate::{
    error::{Error, Result},
    net::{CallRequest, CallResponse, FromLeader, Peers},
};

#[derive(Clone)]
pub(crate) struct LeaderClient {
    pub consensus: RaftHandle,
    pub peers: Arc<Peers>,
}

impl LeaderClient {
    /// Makes one request to the leader, without a retry. If this node leads, `local` gives the result. Otherwise
    /// `request` is sent to the leader, and `read` extracts the result from its response.
    ///
    /// # Errors
    /// `Unavailable` when no leader is known, or it no longer leads or does not respond in time; the outcome is then
    /// unknown. Otherwise the leader's error.
    pub async fn request<T>(
        &self,
        timeout: Duration,
        local: impl Future<Output = Result<FromLeader<T>>>,
        request: impl FnOnce() -> Result<CallRequest>,
        read: impl FnOnce(CallResponse) -> Option<FromLeader<T>>,
    ) -> Result<T> {
        let result = match self.consensus.leader() {
            None => return Err(Error::unavailable("no leader is known")),
            Some((id, _)) if id == self.consensus.own_node_id() => local.await?,
            Some((id, peer)) => {
                let response = self.peers.call(id, &peer.addr, &request()?, timeout).await?;
                read(response).ok_or_else(|| Error::unavailable("a mismatched response"))?
            }
        };
        match result {
            FromLeader::Leader(result) => Ok(result),
            FromLeader::NotLeader { .. } => Err(Error::unavailable("the leader is changing")),
        }
    }
}
