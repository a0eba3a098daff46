//! Decides whether a node with a problem *withdraws*, i.e. tells load balancers to send new clients elsewhere. It keeps
//! its clients and its vote. A node that is certain to admit nobody withdraws while any other node is healthy.
//!
//! Any other problem counts as a verdict. A verdict can be wrong, so these invariants bound its harm:
//! - It withdraws at most one node, which is enough to halt a rollout, and never the last one with capacity. If two
//!   nodes withdraw at the same moment, the one with the higher id returns after its next round of reports.
//! - Once an operator has overridden a verdict, no node of the same deploy withdraws by a verdict.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use moim_raft::NodeId;
use serde::{Deserialize, Serialize};

use super::other_node::{DeployId, OtherNode};
use crate::observe::service::{Certainty, ServiceProblem, ServiceStatus, problem_kind};

/// The freshness of the other live members' reports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reports {
    /// All of them have just reported. Only then can a verdict begin a withdrawal.
    Fresh,
    Recent,
    /// One of them has been silent for so long that it may have withdrawn.
    Stale,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct WithdrawalReport {
    pub is_by_verdict: bool,
    pub overridden_deploys: BTreeSet<DeployId>,
}

#[derive(Default)]
pub struct Withdrawal {
    is_by_verdict: bool,
    own_override: Option<DeployId>,
    /// The overrides that other nodes have reported.
    known_overrides: BTreeSet<DeployId>,
    /// True during a deploy. Every node then passes on the overrides that it knows, so that they survive restarts.
    relays_overrides: bool,
}

impl Withdrawal {
    pub fn report(&self) -> WithdrawalReport {
        let relayed = self.known_overrides.iter().filter(|_| self.relays_overrides);
        let overridden_deploys = relayed.chain(&self.own_override).cloned().collect();
        WithdrawalReport { is_by_verdict: self.is_by_verdict, overridden_deploys }
    }

    pub fn observe(&mut self, others: &[OtherNode], is_uniform: bool) {
        self.relays_overrides = !is_uniform;
        self.known_overrides.retain(|_| !is_uniform);
        self.known_overrides.extend(others.iter().flat_map(|other| other.withdrawal.overridden_deploys.clone()));
    }

    /// Extends an operator's override to all nodes of this deploy, if this node has a verdict, withdrawn or not.
    pub fn share_override(&mut self, own: &ServiceStatus) {
        if self.is_by_verdict || own.fails_deploy_check() {
            self.own_override = Some(DeployId::of(own));
        }
    }

    /// True if the problem counts as a verdict, and an operator has overridden one for this deploy.
    pub fn overrides(&self, own: &ServiceStatus, problem: &ServiceProblem) -> bool {
        let mut overrides = self.known_overrides.iter().chain(&self.own_override);
        problem.certainty != Certainty::Certain && overrides.any(|deploy| *deploy == DeployId::of(own))
    }

    /// Returns the problem that makes the node `id`, whose status is `own`, withdraw.
    pub fn decide<'a>(
        &mut self,
        id: NodeId,
        own: &'a ServiceStatus,
        others: &[OtherNode],
        reports: Reports,
    ) -> Option<&'a ServiceProblem> {
        let mut withdrawn = others.iter().filter(|other| other.withdrawal.is_by_verdict);
        let is_only_one = if self.is_by_verdict {
            reports != Reports::Stale && withdrawn.all(|other| other.id > id)
        } else {
            reports == Reports::Fresh && withdrawn.count() == 0
        };
        let can_be_spared = is_only_one && others.iter().any(has_capacity);

        let mut problems = own.problems.iter().filter(|problem| problem.admits_nobody && !self.overrides(own, problem));
        let healthy = || others.iter().filter(|other| other.is_ready && !other.is_faulty());
        let cause = problems.find(|problem| match problem.certainty {
            Certainty::Certain => healthy().count() > 0,
            Certainty::Likely => can_be_spared && healthy().count() > 0,
            Certainty::IfChanged => can_be_spared && healthy().any(|other| does_better(other, own, &problem.kind)),
            Certainty::Uncertain => false,
        });
        self.is_by_verdict = cause.is_some_and(|cause| cause.certainty != Certainty::Certain);
        cause
    }
}

/// True if the node can take new clients. A verdict against it does not matter: it may be wrong, and withdraws only one.
fn has_capacity(other: &OtherNode) -> bool {
    let Some(service) = &other.service else { return other.is_ready };
    let is_certain = |problem: &ServiceProblem| problem.admits_nobody && problem.kind != problem_kind::REFUSALS;
    let admits_nobody =
        (service.withdrawn && !other.withdrawal.is_by_verdict) || service.problems.iter().any(is_certain);
    other.is_ready && !admits_nobody && !other.has_problem(problem_kind::FULL)
}

fn does_better(other: &OtherNode, own: &ServiceStatus, kind: &str) -> bool {
    other.may_decide_otherwise(own) && !other.service.as_ref().is_some_and(|service| service.fails_often(kind))
}
