//! A node that is in a cluster, and whose `--join` leads to another one.
//!
//! Service files often keep the `--join` of the first start, so in a cluster of several nodes this is only worth a
//! warning. If the node is alone in its cluster, there may be a split brain: two chats behind one balancer. Then the
//! node that serves clients stays ready, and the newcomer does not become ready:
//!
//! | the lone node | and the other one | then the lone node |
//! | --- | --- | --- |
//! | has served clients, and was not refused then | | stays ready, and warns |
//! | has not | | is not ready until it is no longer alone, or `--join` is corrected |
//! | began with the data of the other cluster | has a majority there | is not ready: that cluster was not lost |

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::sleep;

use super::{FORMATION_REQUEST_TIMEOUT, Formation};
use crate::{
    command::NodeId,
    disk::identity::{ClusterBinding, ClusterId},
    error::Error,
    net::{
        CallRequest, Peers, REFUSAL_HAS_MAJORITY_SUFFIX,
        connect::handshake::{ListenerAtAddress, identify_listener_at_address},
    },
};

/// Interval at which a node that is alone polls the addresses of `--join`.
const JOIN_ADDRESS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Number of polls after which an unreachable address counts as having no node.
const JOIN_UNREACHABLE_POLLS_MIN: u32 = 10;

/// Facts about a node's own cluster that decide how it reacts to another one.
pub struct OwnClusterFacts {
    pub is_alone: bool,
    /// Clusters whose data this one began with.
    pub predecessors: Vec<ClusterId>,
}

/// Other clusters to which `--join` leads, as this node reacts to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignClusterStatus {
    /// Reason why this node is not ready; empty if it is.
    pub gives_way: String,
    /// Warning of a node that stays ready; empty if there is none.
    pub warning: String,
}

/// Result of the check whether this node has served clients while no other node refused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServedOrNewcomer {
    /// Not decided yet. Holds the number of polls so far.
    Unknown(u32),
    Served,
    /// Another node was there first, so this one may be the newcomer.
    Newcomer,
}

impl Formation {
    /// Probes whether these addresses refuse this node: once in a cluster of several nodes, else while it is alone.
    pub async fn watch_foreign_cluster(
        self: Arc<Self>,
        join: Vec<String>,
        local_cluster: impl Fn() -> OwnClusterFacts,
    ) {
        let ClusterBinding::Settled { cluster, .. } = self.cluster_binding() else { return };
        let has_served = self.local.identity().has_served_clients();
        let (mut warned, mut seniority) =
            (false, if has_served { ServedOrNewcomer::Served } else { ServedOrNewcomer::Unknown(0) });
        loop {
            let refusals = join_all(join.iter().map(|addr| probe_for_refusal_reason(&self.peers, addr))).await;
            let refusals: Vec<String> = refusals.into_iter().flatten().collect();
            let OwnClusterFacts { is_alone, predecessors } = local_cluster();
            if !refusals.is_empty() && !warned {
                tracing::warn!(
                    "--join leads to a node that refuses this one: {}. This node stays in its cluster {cluster}; to have it \
                     in another one, start it with an empty data folder, else correct --join",
                    refusals.join("; ")
                );
                warned = true;
            }
            let served = seniority == ServedOrNewcomer::Served;
            let now = if is_alone {
                resolve_cluster_conflict(&cluster, &refusals, served, &predecessors)
            } else {
                ForeignClusterStatus::default()
            };
            self.foreign_cluster.send_if_modified(|before| std::mem::replace(before, now.clone()) != now);
            if join.is_empty() || !is_alone {
                return;
            }
            if let ServedOrNewcomer::Unknown(polls) = seniority {
                seniority = self.check_served_or_newcomer(&join, !refusals.is_empty(), polls + 1).await;
            }
            sleep(JOIN_ADDRESS_POLL_INTERVAL).await;
        }
    }

    /// Finds out whether this node is the only one at the addresses of `--join`, and stores the mark if it is.
    async fn check_served_or_newcomer(&self, join: &[String], was_refused: bool, polls: u32) -> ServedOrNewcomer {
        let listeners = join_all(join.iter().map(|addr| identify_listener_at_address(addr))).await;
        let seniority = decide_served_or_newcomer(self.local.node(), was_refused, &listeners, polls);
        if seniority == ServedOrNewcomer::Served
            && let Err(error) = self.local.identity().mark_served_clients()
        {
            tracing::warn!("{}", error.why());
        }
        seniority
    }
}

