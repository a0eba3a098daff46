//! Handles a node that is already in a cluster, but whose `--join` leads to a different one.
//!
//! Service files often keep the `--join` of the first start, so in a cluster of several nodes this only merits a
//! warning. If the node is alone, there may be a split brain: two chats behind one balancer. In that case the node that
//! was already serving clients stays ready, and the newcomer does not become ready:
//!
//! | the lone node | the other cluster | outcome for the lone node |
//! | --- | --- | --- |
//! | served clients before any node refused it | any | stays ready, and warns |
//! | did not, so it is the newcomer | any | is not ready until it is no longer alone, or `--join` is corrected |
//! | started from the other cluster's data | has its majority | is not ready: that cluster was not lost |
//!
//! A node that may be the newcomer does not finish starting until it has polled `--join` once. The scripts in
//! `raft/tests/scripts/join` specify the decision.

mod decision;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::sleep;

use self::decision::{Decision, History, Sample, Step, decide};
use super::{FORMATION_REQUEST_TIMEOUT, Formation};
use crate::{
    disk::identity::{ClusterBinding, ClusterId},
    error::Error,
    net::{CallRequest, Peers, connect::handshake::identify_listener_at_address},
};

const JOIN_ADDRESS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Facts about a node's own cluster that decide how it reacts to another one.
pub struct OwnClusterFacts {
    pub is_alone: bool,
    /// The clusters whose data this one started from.
    pub predecessors: Vec<ClusterId>,
}

/// This node's reaction to any other cluster that `--join` leads to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignClusterStatus {
    /// Why this node is not ready; empty if it is ready.
    pub gives_way: String,
    /// Warning of a node that stays ready; empty if there is none.
    pub warning: String,
}

impl Formation {
    /// Makes `wait_for_join_check` block until [`Formation::watch_foreign_cluster`] lets the node start.
    pub(crate) fn expect_join_check(&self) {
        self.is_join_unchecked.send_replace(true);
    }

    /// Holds back a possible newcomer until it has probed `--join`, so that it admits no client before a refusal.
    pub(crate) async fn wait_for_join_check(&self) {
        // The sender lives in `self`, so there is no error.
        _ = self.is_join_unchecked.subscribe().wait_for(|is_unchecked| !is_unchecked).await;
    }

    /// Checks whether the `join` addresses refuse this node: once if it has peers, and repeatedly while it is alone.
    pub async fn watch_foreign_cluster(self: Arc<Self>, join: Vec<String>, own_facts: impl Fn() -> OwnClusterFacts) {
        let mut history = History::new(self.local.identity().has_served_clients());
        let cluster = match self.cluster_binding() {
            ClusterBinding::Settled { cluster, .. } if !join.is_empty() => cluster,
            _ => return self.finish_join_check(),
        };
        let new_sample = |refusals| Sample {
            node: self.local.node(),
            cluster: &cluster,
            own: own_facts(),
            refusals,
            listeners: Vec::new(),
        };
        let mut step = Step::Probe;
        let mut sample = new_sample(Vec::new());
        loop {
            if history.allows_start_before(step, &sample.own) {
                self.finish_join_check();
            }
            step = match step {
                Step::Probe => {
                    let refusals = join_all(join.iter().map(|addr| probe_for_refusal_reason(&self.peers, addr))).await;
                    sample = new_sample(refusals.into_iter().flatten().collect());
                    if history.needs_listeners(&sample) { Step::IdentifyListeners } else { Step::Decide }
                }
                Step::IdentifyListeners => {
                    sample.listeners = join_all(join.iter().map(|addr| identify_listener_at_address(addr))).await;
                    Step::Decide
                }
                Step::Decide => {
                    let (next, decision) = decide(history, &sample);
                    history = next;
                    self.apply_join_decision(&sample, &decision);
                    if decision.polls_again { Step::Sleep } else { Step::Stop }
                }
                Step::Sleep => {
                    sleep(JOIN_ADDRESS_POLL_INTERVAL).await;
                    Step::Probe
                }
                Step::Stop => return,
            };
        }
    }

    fn finish_join_check(&self) {
        self.is_join_unchecked.send_replace(false);
    }

    fn apply_join_decision(&self, sample: &Sample, decision: &Decision) {
        if decision.logs_refusals {
            tracing::warn!(
                "--join leads to a node that refuses this one: {}. This node stays in its cluster {}; to move it to \
                 another one, start it with an empty data directory; otherwise correct --join",
                sample.refusals.join("; "),
                sample.cluster
            );
        }
        self.foreign_cluster.send_if_modified(|status| {
            let has_changed = *status != decision.status;
            *status = decision.status.clone();
            has_changed
        });
        if decision.marks_served_clients
            && let Err(error) = self.local.identity().mark_served_clients()
        {
            tracing::warn!("{}", error.why());
        }
    }
}

/// Why the node at `addr` refuses this one; `None` if it accepts it or does not respond.
async fn probe_for_refusal_reason(peers: &Peers, addr: &str) -> Option<String> {
    match peers.call_addr(addr, &CallRequest::Probe, FORMATION_REQUEST_TIMEOUT).await {
        Err(Error::Refused(why)) => Some(why),
        _ => None,
    }
}
