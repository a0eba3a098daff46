//! Claims of other clusters to this node's address. The handshake records them, and `formation::claimed_address` decides.

use tokio::sync::watch;

use crate::disk::identity::ClusterId;

/// A call of a node that has proved the secret, and expects another member of its own cluster at this address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AddressClaim {
    pub cluster: ClusterId,
    /// Name of the calling node.
    pub caller: String,
}

#[derive(Default)]
pub(crate) struct AddressClaims {
    pub newest: watch::Sender<Option<AddressClaim>>,
    /// Reason why this node has stopped serving, once it has yielded to a claim.
    pub yielded: watch::Sender<Option<String>>,
}

impl AddressClaims {
    pub fn has_yielded(&self) -> bool {
        self.yielded.borrow().is_some()
    }
}

/// The refusal of a `node` that has yielded. Peers, clients and backends get it, so it has no paths.
pub fn yielded_refusal(node: &str) -> String {
    format!("{node} serves no clients, because another cluster has a member at its address")
}
