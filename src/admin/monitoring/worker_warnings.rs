//! Warns about nodes that have no ready worker, or lack a worker that other nodes have.

use std::collections::BTreeMap;

use moim_raft::command::WorkerId;

use super::status_types::NodeStatus;
use crate::workers::status::{WorkerPhase, WorkersStatus};

pub fn add_worker_warnings(nodes: &mut [NodeStatus]) {
    let connected = nodes.iter().flat_map(|node| &node.workers).flat_map(|workers| &workers.connected);
    let active = connected.filter(|worker| matches!(worker.phase, WorkerPhase::Ready | WorkerPhase::EmitOnly));
    let active: BTreeMap<_, _> = active.map(|worker| (worker.id, worker.name.clone())).collect();
    for node in nodes {
        let warnings = [node.workers.as_ref().and_then(no_worker_warning), missing_worker_warning(node, &active)];
        for warning in warnings.into_iter().flatten() {
            node.warnings.get_or_insert_default().push(warning);
        }
    }
}

fn no_worker_warning(workers: &WorkersStatus) -> Option<String> {
    (workers.waiting_clients > 0 && !workers.has_ready_worker()).then(|| {
        "clients are waiting because no worker is ready. Start your app, or check its log, MOIM_NODES and MOIM_TOKEN"
            .to_owned()
    })
}

fn missing_worker_warning(node: &NodeStatus, active: &BTreeMap<WorkerId, String>) -> Option<String> {
    if node.ready != Some(true) || active.is_empty() {
        return None;
    }
    let Some(workers) = &node.workers else {
        return Some("it serves no workers, but other nodes do. Give all nodes the same workers.namespaces".to_owned());
    };
    let is_connected_here = |id: &WorkerId| workers.connected.iter().any(|worker| worker.id == *id);
    let mut missing = active.iter().filter(|(id, _)| !is_connected_here(id));
    let (_, name) = missing.next()?;
    // Workers choose their own names, so `Debug` is used to escape quotes and invisible characters.
    let subject = match missing.count() {
        0 => format!("the worker {name:?} is"),
        more => format!("the worker {name:?} and {more} more are"),
    };
    Some(format!(
        "{subject} connected only to other nodes, so clients here may miss broadcasts. Check that workers reach this node's \
         admin address (advertise-admin), and that admin-tokens-file lists their token"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workers::status::WorkerStatus;

    fn node(phases: &[WorkerPhase], waiting_clients: usize) -> NodeStatus {
        let worker = |(&phase, id)| WorkerStatus {
            id,
            name: format!("w{id}\x1b"),
            phase,
            clients: 0,
            move_version: None,
            handover_version: None,
            recovery: false,
        };
        let worker_ids = 1..;
        let connected = phases.iter().zip(worker_ids).map(worker).collect();
        let workers = Some(WorkersStatus { connected, waiting_clients, ..WorkersStatus::default() });
        NodeStatus { ready: Some(true), workers, ..NodeStatus::default() }
    }

    fn warnings<const N: usize>(mut nodes: [NodeStatus; N]) -> [String; N] {
        add_worker_warnings(&mut nodes);
        nodes.map(|node| node.warnings.unwrap_or_default().concat())
    }

    #[test]
    fn lack_of_workers_is_a_problem_only_while_clients_wait() {
        let [idle, waiting] = warnings([node(&[], 0), node(&[WorkerPhase::Stopping], 1)]);
        assert!(idle.is_empty() && waiting.starts_with("clients are waiting"), "{idle}{waiting}");
        assert_eq!(warnings([node(&[WorkerPhase::Ready], 1)]), [""]);
    }

    #[test]
    fn ready_node_is_warned_about_workers_that_only_other_nodes_have() {
        let [complete, unready, lacks_one, lacks_two, disabled] = warnings([
            node(&[WorkerPhase::Ready, WorkerPhase::EmitOnly, WorkerPhase::Starting], 0),
            NodeStatus { ready: Some(false), ..node(&[], 0) },
            node(&[WorkerPhase::Starting], 0),
            node(&[], 0),
            NodeStatus { workers: None, ..node(&[], 0) },
        ]);
        assert_eq!([complete, unready], [""; 2]);
        assert!(lacks_one.starts_with(r#"the worker "w2\u{1b}" is"#), "it has w1, though only starting: {lacks_one}");
        assert!(lacks_two.contains("and 1 more are"), "{lacks_two}");
        assert!(disabled.contains("workers.namespaces"), "{disabled}");
    }
}
