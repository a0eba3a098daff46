//! Ring buffers of the newest events, and the cursors of their readers.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use moim_raft::{
    NodeId, Store,
    cluster::clock::wall_clock,
    command::{Position, Stamp},
    state::AppliedCommand,
};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::{CLUSTER_EVENT_TYPE_NAMES, ClusterEvent, ClusterEventKind, erasure::Erasure};

/// Maximum number of concurrent readers. Each holds a connection of the admin port.
const EVENT_READERS_MAX: usize = 64;
/// Maximum number of buffered events, and of the bytes of their texts.
const BUFFERED_EVENTS_MAX: usize = 50_000;
const BUFFERED_EVENT_BYTES_MAX: usize = 16 << 20;
/// Number of events that are compared with the state at a time, because apply waits meanwhile.
const ERASURE_BATCH_EVENTS: usize = 64;

/// Buffer of the newest events.
pub struct ClusterEventBuffer {
    /// One permit for each reader.
    pub readers: Arc<Semaphore>,
    rings: Mutex<ClusterEventRings>,
    changes: watch::Sender<u64>,
}

/// Selects the events that a reader gets: all, or only node events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterEventScope {
    All,
    Nodes,
}

impl ClusterEventScope {
    /// The scope that has all events of these types. An empty list means all types.
    pub fn for_types(types: &[String]) -> Self {
        let is_node_event =
            |name: &String| CLUSTER_EVENT_TYPE_NAMES[CLUSTER_EVENT_TYPE_NAMES.len() - 5..].contains(&name.as_str());
        if !types.is_empty() && types.iter().all(is_node_event) { Self::Nodes } else { Self::All }
    }
}

#[derive(Default)]
struct ClusterEventRings {
    all: ClusterEventRing,
    nodes: ClusterEventRing,
    /// Position of the last command that was played.
    played: Position,
    /// Position of the last compaction whose texts were erased here too.
    erased: Position,
}

/// The newest events of a scope.
#[derive(Default)]
struct ClusterEventRing {
    events: VecDeque<Arc<ClusterEvent>>,
    bytes: usize,
    /// Sequence number of the next event, counted from the node's start.
    next: u64,
    /// All events of commands after this position are kept. `None` before the first one.
    since: Option<Position>,
    /// Position of the newest event whose erasure is a gap.
    gap: Position,
}

impl Default for ClusterEventBuffer {
    fn default() -> Self {
        Self {
            readers: Arc::new(Semaphore::new(EVENT_READERS_MAX)),
            rings: Mutex::default(),
            changes: watch::channel(0).0,
        }
    }
}

/// A reader's position in the buffer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ClusterEventCursor {
    scope: ClusterEventScope,
    /// Sequence number of the next event to read.
    next: u64,
    /// Everything up to here has been read.
    pub after: Position,
    /// The ring's `gap` that the reader knows of.
    gap: Position,
}

/// The events that one read returns.
#[derive(Debug, Default)]
pub struct ClusterEventBatch {
    pub events: Vec<Arc<ClusterEvent>>,
    /// True if unread events before these were evicted.
    pub missed: bool,
}

impl ClusterEventBuffer {
    /// Records the effects of a command.
    pub fn record_effects(&self, applied: &AppliedCommand) {
        let made = applied.effects.iter().filter_map(ClusterEventKind::from_effect);
        self.add(applied.position, made.map(|kind| ClusterEvent { position: applied.position, at: applied.at, kind }));
    }

    /// Records a change of the leader. It belongs to the last command before it.
    pub fn record_leader_change(&self, term: u64, node: Option<NodeId>) {
        let position = self.rings.lock().played;
        // The entry has no time of its own.
        let at = wall_clock();
        self.add(position, [ClusterEvent { position, at, kind: ClusterEventKind::Leader { term, node } }]);
    }

    /// Drops all events, because the state has skipped commands.
    pub fn clear(&self) {
        let mut rings = self.rings.lock();
        let ClusterEventRings { all, nodes, .. } = &mut *rings;
        [all, nodes].into_iter().for_each(ClusterEventRing::clear);
        self.changes.send_modify(|version| *version += 1);
    }

