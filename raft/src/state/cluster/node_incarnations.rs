//! Each node's live *incarnation* (one life of the node), which fences and orders its batches. Also the expected number
//! of voters, and the *drain token*, which lets only one node drain at a time.

use serde::{Deserialize, Serialize};

use crate::{
    command::{Batch, Command, Effect, Incarnation, NodeId, NodeInfo, Refusal, Reply, Stamp},
    keys,
    state::{BatchSkipReason, DrainToken, Proposer, State},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub info: NodeInfo,
    pub incarnation: Incarnation,
    /// False once the incarnation was declared down.
    pub live: bool,
    /// Number of the last applied batch of this incarnation.
    pub sequence: u64,
    /// The most recently ended incarnations, oldest first, each with the time when its end was detected.
    pub ended: Vec<(Incarnation, Stamp)>,
    /// True once the node was removed permanently. Its id can never be used again.
    pub removed: bool,
}

/// A session of an incarnation that is no longer kept counts as lost when the oldest kept one ended. That only makes
/// its client's reported absence too short.
const ENDED_INCARNATIONS_MAX: usize = 8;

pub(in crate::state) const ANY_INCARNATION: Incarnation = Incarnation::MAX;

impl Node {
    fn never_started(id: NodeId) -> Self {
        Self {
            id,
            info: NodeInfo::default(),
            incarnation: 0,
            live: false,
            sequence: 0,
            ended: Vec::new(),
            removed: false,
        }
    }

    fn mark_down(&mut self, at: Stamp) {
        self.live = false;
        self.ended.push((self.incarnation, at));
        let excess = self.ended.len().saturating_sub(ENDED_INCARNATIONS_MAX);
        self.ended.drain(..excess);
    }

    /// When the incarnation's end was detected, or that of the oldest kept one if it is older; `None` if not ended.
    pub fn ended_at(&self, incarnation: Incarnation) -> Option<Stamp> {
        self.ended.iter().find(|(ended, _)| *ended >= incarnation).map(|(_, at)| *at)
    }
}

impl State {
    /// Decides whether a batch may take effect, and if so, records it as applied.
    pub(in crate::state) fn admit_batch(&mut self, batch: &Batch) -> Result<(), BatchSkipReason> {
        let node = self.node(batch.node);
        let is_start = matches!(batch.commands.first(), Some(Command::Started(_) | Command::ColdStarted { .. }));
        if batch.sequence == 1 && is_start {
            // A start opens a new incarnation, so it has no sequence to continue. `start_incarnation` records it.
            return match node {
                Some(node) if node.removed => Err(BatchSkipReason::NotLive),
                Some(node) if node.incarnation == batch.incarnation => Err(BatchSkipReason::Repeated),
                Some(node) if node.incarnation > batch.incarnation => Err(BatchSkipReason::NotLive),
                _ => Ok(()),
            };
        }
        let Some(mut node) = node else { return Err(BatchSkipReason::NotLive) };
        if node.incarnation != batch.incarnation || !node.live {
            return Err(BatchSkipReason::NotLive);
        }
        if batch.sequence <= node.sequence {
            return Err(BatchSkipReason::Repeated);
        }
        if batch.sequence > node.sequence + 1 {
            return Err(BatchSkipReason::TooEarly);
        }
        node.sequence = batch.sequence;
        // Unlike `put_node`, this keeps the index, which does not depend on the sequence.
        self.put_row(keys::node_row_key(node.id), &node);
        Ok(())
    }

    pub(in crate::state) fn start_incarnation(
        &mut self,
        by: Proposer,
        info: &NodeInfo,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let mut ended = Vec::new();
        if let Some(mut previous) = self.node(by.node) {
            if previous.live {
                previous.mark_down(self.clock);
                effects.push(Effect::Down { node: previous.id, incarnation: previous.incarnation });
            }
            ended = previous.ended;
        }
        self.clear_availability(by.node);
        self.put_node(&Node {
            id: by.node,
            info: info.clone(),
            incarnation: by.incarnation,
            live: true,
            sequence: 1,
            ended,
            removed: false,
        });
        effects.push(Effect::Up { node: by.node, incarnation: by.incarnation });
        Ok(Reply::Done)
    }

    pub(in crate::state) fn end_incarnation(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let Some(mut node) = self.node(id) else { return Ok(Reply::Done) };
        if node.incarnation != incarnation || !node.live {
            return Ok(Reply::Done);
        }
        node.mark_down(self.clock);
        self.put_node(&node);
        effects.push(Effect::Down { node: id, incarnation });
        Ok(Reply::Done)
    }

    pub(in crate::state) fn remove_node(&mut self, id: NodeId, effects: &mut Vec<Effect>) -> Result<Reply, Refusal> {
        let before = self.node(id);
        if before.as_ref().is_some_and(|node| node.removed) {
            return Ok(Reply::Done);
        }
        if let Some(node) = &before {
            self.end_incarnation(id, node.incarnation, effects)?;
        }
        self.release_drain_token(id, ANY_INCARNATION, effects)?;
        self.clear_declarations(id)?;
        // Create a record even for a node that never started, so that its id stays refused.
        let node = self.node(id).unwrap_or_else(|| Node::never_started(id));
        self.put_node(&Node { removed: true, ..node });
        Ok(Reply::Done)
    }

    pub(in crate::state) fn set_expected_voters(&mut self, voters: u64) -> Result<Reply, Refusal> {
        self.put_row(keys::meta_row_key("expected"), &voters);
        Ok(Reply::Done)
    }

    pub(in crate::state) fn acquire_drain_token(
        &mut self,
        by: Proposer,
        force: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let held = self.drain_token();
        if let Some(held) = &held
            && held.node != by.node
            && !force
        {
            return Err(Refusal::DrainHeld(held.node));
        }
        let taken = DrainToken { node: by.node, incarnation: by.incarnation };
        if held.as_ref() != Some(&taken) {
            self.put_row(keys::meta_row_key("drain"), &taken);
            self.record_drain_start(by);
            effects.push(Effect::Draining { node: by.node, draining: true });
        }
        Ok(Reply::Done)
    }

    pub(in crate::state) fn release_drain_token(
        &mut self,
        node: NodeId,
        acquired_up_to: Incarnation,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        if self.drain_token().is_some_and(|held| held.node == node && held.incarnation <= acquired_up_to) {
            self.kv.delete(&keys::meta_row_key("drain"));
            self.record_drain_end();
            effects.push(Effect::Draining { node, draining: false });
        }
        Ok(Reply::Done)
    }

    fn put_node(&mut self, node: &Node) {
        self.node_index.take();
        self.put_row(keys::node_row_key(node.id), node);
    }

    pub fn is_live(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.node(node).is_some_and(|node| node.live && node.incarnation == incarnation)
    }
}
