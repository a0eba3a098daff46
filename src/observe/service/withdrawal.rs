//! Decides whether a node withdraws: it cannot serve clients, so it tells balancers to send new clients to the other nodes.
//!
//! Invariants:
//! - A node withdraws only while another ready node can admit clients. A cluster never withdraws as a whole.
//! - A withdrawn node keeps its clients and its vote, and still admits whom it can.

use moim_raft::NodeId;

use super::{Certainty, ServiceProblem, ServiceStatus, WITHDRAWAL_TEXT, problem_kind, restrictions::Restrictions};
use crate::limits::outcomes::Tally;

/// Number of consecutive requests without a response for which the last report of a node still holds.
const MISSED_REPORTS_MAX: u32 = 3;

/// Another node, as it has last described itself.
#[derive(Clone, Debug, Default)]
pub struct OtherNode {
    pub id: NodeId,
    pub missed_reports: u32,
    pub is_ready: bool,
    /// True if its process began before this one.
    pub is_older: bool,
    /// `None` if its version reports nothing.
    pub service: Option<ServiceStatus>,
    pub has_worker: bool,
    pub recent: Tally,
    pub restrictions: Restrictions,
}

impl OtherNode {
    /// `None` if the report is too old by now.
    pub fn after_missed_report(&self) -> Option<Self> {
        (self.missed_reports < MISSED_REPORTS_MAX)
            .then(|| Self { missed_reports: self.missed_reports + 1, ..self.clone() })
    }

    fn can_admit(&self) -> bool {
        self.is_ready && self.service.as_ref().is_none_or(ServiceStatus::can_admit)
    }

    /// True if this node may admit a client that `own` refuses.
    pub fn may_decide_otherwise(&self, own: &ServiceStatus) -> bool {
        self.service.as_ref().is_none_or(|service| !service.is_same_deploy(own))
    }
}

/// The reason why the node with the report `own` withdraws, if it does.
pub fn withdrawal_reason(own: &ServiceStatus, others: &[OtherNode]) -> Option<String> {
    let able: Vec<_> = others.iter().filter(|other| other.can_admit()).collect();
    let may_have_other_rules = |other: &&OtherNode| other.service.as_ref().is_none_or(|it| it.rules != own.rules);
    let is_reason = |problem: &&ServiceProblem| match problem.certainty {
        Certainty::Certain => !able.is_empty(),
        Certainty::IfRulesDiffer => able.iter().any(may_have_other_rules),
        Certainty::Uncertain => false,
    };
    let ServiceProblem { kind, why, .. } = own.problems.iter().filter(|it| it.admits_nobody).find(is_reason)?;
    if kind != problem_kind::REFUSALS {
        return Some(format!("{WITHDRAWAL_TEXT}, while another one can: {why}"));
    }
    let has_served = own.last_admission_ms.is_some() || own.recent.events.refused_count() > 0;
    let summary = if has_served { "this node refuses what the old nodes accept" } else { WITHDRAWAL_TEXT };
    Some(format!("{summary}: {why}. Compare its settings with those of the other nodes"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn service(report: Value) -> ServiceStatus {
        serde_json::from_value(report).expect("a report")
    }

    fn older(report: Value) -> OtherNode {
        let service = serde_json::from_value(report).expect("a report");
        OtherNode { is_ready: true, is_older: true, service, ..OtherNode::default() }
    }

    #[test]
    fn node_without_keys_withdraws_only_while_another_one_can_admit() {
        let report = json!({ "problems": [{ "kind": "keys", "why": "no keys", "admits_nobody": true }] });
        let withdraws = |others: &[OtherNode]| withdrawal_reason(&service(report.clone()), others).is_some();
        assert!(withdraws(&[older(report.clone()), older(json!({}))]));
        assert!(withdraws(&[older(Value::Null)]), "a released version is assumed to admit");
        assert!(!withdraws(&[]) && !withdraws(&[older(report.clone())]));
        assert!(!withdraws(&[OtherNode { is_ready: false, ..older(json!({})) }]));
    }

    #[test]
    fn failures_that_a_client_may_provoke_count_only_beside_other_rules() {
        let withdraws = |certainty, other: Value| {
            let problem = ServiceProblem { admits_nobody: true, certainty, ..ServiceProblem::default() };
            let own = ServiceStatus { problems: vec![problem], ..ServiceStatus::default() };
            withdrawal_reason(&own, &[older(other)]).is_some()
        };
        assert!(!withdraws(Certainty::IfRulesDiffer, json!({})));
        assert!(withdraws(Certainty::IfRulesDiffer, json!({ "rules": "old" })));
        assert!(withdraws(Certainty::IfRulesDiffer, Value::Null), "the rules of a released version are not known");
        assert!(!withdraws(Certainty::Uncertain, json!({ "rules": "old" })));
    }
}
