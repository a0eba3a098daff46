//! The gate's objections about the nodes themselves: the quorum, readiness, unplanned restarts and new problems.

use std::time::Duration;

use moim_raft::cluster::majority;

use super::{Objection, ObjectionKind, Phase, Step, history::History};
use crate::{
    cli::admin_client::{CAUGHT_UP_LAG_ENTRIES_MAX, ClusterStatus, NodeStatus, node_readiness},
    observe::service::{ServiceProblem, problem_kind},
};

/// Grace period of a state that an election or a busy machine causes too: no leader, no response, not ready, behind.
const TRANSIENT_GRACE: Duration = Duration::from_secs(10);
/// Grace period of a node that the cluster has declared down. The responding node may not know of its return yet.
const DOWN_GRACE: Duration = Duration::from_millis(500);
/// Grace period of a problem that the next request may end.
const PROBLEM_GRACE: Duration = Duration::from_secs(2);
/// Grace period of a problem that only the node's own retry ends. It covers the first fetch of keys.
const RETRIED_PROBLEM_GRACE: Duration = Duration::from_secs(6);
/// A dependency counts as failing if one in this many requests has failed.
const FAILING_SHARE_DIVISOR: u64 = 10;

/// Beginnings of the warnings by which a node without a report of its service names a problem.
const PROBLEM_WARNINGS: [(&str, &str); 7] = [
    (problem_kind::KEYS, "jwt.keys:"),
    (problem_kind::CLIENT_CERTIFICATE, "client port: the certificate expired"),
    (problem_kind::ADMIN_CERTIFICATE, "admin port: the certificate expired"),
    (problem_kind::PEER_CERTIFICATE, "peer port: the certificate expired"),
    (problem_kind::HOOK, "hook.url:"),
    (problem_kind::BACKEND, "backend.url:"),
    (problem_kind::WEBHOOK, "webhook.url:"),
];

pub fn find(history: &History, now: &ClusterStatus, step: Step) -> Vec<Objection> {
    let mut found: Vec<_> = now.nodes.iter().flat_map(|node| find_for_node(history, now, &node.id, step)).collect();
    for gone in history.nodes_at_beginning().iter().filter(|node| now.node_by_id(&node.id).is_none()) {
        found.push(fault(gone, "gone", format!("{} has left the cluster", gone.name), TRANSIENT_GRACE));
    }
    if !now.has_leader() {
        let why = "the cluster has no leader".to_owned();
        found.push(Objection { key: why.clone(), why, grace: TRANSIENT_GRACE, kind: ObjectionKind::Fault });
    }
    found
}

pub fn find_for_node(history: &History, now: &ClusterStatus, id: &str, step: Step) -> Vec<Objection> {
    let Some(node) = now.node_by_id(id) else { return Vec::new() };
    let new_problems = problems_of(node).into_iter().filter(|problem| is_new(history, now, node, problem));
    let problems = new_problems.map(|ServiceProblem { kind, why, .. }| {
        let is_retried = [problem_kind::KEYS, problem_kind::WEBHOOK, problem_kind::LINK].contains(&kind.as_str());
        let grace = if is_retried { RETRIED_PROBLEM_GRACE } else { PROBLEM_GRACE };
        fault(node, &kind, format!("{}: {why}", node.name), grace)
    });
    unplanned_restart(history, node).into_iter().chain(unavailability(now, node, step)).chain(problems).collect()
}

fn fault(node: &NodeStatus, topic: &str, why: String, grace: Duration) -> Objection {
    Objection { key: format!("{}/{topic}", node.id), why, grace, kind: ObjectionKind::Fault }
}

fn unplanned_restart(history: &History, node: &NodeStatus) -> Option<Objection> {
    let why = format!("{} restarted unexpectedly during this deploy: see its log", node.name);
    (node.incarnation? > history.expected_incarnation(node)?).then(|| fault(node, "restart", why, Duration::ZERO))
}

