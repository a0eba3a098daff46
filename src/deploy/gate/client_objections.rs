//! The deploy gate's objections about clients: restarted nodes refuse them or cannot be reached, or moved clients do
//! not return.
//!
//! An *objection* stops the deploy unless it clears within its grace period. A *doubt* only delays it. A *verdict* is a
//! node's own finding that it fails users (see `deploy::verdict`).

use std::time::Duration;

use super::{
    Objection, ObjectionKind, Phase, Step, StepMoves,
    cluster::{Cluster, Member},
    history::History,
};
use crate::{
    limits::outcomes::ClientCause,
    observe::service::{
        ServiceStatus,
        new_refusals::{Evidence, find_new_refusals},
        problem_kind,
    },
};

/// How long refused users have to retry on an old node. If it refuses them too, the new node is not at fault.
const VERDICT_GRACE: Duration = Duration::from_secs(20);
/// How long a deploy waits for the first clients and events to try a node's new rules (its keys and settings).
const FIRST_TRAFFIC_GRACE: Duration = Duration::from_secs(3);
/// New rules count as tried once they have accepted this many clients, and this many events.
const TRIAL_SAMPLE_MIN: u64 = 50;
/// Enough time for a balancer or worker to find a restarted node, and for a stock client to retry twice.
const RECONNECT_GRACE: Duration = Duration::from_secs(10);
/// Once this many clients have moved, at least one must return. Fewer could all be bots and closed tabs.
const RETURN_SAMPLE_MIN: u64 = 20;
/// Replaces [`RETURN_SAMPLE_MIN`] if the nodes have changed and the clients of earlier steps did return.
const RETURN_SAMPLE_AFTER_CHANGE_MIN: u64 = 5;

pub fn find(history: &History, now: &Cluster, step: Step) -> Vec<Objection> {
    // Without a history, it is unknown which nodes were restarted, so all are treated as if they were.
    let restarted: Vec<_> =
        now.nodes.iter().filter(|node| history.before.is_none() || history.is_restarted(node)).collect();
    let new = now.nodes.iter().filter(|node| history.is_restarted(node) || history.at_beginning(node).is_none());
    let mut objections: Vec<_> = new.filter_map(|node| verdict_objection(now, node)).collect();
    if objections.is_empty() {
        objections.extend(refused_sessions(history, &restarted, step));
    }
    objections.extend(restarted.iter().filter_map(|node| unreached(history, now, node)));
    objections.extend(restarted.iter().filter_map(|node| lost_workers(history, node)));
    objections.extend(untried_rules(history, &restarted, step));
    objections.extend(last_admitting_node(now, step));
    objections.extend(missing_returns(history, now, step));
    if step.phase == Phase::End {
        objections.retain(|objection| objection.kind != ObjectionKind::Doubt);
    }
    objections
}

/// Objections to upgrading one node: the other nodes' verdicts before the upgrade, and its own afterwards.
pub fn find_for_node(history: &History, now: &Cluster, id: &str, step: Step) -> Vec<Objection> {
    let Some(node) = now.node_by_id(id) else { return Vec::new() };
    if step.phase != Phase::BeforeUpgrade {
        return verdict_objection(now, node).into_iter().chain(unreached(history, now, node)).collect();
    }
    // Ignore the other nodes' verdicts if this one is not serving, because the upgrade is the remedy.
    if !node.is_serving() {
        return last_admitting_node(now, step).into_iter().collect();
    }
    let others = now.nodes.iter().filter(|other| other.id != id);
    others.filter_map(|other| verdict_objection(now, other)).chain(last_admitting_node(now, step)).collect()
}

fn refusal(key: String, why: String, grace: Duration) -> Objection {
    Objection { key, why, grace, kind: ObjectionKind::Refusal }
}

fn doubt(key: String, why: String, grace: Duration) -> Objection {
    Objection { key, why, grace, kind: ObjectionKind::Doubt }
}

