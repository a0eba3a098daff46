//! A changed node's verdict on itself: does it serve as well as the old nodes? Readiness and the gate of a deploy both read it.
//!
//! Invariants:
//! - Refusals for which the deploy is to blame count since the node's start. A withdrawn node gets no new clients, so time alone
//!   must not end its verdict.
//! - Refusals that strangers can cause count for a minute, and withdraw the node only once in a deploy.
//!
//! The scripts in `tests/verdict` are the specification.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, time::Duration};

use super::{
    ServiceProblem, ServiceStatus,
    new_refusals::{Blame, Change, Evidence},
    problem_kind,
    restrictions::Restrictions,
    withdrawal::OtherNode,
};
use crate::limits::outcomes::{BACKEND_EVENT_CAUSE, RECENT_WINDOW, Tally, cause};

/// What a node knows about itself.
pub struct OwnNode<'a> {
    pub service: &'a ServiceStatus,
    pub restrictions: &'a Restrictions,
    pub recent: Tally,
    pub since_start: Tally,
    /// True if the node has namespaces of workers, and no worker is ready.
    pub lacks_worker: bool,
    /// True if `backend.url` has given this process a valid response.
    pub has_reached_backend: bool,
    pub uptime: Duration,
}

/// The state of the verdict during one deploy.
#[derive(Default)]
pub struct Judge {
    /// The rules and programs of the nodes that began before this one. A node that restarts unchanged is still an old node.
    old_deploys: BTreeSet<Option<(String, String)>>,
    /// Uptime at the first verdict that strangers may have caused.
    suspected_at: Option<Duration>,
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
        let old = self.old_nodes(own.service, others);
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

        let certain = find(&own.since_start, Blame::Deploy).or_else(|| find(&own.recent, Blame::Deploy));
        let is_certain = certain.is_some();
        let found = certain.or_else(|| find(&own.recent, Blame::Unknown))?;
        let withdraws = is_certain || own.uptime < *self.suspected_at.get_or_insert(own.uptime) + RECENT_WINDOW;
        Some(ServiceProblem {
            admits_nobody: withdraws,
            ..ServiceProblem::new(problem_kind::REFUSALS, found.to_string())
        })
    }
}

fn deploy_of(node: &OtherNode) -> Option<(String, String)> {
    node.service.as_ref().map(|service| (service.rules.clone(), service.program.clone()))
}
