//! Cleans up after an aborted rolling restart: puts a drained node back into service, and tells the operator what state
//! the cluster is in and how to continue.

use super::{Deploy, restart_one_node::CurrentStep};
use crate::cli::{
    CliError,
    admin_client::{NodeStatus, node_readiness},
};

impl Deploy {
    /// Cleans up after `failure`, and returns it extended with the node's state and advice on what to do next.
    pub(super) async fn clean_up(&mut self, step: &CurrentStep, failure: CliError) -> CliError {
        let was_refused_at_first_node =
            self.done.is_empty() && matches!(failure, CliError::Unsafe(_) | CliError::NeedsRestart(_));
        if was_refused_at_first_node {
            return failure;
        }
        let state = self.undrain_and_describe_node(step).await;
        CliError::failed(format!(
            "stopped at {}: {failure}. {state}. {}",
            step.node.name,
            self.describe_next_steps(step)
        ))
    }

    async fn undrain_and_describe_node(&mut self, step: &CurrentStep) -> String {
        let before = &step.node;
        let Ok(cluster) = self.poller.poll().await else {
            return format!(
                "No node can be reached from here, so the state of {} is not known: run \"moim status\" with its \
                 current admin address, and with https:// and --admin-ca if that has TLS now",
                before.name
            );
        };
        let Some(now) = cluster.node_by_id(&before.id).cloned() else {
            return format!("{} is no longer in the cluster", before.name);
        };
        let name = &now.name;
        let is_old_process = now.incarnation == before.incarnation;
        let needs_undrain = step.may_be_draining && is_old_process && !now.is_down();
        if needs_undrain {
            let admin = self.poller.client();
            return match self.poller.send_node_action(&now, "undrain").await {
                Ok(()) => format!("{name} is in service again"),
                Err(CliError::Unsafe(why)) if step.may_be_stopped => format!("{name} is not in service: {why}"),
                Err(_) if now.ready.is_none() && step.may_be_stopped => not_in_service(name),
                Err(_) => format!(
                    "{name} is still draining, as far as this command knows: restart it by hand, or put it back into \
                     service with \"moim undrain {name} --admin {admin}\""
                ),
            };
        }
        let is_responding = now.ready.is_some();
        match node_readiness(&now) {
            Ok(()) if step.may_be_stopped && is_old_process => {
                format!("{name} is in service, and its upgrade may still be under way")
            }
            Ok(()) => format!("{name} is in service"),
            // A node that is unready but operational has withdrawn.
            Err(_) if now.is_operational() => format!("{name} keeps its clients, and leaves new ones to the others"),
            Err(why) if is_responding => format!("{name} is running but is not ready: {why}"),
            Err(_) => not_in_service(name),
        }
    }

    fn describe_next_steps(&self, step: &CurrentStep) -> String {
        let current_status = |node: &NodeStatus| self.poller.latest().node_by_id(&node.id);
        let mut restarted = Vec::new();
        let mut untouched = Vec::new();
        // A node whose restart was attempted, but has not happened, is in neither list.
        for node in &self.before.nodes {
            let was_attempted = self.done.contains(&node.id) || (node.id == step.node.id && step.may_be_stopped);
            if !was_attempted {
                untouched.push(node);
            } else if current_status(node).is_some_and(|now| now.incarnation > node.incarnation) {
                restarted.push(node);
            }
        }

        let mut sentences = Vec::new();
        if !restarted.is_empty() {
            sentences.push(format!("Restarted: {}", join_names(&restarted)));
        }
        if !untouched.is_empty() {
            sentences.push(format!("Not restarted by this command: {}", join_names(&untouched)));
        }
        let advice = if restarted.is_empty() {
            "Remove the cause, and run this command again"
        } else {
            "Remove the cause, or restore the previous settings and binary to roll back, and run this command again"
        };
        sentences.push(advice.to_owned());

        if self.was_stopped_by_refusals {
            let is_ready = |node: &NodeStatus| current_status(node).is_some_and(|now| now.ready == Some(true));
            if !untouched.is_empty()
                && let Some(NodeStatus { name, .. }) = restarted.into_iter().find(|node| is_ready(node))
            {
                sentences.push(format!(
                    "\"moim drain {name}\" keeps clients away from {name} meanwhile; undrain it before the next run"
                ));
            }
            sentences.push("If this is intended, add --allow-refusals".to_owned());
        }
        sentences.join(". ")
    }
}

fn join_names(nodes: &[&NodeStatus]) -> String {
    nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
}

fn not_in_service(name: &str) -> String {
    format!(
        "{name} is not in service, because the other nodes get no response from it: see its log, and start it if it is down"
    )
}