fn verdict_objection(now: &Cluster, node: &Member) -> Option<Objection> {
    let why = match node.problem(problem_kind::REFUSALS) {
        Some(verdict) => &verdict.why,
        // If the status came through a node of an earlier version, only the reason for the withdrawal is left.
        None if node.problems.is_empty() => node.withdrawal.as_ref()?,
        None => return None,
    };
    // Waiting helps only if some node is serving, because the refused users need one to retry on.
    let grace = if now.nodes.iter().any(Member::is_serving) { VERDICT_GRACE } else { Duration::ZERO };
    Some(refusal(format!("{}/verdict", node.id), format!("on {}, {why}", node.name), grace))
}

/// Objects if the clients moved in the final step are refused. With no old node left, no node can reach a verdict.
fn refused_sessions(history: &History, restarted: &[&Member], step: Step) -> Option<Objection> {
    let new: Vec<_> = restarted.iter().filter_map(|node| node.service.as_ref()).collect();
    let old: Vec<_> = history.old_processes().map(|node| node.service.as_ref()).collect();
    let has_old_nodes_left = restarted.len() < old.len();
    let has_at_least_half_returned = step.moves.returned * 2 >= step.moves.moved;
    if has_old_nodes_left || has_at_least_half_returned {
        return None;
    }
    let finding = find_new_refusals(&new, &old).into_iter().find(|finding| finding.evidence == Evidence::Proven)?;
    Some(refusal("sessions".to_owned(), format!("on the restarted nodes, {finding}"), Duration::ZERO))
}

/// Objects if nobody has reached a restarted node's client port, although the other nodes are reached.
fn unreached(history: &History, now: &Cluster, node: &Member) -> Option<Objection> {
    let service = node.service.as_ref()?;
    let before = history.at_beginning(node)?;
    if service.was_probed || service.last_admission_ms.is_some() {
        return None;
    }

    let others = || now.nodes.iter().filter(|other| other.id != node.id).filter_map(|other| other.service.as_ref());
    let had_balancer = before.service.as_ref().is_some_and(|service| service.has_balancer);
    let uptime = Duration::from_secs(node.uptime_seconds?);
    let is_missed_by_balancer = had_balancer && others().any(|other| other.has_balancer);
    let is_missed_at_new_address =
        node.client_address != before.client_address && others().any(|other| has_admitted_within(other, uptime));
    let why = format!(
        "the balancer cannot reach {} at {}: check the address, TLS and proxy-protocol there",
        node.name,
        node.client_address.as_deref()?
    );
    (is_missed_by_balancer || is_missed_at_new_address)
        .then(|| refusal(format!("{}/unreached", node.id), why, RECONNECT_GRACE))
}

fn has_admitted_within(service: &ServiceStatus, time: Duration) -> bool {
    service.last_admission_ms.is_some_and(|ms| Duration::from_millis(ms) <= time)
}

fn lost_workers(history: &History, node: &Member) -> Option<Objection> {
    let needs_worker = match history.at_beginning(node) {
        Some(before) => before.has_worker,
        None => node.has_clients_waiting_for_worker,
    };
    if !needs_worker || node.service.is_none() || node.has_worker {
        return None;
    }
    let why =
        format!("no worker has returned to {}: check workers.namespaces, its admin address and their token", node.name);
    Some(refusal(format!("{}/workers", node.id), why, RECONNECT_GRACE))
}

