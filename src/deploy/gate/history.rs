//! What the deploy gate remembers: the initial cluster state, the old processes, and which nodes were restarted.

use std::collections::BTreeMap;

use super::{
    Step,
    cluster::{Cluster, Member},
};

pub struct History {
    /// The cluster before the deploy, if known.
    pub before: Option<Cluster>,
    /// The last report of each process that was running before the deploy, by node id.
    old_processes: BTreeMap<String, Member>,
    /// Each restarted node's incarnation (its start count) when it came back.
    restarted: BTreeMap<String, Option<u64>>,
}

impl History {
    pub fn new(mut before: Option<Cluster>) -> Self {
        if let Some(before) = &mut before {
            before.nodes.retain(|node| !node.is_down_learner());
        }
        let nodes = before.iter().flat_map(|before| &before.nodes);
        let old_processes = nodes.map(|node| (node.id.clone(), node.clone())).collect();
        Self { before, old_processes, restarted: BTreeMap::new() }
    }

    pub fn observe(&mut self, now: &Cluster) {
        for node in &now.nodes {
            // Keep the fuller report: `service` is missing if the status came through a node of an earlier version.
            if let Some(old) = self.old_processes.get_mut(&node.id)
                && old.incarnation == node.incarnation
                && node.service.is_some()
            {
                old.clone_from(node);
            }
        }
    }

    /// Forgets a node that takes no further part in the deploy. If it returns, it counts as new.
    pub fn forget(&mut self, id: &str) {
        self.old_processes.remove(id);
        if let Some(before) = &mut self.before {
            before.nodes.retain(|node| node.id != id);
        }
    }

    pub fn record_restart(&mut self, node: &Member) {
        self.restarted.insert(node.id.clone(), node.incarnation);
    }

    pub fn assume_planned_restarts(&mut self, now: &Cluster) {
        for node in &now.nodes {
            let Some(initial) = self.at_beginning(node).and_then(|before| before.incarnation) else { continue };
            if node.incarnation.is_some_and(|current| current > initial) {
                self.restarted.insert(node.id.clone(), Some(initial + 1));
            }
        }
    }

    pub fn nodes_at_beginning(&self) -> &[Member] {
        self.before.as_ref().map_or(&[], |before| &before.nodes)
    }

    pub fn at_beginning(&self, node: &Member) -> Option<&Member> {
        self.before.as_ref()?.node_by_id(&node.id)
    }

    pub fn old_processes(&self) -> impl Iterator<Item = &Member> {
        self.old_processes.values()
    }

    pub fn is_restarted(&self, node: &Member) -> bool {
        self.restarted.contains_key(&node.id)
    }

    /// True if the deploy has restarted the node, or is about to.
    pub fn is_touched(&self, node: &Member, step: Step) -> bool {
        self.is_restarted(node) || step.node == Some(&node.id)
    }

    /// The incarnation that a node should have, unless it restarted outside the deploy.
    pub fn expected_incarnation(&self, node: &Member) -> Option<u64> {
        match self.restarted.get(&node.id) {
            Some(after_restart) => *after_restart,
            None => self.at_beginning(node)?.incarnation,
        }
    }
}