    /// Erases the texts that the state does not have any more, in the events up to `position`.
    pub async fn erase_deleted_texts(&self, store: &Store, position: Position) {
        let events: Vec<_> = {
            let ring = &self.rings.lock().all;
            (ring.oldest_sequence()..)
                .zip(ring.events.iter().take_while(|it| it.position <= position).cloned())
                .collect()
        };
        for batch in events.chunks(ERASURE_BATCH_EVENTS) {
            let erasures: Vec<_> = store.read(|state| {
                batch.iter().filter_map(|(sequence, event)| Some((*sequence, event.kind.erasure(state)?))).collect()
            });
            erasures.into_iter().for_each(|(sequence, erasure)| self.rings.lock().all.erase(sequence, erasure));
            tokio::task::yield_now().await;
        }
        self.rings.lock().erased = position;
    }

    /// The `position` of the last [`ClusterEventBuffer::erase_deleted_texts`].
    pub fn erased_position(&self) -> Position {
        self.rings.lock().erased
    }

    fn add(&self, position: Position, events: impl IntoIterator<Item = ClusterEvent>) {
        let mut rings = self.rings.lock();
        let ClusterEventRings { all, nodes, played, .. } = &mut *rings;
        *played = position;
        for ring in [&mut *all, &mut *nodes] {
            ring.since.get_or_insert(Position(position.0.saturating_sub(1)));
        }
        let before = all.next;
        for event in events.into_iter().map(Arc::new) {
            if event.kind.is_node_event() {
                nodes.push(event.clone());
            }
            all.push(event);
        }
        all.trim();
        nodes.trim();
        if all.next > before {
            self.changes.send_modify(|version| *version += 1);
        }
    }

    /// False until the first command was played.
    pub fn has_seen_a_command(&self) -> bool {
        self.rings.lock().all.since.is_some()
    }

    /// Cursor after everything that was played.
    pub fn cursor_at_end(&self, scope: ClusterEventScope) -> ClusterEventCursor {
        let rings = self.rings.lock();
        ClusterEventCursor { scope, next: rings.ring(scope).next, after: rings.played, gap: rings.ring(scope).gap }
    }

    /// Cursor at the oldest buffered event.
    pub fn cursor_at_start(&self, scope: ClusterEventScope) -> ClusterEventCursor {
        let rings = self.rings.lock();
        let ring = rings.ring(scope);
        ClusterEventCursor { scope, next: ring.oldest_sequence(), after: ring.since.unwrap_or_default(), gap: ring.gap }
    }

    /// Cursor after the command at `position`. The flag is true if later events are not buffered any more.
    pub fn cursor_after(&self, scope: ClusterEventScope, position: Position) -> (ClusterEventCursor, bool) {
        let rings = self.rings.lock();
        let ring = rings.ring(scope);
        let mut found = ring.events.partition_point(|event| event.position <= position);
        // The reader may have missed a leader change that followed the command, so that event is repeated.
        while found > 0 && ring.events[found - 1].is_leader_change_at(position) {
            found -= 1;
        }
        let missed = ring.since.is_none_or(|since| position < since);
        (
            ClusterEventCursor { scope, next: ring.oldest_sequence() + found as u64, after: position, gap: position },
            missed,
        )
    }

