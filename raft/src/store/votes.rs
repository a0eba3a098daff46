//! The store's methods for moving this node's vote to a spare, and for listing current and forgotten members. See
//! [`crate::cluster::members`].

use futures_util::{FutureExt, future::BoxFuture};

use super::Store;
use crate::{
    command::Availability,
    raft::{NodeId, Peer},
    state::Node,
};

impl Store {
    /// If this node's exit would break the quorum, names the voters that are down, stalled or stopping.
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

    /// Waits until this stopping node may exit, because its vote has moved or will not. The caller sets the deadline.
    pub(crate) fn wait_for_vote_transfer(&self) -> BoxFuture<'_, ()> {
        self.0.own_vote.hold().boxed()
    }

    /// True if [`Store::wait_for_vote_transfer`] would wait now.
    pub(crate) fn is_vote_transfer_pending(&self) -> bool {
        self.0.own_vote.is_held()
    }

    /// Why this new node is not ready: even with it running, the cluster cannot yet afford to lose a voter.
    pub(crate) fn no_vote_reason(&self) -> Option<String> {
        self.0.own_vote.unready_reason()
    }

    /// True if this node has `node.take-votes`, and its data directory has never been a spare or a voter.
    pub(crate) fn is_on_probation(&self) -> bool {
        self.0.own_vote.is_on_probation()
    }

    /// The current members' records. The state also keeps those of forgotten nodes.
    pub(crate) fn member_nodes(&self) -> Vec<Node> {
        let members = self.0.consensus.members();
        self.read(|state| members.iter().filter_map(|(id, _)| state.node(*id)).filter(|node| !node.removed).collect())
    }

    /// True if a node has begun or finished shutting down since its last start.
    pub(crate) fn is_leaving(&self, node: NodeId) -> bool {
        self.read(|state| state.availabilities().remove(&node)) == Some(Availability::Leaving)
    }

    /// Up to `limit` former members that may rejoin with their data, most recently departed first.
    pub(crate) fn forgotten_nodes(&self, limit: usize) -> Vec<Node> {
        let members = self.0.consensus.members();
        let is_forgotten = |node: &Node| members.iter().all(|(id, _)| *id != node.id);
        self.read(|state| state.down_nodes().filter(is_forgotten).take(limit).collect())
    }
}
