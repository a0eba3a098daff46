//! The outbox: the events that the webhook has not received yet. Added in level 12.
//!
//! Invariants:
//! - An event is stored by the command that causes it, so it is as durable as the acknowledged change itself.
//! - Events leave in order: when they are acknowledged, dropped because the outbox is full, or skipped by an operator.
//!   A drop or a skip is remembered as a *gap* until the webhook has been told of it.
//! - A restored or recovered cluster begins with a gap, because it lacks the outbox of the original (its predecessor).
//! - An event is stored if any node subscribes to its type, so that rolling out new settings loses nothing.
//! - One command removes a bounded number of events. A cluster that never had a webhook or a predecessor stores no row.
//!
//! A *compaction* erases deleted content from the disk, but cannot erase the copy in a stored event. It is then
//! *deferred*: the outbox asks for another compaction when events leave.

use std::{collections::BTreeMap, ops::Bound};

use serde::{Deserialize, Serialize};

use crate::{
    command::{ClusterEvent, DeletionKind, EventId, NodeId, Position, Refusal, Reply, WebhookSubscription},
    keys::{self, Table},
    state::{State, decode_state_value_or_panic},
};

/// Maximum number of events that one command removes, on top of the number that it adds.
const OUTBOX_REMOVAL_BATCH: usize = 1000;
const OUTBOX_ROW_OVERHEAD_BYTES: u64 = 64;

struct StoredEvent {
    id: EventId,
    event: ClusterEvent,
    bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outbox {
    /// The nodes that have a webhook. An entry outlives a restart of its node.
    pub subscriptions: BTreeMap<NodeId, WebhookSubscription>,
    pub events: u64,
    pub bytes: u64,
    pub acked: EventId,
    /// The last event that was removed: acknowledged, dropped or skipped.
    pub deleted: EventId,
    pub dropped: u64,
    /// Position of the last deletion or edit of content while the outbox had events.
    pub last_deletion: Position,
    /// True if an event from before `last_deletion` was still here at the last compaction.
    pub has_deferred_compaction: bool,
}

impl Outbox {
    /// An empty outbox that has lost the events up to this position.
    pub(crate) fn with_gap_at(position: Position) -> Self {
        Self { deleted: EventId { position, index: 0 }, ..Self::default() }
    }

    /// The last dropped or skipped event, if the webhook has yet to be told of it.
    pub fn gap(&self) -> Option<EventId> {
        (self.deleted > self.acked).then_some(self.deleted)
    }

    /// Events are dropped above this size. It is zero without a subscription.
    pub fn bytes_max(&self) -> u64 {
        self.subscriptions.values().map(|subscription| subscription.bytes_max).max().unwrap_or_default()
    }
}

impl State {
    pub fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    /// The id that the webhook receives for the outbox's [gap](Outbox::gap).
    ///
    /// A restore skips positions, and stores a gap up to the last of them. The predecessor may have assigned even later
    /// ids, so this cluster's first start skips further, and the reported gap includes that range. The stored gap stays
    /// as it is, because nodes of level 14 do not change it either, and all nodes must apply the start alike.
    pub fn outbox_gap(&self) -> Option<EventId> {
        let gap = self.outbox.gap()?;
        let is_from_restore = self.predecessors.last().is_some_and(|predecessor| predecessor.skipped == gap.position);
        let skipped_by_first_start = || self.skipped.iter().find(|range| range.start.0 == gap.position.0 + 1);
        if is_from_restore && let Some(skipped) = skipped_by_first_start() {
            return Some(EventId { position: skipped.end, index: 0 });
        }
        Some(gap)
    }

    pub fn outbox_events(&self) -> impl Iterator<Item = (EventId, ClusterEvent)> {
        self.stored_outbox_events().map(|stored| (stored.id, stored.event))
    }

    pub fn oldest_outbox_event(&self) -> Option<ClusterEvent> {
        if self.outbox.events == 0 {
            return None;
        }
        self.outbox_events().next().map(|(_, event)| event)
    }

    pub(in crate::state) fn record_deletion_in_outbox(&mut self) {
        if self.outbox.events > 0 {
            self.outbox.last_deletion = self.position;
            self.store_outbox_record();
        }
    }

    pub(super) fn record_compaction_in_outbox(&mut self) {
        let is_deferred = self.oldest_outbox_event().is_some_and(|event| event.position < self.outbox.last_deletion);
        if self.outbox.has_deferred_compaction != is_deferred {
            self.outbox.has_deferred_compaction = is_deferred;
            self.store_outbox_record();
        }
    }

