//! An in-memory index of the node records. Every machine that was ever a member leaves a record behind, so periodic
//! work and requests use this index instead of [`State::nodes`].
//!
//! Invariant: the index matches the records. It is dropped when a node starts, ends or is removed, and the next reader
//! rebuilds it. Apply never reads it.

use std::{cmp::Reverse, ops::RangeInclusive};

use super::node_incarnations::Node;
use crate::{
    command::{Incarnation, NodeId, Stamp},
    state::State,
};

#[derive(Debug, Default)]
pub(in crate::state) struct NodeIndex {
    live: Vec<NodeId>,
    /// The nodes that are down but not removed, most recently ended first.
    down: Vec<NodeId>,
    /// The ended incarnations of all nodes, oldest first.
    ends: Vec<(Stamp, NodeId, Incarnation)>,
}

impl NodeIndex {
    fn new(mut nodes: Vec<Node>) -> Self {
        let mut index = Self::default();
        nodes.sort_by_key(|node| Reverse(node.ended_at(node.incarnation)));
        for node in nodes {
            index.ends.extend(node.ended.iter().map(|(incarnation, at)| (*at, node.id, *incarnation)));
            if node.live {
                index.live.push(node.id);
            } else if !node.removed {
                index.down.push(node.id);
            }
        }
        index.ends.sort_unstable();
        index
    }
}

impl State {
    /// The nodes that have started and were not declared down since, by id.
    pub(crate) fn live_nodes(&self) -> Vec<Node> {
        self.node_index().live.iter().filter_map(|id| self.node(*id)).collect()
    }

    /// The nodes that are down but not removed, most recently ended first.
    pub(crate) fn down_nodes(&self) -> impl Iterator<Item = Node> {
        self.node_index().down.iter().filter_map(|id| self.node(*id))
    }

    /// The incarnations whose end was detected in this period, oldest first.
    pub(in crate::state) fn incarnations_ended_in(
        &self,
        period: RangeInclusive<Stamp>,
    ) -> impl Iterator<Item = (NodeId, Incarnation)> {
        let ends = &self.node_index().ends;
        let from_start = ends[ends.partition_point(|(at, ..)| at < period.start())..].iter();
        from_start.take_while(move |(at, ..)| period.contains(at)).map(|(_, id, incarnation)| (*id, *incarnation))
    }

    fn node_index(&self) -> &NodeIndex {
        self.node_index.get_or_init(|| NodeIndex::new(self.node_records().collect()))
    }
}
