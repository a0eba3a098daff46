//! The transfer of this node's vote, and the nodes that the cluster has forgotten: see [`crate::cluster::members`].

use std::cmp::Reverse;

use futures_util::{FutureExt, future::BoxFuture};

use super::Store;
use crate::{
    command::Availability,
    raft::{NodeId, Peer},
    state::Node,
};

impl Store {
    /// Names of the voters that are down, stalled or stopping, if the rest is no majority without this node; otherwise none.
    pub fn voters_missing_for_stop(&self) -> Vec<String> {
        self.0.own_vote.voters_missing_for_stop()
    }

    /// The name and the address that this process announces.
    pub(crate) fn own_peer(&self) -> &Peer {
        &self.0.local.peer
    }

    /// Declares that this node is shutting down, so that a spare can take its vote.
    pub(crate) fn declare_leaving(&self) -> BoxFuture<'_, ()> {
        self.0.own_vote.declare_leaving().boxed()
    }

    /// Waits until this stopping node may exit. The caller sets the deadline.
    pub(crate) fn wait_for_vote_transfer(&self) -> BoxFuture<'_, ()> {
        self.0.own_vote.hold().boxed()
    }

    /// True if [`Store::wait_for_vote_transfer`] would wait now.
    pub(crate) fn is_vote_transfer_pending(&self) -> bool {
        self.0.own_vote.is_held()
    }

    /// The reason why the cluster cannot afford to lose a voter yet, although this new node runs.
    pub(crate) fn no_vote_reason(&self) -> Option<String> {
        self.0.own_vote.unready_reason()
    }

    /// The records of the members. The state also has those of forgotten nodes.
    pub(crate) fn member_nodes(&self) -> Vec<Node> {
        let mut nodes = self.read(|state| state.nodes());
        nodes.retain(|node| self.0.consensus.member_by_id(node.id).is_some());
        nodes
    }

    /// True if a node has shut down since its last start, or is doing that.
    pub(crate) fn is_leaving(&self, node: NodeId) -> bool {
        self.read(|state| state.availabilities().remove(&node)) == Some(Availability::Leaving)
    }

    /// The former members that may join again with their data, the one that has left last first.
    pub(crate) fn forgotten_nodes(&self) -> Vec<Node> {
        let mut nodes = self.read(|state| state.nodes());
        nodes.retain(|node| !node.live && self.0.consensus.member_by_id(node.id).is_none());
        nodes.sort_by_key(|node| Reverse(node.ended_at(node.incarnation)));
        nodes
    }
}
