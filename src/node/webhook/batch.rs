//! One request of the webhook: the oldest events of the outbox, as JSON.

use moim_raft::{Store, command::EventId};

use crate::{
    chat::wire::cluster_events::{ClusterEventEncoder, GAP_JSON},
    json,
};

const BATCH_EVENTS_MAX: usize = 500;
/// Largest size of a batch with several events. Express refuses more than 100 kB by default.
const BATCH_BYTES_MAX: usize = 99_000;

/// Largest number of events in the next batch. It adapts, so that a backend which cannot take a whole batch makes progress.
#[derive(Clone, Copy)]
pub(super) struct BatchLimit(usize);

impl Default for BatchLimit {
    fn default() -> Self {
        Self(BATCH_EVENTS_MAX)
    }
}

impl BatchLimit {
    pub fn grow(&mut self) {
        self.0 = (self.0 + self.0 / 16 + 1).min(BATCH_EVENTS_MAX);
    }

    /// Allows half of this batch. Returns false if it cannot be split.
    pub fn shrink_below(&mut self, batch: &WebhookBatch) -> bool {
        if batch.events > 1 {
            self.0 = batch.events / 2;
        }
        batch.events > 1
    }
}

pub(super) struct WebhookBatch {
    /// The header `webhook-id`. Two batches with the same id have the same events.
    pub id: String,
    pub body: String,
    pub last: EventId,
    events: usize,
    /// True if further events did not fit.
    pub is_full: bool,
}

impl WebhookBatch {
    /// `None` if there is nothing to send.
    pub fn read(store: &Store, BatchLimit(limit): BatchLimit) -> Option<Self> {
        let (gap, events, backlog) = store.read(|state| {
            let (outbox, mut bytes) = (state.outbox(), 0);
            let events = state.outbox_events().take(limit).take_while(|(_, event)| {
                let fits = bytes < BATCH_BYTES_MAX;
                bytes += event.kind.text_bytes();
                fits
            });
            (outbox.gap(), events.collect::<Vec<_>>(), outbox.events)
        });
        let first = gap.or(events.first().map(|(id, _)| *id))?;
        let encoder = ClusterEventEncoder::new(store);
        let encoded = events.iter().map(|(id, event)| (*id, event.kind.name(), encoder.json(event)));
        let (mut items, mut bytes, mut last) = (Vec::new(), 0, first);
        for (id, name, data) in gap.map(|id| (id, "gap", GAP_JSON.to_owned())).into_iter().chain(encoded).take(limit) {
            let item = format!(r#"{{"id":"{id}","type":"{name}","data":{}}}"#, json::portable_json(&data));
            bytes += item.len() + 1;
            if bytes > BATCH_BYTES_MAX && !items.is_empty() {
                break;
            }
            items.push(item);
            last = id;
        }
        Some(Self {
            id: format!("{}_{first}_{last}", store.cluster()?),
            body: format!(r#"{{"type":"events","events":[{}]}}"#, items.join(",")),
            last,
            events: items.len(),
            is_full: (items.len() as u64) < backlog,
        })
    }
}
