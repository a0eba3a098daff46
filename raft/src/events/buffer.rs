//! A node's buffer of recent events: `apply` appends to it, and readers follow it with cursors. After a crash or a
//! snapshot it starts empty, and the node *backfills* it by copying older events from the other nodes. The buffer also
//! erases deleted texts after a compaction, and is saved to a file across a clean restart.

use std::{
    collections::{BTreeMap, HashMap},
    fs, io,
    path::Path,
    sync::Arc,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{EventBatch, EventCursor, erasure::Erasure, ring::EventRing};
use crate::{
    codec::{self, EnvelopeKind},
    command::{ClusterEvent, ClusterEventKind, NODE_EVENT_TYPES, NodeId, Position, Stamp},
    disk,
    error::Result,
};

const EVENTS_FILE: &str = "events";

/// `Nodes` covers only the events about nodes, which have a ring of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventScope {
    All,
    Nodes,
}

impl EventScope {
    /// The narrowest scope that covers these event types. An empty list means all types.
    pub fn for_types(types: &[String]) -> Self {
        let is_node_event = |name: &String| NODE_EVENT_TYPES.contains(&name.as_str());
        if !types.is_empty() && types.iter().all(is_node_event) { Self::Nodes } else { Self::All }
    }
}

pub struct EventBuffer {
    rings: Mutex<EventRings>,
    changes: watch::Sender<()>,
    /// The pending backfill, identified by the position at which the rings started empty.
    pending_backfill: watch::Sender<Option<Position>>,
}

#[derive(Serialize, Deserialize)]
struct EventRings {
    /// Indexed by [`EventScope`]. Each ring has all events after its `since`, and `is_full` once it has evicted some.
    by_scope: [EventRing; 2],
    /// Position of the last compaction that has also been applied to these events.
    erased: Position,
}

/// Older events, sent to a node that is backfilling.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackfillPage {
    ring: EventRing,
    erased: Position,
    /// True if the responding node has completed its own backfill.
    pub is_backfilled: bool,
}

impl EventBuffer {
    pub(crate) fn empty_at(position: Position) -> Self {
        let by_scope = [position; 2].map(EventRing::empty_at);
        let rings = Mutex::new(EventRings { by_scope, erased: Position(0) });
        Self { rings, changes: watch::Sender::new(()), pending_backfill: watch::Sender::new(Some(position)) }
    }

    /// Appends the events of all commands up to `upto`.
    pub(crate) fn append(&self, upto: Position, events: Vec<ClusterEvent>) {
        let [all, nodes] = &mut self.rings.lock().by_scope;
        if !events.is_empty() {
            self.changes.send_replace(());
        }
        nodes.append(upto, events.iter().filter(|event| event.kind.is_node_event()).cloned().map(Arc::new));
        all.append(upto, events.into_iter().map(Arc::new));
    }

    /// Drops all events, because the state has skipped to this position.
    pub(crate) fn reset(&self, position: Position) {
        let mut rings = self.rings.lock();
        rings.by_scope = [position; 2].map(EventRing::empty_at);
        self.pending_backfill.send_replace(Some(position));
    }

    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub fn cursor_at_start(&self, scope: EventScope) -> EventCursor {
        self.rings.lock().by_scope[scope as usize].cursor_at_start()
    }

    pub fn cursor_at_end(&self, scope: EventScope) -> EventCursor {
        self.rings.lock().by_scope[scope as usize].cursor_at_end()
    }

    /// Reads about `count` events and advances the cursor. `None` if a pending backfill may still bring unread events.
    pub fn read(&self, scope: EventScope, cursor: &mut EventCursor, count: usize) -> Option<EventBatch> {
        let ring = &self.rings.lock().by_scope[scope as usize];
        let is_before_ring = cursor.after < ring.since;
        let awaits_backfill = is_before_ring && !ring.is_full && self.pending_backfill.borrow().is_some();
        if awaits_backfill { None } else { Some(ring.read(cursor, count)) }
    }

    pub fn node_starts_since(&self, since: Stamp) -> BTreeMap<NodeId, usize> {
        let mut starts = BTreeMap::new();
        let ring = &self.rings.lock().by_scope[EventScope::Nodes as usize];
        for event in ring.events.iter().rev().take_while(|event| event.at >= since) {
            if let ClusterEventKind::Up(node) = event.kind {
                *starts.entry(node).or_default() += 1;
            }
        }
        starts
    }

    /// Times of a node's last starts, newest first.
    pub fn last_node_starts(&self, node: NodeId, limit: usize) -> Vec<Stamp> {
        let ring = &self.rings.lock().by_scope[EventScope::Nodes as usize];
        let starts = ring.events.iter().rev().filter(|event| event.kind == ClusterEventKind::Up(node));
        starts.take(limit).map(|event| event.at).collect()
    }
}

/// Backfilling from other nodes.
impl EventBuffer {
    /// Watches the pending backfill. Pass its value to [`EventBuffer::complete_backfill`].
    pub fn due_backfill(&self) -> watch::Receiver<Option<Position>> {
        self.pending_backfill.subscribe()
    }

