//! The handler for requests of other nodes.

use std::{
    future,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use tokio::{net::TcpStream, sync::mpsc};

use super::{clock::Clock, consensus::Consensus, drive::append, failover::Failover, form::Formation, members::Members};
use crate::{
    codec::{self, Kind},
    command::{Batch, NodeId},
    error::{Error, Result},
    machine::Replica,
    net::{App, Ask, CallRequest, CallResponse, Forwarded, FromLeader, Local, Remote},
    raft::Peer,
};

/// Timeout for forwarding a join to the leader. It is shorter than the timeout of the joining node.
const ASK_LEADER_MAX: Duration = Duration::from_millis(500);

/// Responds to the requests of other nodes.
pub(crate) struct Responder {
    pub local: Arc<Local>,
    pub consensus: Consensus,
    pub clock: Arc<Clock>,
    pub former: Arc<Formation>,
    pub replica: Arc<Replica>,
    pub members: Arc<Members>,
    pub failover: Arc<Failover>,
    pub bus: mpsc::Sender<Bytes>,
    pub tunnels: mpsc::Sender<TcpStream>,
    /// Handles requests to the layers above, once they have set it.
    pub ask: Arc<OnceLock<Ask>>,
}

impl Responder {
    async fn answer(&self, from: Remote, request: CallRequest) -> Result<CallResponse> {
        Ok(match request {
            CallRequest::Forward { batch } => {
                let batch: Batch = codec::decode(Kind::Batch, &batch)?;
                if batch.node != from.node {
                    return Err(Error::refused("a batch of another node"));
                }
                self.must_be_member(&from)?;
                let appended = append(&self.consensus, &self.clock, batch).await;
                CallResponse::Forwarded(match appended {
                    Ok(index) => Forwarded::Accepted { index },
                    Err(Error::Unavailable(_)) => Forwarded::NotLeader { leader: None },
                    Err(e) => return Err(e),
                })
            }
            CallRequest::ReadIndex => CallResponse::ReadIndex(match self.consensus.read_index().await {
                Ok(index) => FromLeader::Leader(index),
                Err(_) => FromLeader::nobody(),
            }),
            CallRequest::Ask(question) => match self.ask.get() {
                Some(ask) => CallResponse::Ask(ask(question).await),
                None => return Err(Error::unavailable("this node is still starting")),
            },
            CallRequest::Hashes => CallResponse::Hashes(self.replica.hashes()),
            CallRequest::Join { id, peer } if id == from.node => CallResponse::Join(self.join(id, peer).await),
            CallRequest::Join { id, peer } => {
                self.must_be_member(&from)?;
                CallResponse::Join(self.members.take_in(id, peer).await)
            }
            CallRequest::Change(change) => {
                self.must_be_member(&from)?;
                CallResponse::Changed(self.members.change(&change).await?)
            }
            CallRequest::Members => CallResponse::Members(self.members.list()),
            CallRequest::HasLost { term } => CallResponse::Lost(self.failover.has_lost(term).await),
            CallRequest::ParkTunnels(ids) => {
                self.must_be_member(&from)?;
                self.local.tunnels.wait_for(from.node, &ids);
                CallResponse::Parking
            }
            CallRequest::Probe | CallRequest::Form { .. } => {
                let answer = self.former.answer(&from, &request).await;
                answer.ok_or_else(|| Error::refused("a request that this version does not know"))?
            }
        })
    }
}

impl Responder {
    /// Adds a node to the cluster, or forwards the request to the leader, because the joining node may not know where
    /// the leader is. A request is forwarded at most once.
    async fn join(&self, id: NodeId, peer: Peer) -> FromLeader<std::result::Result<(), String>> {
        // A node that was given a list of all nodes may also send the request to itself.
        if id != self.members.node && self.consensus.peer(id).is_some_and(|known| known.addr != peer.addr) {
            self.members.leader.peers.has_moved(id, &peer.addr);
        }
        let taken = self.members.take_in(id, peer.clone()).await;
        let other_leads = self.consensus.leader().is_some_and(|(leader, _)| ![id, self.members.node].contains(&leader));
        if !other_leads || matches!(taken, FromLeader::Leader(_)) {
            return taken;
        }
        let request = || Ok(CallRequest::Join { id, peer });
        let read = |response| match response {
            CallResponse::Join(answer) => Some(answer),
            _ => None,
        };
        let asked = self.members.leader.ask(ASK_LEADER_MAX, future::ready(Ok(taken)), request, read).await;
        asked.map_or_else(|_| FromLeader::nobody(), FromLeader::Leader)
    }

    fn must_be_member(&self, from: &Remote) -> Result<()> {
        let known = self.consensus.peer(from.node).map(|_| ());
        known.ok_or_else(|| Error::refused("only a node of this cluster may make this request"))
    }
}

impl App for Responder {
    fn call(&self, from: Remote, request: CallRequest) -> BoxFuture<'_, Result<CallResponse>> {
        self.answer(from, request).boxed()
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
