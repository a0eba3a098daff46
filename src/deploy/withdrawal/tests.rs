//! A seeded test of the bounds on verdicts, under arbitrary evidence, late and lost reports, restarts and overrides.

use std::time::Instant;

use moim_raft::command::User;

use super::*;
use crate::deploy::{
    evidence::{Evidence, MessageCause},
    verdict::{Judge, OwnNode},
};

#[derive(Default)]
struct Node {
    service: ServiceStatus,
    started_at: usize,
    has_seen_old_node: bool,
    judge: Judge,
    evidence: Evidence,
    withdrawal: Withdrawal,
    others: Vec<OtherNode>,
    /// Reports that were sent, but have not arrived yet.
    in_flight: Option<Vec<OtherNode>>,
}

impl Node {
    fn has(&self, kind: &str) -> bool {
        self.service.problems.iter().any(|problem| problem.kind == kind)
    }

    fn set(&mut self, kind: &str, is_present: bool) {
        let problem = ServiceProblem { admits_nobody: kind == "keys", ..ServiceProblem::new(kind, String::new()) };
        self.service.problems.retain(|problem| problem.kind != kind);
        self.service.problems.extend(is_present.then_some(problem));
    }

    fn receive_reports(&mut self, id: usize) {
        let Some(others) = self.in_flight.take() else { return };
        let is_uniform = !others.iter().any(|other| other.may_decide_otherwise(&self.service));
        self.has_seen_old_node |=
            others.iter().any(|other| other.is_older && other.may_decide_otherwise(&self.service));
        self.judge.observe(&self.service, &others, is_uniform, &mut self.evidence, &Default::default());
        self.withdrawal.observe(&others, is_uniform);
        self.others = others;
        self.decide(id, Reports::Fresh);
    }

    fn decide(&mut self, id: usize, reports: Reports) {
        let mut own = OwnNode {
            service: &self.service,
            evidence: &mut self.evidence,
            refused_handshakes: Vec::new(),
            certificate: None,
            lacks_worker: false,
            has_reached_backend: false,
        };
        let verdict = self.judge.verdict(&mut own, &self.others).map(|verdict| verdict.to_problem(true));
        self.set("refusals", false);
        self.service.problems.extend(verdict.filter(|verdict| !self.withdrawal.overrides(&self.service, verdict)));
        self.service.withdrawn = self.withdrawal.decide(id as NodeId, &self.service, &self.others, reports).is_some();
    }
}

fn send_reports(nodes: &mut [Node], to: usize) {
    let report = |(id, node): (usize, &Node)| OtherNode {
        id: id as NodeId,
        is_ready: true,
        is_older: node.started_at < nodes[to].started_at,
        service: Some(node.service.clone()),
        withdrawal: node.withdrawal.report(),
        ..OtherNode::default()
    };
    nodes[to].in_flight = Some(nodes.iter().enumerate().filter(|(id, _)| *id != to).map(report).collect());
}

/// Runs a round in which all nodes decide at the same moment, and returns how many a verdict has withdrawn.
fn simultaneous_round(nodes: &mut [Node]) -> usize {
    (0..nodes.len()).for_each(|id| send_reports(nodes, id));
    nodes.iter_mut().enumerate().for_each(|(id, node)| node.receive_reports(id));
    nodes.iter().filter(|node| node.withdrawal.is_by_verdict).count()
}

/// A linear congruential generator. Each call returns a number below its argument.
fn seeded_random(seed: u64) -> impl FnMut(usize) -> usize {
    let mut state = seed;
    move |below| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % below
    }
}

