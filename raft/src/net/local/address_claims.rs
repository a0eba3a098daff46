//! Claims by other clusters that this node's address belongs to one of their members. The handshake records them, and
//! `formation::claimed_address` decides whether this node *yields*, that is, stops serving.

use tokio::sync::watch;

use crate::disk::identity::ClusterId;

/// A call from a node that proved the secret, and expected a member of its own cluster at this address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AddressClaim {
    pub cluster: ClusterId,
    /// Name of the calling node.
    pub caller: String,
}

#[derive(Default)]
pub(crate) struct AddressClaims {
    pub newest: watch::Sender<Option<AddressClaim>>,
    /// Why this node has stopped serving, once it has yielded to a claim.
    pub yielded: watch::Sender<Option<String>>,
}

impl AddressClaims {
    pub fn has_yielded(&self) -> bool {
        self.yielded.borrow().is_some()
    }
}

/// The refusal sent by a `node` that has yielded. Peers, clients and backends see it, so it contains no paths.
pub fn yielded_refusal(node: &str) -> String {
    format!("{node} serves no clients, because another cluster has a member at its address")
}
