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

use super::{ANSWER_MAX, Formation};
use crate::{
    disk::identity::{Belongs, ClusterId},
    error::Error,
    net::{
        CallRequest, HAS_MAJORITY, Peers,
        connect::handshake::{Greeted, greet},
    },
};

/// Interval at which a node that is alone polls the addresses of `--join`.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Number of polls after which an unreachable address counts as having no node.
const LOOKS_MIN: u32 = 10;

/// Facts about a node's own cluster that decide how it reacts to another one.
pub struct OwnCluster {
    pub is_alone: bool,
    /// Clusters whose data this one began with.
    pub predecessors: Vec<ClusterId>,
}

/// Other clusters to which `--join` leads, as this node reacts to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Elsewhere {
    /// Reason why this node is not ready; empty if it is.
    pub gives_way: String,
    /// Warning of a node that stays ready; empty if there is none.
    pub warning: String,
}

/// Result of the check whether this node has served clients while no other node refused it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// Not decided yet. Holds the number of polls so far.
    Unknown(u32),
    Served,
    /// Another node was there first, so this one may be the newcomer.
    Newcomer,
}

impl Formation {
    /// Probes whether these addresses refuse this node: once in a cluster of several nodes, else while it is alone.
    pub async fn look_elsewhere(self: Arc<Self>, join: Vec<String>, own: impl Fn() -> OwnCluster) {
        let Belongs::Settled { cluster, .. } = self.belongs() else { return };
        let has_served = self.local.identity().has_served();
        let (mut warned, mut standing) = (false, if has_served { Standing::Served } else { Standing::Unknown(0) });
        loop {
            let refusals = join_all(join.iter().map(|addr| refusal(&self.peers, addr))).await;
            let refusals: Vec<String> = refusals.into_iter().flatten().collect();
            let OwnCluster { is_alone, predecessors } = own();
            if !refusals.is_empty() && !warned {
                tracing::warn!(
                    "--join leads to a node that refuses this one: {}. This node stays in its cluster {cluster}; to have it \
                     in another one, start it with an empty data folder, else correct --join",
                    refusals.join("; ")
                );
                warned = true;
            }
            let served = standing == Standing::Served;
            let now = if is_alone { judge(&cluster, &refusals, served, &predecessors) } else { Elsewhere::default() };
            self.elsewhere.send_if_modified(|before| std::mem::replace(before, now.clone()) != now);
            if join.is_empty() || !is_alone {
                return;
            }
            if let Standing::Unknown(looks) = standing {
                standing = self.standing(&join, looks + 1).await;
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Finds out whether this node is the only one at the addresses of `--join`. A refused connection proves that no
    /// node is there; an unreachable address does so only after several polls.
    async fn standing(&self, join: &[String], looks: u32) -> Standing {
        let (me, answers) = (self.local.node(), join_all(join.iter().map(|addr| greet(addr))).await);
        let is_other = |answer: &Greeted| match answer {
            Greeted::Node(there) => there.node != me,
            Greeted::Silent => true,
            Greeted::Nobody | Greeted::Unreachable => false,
        };
        if answers.iter().any(is_other) {
            return Standing::Newcomer;
        }
        if looks < LOOKS_MIN && answers.iter().any(|answer| matches!(answer, Greeted::Unreachable)) {
            return Standing::Unknown(looks);
        }
        if let Err(error) = self.local.identity().set_served() {
            tracing::warn!("{}", error.why());
        }
        Standing::Served
    }
}

/// Implements the table above for a node that is alone.
fn judge(cluster: &str, refusals: &[String], served: bool, predecessors: &[ClusterId]) -> Elsewhere {
    let lives_on = |why: &&String| why.contains(HAS_MAJORITY) && predecessors.iter().any(|before| why.contains(before));
    let counts = if served { refusals.iter().find(lives_on) } else { refusals.first() };
    match (counts, refusals.first()) {
        (Some(why), _) => Elsewhere { gives_way: two_chats(cluster, why), ..Elsewhere::default() },
        (None, Some(why)) => Elsewhere { warning: newcomer(cluster, why), ..Elsewhere::default() },
        (None, None) => Elsewhere::default(),
    }
}

fn two_chats(cluster: &str, why: &str) -> String {
    format!(
        "this node is alone in its cluster {cluster}, and --join leads to another one ({why}): there would be two chats. Choose \
         the node whose data you want to keep. Stop the others, move their data folders away and start them again: they join \
         it. If this node belongs alone, start it without --join"
    )
}

fn newcomer(cluster: &str, why: &str) -> String {
    format!(
        "this node keeps serving its clients in cluster {cluster}, and --join leads to a node of another one ({why}). Stop that \
         node, move its data folder away and start it again: then it joins this one"
    )
}

/// Reason why the node at that address refuses this one; `None` if it does not, or does not respond.
async fn refusal(peers: &Peers, addr: &str) -> Option<String> {
    match peers.call_addr(addr, &CallRequest::Probe, ANSWER_MAX).await {
        Err(Error::Refused(why)) => Some(why),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_that_serves_goes_on_unless_the_cluster_before_it_lives() {
        let (newcomer, old) = ("b is in clusterb".to_owned(), "b is in clusterx".to_owned());
        let alive = format!("{old}{HAS_MAJORITY}");
        let ready = |why: &String, served| {
            let found = judge("clustera", std::slice::from_ref(why), served, &["clusterx".to_owned()]);
            assert_ne!(found.gives_way.is_empty(), found.warning.is_empty(), "{found:?}");
            found.gives_way.is_empty()
        };
        assert_eq!([&newcomer, &old, &alive].map(|why| ready(why, true)), [true, true, false]);
        assert_eq!([&newcomer, &old, &alive].map(|why| ready(why, false)), [false; 3]);
        assert!(ready(&format!("{newcomer}{HAS_MAJORITY}"), true));
        assert_eq!(judge("clustera", &[], false, &[]), Elsewhere::default());
    }
}