/// Objects to a node that could not take over the work of the next one.
fn unavailability(now: &ClusterStatus, node: &NodeStatus, step: Step) -> Option<Objection> {
    let (name, is_drained) = (&node.name, matches!(step.phase, Phase::Draining | Phase::BeforeStop));
    let (why, grace) = match (node_readiness(node), &node.stall) {
        _ if node.is_down() => (format!("{name} is down"), DOWN_GRACE),
        _ if is_drained && step.node == Some(&node.id) && node.ready.is_some() => return None,
        (Err(why), _) if node.draining == Some(true) => {
            (format!("{name}: {why}; \"moim undrain {name}\" puts it back into service"), TRANSIENT_GRACE)
        }
        (Err(why), _) if !node.is_operational() => (format!("{name}: {why}"), TRANSIENT_GRACE),
        (_, Some(stall)) => (format!("{name} is stalled ({})", stall.cause), TRANSIENT_GRACE),
        // The returning clients of a drain are a burst of commands.
        _ if node.lag >= Some(CAUGHT_UP_LAG_ENTRIES_MAX) && step.phase != Phase::Draining => {
            (format!("{name} is behind"), TRANSIENT_GRACE)
        }
        _ => return None,
    };
    let next = step.node.and_then(|id| now.node_by_id(id)).filter(|_| !matches!(step.phase, Phase::Watch | Phase::End));
    let why = match next.filter(|next| next.id != node.id && node.is_voter() && ends_quorum(now, next)) {
        Some(next) => format!("{why}, so stopping {} would lose the quorum", next.name),
        None => why,
    };
    Some(fault(node, if node.is_down() { "down" } else { "unavailable" }, why, grace))
}

fn ends_quorum(now: &ClusterStatus, stopped: &NodeStatus) -> bool {
    let voters = || now.nodes.iter().filter(|node| node.is_voter());
    let left = voters().filter(|node| node.id != stopped.id && node.is_operational() && node.stall.is_none());
    stopped.is_voter() && left.count() < majority(voters().count())
}

pub fn problems_of(node: &NodeStatus) -> Vec<ServiceProblem> {
    let of_warning = |warning: &String| {
        let (kind, _) = PROBLEM_WARNINGS.iter().find(|(_, beginning)| warning.starts_with(beginning))?;
        let mut problem = ServiceProblem::new(kind, warning.clone());
        problem.admits_nobody = node.withdrawal_reason().is_some();
        Some(problem)
    };
    match &node.service {
        Some(service) => service.problems.clone(),
        None => node.warnings.iter().flatten().filter_map(of_warning).collect(),
    }
}

fn has_problem(node: &NodeStatus, kind: &str) -> bool {
    problems_of(node).iter().any(|problem| problem.kind == kind)
}

/// True unless the problem was there before the deploy.
fn is_new(history: &History, now: &ClusterStatus, node: &NodeStatus, problem: &ServiceProblem) -> bool {
    let kind = problem.kind.as_str();
    // A broken link may end the quorum however old it is. Refusals are an objection about clients.
    if [problem_kind::LINK, problem_kind::REFUSALS].contains(&kind) {
        return kind == problem_kind::LINK;
    }
    // A webhook loses nothing while it fails, and its warning is also that of mixed versions.
    if kind == problem_kind::WEBHOOK && (history.before.is_none() || node.service.is_none()) {
        return false;
    }
    let Some(before) = history.at_beginning(node) else { return true };
    // An earlier version does not report missing keys. If the node has others, its refusals show whether they are needed.
    if kind == problem_kind::KEYS && before.service.is_none() && !problem.admits_nobody {
        return false;
    }
    // A node notices that the application fails only when it has a request for it.
    let is_shared = [problem_kind::HOOK, problem_kind::BACKEND, problem_kind::WEBHOOK].contains(&kind);
    let mut witnesses = history.nodes_at_beginning().iter().filter(|other| match is_shared {
        true => other.rules() == before.rules() || other.rules().is_none() || before.rules().is_none(),
        false => other.id == before.id,
    });
    let was_there = witnesses.any(|other| has_problem(other, kind) || is_shared && fails_often(other, kind));
    // An earlier run of this deploy has given the node the problem, and would give it to the others: they are well only because they
    // have the old rules, or the keys that they fetched before.
    let is_still_well = |other: &NodeStatus| {
        !history.is_restarted(other)
            && (kind == problem_kind::KEYS || other.rules() != node.rules())
            && !has_problem(other, kind)
    };
    let is_repeated = history.is_restarted(node)
        && node.rules().is_some()
        && (kind == problem_kind::KEYS || node.rules() == before.rules())
        && has_problem(before, kind)
        && now.nodes.iter().filter(|other| other.rules().is_some()).any(is_still_well);
    !was_there || is_repeated
}

/// True if the dependency with this name has caused a notable share of a node's refusals, though not in a row.
fn fails_often(node: &NodeStatus, cause: &str) -> bool {
    let mut all = node.service.iter().flat_map(|service| [&service.recent.clients, &service.recent.events]);
    all.any(|it| it.refused_for(cause) > 0 && it.refused_for(cause) * FAILING_SHARE_DIVISOR >= it.accepted)
}
