//! The gate's objections about clients: restarted nodes refuse them or are not reached, or moved ones do not return.

use std::time::Duration;

use super::{Objection, ObjectionKind, Phase, Step, StepMoves, history::History, node_objections::problems_of};
use crate::{
    cli::admin_client::{ClusterStatus, NodeStatus},
    limits::outcomes::ClientCause,
    observe::service::{
        ServiceStatus,
        new_refusals::{Evidence, find_new_refusals},
        problem_kind,
    },
    workers::status::WorkersStatus,
};

/// Time for which a deploy waits for the verdict of a node that has begun to refuse.
const SUSPICION_GRACE: Duration = Duration::from_secs(5);
/// Time in which a node is ready again after the problem has ended for which it has withdrawn.
const WITHDRAWAL_GRACE: Duration = Duration::from_secs(2);
/// Time in which a node of an earlier version broadcasts its access settings.
const SETTINGS_BROADCAST_GRACE: Duration = Duration::from_secs(11);
/// Time for which a deploy waits for the first clients and events that nodes with new rules judge.
const FIRST_TRAFFIC_GRACE: Duration = Duration::from_secs(3);
/// Number of accepted clients, and of events, after which new rules count as tried.
const TRIAL_SAMPLE_MIN: u64 = 50;
/// Time in which a balancer or a worker finds a restarted node, and in which a stock client retries twice.
const RECONNECT_GRACE: Duration = Duration::from_secs(10);
/// Number of moved clients of which at least one must return. Fewer may all be bots and closed tabs.
const RETURN_SAMPLE_MIN: u64 = 20;
/// The same, if the nodes have changed and the clients of earlier steps did return.
const RETURN_SAMPLE_AFTER_CHANGE_MIN: u64 = 5;

pub fn find(history: &History, now: &ClusterStatus, step: Step) -> Vec<Objection> {
    let judged: Vec<_> =
        now.nodes.iter().filter(|node| history.before.is_none() || history.is_restarted(node)).collect();
    let mut found: Vec<_> = judged.iter().filter_map(|node| verdict(history, node)).collect();
    if found.is_empty() {
        found.extend(refusals_without_verdict(history, &judged, step));
    }
    found.extend(judged.iter().filter_map(|node| unreached(history, now, node)));
    found.extend(judged.iter().filter_map(|node| lost_workers(history, node)));
    found.extend(untried_rules(history, &judged, step));
    found.extend(last_admitting_node(now, step));
    found.extend(missing_returns(history, now, step));
    found.retain(|objection| objection.kind != ObjectionKind::Doubt || step.phase != Phase::End);
    found
}

fn refusal(key: String, why: String, grace: Duration) -> Objection {
    Objection { key, why, grace, kind: ObjectionKind::Refusal }
}

fn doubt(key: String, why: String, grace: Duration) -> Objection {
    Objection { key, why, grace, kind: ObjectionKind::Doubt }
}

/// Objects to a node's own verdict. That of its former process still holds if the restart has changed nothing.
fn verdict(history: &History, node: &NodeStatus) -> Option<Objection> {
    let deploy = |node: &NodeStatus| node.service.clone().unwrap_or_default();
    let former = history.at_beginning(node).filter(|it| deploy(it).is_same_deploy(&deploy(node)));
    let repeated = former.filter(|former| former.workers.is_none());
    let problems: Vec<_> = [node].into_iter().chain(repeated).flat_map(problems_of).collect();
    let (why, grace) = match problems.iter().find(|problem| problem.kind == problem_kind::REFUSALS) {
        Some(verdict) => (&verdict.why, worker_grace(node)),
        // An earlier version reports only that it has withdrawn.
        None => (node.withdrawal_reason().filter(|_| problems.is_empty())?, WITHDRAWAL_GRACE),
    };
    Some(refusal(format!("{}/verdict", node.id), format!("on {}, {why}", node.name), grace))
}

fn worker_grace(node: &NodeStatus) -> Duration {
    if node.workers.is_some() { RECONNECT_GRACE } else { Duration::ZERO }
}

/// Waits for the verdict of nodes that have begun to refuse. After the last restart none can come, because no old node is left.
fn refusals_without_verdict(history: &History, restarted: &[&NodeStatus], step: Step) -> Option<Objection> {
    let new: Vec<_> = restarted.iter().filter_map(|node| node.service.as_ref()).collect();
    let old: Vec<_> = history.old_processes().map(|node| node.service.as_ref()).collect();
    let found = find_new_refusals(&new, &old).into_iter().next()?;
    let are_users = !found.may_be_of_stranger() || step.moves.returned * 2 < step.moves.moved;
    let is_final = restarted.len() == old.len() && (are_users || old.len() == 1);
    let key = format!("{}/{:?}", found.cause, found.evidence);
    let why = format!("on the restarted nodes, {found}");
    Some(match found.evidence {
        Evidence::Proven if is_final => refusal(key, why, worker_grace(restarted[0])),
        Evidence::RulesUnknown => doubt(key, why, SETTINGS_BROADCAST_GRACE),
        _ => doubt(key, why, SUSPICION_GRACE),
    })
}