#[test]
fn verdicts_withdraw_at_most_one_changed_node_until_they_are_overridden() {
    let (mut overlaps, mut overrides) = (0, 0);
    for seed in 1..=200 {
        let mut random = seeded_random(seed);
        let mut nodes: Vec<_> = (0..2 + random(5)).map(|_| Node::default()).collect();
        let mut overridden_rules = None;
        for step in 1..300 {
            let (id, at) = (random(nodes.len()), format!("seed {seed}, step {step}"));
            let (node, user) = (&mut nodes[id], User::new(format!("user{}", random(8))).unwrap());
            match random(24) {
                0 => {
                    *node = Node { started_at: step, ..Node::default() };
                    node.service.rules = ["", "new", "new", "newer"][random(4)].to_owned();
                    node.set("keys", random(8) == 0);
                    send_reports(&mut nodes, id);
                    nodes[id].receive_reports(id);
                }
                1 => node.set("full", random(2) == 0),
                2 => node.evidence.messages.record_served(&user),
                3 => node.decide(id, [Reports::Recent, Reports::Stale][random(2)]),
                4 | 5 => node.receive_reports(id),
                6 | 7 => send_reports(&mut nodes, id),
                8 if random(4) == 0 => {
                    node.withdrawal.share_override(&node.service);
                    if node.has("refusals") {
                        (overridden_rules, overrides) = (Some(node.service.rules.clone()), overrides + 1);
                        simultaneous_round(&mut nodes);
                    }
                }
                9 => {
                    let withdrawn = [(); 5].map(|()| simultaneous_round(&mut nodes));
                    assert!(withdrawn.windows(2).all(|pair| pair[0] <= 1 || pair[1] <= 1), "{at}: {withdrawn:?}");
                    overlaps += usize::from(withdrawn[0] > 1);
                    let free = || nodes.iter().filter(|node| !node.has("full") && !node.has("keys"));
                    assert!(free().count() == 0 || free().any(|node| !node.service.withdrawn), "{at}: no capacity");
                    let has_healthy_node = nodes.iter().any(|node| node.service.can_admit());
                    let mut keyless = nodes.iter().filter(|node| node.has("keys"));
                    assert!(keyless.all(|node| node.service.withdrawn == has_healthy_node), "{at}: no keys");
                }
                _ => node.evidence.messages.record_refused(&user, Some(MessageCause::Refused("")), Instant::now()),
            }
            overridden_rules.take_if(|_| nodes.iter().all(|node| node.service.rules == nodes[0].service.rules));
            for node in &nodes {
                assert!(node.has_seen_old_node || !node.has("refusals"), "{at}: an unchanged node has a verdict");
                let is_overridden = overridden_rules.as_ref() == Some(&node.service.rules);
                assert!(!(is_overridden && node.withdrawal.is_by_verdict), "{at}: the override is ignored");
            }
        }
    }
    assert!(overlaps > 10 && overrides > 10, "only {overlaps} overlaps and {overrides} overrides were tried");
}

#[test]
fn failure_that_a_client_may_provoke_counts_only_if_an_old_node_does_better() {
    let withdraws_next_to = |report: &str, certainty| {
        let hook = ServiceProblem { admits_nobody: true, certainty, ..ServiceProblem::new("hook", String::new()) };
        let own = ServiceStatus { problems: vec![hook], ..ServiceStatus::default() };
        let other = OtherNode { is_ready: true, service: serde_json::from_str(report).unwrap(), ..Default::default() };
        Withdrawal::default().decide(1, &own, &[other], Reports::Fresh).is_some()
    };
    assert!(!withdraws_next_to("{}", Certainty::IfChanged), "the rules are the same");
    assert!(withdraws_next_to(r#"{ "rules": "old" }"#, Certainty::IfChanged), "other rules do better");
    assert!(withdraws_next_to("null", Certainty::IfChanged), "unreported rules may differ");
    let fails_too = r#"{ "rules": "old", "clients": { "accepted": 5, "refused": { "hook": 1 } } }"#;
    assert!(!withdraws_next_to(fails_too, Certainty::IfChanged), "the hook fails with the other rules too");
    assert!(!withdraws_next_to(r#"{ "rules": "old" }"#, Certainty::Uncertain), "the hook has worked before");
}