/// Raises a doubt if the new rules have judged few clients or events, although the old nodes had more.
fn untried_rules(history: &History, restarted: &[&Member], step: Step) -> Option<Objection> {
    if !matches!(step.phase, Phase::BeforeStop | Phase::BeforeUpgrade) {
        return None;
    }

    let has_new_rules =
        |new: &&ServiceStatus| history.old_processes().filter_map(Member::rules).any(|old| old != new.rules);
    let new: Vec<_> = restarted.iter().filter_map(|node| node.service.as_ref()).filter(has_new_rules).collect();
    let old: Vec<_> = history.old_processes().filter_map(|node| node.service.as_ref()).collect();
    if new.is_empty() {
        return None;
    }

    let is_untried = |accepted: fn(&ServiceStatus) -> u64| {
        let total_accepted = |nodes: &[&ServiceStatus]| nodes.iter().map(|node| accepted(node)).sum::<u64>();
        let required_sample = total_accepted(&old).min(TRIAL_SAMPLE_MIN);
        total_accepted(&new) < required_sample
    };
    let has_little_traffic =
        is_untried(|service| service.recent.clients.accepted) || is_untried(|service| service.recent.events.accepted);
    // The clients that this step has just moved may be the first to try the rules.
    let awaits_first_client = step.moves.moved > 0 && new.iter().all(|service| service.last_admission_ms.is_none());

    // The gate waits only once per key. With the node in the key, it waits again in each step that has moved clients.
    let key = if awaits_first_client {
        format!("untried/{}", step.node?)
    } else if has_little_traffic {
        "untried/".to_owned()
    } else {
        return None;
    };
    Some(doubt(key, "few clients have tried the new settings yet".to_owned(), FIRST_TRAFFIC_GRACE))
}

fn last_admitting_node(now: &Cluster, step: Step) -> Option<Objection> {
    if !matches!(step.phase, Phase::BeforeDrain | Phase::BeforeUpgrade) || now.nodes.len() <= 1 {
        return None;
    }
    let node = now.node_by_id(step.node?)?;
    let service = node.service.as_ref().filter(|service| service.can_admit())?;
    let admits_worse = |other: &ServiceStatus| {
        // If the other node has the same rules and only its auth hook fails, the hook would fail for `node` too.
        let shares_failure =
            other.rules == service.rules && other.problems.iter().all(|problem| problem.kind == problem_kind::HOOK);
        !other.can_admit() && !shares_failure
    };
    let mut others = now.nodes.iter().filter(|other| other.id != node.id);
    let is_last = others.all(|other| other.service.as_ref().is_some_and(admits_worse));
    let why = format!("{} is the only node that can admit clients: see moim status", node.name);
    is_last.then(|| refusal(why.clone(), why, Duration::ZERO))
}

/// Objects if no moved client has returned, and nothing else shows that clients reach the other nodes.
fn missing_returns(history: &History, now: &Cluster, step: Step) -> Option<Objection> {
    let StepMoves { moved, returned, returned_earlier, .. } = step.moves;
    let sample_min = if returned_earlier > 0 && now.nodes.iter().any(|node| has_changed(history, node)) {
        RETURN_SAMPLE_AFTER_CHANGE_MIN
    } else {
        RETURN_SAMPLE_MIN
    };
    // Before the stop, a client may have returned to the draining node itself.
    let has_returned_elsewhere = returned > 0 && step.phase != Phase::BeforeStop;
    if step.phase == Phase::Draining || has_returned_elsewhere || moved < sample_min {
        return None;
    }
    if now.nodes.iter().any(|node| accounts_for_moved_clients(node, step)) {
        return None;
    }
    let why =
        format!("none of the {moved} moved clients has returned: check that the balancer reaches the other nodes");
    Some(refusal("returns".to_owned(), why, RECONNECT_GRACE))
}

fn has_changed(history: &History, node: &Member) -> bool {
    history.at_beginning(node).is_some_and(|old| {
        old.version != node.version || old.rules() != node.rules() || old.client_address != node.client_address
    })
}

/// True if this node's status explains where the moved clients went, so that the balancer need not be at fault.
fn accounts_for_moved_clients(node: &Member, step: Step) -> bool {
    let StepMoves { moved, returned, elapsed, .. } = step.moves;
    let Some(service) = &node.service else { return returned > 0 };
    let is_at_least_quarter_of_moved = |refused: u64| refused * 4 >= moved;
    if step.node == Some(&node.id) {
        // Without a balancer, clients retry the node that they were moved from, which refuses them.
        is_at_least_quarter_of_moved(service.recent.clients.refused_for(ClientCause::NotReady.as_str()))
    } else {
        // Clients do reach this node if it has refused their expired sessions, or admitted anyone during the step.
        is_at_least_quarter_of_moved(service.recent.sessions.refused_for(ClientCause::Expired.as_str()))
            || has_admitted_within(service, elapsed)
    }
}