/// Objects to a restarted node that nobody has reached on its client port, while the others are reached.
fn unreached(history: &History, now: &ClusterStatus, node: &NodeStatus) -> Option<Objection> {
    let (own, before) = (node.service.as_ref()?, history.at_beginning(node)?);
    if own.was_probed || own.last_admission_ms.is_some() {
        return None;
    }
    let others = || now.nodes.iter().filter(|other| other.id != node.id).filter_map(|other| other.service.as_ref());
    let had_balancer = before.service.as_ref().is_some_and(|service| service.has_balancer);
    let uptime = Duration::from_secs(node.uptime?);
    let is_left_out = had_balancer && others().any(|other| other.has_balancer)
        || node.client != before.client && others().any(|other| has_admitted_within(other, uptime));
    let why = format!(
        "the balancer cannot reach {} at {}: check the address, TLS and proxy-protocol there",
        node.name,
        node.client.as_deref()?
    );
    is_left_out.then(|| refusal(format!("{}/unreached", node.id), why, RECONNECT_GRACE))
}

fn has_admitted_within(service: &ServiceStatus, time: Duration) -> bool {
    service.last_admission_ms.is_some_and(|ms| Duration::from_millis(ms) <= time)
}

fn lost_workers(history: &History, node: &NodeStatus) -> Option<Objection> {
    let has_worker = |node: &NodeStatus| node.workers.as_ref().is_some_and(WorkersStatus::has_ready_worker);
    let has_waiting_clients = node.workers.as_ref().is_some_and(|workers| workers.waiting_clients > 0);
    let why =
        format!("no worker has returned to {}: check workers.namespaces, its admin address and their token", node.name);
    (history.at_beginning(node).map_or(has_waiting_clients, has_worker) && node.service.is_some() && !has_worker(node))
        .then(|| refusal(format!("{}/workers", node.id), why, RECONNECT_GRACE))
}

/// Doubts new rules that have judged few clients or events, although the old nodes had more.
fn untried_rules(history: &History, restarted: &[&NodeStatus], step: Step) -> Option<Objection> {
    if !matches!(step.phase, Phase::BeforeStop | Phase::BeforeUpgrade) {
        return None;
    }
    let has_new_rules =
        |new: &&ServiceStatus| history.old_processes().filter_map(NodeStatus::rules).any(|old| old != new.rules);
    let new: Vec<_> = restarted.iter().filter_map(|node| node.service.as_ref()).filter(has_new_rules).collect();
    let old: Vec<_> = history.old_processes().filter_map(|node| node.service.as_ref()).collect();
    let is_untried = |accepted: fn(&ServiceStatus) -> u64| {
        let sum = |nodes: &[&ServiceStatus]| nodes.iter().map(|node| accepted(node)).sum::<u64>();
        sum(&new) < sum(&old).min(TRIAL_SAMPLE_MIN)
    };
    let is_doubtful = is_untried(|it| it.recent.clients.accepted) || is_untried(|it| it.recent.events.accepted);
    let why = "few clients have tried the new settings yet".to_owned();
    (!new.is_empty() && is_doubtful).then(|| doubt(why.clone(), why, FIRST_TRAFFIC_GRACE))
}

/// Objects to touching the only node that can admit clients.
fn last_admitting_node(now: &ClusterStatus, step: Step) -> Option<Objection> {
    let node =
        now.node_by_id(step.node?).filter(|_| matches!(step.phase, Phase::BeforeDrain | Phase::BeforeUpgrade))?;
    let own = node.service.as_ref().filter(|own| own.can_admit() && now.nodes.len() > 1)?;
    // A hook that fails for nodes with the same rules would fail for this one too.
    let is_worse = |other: &ServiceStatus| {
        !other.can_admit()
            && (other.rules != own.rules || other.problems.iter().any(|it| it.kind != problem_kind::HOOK))
    };
    let mut others = now.nodes.iter().filter(|other| other.id != node.id);
    let why = format!("{} is the only node that can admit clients: see moim status", node.name);
    others.all(|other| other.service.as_ref().is_some_and(is_worse)).then(|| refusal(why.clone(), why, Duration::ZERO))
}

/// Objects if no moved client has returned, and nothing else shows that clients reach the other nodes.
fn missing_returns(history: &History, now: &ClusterStatus, step: Step) -> Option<Objection> {
    let StepMoves { moved, returned, returned_earlier, elapsed } = step.moves;
    let has_changed = |node: &NodeStatus| {
        history.at_beginning(node).is_some_and(|old| {
            (&old.version, old.rules()) != (&node.version, node.rules()) || old.client != node.client
        })
    };
    let sample_min = match returned_earlier > 0 && now.nodes.iter().any(has_changed) {
        true => RETURN_SAMPLE_AFTER_CHANGE_MIN,
        false => RETURN_SAMPLE_MIN,
    };
    // Before the stop, a client may have returned to the draining node itself.
    if step.phase == Phase::Draining || returned > 0 && step.phase != Phase::BeforeStop || moved < sample_min {
        return None;
    }
    // Clients without a balancer retry at their own node, and expired ones come back to be refused.
    let accounts_for_them = |node: &NodeStatus| {
        let Some(service) = &node.service else { return returned > 0 };
        let came_back = match step.node == Some(&node.id) {
            true => service.recent.clients.refused_for(ClientCause::NotReady.as_str()),
            false => service.recent.sessions.refused_for(ClientCause::Expired.as_str()),
        };
        came_back * 4 >= moved || has_admitted_within(service, elapsed) && step.node != Some(&node.id)
    };
    let why =
        format!("none of the {moved} moved clients has returned: check that the balancer reaches the other nodes");
    (!now.nodes.iter().any(accounts_for_them)).then(|| refusal("returns".to_owned(), why, RECONNECT_GRACE))
}
