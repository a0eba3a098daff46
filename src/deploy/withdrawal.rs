//! Decides whether a node that cannot serve clients withdraws, i.e. tells load balancers to send new clients elsewhere.
//! A node is *faulty* if one of its problems `admits_nobody`, and *healthy* otherwise. Either kind can be full.
//!
//! Invariants:
//! - A node withdraws only while another ready node has capacity. A cluster never withdraws as a whole.
//! - Once the healthy nodes are full, at most one faulty node stays withdrawn, so that it still halts a rollout.
//! - A withdrawn node keeps its clients and its vote, and still admits any client that it can.

use moim_raft::NodeId;

use super::other_node::OtherNode;
use crate::observe::service::{Certainty, ServiceProblem, ServiceStatus, WITHDRAWAL_TEXT, problem_kind};

/// Returns the problem that makes the node `id`, whose status is `own`, withdraw.
pub fn withdrawal_cause<'a>(id: NodeId, own: &'a ServiceStatus, others: &[OtherNode]) -> Option<&'a ServiceProblem> {
    let ready = others.iter().filter(|other| other.is_ready);
    let (faulty, healthy): (Vec<_>, Vec<_>) = ready.partition(|other| other.is_faulty());
    if !can_be_spared(id, &healthy, &faulty) {
        return None;
    }

    let does_better_with_other_rules = |other: &OtherNode, kind: &str| match &other.service {
        Some(service) => service.rules != own.rules && !service.fails_often(kind),
        // A version that reports no status is assumed to do better.
        None => true,
    };
    let justifies_withdrawal = |problem: &&ServiceProblem| match problem.certainty {
        Certainty::Certain => !healthy.is_empty(),
        Certainty::IfRulesDiffer => healthy.iter().any(|other| does_better_with_other_rules(other, &problem.kind)),
        Certainty::Uncertain => false,
    };
    own.problems.iter().filter(|problem| problem.admits_nobody).find(justifies_withdrawal)
}

/// True if the other ready nodes can take this node's new clients. Once the healthy nodes are full, the faulty ones
/// take clients again, so only the faulty node with the highest id can be spared.
fn can_be_spared(id: NodeId, healthy: &[&OtherNode], faulty: &[&OtherNode]) -> bool {
    let has_capacity = |other: &&OtherNode| !other.has_problem(problem_kind::FULL);
    let has_highest_id = faulty.iter().all(|other| other.id < id);
    healthy.iter().any(has_capacity) || (has_highest_id && faulty.iter().any(has_capacity))
}

