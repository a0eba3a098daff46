//! Builds one webhook request: the oldest events in the outbox, as JSON.

use moim_raft::{Store, command::EventId, state::Outbox};

use crate::{
    chat::wire::cluster_events::{ClusterEventEncoder, GAP_JSON},
    json::{self, RawJsonObject},
};

/// Maximum size of a batch with several events. Express refuses more than 100 kB by default.
const BATCH_BYTES_MAX: usize = 99_000;
/// The type of the event that stands in for events that the backend will never get.
pub(super) const GAP_EVENT_TYPE: &str = "gap";

/// An event as the backend gets it.
pub struct WebhookEvent {
    pub id: EventId,
    pub kind: &'static str,
    pub data: String,
}

impl WebhookEvent {
    /// The event that the backend gets next. `None` if there is nothing to send.
    pub fn oldest(store: &Store) -> Option<Self> {
        WebhookBatch::read(store, 1).map(|batch| batch.oldest)
    }

    /// Describes the event for an operator, without its text.
    pub(super) fn describe(&self) -> String {
        let room = RawJsonObject::read(&self.data).and_then(|data| data.get_non_null("room"));
        format!("{} ({}{})", self.id, self.kind, room.map(|room| format!(" in the room {room}")).unwrap_or_default())
    }

    fn to_json(&self) -> String {
        format!(r#"{{"id":"{}","type":"{}","data":{}}}"#, self.id, self.kind, self.data)
    }
}

pub(super) struct WebhookBatch {
    /// The `webhook-id` header. Two batches with the same id have the same events.
    pub id: String,
    pub body: String,
    /// Number of events.
    pub len: usize,
    pub oldest: WebhookEvent,
    pub last: EventId,
    /// True if further events did not fit.
    pub is_full: bool,
    outbox_at_read: Outbox,
}

impl WebhookBatch {
    /// Reads up to `events_max` events. `None` if there is nothing to send.
    pub fn read(store: &Store, events_max: usize) -> Option<Self> {
        let (outbox, gap, stored) = store.read(|state| {
            // This only bounds the read. The exact limit applies below.
            let mut bytes = 0;
            let events = state.outbox_events().take(events_max).take_while(|(_, event)| {
                let fits = bytes < BATCH_BYTES_MAX;
                bytes += event.kind.text_bytes();
                fits
            });
            (state.outbox().clone(), state.outbox_gap(), events.collect::<Vec<_>>())
        });

        let gap = gap.map(|id| WebhookEvent { id, kind: GAP_EVENT_TYPE, data: GAP_JSON.to_owned() });
        let encoder = ClusterEventEncoder::new(store);
        let encoded = stored.iter().map(|(id, event)| WebhookEvent {
            id: *id,
            kind: event.kind.name(),
            data: json::storable_json(&encoder.json(event)),
        });
        let mut events = gap.into_iter().chain(encoded).take(events_max);

        let oldest = events.next()?;
        let mut items = oldest.to_json();
        let mut len = 1;
        let mut last = oldest.id;
        for event in events {
            let item = event.to_json();
            if items.len() + 1 + item.len() >= BATCH_BYTES_MAX {
                break;
            }
            items.extend([",", &item]);
            len += 1;
            last = event.id;
        }
        Some(Self {
            id: format!("{}_{}_{last}", store.cluster()?, oldest.id),
            body: format!(r#"{{"type":"events","events":[{items}]}}"#),
            is_full: (len as u64) < outbox.events,
            len,
            oldest,
            last,
            outbox_at_read: outbox,
        })
    }

    /// True if an event was acknowledged, dropped or skipped since the batch was read.
    pub fn is_outdated(&self, store: &Store) -> bool {
        let (acked, deleted) = store.read(|state| (state.outbox().acked, state.outbox().deleted));
        acked != self.outbox_at_read.acked || deleted != self.outbox_at_read.deleted
    }

    /// True if the batch is outdated although no event was dropped. A full outbox drops events all the time.
    pub fn was_skipped_or_acked(&self, store: &Store) -> bool {
        self.is_outdated(store) && store.read(|state| state.outbox().dropped) == self.outbox_at_read.dropped
    }
}
