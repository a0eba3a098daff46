//! A changed node's verdict on itself: does it serve as well as the old nodes? Readiness and the gate of a deploy both read it.
//!
//! Invariants:
//! - Refusals for which the deploy is to blame count since the node's start. A withdrawn node gets no new clients, so time alone
//!   must not end its verdict.
//! - Refusals that strangers can cause withdraw the node for a minute. It takes a sign of real users to prolong that: the
//!   refusals began in another node's drain, or the node still accepts nothing while the old nodes are busy.
//!
//! The scripts in `tests/verdict` are the specification.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, time::Duration};

use super::{
    ServiceProblem, ServiceStatus,
    new_refusals::{Blame, Change, Evidence, NewRefusal},
    problem_kind,
    restrictions::Restrictions,
    withdrawal::OtherNode,
};
use crate::limits::outcomes::{BACKEND_EVENT_CAUSE, Outcomes, RECENT_WINDOW, Tally, cause};

/// Time for which a suspected node is ready between two withdrawals, so that users can clear it. A rollout waits for longer.
const TRIAL_PERIOD: Duration = Duration::from_secs(10);

/// The judging node's own settings, outcomes and state.
pub struct OwnNode<'a> {
    pub service: &'a ServiceStatus,
    pub restrictions: &'a Restrictions,
    pub recent: Tally,
    pub since_start: Tally,
    /// True if the node has namespaces of workers, and no worker is ready.
    pub lacks_worker: bool,
    /// True if `backend.url` has given this process a valid response.
    pub has_reached_backend: bool,
    pub is_other_node_draining: bool,
    pub uptime: Duration,
}

/// The state of the verdict during one deploy.
#[derive(Default)]
pub struct Judge {
    /// The rules and programs of the nodes that began before this one. A node that restarts unchanged is still an old node.
    old_deploys: BTreeSet<Option<(String, String)>>,
    suspicion: Option<Suspicion>,
}

/// A verdict that strangers may have caused.
struct Suspicion {
    /// Uptime at which its last withdrawal began.
    since: Duration,
    began_in_drain: bool,
}

impl Judge {
    /// Records the nodes that have responded. `are_all` is true if no member is missing.
    pub fn observe(&mut self, own: &ServiceStatus, others: &[OtherNode], are_all: bool) {
        if are_all && !others.iter().any(|other| other.may_decide_otherwise(own)) {
            *self = Self::default();
        }
        let old = others.iter().filter(|other| other.is_older && other.may_decide_otherwise(own));
        self.old_deploys.extend(old.map(deploy_of));
    }

    /// The nodes with which this one compares itself.
    pub fn old_nodes<'a>(&self, own: &ServiceStatus, others: &'a [OtherNode]) -> Vec<&'a OtherNode> {
        let is_old =
            |other: &&OtherNode| other.may_decide_otherwise(own) && self.old_deploys.contains(&deploy_of(other));
        others.iter().filter(is_old).filter(|old| old.service.as_ref().is_none_or(ServiceStatus::can_admit)).collect()
    }

    /// Returns the node's problem if it fails the comparison.
    pub fn verdict(&mut self, own: &OwnNode, others: &[OtherNode]) -> Option<ServiceProblem> {
        let mut old = self.old_nodes(own.service, others);
        // The settings by which workers reach a node differ on each one, so they are not among its rules.
        if old.is_empty() && own.lacks_worker {
            old.extend(others.iter().filter(|other| other.has_worker));
        }
        if old.is_empty() {
            return None;
        }
        let is_stricter = |cause: &str| match cause {
            BACKEND_EVENT_CAUSE if own.has_reached_backend => Some(false),
            cause::NO_WORKER => Some(own.lacks_worker),
            _ => old.iter().filter_map(|old| own.restrictions.is_stricter_than(&old.restrictions, cause)).max(),
        };
        let reports: Vec<_> = old.iter().filter_map(|old| old.service.as_ref()).collect();
        let change = Change::new(own.service, &reports, &is_stricter);
        let old_tally = old.iter().map(|old| old.recent.clone()).sum();
        let find = |tally, blame| {
            change.compare(tally, &old_tally, blame).into_iter().find(|found| found.evidence == Evidence::Proven)
        };

        // Stricter rights may not be what has closed a room, so only recent joins count.
        let since_start = Tally { joins: Outcomes::default(), ..own.since_start.clone() };
        let has_refused_moved_clients =
            own.since_start.node.clients.accepted == 0 && self.suspicion.as_ref().is_some_and(|it| it.began_in_drain);
        let lasting = find(&since_start, if has_refused_moved_clients { Blame::Unknown } else { Blame::Deploy });
        if let Some(found) = lasting.or_else(|| find(&own.recent, Blame::Deploy)) {
            return Some(ServiceProblem { admits_nobody: true, ..problem_of(&found) });
        }

        let is_tried = |suspicion: &mut Suspicion| own.uptime >= suspicion.since + RECENT_WINDOW + TRIAL_PERIOD;
        let Some(found) = find(&own.recent, Blame::Unknown) else {
            self.suspicion.take_if(is_tried);
            return None;
        };
        let suspicion =
            self.suspicion.get_or_insert(Suspicion { since: own.uptime, began_in_drain: own.is_other_node_draining });
        if is_tried(suspicion) && found.only_old_nodes_accept() {
            suspicion.since = own.uptime;
        }
        Some(ServiceProblem { admits_nobody: own.uptime < suspicion.since + RECENT_WINDOW, ..problem_of(&found) })
    }
}

fn problem_of(found: &NewRefusal) -> ServiceProblem {
    ServiceProblem::new(problem_kind::REFUSALS, found.to_string())
}

fn deploy_of(node: &OtherNode) -> Option<(String, String)> {
    node.service.as_ref().map(|service| (service.rules.clone(), service.program.clone()))
}
