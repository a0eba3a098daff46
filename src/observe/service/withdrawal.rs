//! Decides whether a node withdraws: it admits nobody, so it tells balancers to send new clients to the other nodes.
//!
//! Invariants:
//! - A node withdraws only while another ready node can admit clients. A cluster never withdraws as a whole.
//! - A stranger's forged tokens or bad events make no node withdraw, unless they make a new hook fail before it has ever worked.
//! - A withdrawn node keeps its clients and its vote, and still admits whom it can.

use super::{
    Certainty, ServiceProblem, ServiceStatus, WITHDRAWAL_TEXT,
    new_refusals::{Evidence, find_new_refusals},
};

/// Another node, as it has last described itself.
#[derive(Clone, Debug)]
pub struct OtherNode {
    pub is_ready: bool,
    /// True if its process began before this one.
    pub is_older: bool,
    /// `None` if its version reports nothing.
    pub service: Option<ServiceStatus>,
}

impl OtherNode {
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
    let why = match own.problems.iter().filter(|problem| problem.admits_nobody).find(is_reason) {
        Some(problem) => problem.why.clone(),
        None => refusal_of_everybody(own, &able)?,
    };
    Some(format!("{WITHDRAWAL_TEXT}, while another one can: {why}"))
}

/// Describes the refusals of a node that has admitted nobody since its start, if older nodes accept such clients.
fn refusal_of_everybody(own: &ServiceStatus, able: &[&OtherNode]) -> Option<String> {
    if own.last_admission_ms.is_some() {
        return None;
    }
    let old: Vec<_> = able.iter().filter(|other| other.is_older).map(|other| other.service.as_ref()).collect();
    let mut refusals = find_new_refusals(&[own], &old).into_iter();
    let found = refusals.find(|it| it.evidence == Evidence::Proven && !it.may_be_of_stranger())?;
    Some(format!("{found}. Compare its settings with those of the others"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn service(report: Value) -> ServiceStatus {
        serde_json::from_value(report).expect("a report")
    }

    fn older(report: Value) -> OtherNode {
        OtherNode { is_ready: true, is_older: true, service: serde_json::from_value(report).expect("a report") }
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

    #[test]
    fn bad_tokens_and_events_of_a_stranger_make_no_node_withdraw() {
        let old = [older(json!({ "rules": "old", "clients": { "accepted": 9 } }))];
        let withdraws = |own: &Value, others: &[OtherNode]| withdrawal_reason(&service(own.clone()), others).is_some();
        let signed = json!({ "clients": { "refused": { "issuer": 2 } } });
        assert!(withdraws(&signed, &old));
        assert!(!withdraws(&signed, &[older(json!({ "clients": { "accepted": 9 } }))]), "the rules are the same");
        assert!(!withdraws(&signed, &[older(Value::Null)]), "the old node may refuse them too");
        assert!(withdraws(&json!({ "sessions": { "refused": { "signature": 2 } } }), &[older(Value::Null)]));
        assert!(withdraws(&json!({ "clients": { "refused": { "origin": 3 } } }), &old));
        assert!(!withdraws(&json!({ "credentials": "new", "clients": { "refused": { "signature": 999 } } }), &old));
        assert!(!withdraws(&json!({ "events": { "refused": { "bad_request": 999 } } }), &old));
        assert!(!withdraws(&json!({ "last_admission_ms": 5, "sessions": { "refused": { "issuer": 9 } } }), &old));
    }
}
