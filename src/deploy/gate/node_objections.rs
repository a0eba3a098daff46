//! The deploy gate's objections about the nodes themselves: quorum, readiness, unplanned restarts and new problems.
//!
//! A node's *rules* are the keys and settings that admit clients. Its `service` is `None` if its version is too old to
//! report one. Throughout, `before` is a node's state when the deploy began.

use std::time::Duration;

use moim_raft::cluster::majority;

use super::{
    Objection, ObjectionKind, Phase, Step,
    cluster::{Cluster, Condition, Member},
    history::History,
};
use crate::observe::service::{LINK_GRACE, ServiceProblem, problem_kind};

/// For states that an election or a busy machine can also cause: no leader, no response, not ready, or behind.
const TRANSIENT_GRACE: Duration = Duration::from_secs(10);
/// For a node that was declared down, because the reporting node may not have noticed its return yet.
const DOWN_GRACE: Duration = Duration::from_millis(500);
/// How long a deploy waits for an unresponsive learner before continuing without it.
const SILENT_LEARNER_GRACE: Duration = Duration::from_secs(1);
/// For a problem that the next request may clear.
const PROBLEM_GRACE: Duration = Duration::from_secs(2);
/// For a problem that only the node's own retry can clear. This covers the first fetch of keys.
const RETRIED_PROBLEM_GRACE: Duration = Duration::from_secs(6);

pub fn find(history: &History, now: &Cluster, step: Step) -> Vec<Objection> {
    let mut objections: Vec<_> =
        now.nodes.iter().flat_map(|node| find_for_node(history, now, &node.id, step)).collect();
    for gone in history.nodes_at_beginning().iter().filter(|node| node.is_voter && now.node_by_id(&node.id).is_none()) {
        objections.push(fault(gone, "gone", format!("{} has left the cluster", gone.name), TRANSIENT_GRACE));
    }
    if !now.nodes.iter().any(|node| node.is_leader) {
        let why = "the cluster has no leader".to_owned();
        objections.push(Objection { key: why.clone(), why, grace: TRANSIENT_GRACE, kind: ObjectionKind::Fault });
    }
    objections
}

pub fn find_for_node(history: &History, now: &Cluster, id: &str, step: Step) -> Vec<Objection> {
    let Some(node) = now.node_by_id(id) else { return Vec::new() };
    let relevant = node.problems.iter().filter(|problem| counts_against_deploy(history, now, node, problem));
    let problems = relevant.map(|ServiceProblem { kind, why, .. }| {
        let why = format!("{}: {why}", node.name);
        match kind.as_str() {
            problem_kind::LINK => Objection { kind: ObjectionKind::BrokenLink, ..fault(node, kind, why, LINK_GRACE) },
            problem_kind::KEYS | problem_kind::WEBHOOK => fault(node, kind, why, RETRIED_PROBLEM_GRACE),
            _ => fault(node, kind, why, PROBLEM_GRACE),
        }
    });
    unplanned_restart(history, node)
        .into_iter()
        .chain(unavailability(history, now, node, step))
        .chain(problems)
        .collect()
}

fn fault(node: &Member, topic: &str, why: String, grace: Duration) -> Objection {
    Objection { key: format!("{}/{topic}", node.id), why, grace, kind: ObjectionKind::Fault }
}

fn unplanned_restart(history: &History, node: &Member) -> Option<Objection> {
    let why = format!("{} restarted unexpectedly during this deploy: see its log", node.name);
    let has_restarted = node.incarnation? > history.expected_incarnation(node)?;
    has_restarted.then(|| fault(node, "restart", why, Duration::ZERO))
}

