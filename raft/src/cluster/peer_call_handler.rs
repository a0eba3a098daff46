//! Dispatches each [`CallRequest`] from another node to the component that serves it. Also passes bus messages and
//! tunnels (plain byte streams between nodes) to the layers above.

use std::{
    future,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use tokio::{net::TcpStream, sync::mpsc};

use super::{
    batch_sender::stamp_and_append_batch, clock::Clock, election::Election, formation::Formation,
    members::MembershipManager, raft_handle::RaftHandle,
};
use crate::{
    codec::{self, EnvelopeKind},
    command::{Batch, NodeId},
    error::{Error, Result},
    machine::Replica,
    net::{BatchForwardResult, CallHandler, CallRequest, CallResponse, FromLeader, LocalNode, PeerApp, RemoteNode},
    raft::Peer,
};

/// Timeout for forwarding a join to the leader. It is shorter than the joining node's own timeout.
const FORWARD_JOIN_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct PeerCallHandler {
    pub local: Arc<LocalNode>,
    pub consensus: RaftHandle,
    pub clock: Arc<Clock>,
    pub formation: Arc<Formation>,
    pub replica: Arc<Replica>,
    pub members: Arc<MembershipManager>,
    pub election: Arc<Election>,
    pub bus: mpsc::Sender<Bytes>,
    pub tunnels: mpsc::Sender<TcpStream>,
    /// Handles requests to the layers above, once they have set it.
    pub request_handler: Arc<OnceLock<CallHandler>>,
}

impl PeerCallHandler {
    async fn respond(&self, from: RemoteNode, request: CallRequest) -> Result<CallResponse> {
        Ok(match request {
            CallRequest::Forward { batch } => {
                let batch: Batch = codec::decode(EnvelopeKind::Batch, &batch)?;
                if batch.node != from.node {
                    return Err(Error::refused("a batch from another node"));
                }
                self.check_caller_is_member(&from)?;
                let appended = stamp_and_append_batch(&self.consensus, &self.clock, &self.replica, batch).await;
                CallResponse::Forwarded(match appended {
                    Ok(index) => BatchForwardResult::Accepted { index },
                    Err(Error::Unavailable(_)) => BatchForwardResult::NotLeader { leader: None },
                    Err(e) => return Err(e),
                })
            }
            CallRequest::ReadIndex => {
                // The caller is about to wait for entries, and replication may still be backing off from its restart.
                _ = self.consensus.raft.trigger().reset_backoff([from.node]).await;
                CallResponse::ReadIndex(match self.consensus.read_index().await {
                    Ok(index) => FromLeader::Leader(index),
                    Err(_) => FromLeader::not_leader(),
                })
            }
            CallRequest::Ask(payload) => match self.request_handler.get() {
                Some(handler) => CallResponse::Ask(self.local.runtimes.run_app_handler(handler(payload)).await),
                None => return Err(Error::unavailable("this node is still starting")),
            },
            // A test of whether large packets get through.
            CallRequest::Padding(_) => CallResponse::Arrived,
            CallRequest::Fullness(theirs) => {
                self.consensus.disks.record(from.node, theirs);
                CallResponse::Fullness(self.consensus.space.fullness())
            }
            CallRequest::Hashes => CallResponse::Hashes(self.replica.hashes()),
            CallRequest::Join { id, peer } => {
                let is_forwarded = id != from.node;
                CallResponse::Join(if is_forwarded {
                    self.check_caller_is_member(&from)?;
                    self.members.admit_learner(id, peer, from.node).await
                } else {
                    self.admit_or_forward(id, peer).await
                })
            }
            CallRequest::Change(change) => {
                self.check_caller_is_member(&from)?;
                CallResponse::Changed(self.members.execute_change(&change).await?)
            }
            CallRequest::Members => CallResponse::Members(self.members.list()),
            CallRequest::HasLost { term } => CallResponse::Lost(self.election.confirm_leader_loss(term).await),
            CallRequest::ParkTunnels(ids) => {
                self.check_caller_is_member(&from)?;
                self.local.tunnels.park_for_upgrade(from.node, &ids);
                CallResponse::Parking
            }
            CallRequest::Probe | CallRequest::Form { .. } => {
                let result = self.formation.handle_peer_request(&from, &request).await;
                result.ok_or_else(|| Error::refused("a request that this version does not know"))?
            }
        })
    }

    /// Admits a node if this one leads. Otherwise forwards the request, because the joiner may not know the leader.
    /// A leader's own request goes back to it, as proof that this node has reached its new address.
    async fn admit_or_forward(&self, id: NodeId, peer: Peer) -> FromLeader<Result<(), String>> {
        // A node that was given a list of all nodes may also send the request to itself.
        let is_this_node = id == self.members.node;
        // A member that joins again from a new address must be reachable there before the configuration says so.
        if self.consensus.has_other_address(id, &peer.addr) && !is_this_node {
            self.members.leader.peers.set_address_hint(id, &peer.addr);
        }

        let local_result = self.members.admit_learner(id, peer.clone(), id).await;
        let was_decided_here = matches!(local_result, FromLeader::Leader(_));
        let leader_id = self.consensus.leader().map(|(leader, _)| leader);
        let other_node_leads = leader_id.is_some_and(|leader| leader != self.members.node);
        if was_decided_here || !other_node_leads {
            return local_result;
        }
        if leader_id == Some(id)
            && let Err(why) = self.members.check_new_address(id, &peer.addr).await
        {
            return FromLeader::Leader(Err(why));
        }

        let result_if_this_node_leads = future::ready(Ok(local_result));
        let build_request = || Ok(CallRequest::Join { id, peer });
        let parse_response = |response| match response {
            CallResponse::Join(result) => Some(result),
            _ => None,
        };
        let leader = &self.members.leader;
        match leader.request(FORWARD_JOIN_TIMEOUT, result_if_this_node_leads, build_request, parse_response).await {
            Ok(result) => FromLeader::Leader(result),
            Err(_) => FromLeader::not_leader(),
        }
    }

    fn check_caller_is_member(&self, from: &RemoteNode) -> Result<()> {
        if self.consensus.member_by_id(from.node).is_none() {
            return Err(Error::refused("only a node of this cluster may make this request"));
        }
        Ok(())
    }
}

impl PeerApp for PeerCallHandler {
    fn call(&self, from: RemoteNode, request: CallRequest) -> BoxFuture<'_, Result<CallResponse>> {
        self.respond(from, request).boxed()
    }

    fn bus(&self, _from: NodeId, bytes: Bytes) -> BoxFuture<'_, ()> {
        // An error means that the layers above have stopped.
        self.bus.send(bytes).map(drop).boxed()
    }

    fn tunnel(&self, stream: TcpStream) {
        // If the channel is full, the tunnel is dropped, which closes it for the other end too.
        _ = self.tunnels.try_send(stream);
    }
}