    /// The position up to which events are missing. `None` if none are missing, or the ring has no capacity for them.
    pub fn missing_up_to(&self, scope: EventScope) -> Option<Position> {
        let ring = &self.rings.lock().by_scope[scope as usize];
        let reaches_start_of_log = ring.since == Position(0);
        if reaches_start_of_log || ring.is_full { None } else { Some(ring.since) }
    }

    /// The newest events up to a position. `None` if this node has not applied that position yet.
    pub fn backfill_page(&self, scope: EventScope, upto: Position) -> Option<BackfillPage> {
        let rings = self.rings.lock();
        let ring = rings.by_scope[scope as usize].page_up_to(upto)?;
        Some(BackfillPage { ring, erased: rings.erased, is_backfilled: self.pending_backfill.borrow().is_none() })
    }

    /// Adds a page from another node. Returns false if the page has nothing that is missing here.
    pub fn prepend(&self, scope: EventScope, page: BackfillPage) -> bool {
        let mut rings = self.rings.lock();
        let is_added = rings.by_scope[scope as usize].prepend(page.ring);
        if is_added {
            // The other node may not have erased as many texts yet. Lowering `erased` makes the erasure run again.
            rings.erased = rings.erased.min(page.erased);
        }
        is_added
    }

    /// Records that no other node has older events, unless a reset has started another backfill since `due`.
    pub fn complete_backfill(&self, due: Position) {
        self.pending_backfill.send_if_modified(|pending| {
            let is_current = *pending == Some(due);
            if is_current {
                *pending = None;
            }
            is_current
        });
    }
}

/// Erasing deleted texts. A compaction purges them from the disk, so they must leave the events as well.
impl EventBuffer {
    pub fn erased_position(&self) -> Position {
        self.rings.lock().erased
    }

    pub(crate) fn events_up_to(&self, position: Position) -> Vec<Arc<ClusterEvent>> {
        let ring = &self.rings.lock().by_scope[EventScope::All as usize];
        ring.events.iter().take_while(|event| event.position <= position).cloned().collect()
    }

    /// Applies the erasures of the compaction at `position`, to the very `Arc`s that `events_up_to` returned.
    pub(crate) fn erase(&self, position: Position, erasures: Vec<(&Arc<ClusterEvent>, Erasure)>) {
        let mut erasures: HashMap<_, _> =
            erasures.into_iter().map(|(event, erasure)| (Arc::as_ptr(event), erasure)).collect();
        let EventRings { by_scope: [ring, _nodes_have_no_texts], erased } = &mut *self.rings.lock();
        let mut gap = ring.gap; // Readers that have not passed this position are told that they missed events.
        ring.retain(|event| match erasures.remove(&Arc::as_ptr(event)) {
            None => true,
            Some(Erasure::Replace(kind)) => {
                Arc::make_mut(event).kind = *kind;
                true
            }
            Some(Erasure::Remove) => false,
            Some(Erasure::RemoveWithGap) => {
                gap = gap.max(event.position);
                false
            }
        });
        ring.gap = gap;
        *erased = position;
    }
}

/// Saving the events across a clean restart.
impl EventBuffer {
    /// Writes the events, with the hash of the matching state. The file is not synced, because clients are waiting
    /// during an upgrade in place, and a damaged file loses no more than a crash does.
    pub(crate) fn save(&self, data: &Path, state_hash: u128) {
        let path = data.join(EVENTS_FILE);
        let bytes = codec::encode_with_envelope(EnvelopeKind::Events, &(state_hash, &*self.rings.lock()));
        if let Err(why) = bytes.map_err(io::Error::other).and_then(|bytes| fs::write(&path, bytes)) {
            tracing::warn!("the recent events were not saved, so the next start requests them from other nodes: {why}");
            // A partial file would use up space that a start on a full disk needs.
            _ = fs::remove_file(&path);
        }
    }

    /// Adopts the saved events if they match this state. Removes the file, so that it cannot outlive a compaction.
    pub(crate) fn load(&self, saved: SavedEvents, data: &Path, state_hash: u128) -> Result<()> {
        let state_position = self.cursor_at_end(EventScope::All).after;
        if let Some((hash, rings)) = saved.0
            && hash == state_hash
            && rings.by_scope[EventScope::All as usize].upto == state_position
        {
            *self.rings.lock() = rings;
        }
        disk::remove_file_if_exists(&data.join(EVENTS_FILE))
    }
}

/// The state hash and rings from the events file, unless it is missing or damaged.
#[derive(Default)]
pub(crate) struct SavedEvents(Option<(u128, EventRings)>);

impl SavedEvents {
    pub fn read(data: &Path) -> Self {
        let bytes = disk::read_if_exists(&data.join(EVENTS_FILE)).ok().flatten();
        Self(bytes.and_then(|bytes| codec::decode(EnvelopeKind::Events, &bytes).ok()))
    }
}
