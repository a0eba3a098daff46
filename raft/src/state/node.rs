//! Nodes: their live incarnations, the fencing and ordering of their batches, and the drain token.

use serde::{Deserialize, Serialize};

use super::{Drain, Proposer, Skipped, State};
use crate::{
    command::{Batch, Command, Effect, Incarnation, NodeId, NodeInfo, Refusal, Reply, Stamp},
    keys,
};

/// A node's record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub info: NodeInfo,
    /// Incarnation that started last.
    pub incarnation: Incarnation,
    /// False from a `Down` until the next start.
    pub live: bool,
    /// Number of the last applied batch of this incarnation.
    pub sequence: u64,
    /// The last incarnations that ended, each with the time at which that was detected, oldest first.
    pub ended: Vec<(Incarnation, Stamp)>,
    /// True once the node was removed permanently. Its id can never be used again.
    pub removed: bool,
}

/// Number of ended incarnations that are kept. A session of an earlier one counts as lost at the oldest time that is
/// kept: its gap is then reported too short, and nothing else depends on it.
const ENDS_KEPT: usize = 8;

impl Node {
    /// Record for a node that never started.
    fn unknown(id: NodeId) -> Self {
        let (info, ended) = (NodeInfo::default(), Vec::new());
        Self { id, info, incarnation: 0, live: false, sequence: 0, ended, removed: false }
    }

    fn end(&mut self, at: Stamp) {
        self.live = false;
        self.ended.push((self.incarnation, at));
        self.ended.drain(..self.ended.len().saturating_sub(ENDS_KEPT));
    }

    /// Time at which the incarnation was found to be over; `None` if it is not.
    pub fn ended_at(&self, incarnation: Incarnation) -> Option<Stamp> {
        self.ended.iter().find(|(ended, _)| *ended >= incarnation).map(|(_, at)| *at)
    }
}

impl State {
    /// Decides whether a batch may take effect, and if so, records it as applied.
    pub(super) fn admit(&mut self, batch: &Batch) -> Result<(), Skipped> {
        let node = self.node(batch.node);
        if let (1, Some(Command::Started(_))) = (batch.sequence, batch.commands.first()) {
            // `start_incarnation` writes the row.
            return match node {
                Some(node) if node.removed => Err(Skipped::NotLive),
                Some(node) if node.incarnation == batch.incarnation => Err(Skipped::Repeated),
                Some(node) if node.incarnation > batch.incarnation => Err(Skipped::NotLive),
                _ => Ok(()),
            };
        }
        let Some(mut node) = node else { return Err(Skipped::NotLive) };
        if node.incarnation != batch.incarnation || !node.live {
            return Err(Skipped::NotLive);
        }
        if batch.sequence <= node.sequence {
            return Err(Skipped::Repeated);
        }
        if batch.sequence > node.sequence + 1 {
            return Err(Skipped::TooEarly);
        }
        node.sequence = batch.sequence;
        self.put_node(&node);
        Ok(())
    }

    pub(super) fn started(
        &mut self,
        by: Proposer,
        info: &NodeInfo,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let mut ended = Vec::new();
        if let Some(mut before) = self.node(by.node) {
            if before.live {
                before.end(self.clock);
                effects.push(Effect::Down { node: before.id, incarnation: before.incarnation });
            }
            ended = before.ended;
        }
        let info = info.clone();
        self.put_node(&Node {
            id: by.node,
            info,
            incarnation: by.incarnation,
            live: true,
            sequence: 1,
            ended,
            removed: false,
        });
        effects.push(Effect::Up { node: by.node, incarnation: by.incarnation });
        Ok(Reply::Done)
    }

    pub(super) fn down(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let Some(mut node) = self.node(id) else { return Ok(Reply::Done) };
        if node.incarnation != incarnation || !node.live {
            return Ok(Reply::Done);
        }
        node.end(self.clock);
        self.put_node(&node);
        effects.push(Effect::Down { node: id, incarnation });
        Ok(Reply::Done)
    }

    pub(super) fn removed(&mut self, id: NodeId, effects: &mut Vec<Effect>) -> Result<Reply, Refusal> {
        let before = self.node(id);
        if before.as_ref().is_some_and(|node| node.removed) {
            return Ok(Reply::Done);
        }
        if let Some(node) = &before {
            self.down(id, node.incarnation, effects)?;
        }
        self.end_drain(id, Incarnation::MAX, effects)?;
        // A node that never started has no record yet. It gets one, so that its id stays refused.
        let node = self.node(id).unwrap_or_else(|| Node::unknown(id));
        self.put_node(&Node { removed: true, ..node });
        Ok(Reply::Done)
    }

    pub(super) fn set_expected(&mut self, voters: u64) -> Result<Reply, Refusal> {
        self.put(keys::meta("expected"), &voters);
        Ok(Reply::Done)
    }

    pub(super) fn take_drain(
        &mut self,
        by: Proposer,
        force: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let held = self.drain();
        if let Some(held) = held.as_ref().filter(|held| held.node != by.node && !force) {
            return Err(Refusal::DrainHeld(held.node));
        }
        let taken = Drain { node: by.node, incarnation: by.incarnation };
        if held.as_ref() != Some(&taken) {
            self.put(keys::meta("drain"), &taken);
            self.deploy_begins(by);
            effects.push(Effect::Draining { node: by.node, draining: true });
        }
        Ok(Reply::Done)
    }

    /// Releases the drain token that `node` holds, unless it was acquired in an incarnation after `last`.
    pub(super) fn end_drain(
        &mut self,
        node: NodeId,
        last: Incarnation,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        if self.drain().is_some_and(|held| held.node == node && held.incarnation <= last) {
            self.kv.delete(&keys::meta("drain"));
            self.deploy_pauses();
            effects.push(Effect::Draining { node, draining: false });
        }
        Ok(Reply::Done)
    }

    fn put_node(&mut self, node: &Node) {
        self.put(keys::node(node.id), node);
    }

    /// True if this is the node's live incarnation.
    pub fn is_live(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.node(node).is_some_and(|node| node.live && node.incarnation == incarnation)
    }
}
