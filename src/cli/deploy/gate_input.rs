//! Converts a cluster status, from nodes of any version, into the input for the deploy [gate](crate::deploy::gate).

use crate::{
    cli::admin_client::{CAUGHT_UP_LAG_ENTRIES_MAX, ClusterStatus, NodeStatus, node_readiness},
    deploy::gate::cluster::{Cluster, Condition, Member},
    observe::service::{ServiceProblem, problem_kind},
    workers::status::WorkersStatus,
};

/// Maps problem kinds to warning prefixes, for nodes that send no service report and mention problems only in warnings.
const PROBLEM_WARNINGS: [(&str, &str); 7] = [
    (problem_kind::KEYS, "jwt.keys:"),
    (problem_kind::CLIENT_CERTIFICATE, "client port: the certificate expired"),
    (problem_kind::ADMIN_CERTIFICATE, "admin port: the certificate expired"),
    (problem_kind::PEER_CERTIFICATE, "peer port: the certificate expired"),
    (problem_kind::HOOK, "hook.url:"),
    (problem_kind::BACKEND, "backend.url:"),
    (problem_kind::WEBHOOK, "webhook.url:"),
];

impl From<&ClusterStatus> for Cluster {
    fn from(status: &ClusterStatus) -> Self {
        Self { nodes: status.nodes.iter().map(Member::from).collect() }
    }
}

impl From<&NodeStatus> for Member {
    fn from(node: &NodeStatus) -> Self {
        Self {
            id: node.id.clone(),
            name: node.name.clone(),
            is_voter: node.is_voter(),
            is_leader: node.leader,
            version: node.version.clone(),
            client_address: node.client.clone(),
            incarnation: node.incarnation,
            uptime_seconds: node.uptime,
            condition: condition_of(node),
            service: node.service.clone(),
            problems: problems_of(node),
            withdrawal: node.withdrawal_reason().cloned(),
            has_worker: node.workers.as_ref().is_some_and(WorkersStatus::has_ready_worker),
            has_clients_waiting_for_worker: node.workers.as_ref().is_some_and(|workers| workers.waiting_clients > 0),
        }
    }
}

fn condition_of(node: &NodeStatus) -> Condition {
    match (node_readiness(node), &node.stall) {
        _ if node.is_down() => Condition::Down,
        _ if node.ready.is_none() => Condition::Unresponsive,
        (Err(why), _) if node.draining == Some(true) => Condition::Draining(why),
        (Err(why), _) if !node.is_operational() => Condition::Unready(why),
        (_, Some(stall)) => Condition::Stalled(stall.cause.to_string()),
        _ if node.lag >= Some(CAUGHT_UP_LAG_ENTRIES_MAX) => Condition::Behind,
        _ => Condition::Operational,
    }
}

fn problems_of(node: &NodeStatus) -> Vec<ServiceProblem> {
    let parse_warning = |warning: &String| {
        let (kind, _) = PROBLEM_WARNINGS.iter().find(|(_, prefix)| warning.starts_with(prefix))?;
        let admits_nobody = node.withdrawal_reason().is_some();
        Some(ServiceProblem { admits_nobody, ..ServiceProblem::new(kind, warning.clone()) })
    };
    match &node.service {
        Some(service) => service.problems.clone(),
        None => node.warnings.iter().flatten().filter_map(parse_warning).collect(),
    }
}