/// Decides from one poll whether another node was there first. A refusal proves that, also if the node that sent it has
/// stopped since. A refused connection proves that no node is there; an unreachable address does so only after several
/// polls.
fn decide_served_or_newcomer(
    me: NodeId,
    was_refused: bool,
    listeners: &[ListenerAtAddress],
    polls: u32,
) -> ServedOrNewcomer {
    let is_other = |listener: &ListenerAtAddress| match listener {
        ListenerAtAddress::Node(there) => there.node != me,
        ListenerAtAddress::Silent => true,
        ListenerAtAddress::Nobody | ListenerAtAddress::Unreachable | ListenerAtAddress::Unresolved => false,
    };
    let is_unreachable = |listener: &ListenerAtAddress| {
        matches!(listener, ListenerAtAddress::Unreachable | ListenerAtAddress::Unresolved)
    };
    if was_refused || listeners.iter().any(is_other) {
        ServedOrNewcomer::Newcomer
    } else if polls < JOIN_UNREACHABLE_POLLS_MIN && listeners.iter().any(is_unreachable) {
        ServedOrNewcomer::Unknown(polls)
    } else {
        ServedOrNewcomer::Served
    }
}

/// Implements the table above for a node that is alone.
fn resolve_cluster_conflict(
    cluster: &str,
    refusals: &[String],
    served: bool,
    predecessors: &[ClusterId],
) -> ForeignClusterStatus {
    let lives_on = |why: &&String| {
        why.contains(REFUSAL_HAS_MAJORITY_SUFFIX) && predecessors.iter().any(|before| why.contains(before))
    };
    let counts = if served { refusals.iter().find(lives_on) } else { refusals.first() };
    match (counts, refusals.first()) {
        (Some(why), _) => {
            ForeignClusterStatus { gives_way: split_brain_message(cluster, why), ..ForeignClusterStatus::default() }
        }
        (None, Some(why)) => {
            ForeignClusterStatus { warning: foreign_newcomer_warning(cluster, why), ..ForeignClusterStatus::default() }
        }
        (None, None) => ForeignClusterStatus::default(),
    }
}

fn split_brain_message(cluster: &str, why: &str) -> String {
    format!(
        "this node is alone in its cluster {cluster}, and --join leads to another one ({why}): there would be two chats. Choose \
         the node whose data you want to keep. Stop the others, move their data folders away and start them again: they join \
         it. If this node belongs alone, start it without --join"
    )
}

fn foreign_newcomer_warning(cluster: &str, why: &str) -> String {
    format!(
        "this node keeps serving its clients in cluster {cluster}, and --join leads to a node of another one ({why}). Stop that \
         node, move its data folder away and start it again: then it joins this one"
    )
}

/// Reason why the node at that address refuses this one; `None` if it does not, or does not respond.
async fn probe_for_refusal_reason(peers: &Peers, addr: &str) -> Option<String> {
    match peers.call_addr(addr, &CallRequest::Probe, FORMATION_REQUEST_TIMEOUT).await {
        Err(Error::Refused(why)) => Some(why),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_node_is_the_newcomer_also_if_the_other_node_has_stopped_since() {
        let decide = |was_refused, listener, polls| decide_served_or_newcomer(1, was_refused, &[listener], polls);
        assert_eq!(decide(true, ListenerAtAddress::Nobody, 1), ServedOrNewcomer::Newcomer);
        assert_eq!(decide(false, ListenerAtAddress::Silent, 1), ServedOrNewcomer::Newcomer);
        assert_eq!(decide(false, ListenerAtAddress::Nobody, 1), ServedOrNewcomer::Served);
        assert_eq!(decide(false, ListenerAtAddress::Unreachable, 1), ServedOrNewcomer::Unknown(1));
        let polls = JOIN_UNREACHABLE_POLLS_MIN;
        assert_eq!(decide(false, ListenerAtAddress::Unreachable, polls), ServedOrNewcomer::Served);
    }

    #[test]
    fn a_serving_node_stays_ready_unless_its_predecessor_has_a_majority() {
        let (newcomer, old) = ("b is in clusterb".to_owned(), "b is in clusterx".to_owned());
        let alive = format!("{old}{REFUSAL_HAS_MAJORITY_SUFFIX}");
        let ready = |why: &String, served| {
            let found =
                resolve_cluster_conflict("clustera", std::slice::from_ref(why), served, &["clusterx".to_owned()]);
            assert_ne!(found.gives_way.is_empty(), found.warning.is_empty(), "{found:?}");
            found.gives_way.is_empty()
        };
        assert_eq!([&newcomer, &old, &alive].map(|why| ready(why, true)), [true, true, false]);
        assert_eq!([&newcomer, &old, &alive].map(|why| ready(why, false)), [false; 3]);
        assert!(ready(&format!("{newcomer}{REFUSAL_HAS_MAJORITY_SUFFIX}"), true));
        assert_eq!(resolve_cluster_conflict("clustera", &[], false, &[]), ForeignClusterStatus::default());
    }
}