    /// Reads about `count` events from `cursor`, and advances it. The events of one command are never split.
    pub fn read(&self, cursor: &mut ClusterEventCursor, count: usize) -> ClusterEventBatch {
        let rings = self.rings.lock();
        let ClusterEventRing { events, gap, .. } = rings.ring(cursor.scope);
        let first = rings.ring(cursor.scope).oldest_sequence();
        let missed = cursor.next < first || cursor.after.max(cursor.gap) < *gap;
        cursor.gap = *gap;
        let begin = cursor.next.max(first).saturating_sub(first) as usize;
        // An empty batch means that the reader has everything, so it must not consist of erased events.
        let is_erased = |event: &Arc<ClusterEvent>| matches!(event.kind, ClusterEventKind::Erased);
        let begin = begin + events.iter().skip(begin).take_while(|event| is_erased(event)).count();
        let mut end = events.len().min(begin + count);
        while end > begin && end < events.len() && events[end].position == events[end - 1].position {
            end += 1;
        }
        let read: Vec<_> = events.range(begin.min(end)..end).cloned().collect();
        cursor.next = first + end as u64;
        let reached = if end == events.len() { Some(rings.played) } else { read.last().map(|event| event.position) };
        // A lagging node plays commands that the reader has already seen on another node.
        let events =
            read.into_iter().filter(|event| event.position > cursor.after || event.is_leader_change_at(cursor.after));
        let events = events.filter(|event| !is_erased(event));
        let read = ClusterEventBatch { events: events.collect(), missed };
        cursor.after = cursor.after.max(reached.unwrap_or_default());
        read
    }

    /// Number of starts of each node after this time, as far as this node has seen them.
    pub fn node_starts_since(&self, since: Stamp) -> BTreeMap<NodeId, usize> {
        let mut starts = BTreeMap::new();
        for event in self.rings.lock().nodes.events.iter().rev().take_while(|event| event.at >= since) {
            if let ClusterEventKind::Up(node) = event.kind {
                *starts.entry(node).or_default() += 1;
            }
        }
        starts
    }

    /// A receiver whose value changes with every event.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

impl ClusterEventRings {
    fn ring(&self, scope: ClusterEventScope) -> &ClusterEventRing {
        match scope {
            ClusterEventScope::All => &self.all,
            ClusterEventScope::Nodes => &self.nodes,
        }
    }
}

impl ClusterEventRing {
    /// Sequence number of the oldest buffered event.
    fn oldest_sequence(&self) -> u64 {
        self.next - self.events.len() as u64
    }

    fn push(&mut self, event: Arc<ClusterEvent>) {
        self.bytes += event.kind.text_bytes();
        self.next += 1;
        self.events.push_back(event);
    }

    /// Replaces an event, unless it was evicted meanwhile.
    fn erase(&mut self, sequence: u64, Erasure { replacement: kind, is_gap }: Erasure) {
        let index = sequence.checked_sub(self.oldest_sequence());
        let Some(event) = index.and_then(|index| self.events.get_mut(index as usize)) else { return };
        self.bytes = self.bytes + kind.text_bytes() - event.kind.text_bytes();
        if is_gap {
            self.gap = self.gap.max(event.position);
        }
        *event = Arc::new(ClusterEvent { position: event.position, at: event.at, kind });
    }

    fn trim(&mut self) {
        while self.events.len() > BUFFERED_EVENTS_MAX || self.bytes > BUFFERED_EVENT_BYTES_MAX {
            let Some(oldest) = self.events.pop_front() else { break };
            self.bytes -= oldest.kind.text_bytes();
            self.since = Some(oldest.position);
        }
    }