pub fn describe_withdrawal(name: &str, own: &ServiceStatus, cause: &ServiceProblem) -> String {
    let why = &cause.why;
    let has_had_clients = || own.last_admission_ms.is_some() || own.recent.events.refused_count() > 0;
    let reason = if cause.kind != problem_kind::REFUSALS {
        format!("{WITHDRAWAL_TEXT}, while another one can: {why}")
    } else if has_had_clients() {
        format!("this node refuses what the old nodes accept: {why}. Compare their settings")
    } else {
        format!("{WITHDRAWAL_TEXT}: {why}. Compare its settings with those of the other nodes")
    };
    format!("{reason}. To override this, run \"moim undrain {name}\"")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node(id: NodeId, report: Value) -> OtherNode {
        let service = serde_json::from_value(report).expect("a report");
        OtherNode { id, is_ready: true, service, ..OtherNode::default() }
    }

    fn withdraws(own: &OtherNode, others: &[OtherNode]) -> bool {
        withdrawal_cause(own.id, own.service.as_ref().expect("a report"), others).is_some()
    }

    fn report(is_faulty: bool, is_full: bool) -> Value {
        let problems = [
            is_faulty.then(|| json!({ "kind": "keys", "admits_nobody": true })),
            is_full.then(|| json!({ "kind": "full" })),
        ];
        json!({ "problems": problems.into_iter().flatten().collect::<Vec<_>>() })
    }

    #[test]
    fn faulty_node_withdraws_only_while_another_one_serves() {
        let faulty_report = json!({ "problems": [{ "kind": "keys", "admits_nobody": true }] });
        let own = node(9, faulty_report.clone());
        let faulty = node(1, faulty_report);
        assert!(withdraws(&own, &[faulty.clone(), node(2, json!({}))]), "node 2 is healthy");
        assert!(withdraws(&own, &[node(2, Value::Null)]), "a version that reports nothing is assumed to admit");
        assert!(!withdraws(&own, &[]), "there is no other node");
        assert!(!withdraws(&own, &[faulty]), "the other node is faulty too");
        assert!(!withdraws(&own, &[OtherNode { is_ready: false, ..node(2, json!({})) }]), "node 2 is not ready");
    }

    #[test]
    fn withdrawals_never_hide_the_last_free_capacity() {
        const NODES: u64 = 4;
        for state in 0..1 << (2 * NODES) {
            // Each node has two bits in `state`, so this covers every combination of faulty and full nodes.
            let is_faulty = |id: NodeId| state >> (2 * id) & 0b01 != 0;
            let is_full = |id: NodeId| state >> (2 * id) & 0b10 != 0;
            let nodes: Vec<_> = (0..NODES).map(|id| node(id, report(is_faulty(id), is_full(id)))).collect();
            let is_withdrawn = |id: &NodeId| {
                let others: Vec<_> = nodes.iter().filter(|other| other.id != *id).cloned().collect();
                withdraws(&nodes[*id as usize], &others)
            };
            let withdrawn: Vec<_> = (0..NODES).filter(is_withdrawn).collect();
            let free: Vec<_> = (0..NODES).filter(|id| !is_full(*id)).collect();

            if !free.is_empty() {
                assert!(free.iter().any(|id| !withdrawn.contains(id)), "{state:b}: a free node stays in service");
            }
            let has_healthy_capacity = free.iter().any(|id| !is_faulty(*id));
            if has_healthy_capacity {
                let faulty: Vec<_> = (0..NODES).filter(|id| is_faulty(*id)).collect();
                assert_eq!(withdrawn, faulty, "{state:b}: exactly the faulty nodes withdraw");
            } else {
                assert!(withdrawn.len() <= 1, "{state:b}: the other faulty nodes take clients again");
                let has_healthy_node = (0..NODES).any(|id| !is_faulty(id));
                if has_healthy_node && free.len() >= 2 {
                    assert_eq!(withdrawn.len(), 1, "{state:b}: one node can be spared to halt a rollout");
                }
            }
        }
    }

    #[test]
    fn failure_that_a_client_may_provoke_counts_only_if_the_rules_differ() {
        let withdraws_next_to = |other_report: Value, certainty| {
            let hook = ServiceProblem::new(problem_kind::HOOK, String::new());
            let problem = ServiceProblem { admits_nobody: true, certainty, ..hook };
            let own = ServiceStatus { problems: vec![problem], ..ServiceStatus::default() };
            withdrawal_cause(1, &own, &[node(2, other_report)]).is_some()
        };
        assert!(!withdraws_next_to(json!({}), Certainty::IfRulesDiffer), "the rules are the same");
        assert!(withdraws_next_to(json!({ "rules": "old" }), Certainty::IfRulesDiffer), "other rules do better");
        assert!(withdraws_next_to(Value::Null, Certainty::IfRulesDiffer), "unreported rules may differ");
        let fails_too = json!({ "rules": "old", "clients": { "accepted": 5, "refused": { "hook": 1 } } });
        assert!(!withdraws_next_to(fails_too, Certainty::IfRulesDiffer), "the hook fails with the other rules too");
        assert!(!withdraws_next_to(json!({ "rules": "old" }), Certainty::Uncertain), "the hook has worked before");
    }
}