/// Objects to a node that could not take over the work of the node that the deploy stops.
fn unavailability(history: &History, now: &Cluster, node: &Member, step: Step) -> Option<Objection> {
    let name = &node.name;
    let is_drained_by_step = matches!(step.phase, Phase::Draining | Phase::BeforeStop) && step.node == Some(&node.id);
    let mut why = match &node.condition {
        Condition::Down => format!("{name} is down"),
        Condition::Unresponsive => format!("{name}: no answer"),
        // The node that this step drains only has to respond.
        _ if is_drained_by_step => return None,
        Condition::Draining(why) => format!("{name}: {why}; \"moim undrain {name}\" puts it back into service"),
        Condition::Unready(why) => format!("{name}: {why}"),
        Condition::Stalled(cause) => format!("{name} is stalled ({cause})"),
        // Lag is expected during a drain, because the returning clients cause a burst of commands.
        Condition::Behind if step.phase != Phase::Draining => format!("{name} is behind"),
        Condition::Behind | Condition::Operational => return None,
    };

    let is_before_restart = !matches!(step.phase, Phase::Watch | Phase::End);
    if is_before_restart
        && let Some(to_stop) = step.node.and_then(|id| now.node_by_id(id))
        && to_stop.id != node.id
        && node.is_voter
        && would_lose_quorum(now, to_stop)
    {
        why = format!("{why}, so stopping {} would lose the quorum", to_stop.name);
    }

    Some(match node.condition {
        Condition::Down => fault(node, "down", why, DOWN_GRACE),
        Condition::Unresponsive if !node.is_voter && !history.is_touched(node, step) => {
            Objection { kind: ObjectionKind::Doubt, ..fault(node, "silent", why, SILENT_LEARNER_GRACE) }
        }
        _ => fault(node, "unavailable", why, TRANSIENT_GRACE),
    })
}

fn would_lose_quorum(now: &Cluster, stopped: &Member) -> bool {
    let voters = || now.nodes.iter().filter(|node| node.is_voter);
    let left = voters().filter(|node| node.id != stopped.id && node.is_operational());
    stopped.is_voter && left.count() < majority(voters().count())
}

/// A problem counts unless it predates the deploy. Some kinds are exceptions.
fn counts_against_deploy(history: &History, now: &Cluster, node: &Member, problem: &ServiceProblem) -> bool {
    let kind = problem.kind.as_str();
    // A broken link can cost the quorum however old it is.
    if kind == problem_kind::LINK {
        return true;
    }
    // Refusals are left to `client_objections`.
    if kind == problem_kind::REFUSALS {
        return false;
    }
    // A failing webhook loses no events, and mixed versions raise the same warning. It therefore counts only if there
    // is an earlier state to compare with, and the node reports the problem in its `service`.
    if kind == problem_kind::WEBHOOK && (history.before.is_none() || node.service.is_none()) {
        return false;
    }
    let Some(before) = history.at_beginning(node) else { return true };
    // An earlier version does not report missing keys, so they may have been missing before. If the node has other
    // keys, its refusals show whether the missing ones are needed.
    if kind == problem_kind::KEYS && before.service.is_none() && !problem.admits_nobody {
        return false;
    }

    !existed_before(history, before, kind) || is_from_earlier_run(history, now, node, before, kind)
}

fn existed_before(history: &History, before: &Member, kind: &str) -> bool {
    let mut old_nodes = history.nodes_at_beginning().iter();
    let is_application_failure = [problem_kind::HOOK, problem_kind::BACKEND, problem_kind::WEBHOOK].contains(&kind);
    if !is_application_failure {
        return old_nodes.any(|other| other.id == before.id && other.problem(kind).is_some());
    }

    // A node notices that the application fails only when it sends a request. The failure therefore also existed if
    // another node with the same or unknown rules saw it.
    let is_witness =
        |other: &Member| other.rules() == before.rules() || other.rules().is_none() || before.rules().is_none();
    let fails_often = |other: &Member| other.service.as_ref().is_some_and(|service| service.fails_often(kind));
    old_nodes.any(|other| is_witness(other) && (other.problem(kind).is_some() || fails_often(other)))
}

/// True if an earlier, unfinished run of the deploy gave the node this problem, and this run would spread it.
fn is_from_earlier_run(history: &History, now: &Cluster, node: &Member, before: &Member, kind: &str) -> bool {
    if !history.is_restarted(node) || node.rules().is_none() || before.problem(kind).is_none() {
        return false;
    }

    let is_healthy_old_node =
        |other: &&Member| !history.is_restarted(other) && other.problem(kind).is_none() && other.rules().is_some();
    let mut healthy_old_nodes = now.nodes.iter().filter(is_healthy_old_node);
    if kind == problem_kind::KEYS {
        // Whatever their rules, the old nodes are healthy only because they fetched their keys earlier.
        return healthy_old_nodes.next().is_some();
    }
    // Otherwise, the old nodes must be healthy only because they still have the old rules.
    let had_new_rules_already = node.rules() == before.rules();
    had_new_rules_already && healthy_old_nodes.any(|other| other.rules() != node.rules())
}
