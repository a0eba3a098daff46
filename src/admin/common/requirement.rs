//! Conditions that a node must meet to serve a route. A node that has not joined its cluster has an empty state and
//! knows no peers, so its handlers would wrongly report an empty chat, or that an event reached everyone.

use moim_raft::net::yielded_refusal;
use serde::Serialize;

use super::request_response::AdminFailure;
use crate::node::Node;

/// Ordered from weakest to strongest: each implies those before it. [`Self::description`] defines them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Requirement {
    Process,
    State,
    Membership,
    Service,
    Readiness,
}

impl Requirement {
    /// One sentence for the OpenAPI document.
    pub fn description(self) -> &'static str {
        match self {
            Self::Process => "Works on any running node.",
            Self::State => "Needs a node that has caught up with its cluster once, and was not removed.",
            Self::Membership => "Needs a node that has the cluster's state, and has not yielded its address.",
            Self::Service => "Needs a member that has caught up since its process began.",
            Self::Readiness => "Needs a node that is ready.",
        }
    }

    /// Why the node does not meet this requirement now. A node *yields* its address to another cluster's member.
    pub fn unmet_reason(self, node: &Node) -> Option<String> {
        let why = if self >= Self::State && node.store.is_removed() {
            "this node was removed from its cluster".to_owned()
        } else if self >= Self::Membership && node.store.has_yielded_address() {
            yielded_refusal("this node")
        } else if self >= Self::State && !has_cluster_state(node) {
            with_startup_progress("this node does not have the state of a cluster yet", node)
        } else if self >= Self::Service && (!node.health.was_ever_ready() || node.upgrade.is_resuming_clients()) {
            with_startup_progress("this node is starting", node)
        } else if self >= Self::Readiness {
            return node.health.not_ready_reasons().into_iter().next().map(|reason| reason.why);
        } else {
            return None;
        };
        Some(why)
    }

    pub fn check(self, node: &Node) -> Result<(), AdminFailure> {
        let Some(why) = self.unmet_reason(node) else { return Ok(()) };
        Err(AdminFailure::not_executed(format!("{why}; send the request to another node, or try again later")))
    }
}

/// True if the node has ever caught up with its cluster. The state lists the node from then on, so this also holds
/// after a restart without a quorum. A node with a new disk has a new id, which the state does not list.
fn has_cluster_state(Node { health, store, .. }: &Node) -> bool {
    health.was_ever_ready() || store.read(|state| state.node(store.node()).is_some())
}

fn with_startup_progress(why: &str, node: &Node) -> String {
    let status = node.store.status();
    match [status.waiting, status.entering].iter().find(|progress| !progress.is_empty()) {
        Some(progress) => format!("{why} ({progress})"),
        None => why.to_owned(),
    }
}
