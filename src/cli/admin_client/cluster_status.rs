//! Interprets the cluster status that a node reports: quorum, readiness, addresses, and the outcome of an upgrade.

use std::net::SocketAddr;

use crate::cli::{CliError, pluralize, terminal::output::sanitize_for_terminal};
pub use crate::{
    admin::status_types::{ClusterStatus, NodeStatus},
    node::upgrade::UpgradeClientImpact,
};

/// A node counts as caught up if it lags by fewer log entries than this.
pub const CAUGHT_UP_LAG_ENTRIES_MAX: u64 = 100;
/// Printed below the node table if there is no leader.
pub const NO_LEADER_TABLE_NOTE: &str = "there is no leader with a quorum now: writes and membership changes are \
    blocked until more voters are back. If their disks are permanently lost: \"moim node recover --help\"\n";
/// Printed below the node table if the responding node cannot reach any other.
pub const ISOLATED_NODE_TABLE_NOTE: &str = "this node cannot reach any of the others: they are down, or it is cut off \
    and they continue without it. Try another one (--admin HOST:PORT). If their disks are permanently lost: \"moim \
    node recover --help\"\n";

/// Explains why writes are blocked, as far as the responding node knows. `None` if there is a leader with a quorum.
pub fn no_quorum_reason(cluster: &ClusterStatus) -> Option<&'static str> {
    let others = || cluster.nodes.iter().filter(|node| node.name != cluster.node);
    let is_isolated = || !cluster.node.is_empty() && others().count() > 0 && others().all(|node| node.ready.is_none());
    if cluster.has_leader() {
        None
    } else if is_isolated() {
        Some(ISOLATED_NODE_TABLE_NOTE)
    } else {
        Some(NO_LEADER_TABLE_NOTE)
    }
}

/// True if the responding node is not a cluster member. Older versions show that only by omitting the cluster id.
pub fn is_status_of_non_member(json: &[u8]) -> bool {
    serde_json::from_slice::<ClusterStatus>(json)
        .is_ok_and(|status| status.not_member.is_some() || status.cluster.is_none())
}

/// True if this address identifies exactly one node. That rules out an unspecified address, and a loopback address that
/// several nodes report: each means its own machine, but the caller would reach only the local one.
pub fn is_unique_admin_address(cluster: &ClusterStatus, address: &str) -> bool {
    let unspecified = address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
    !unspecified && cluster.nodes.iter().filter(|node| node.admin.as_deref() == Some(address)).count() == 1
}

/// Finds a node by id or name. A shared name means the node that responds, as after a lost disk.
pub fn find_node<'a>(cluster: &'a ClusterStatus, name_or_id: &str) -> Result<&'a NodeStatus, CliError> {
    if let Some(node) = cluster.node_by_id(name_or_id) {
        return Ok(node);
    }
    let named: Vec<_> = cluster.nodes.iter().filter(|node| node.name == name_or_id).collect();
    let responding: Vec<_> = named.iter().copied().filter(|node| node.ready.is_some()).collect();
    match (&named[..], &responding[..]) {
        ([one], _) | (_, [one]) => Ok(one),
        ([], _) => {
            Err(CliError::Usage(format!("there is no node \"{name_or_id}\"; the nodes are {}", node_names(cluster))))
        }
        _ => {
            let ids: Vec<_> = named.iter().map(|node| format!("{} ({})", node.id, node.role)).collect();
            let why = format!("more than one node has the name \"{name_or_id}\"; give the id: {}", ids.join(", "));
            Err(CliError::Usage(why))
        }
    }
}

pub fn node_action_path(cluster: &ClusterStatus, node: &NodeStatus, action: &str) -> String {
    format!("/v1/nodes/{}/{action}", node.name_or_id(&cluster.nodes))
}

pub fn node_names(cluster: &ClusterStatus) -> String {
    cluster.nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// Returns `Ok` if the node is ready, otherwise the reasons in one line.
pub fn node_readiness(node: &NodeStatus) -> Result<(), String> {
    match (node.ready, node.why.as_deref().unwrap_or_default()) {
        (Some(true), _) => Ok(()),
        (Some(false), []) => Err("not ready".to_owned()),
        (Some(false), why) => Err(why.join("; ")),
        (None, _) => Err("no answer".to_owned()),
    }
}

/// True for a learner that does not respond. The cluster does not depend on it, so a deploy skips it.
pub fn is_stopped_learner(node: &NodeStatus) -> bool {
    !node.is_voter() && node.ready.is_none()
}

pub fn describe_upgrade_outcome(
    UpgradeClientImpact { kept, closed, changed, silence_ms, .. }: &UpgradeClientImpact,
) -> String {
    let cause = if changed.is_empty() { String::new() } else { format!(" due to changed {}", changed.join(" and ")) };
    let kept = pluralize(*kept as u64, "connection");
    sanitize_for_terminal(format!("{kept} kept, {closed} closed{cause}, silent for {silence_ms} ms"))
}