    /// Drops all events and skips one sequence number, so that every reader is notified that it missed events.
    fn clear(&mut self) {
        *self = Self { next: self.next + 1, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use moim_raft::command::{Effect, Namespace, Reply, SessionEpoch, Sid, UnseatReason, User};

    use super::*;

    fn nodes_up_command(position: u64, nodes: &[NodeId]) -> AppliedCommand {
        let effects = nodes.iter().map(|node| Effect::Up { node: *node, incarnation: 1 }).collect();
        AppliedCommand { position: Position(position), at: position, reply: Reply::Done, effects }
    }

    fn event_positions(read: &ClusterEventBatch) -> Vec<u64> {
        read.events.iter().map(|event| event.position.0).collect()
    }

    #[test]
    fn reader_resumes_after_a_command_and_gets_all_events_of_the_next() {
        let events = ClusterEventBuffer::default();
        for (position, nodes) in [(7, &[1][..]), (8, &[2, 3]), (9, &[]), (10, &[4])] {
            events.record_effects(&nodes_up_command(position, nodes));
        }
        let (mut cursor, missed) = events.cursor_after(ClusterEventScope::All, Position(7));
        assert!(!missed);
        assert_eq!(event_positions(&events.read(&mut cursor, 1)), [8, 8], "a command's events stay together");
        assert_eq!(event_positions(&events.read(&mut cursor, 9)), [10]);
        assert_eq!(cursor, events.cursor_at_end(ClusterEventScope::All));
        assert!(events.read(&mut cursor, 9).events.is_empty());
        assert!(
            !events.cursor_after(ClusterEventScope::All, Position(6)).1
                && events.cursor_after(ClusterEventScope::All, Position(5)).1,
            "it began with command 7"
        );
    }

    #[test]
    fn leader_event_has_the_previous_position_and_is_repeated() {
        let events = ClusterEventBuffer::default();
        events.record_effects(&nodes_up_command(7, &[1]));
        let mut live = events.cursor_at_end(ClusterEventScope::All);
        events.record_leader_change(3, Some(1));
        assert_eq!(event_positions(&events.read(&mut live, 9)), [7]);
        events.record_effects(&nodes_up_command(8, &[1]));
        assert_eq!(event_positions(&events.read(&mut live, 9)), [8]);
        assert_eq!(
            event_positions(&events.read(&mut events.cursor_after(ClusterEventScope::All, Position(7)).0, 9)),
            [7, 8]
        );
    }

    #[test]
    fn slow_reader_is_notified_of_missed_events() {
        let events = ClusterEventBuffer::default();
        events.record_effects(&nodes_up_command(1, &[1]));
        let mut cursor = events.cursor_at_start(ClusterEventScope::All);
        for position in 2..=BUFFERED_EVENTS_MAX as u64 + 2 {
            events.record_effects(&nodes_up_command(position, &[1]));
        }
        let read = events.read(&mut cursor, 1);
        assert!(read.missed && event_positions(&read) == [3], "{read:?}");
        assert!(!events.read(&mut cursor, 1).missed);
        events.clear();
        assert!(events.read(&mut cursor, 1).missed);
        assert!(events.cursor_after(ClusterEventScope::All, Position(9)).1);
    }

    #[test]
    fn lagging_node_returns_no_event_twice() {
        let events = ClusterEventBuffer::default();
        events.record_effects(&nodes_up_command(1, &[1]));
        let (mut cursor, missed) = events.cursor_after(ClusterEventScope::All, Position(3));
        assert!(!missed);
        (2..=4).for_each(|position| events.record_effects(&nodes_up_command(position, &[1])));
        assert_eq!(event_positions(&events.read(&mut cursor, 9)), [4]);
    }

    #[test]
    fn client_events_do_not_evict_node_events() {
        let events = ClusterEventBuffer::default();
        let lost = |position| {
            let epoch = SessionEpoch { sid: Sid::from_random([7; 16]), generation: 1 };
            let (ns, user) = (Namespace::new("/").unwrap(), User::new("ada").unwrap());
            let effects = vec![Effect::Unseated { holder: epoch, ns, user, why: UnseatReason::Lost }];
            AppliedCommand { position: Position(position), at: position, reply: Reply::Done, effects }
        };
        events.record_effects(&nodes_up_command(1, &[7]));
        (2..=BUFFERED_EVENTS_MAX as u64 + 2).for_each(|position| events.record_effects(&lost(position)));
        let [up, lost] = ["up", "lost"].map(str::to_owned);
        let read = |types: &[String]| events.read(&mut events.cursor_at_start(ClusterEventScope::for_types(types)), 1);
        assert_eq!(event_positions(&read(std::slice::from_ref(&up))), [1]);
        assert_eq!(
            (events.node_starts_since(1), events.node_starts_since(2)),
            (BTreeMap::from([(7, 1)]), BTreeMap::new())
        );
        assert_eq!([event_positions(&read(&[])), event_positions(&read(&[up, lost]))], [[3], [3]]);
        let types = CLUSTER_EVENT_TYPE_NAMES.map(|name| ClusterEventScope::for_types(&[name.to_owned()]));
        assert_eq!(types.iter().filter(|scope| **scope == ClusterEventScope::Nodes).count(), 5);
    }
}
