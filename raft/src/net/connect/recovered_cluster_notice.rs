//! Handles a node that returns after an operator has given up its cluster as lost and recovered it as a new one.
//!
//! The node proves that it belongs to the old cluster, and is told which cluster is the successor. Invariant: the two
//! clusters are never both ready.
//!
//! | the old node | if the new cluster has one node | if it has several |
//! | --- | --- | --- |
//! | was never admitted to the old cluster | forgets it, and joins the new one | the same |
//! | has no quorum | stops | stops |
//! | has a quorum, so its cluster was not lost | continues; the new node is not ready | stops |
//!
//! In the last row, `formation::join_to_other_cluster` keeps the single new node unready.
//!
//! This file also builds the refusals for nodes of other clusters and for CLI commands.

use crate::{
    error::{Error, Result},
    level,
    net::{local::LocalNode, protocol::hello::Hello},
};

pub(super) struct SuccessorCluster {
    /// True if this node is the only one in the successor cluster.
    pub is_alone: bool,
}

/// Runs on the listener. Describes its cluster if an operator has abandoned the dialer's cluster in its favour.
pub(super) fn successor_of(local: &LocalNode, theirs: &Hello) -> Option<SuccessorCluster> {
    if !theirs.settled || !theirs.levels.supports(level::SUCCESSOR_CLUSTERS) {
        return None;
    }
    let cluster = theirs.cluster.as_ref()?;
    let view = local.cluster_view()?;
    let is_theirs_abandoned = view.succeeds(cluster)?;
    is_theirs_abandoned.then(|| SuccessorCluster { is_alone: view.members() == 1 })
}

/// Appended to a refusal to report that the refusing node's cluster has a majority.
pub(crate) const REFUSAL_HAS_MAJORITY_SUFFIX: &str = "; that one has its majority";

/// Adds detail to `why`, the reason for refusing a node of another cluster.
pub(super) fn explain_cluster_mismatch(local: &LocalNode, theirs: &Hello, why: &str) -> String {
    let here = local.cluster().unwrap_or_default();
    let there = theirs.cluster.clone().unwrap_or_default();
    if here == there {
        return why.to_owned();
    }
    let Some(view) = local.cluster_view() else { return why.to_owned() };
    let started_from_their_data = view.succeeds(&there).is_some();
    if started_from_their_data {
        return format!(
            "cluster {there} was restored from a backup as cluster {here}, to which {} belongs: move this node's data \
             directory aside and start it again to join the new cluster",
            local.peer.name
        );
    }
    let has_majority = view.members() > 1 && view.has_quorum();
    format!("{why}{}", if has_majority { REFUSAL_HAS_MAJORITY_SUFFIX } else { "" })
}

/// Sent to a CLI command after the hello. The suffix tells `moim node recover` that the cluster is not lost.
pub(super) fn cli_refusal(local: &LocalNode) -> String {
    let has_majority = local.cluster_view().is_some_and(|view| view.has_quorum());
    format!("a command is no node of a cluster{}", if has_majority { REFUSAL_HAS_MAJORITY_SUFFIX } else { "" })
}

/// Runs on the dialer, a node of the old cluster, and applies the table above. Returns the error that ends the dial.
pub(super) fn handle_successor_notice(local: &LocalNode, successor: &Hello, is_successor_alone: bool) -> Error {
    let old = local.cluster().unwrap_or_default();
    let new = successor.cluster.clone().unwrap_or_default();
    let recovered = format!("an operator has recovered cluster {old} as cluster {new} ({})", successor.name);
    let view = local.cluster_view();
    let was_admitted = view.is_some_and(|view| view.members() > 0);
    let has_quorum = view.is_some_and(|view| view.has_quorum());
    if !was_admitted {
        return match forget_settled_cluster(local) {
            Ok(()) => Error::refused(recovered),
            Err(e) => e,
        };
    }
    if is_successor_alone && has_quorum {
        return Error::refused(format!(
            "{recovered}, although the old cluster still has a majority: this would cause a split brain. Stop {}, move \
             its data directory aside and start it again",
            successor.name
        ));
    }
    let why = format!(
        "{recovered}, while this node was away. Move its data directory aside and start it again to join cluster {new}"
    );
    local.mark_superseded(&why);
    Error::refused(why)
}

fn forget_settled_cluster(local: &LocalNode) -> Result<()> {
    let mut identity = local.identity();
    if identity.is_settled() { identity.forget_cluster() } else { Ok(()) }
}