    pub(in crate::state) fn declare_webhook(
        &mut self,
        node: NodeId,
        subscription: Option<&WebhookSubscription>,
    ) -> Result<Reply, Refusal> {
        let before = match subscription {
            Some(subscription) => self.outbox.subscriptions.insert(node, subscription.clone()),
            None => self.outbox.subscriptions.remove(&node),
        };
        if before.as_ref() != subscription {
            self.store_outbox_record();
        }
        Ok(Reply::Done)
    }

    /// Acknowledges the events up to `last`. It is idempotent, so a delayed or repeated command does no harm.
    pub(in crate::state) fn ack_webhook(&mut self, last: EventId) -> Result<Reply, Refusal> {
        self.remove_oldest_events_while(OUTBOX_REMOVAL_BATCH, |id, _| id <= last);
        // Events beyond the batch limit are still stored, so they do not count as acknowledged yet.
        let acked_and_removed = last.min(self.outbox.deleted);
        self.outbox.acked = self.outbox.acked.max(acked_and_removed);
        self.store_outbox_record();
        Ok(Reply::Done)
    }

    /// Skips the oldest event, but only if it has this id, so that a delayed or repeated command skips nothing else.
    pub(in crate::state) fn skip_webhook_event(&mut self, id: EventId) -> Result<Reply, Refusal> {
        if self.remove_oldest_events_while(1, |oldest, _| oldest == id) == 0 {
            return Err(Refusal::NotFound);
        }
        self.store_outbox_record();
        Ok(Reply::Done)
    }

    /// Stores a command's events that have a subscriber, and drops the oldest events if the outbox is too large.
    pub(in crate::state) fn append_to_outbox(&mut self, events: &[ClusterEvent]) {
        let counters_before = (self.outbox.events, self.outbox.dropped);
        for (index, event) in (0..).zip(events) {
            if self.outbox.subscriptions.values().any(|subscription| subscription.types.contains(event.kind.name())) {
                let value = self.encode_reusing_scratch(&(index, event));
                self.outbox.events += 1;
                self.outbox.bytes += value.len() as u64 + OUTBOX_ROW_OVERHEAD_BYTES;
                self.kv.put_new(keys::outbox_key(EventId { position: event.position, index }), value);
            }
        }
        let bytes_max = self.outbox.bytes_max();
        if self.outbox.bytes > bytes_max {
            let limit = OUTBOX_REMOVAL_BATCH + events.len();
            self.outbox.dropped += self.remove_oldest_events_while(limit, |_, outbox_bytes| outbox_bytes > bytes_max);
        }
        if counters_before != (self.outbox.events, self.outbox.dropped) {
            self.store_outbox_record();
        }
    }

    /// Removes up to `limit` events while `is_due(oldest id, bytes still stored)` holds. Returns how many.
    fn remove_oldest_events_while(&mut self, limit: usize, is_due: impl Fn(EventId, u64) -> bool) -> u64 {
        let mut due = Vec::new();
        let mut remaining_bytes = self.outbox.bytes;
        for stored in self.stored_outbox_events().take(limit) {
            if !is_due(stored.id, remaining_bytes) {
                break;
            }
            remaining_bytes -= stored.bytes;
            due.push(stored.id);
        }
        if self.outbox.has_deferred_compaction && !due.is_empty() {
            self.record_uncompacted(DeletionKind::Erasure);
        }
        for id in &due {
            self.kv.delete(&keys::outbox_key(*id));
            self.outbox.deleted = *id;
        }
        self.outbox.bytes = remaining_bytes;
        self.outbox.events -= due.len() as u64;
        due.len() as u64
    }

    /// The scan starts after the removed rows, to avoid stepping over them.
    fn stored_outbox_events(&self) -> impl Iterator<Item = StoredEvent> {
        let rows = self.kv.scan_from(&[Table::Outbox as u8], Bound::Excluded(&keys::outbox_key(self.outbox.deleted)));
        rows.map(|(_, value)| {
            let (index, event): (u64, ClusterEvent) = decode_state_value_or_panic(&value);
            let id = EventId { position: event.position, index };
            StoredEvent { id, event, bytes: value.len() as u64 + OUTBOX_ROW_OVERHEAD_BYTES }
        })
    }

    fn store_outbox_record(&mut self) {
        self.kv.put(keys::meta_row_key("outbox"), crate::state::encode_state_value(&self.outbox));
    }
}
