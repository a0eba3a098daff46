//! Ring buffers of the newest events, and the cursors of their readers.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use moim_raft::{
    NodeId,
    clock::wall_clock,
    command::{Position, Stamp},
    state::Applied,
};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::{ClusterEvent, Happening, NAMES};

/// Maximum number of concurrent readers. Each holds a connection of the admin port.
const READERS_MAX: usize = 64;
/// Maximum number of buffered events, and of the bytes of their texts.
const KEPT: usize = 50_000;
const KEPT_BYTES: usize = 16 << 20;

/// Buffer of the newest events.
pub struct Events {
    /// One permit for each reader.
    pub readers: Arc<Semaphore>,
    kept: Mutex<KeptEvents>,
    news: watch::Sender<u64>,
}

/// Selects the events that a reader gets: all, or only node events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    All,
    Nodes,
}

impl Scope {
    /// The scope that has all events of these types. An empty list means all types.
    pub fn of(types: &[String]) -> Self {
        let is_of_node = |name: &String| NAMES[NAMES.len() - 5..].contains(&name.as_str());
        if !types.is_empty() && types.iter().all(is_of_node) { Self::Nodes } else { Self::All }
    }
}

#[derive(Default)]
struct KeptEvents {
    all: Ring,
    of_nodes: Ring,
    /// Position of the last command that was played.
    played: Position,
}

/// The newest events of a scope.
#[derive(Default)]
struct Ring {
    events: VecDeque<Arc<ClusterEvent>>,
    bytes: usize,
    /// Sequence number of the next event, counted from the node's start.
    next: u64,
    /// All events of commands after this position are kept. `None` before the first one.
    since: Option<Position>,
}

impl Default for Events {
    fn default() -> Self {
        Self { readers: Arc::new(Semaphore::new(READERS_MAX)), kept: Mutex::default(), news: watch::channel(0).0 }
    }
}

/// A reader's position in the buffer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cursor {
    scope: Scope,
    /// Sequence number of the next event to read.
    next: u64,
    /// Everything up to here has been read.
    pub after: Position,
}

/// The events that one read returns.
#[derive(Debug, Default)]
pub struct ReadEvents {
    pub events: Vec<Arc<ClusterEvent>>,
    /// True if unread events before these were evicted.
    pub missed: bool,
}

impl Events {
    /// Records the effects of a command.
    pub fn note(&self, applied: &Applied) {
        let made = applied.effects.iter().filter_map(Happening::of);
        self.add(applied.position, made.map(|what| ClusterEvent { position: applied.position, at: applied.at, what }));
    }

    /// Records a change of the leader. It belongs to the last command before it.
    pub fn note_leader(&self, term: u64, node: Option<NodeId>) {
        let position = self.kept.lock().played;
        // The entry has no time of its own.
        let at = wall_clock();
        self.add(position, [ClusterEvent { position, at, what: Happening::Leader { term, node } }]);
    }

    /// Drops all events, because the state has skipped commands.
    pub fn forget(&self) {
        let mut kept = self.kept.lock();
        let KeptEvents { all, of_nodes, .. } = &mut *kept;
        [all, of_nodes].into_iter().for_each(Ring::forget);
        self.news.send_modify(|news| *news += 1);
    }

    fn add(&self, position: Position, events: impl IntoIterator<Item = ClusterEvent>) {
        let mut kept = self.kept.lock();
        let KeptEvents { all, of_nodes, played } = &mut *kept;
        *played = position;
        for ring in [&mut *all, &mut *of_nodes] {
            ring.since.get_or_insert(Position(position.0.saturating_sub(1)));
        }
        let before = all.next;
        for event in events.into_iter().map(Arc::new) {
            if event.what.is_of_node() {
                of_nodes.push(event.clone());
            }
            all.push(event);
        }
        all.trim();
        of_nodes.trim();
        if all.next > before {
            self.news.send_modify(|news| *news += 1);
        }
    }

    /// False until the first command was played.
    pub fn has_begun(&self) -> bool {
        self.kept.lock().all.since.is_some()
    }

    /// Cursor after everything that was played.
    pub fn now(&self, scope: Scope) -> Cursor {
        let kept = self.kept.lock();
        Cursor { scope, next: kept.ring(scope).next, after: kept.played }
    }

    /// Cursor at the oldest buffered event.
    pub fn oldest(&self, scope: Scope) -> Cursor {
        let kept = self.kept.lock();
        let ring = kept.ring(scope);
        Cursor { scope, next: ring.first(), after: ring.since.unwrap_or_default() }
    }

    /// Cursor after the command at `position`. The flag is true if later events are not buffered any more.
    pub fn after(&self, scope: Scope, position: Position) -> (Cursor, bool) {
        let kept = self.kept.lock();
        let ring = kept.ring(scope);
        let mut found = ring.events.partition_point(|event| event.position <= position);
        // The reader may have missed a leader change that followed the command, so that event is repeated.
        while found > 0 && ring.events[found - 1].is_leader_at(position) {
            found -= 1;
        }
        let missed = ring.since.is_none_or(|since| position < since);
        (Cursor { scope, next: ring.first() + found as u64, after: position }, missed)
    }

    /// Reads about `count` events from `cursor`, and advances it. The events of one command are never split.
    pub fn read(&self, place: &mut Cursor, count: usize) -> ReadEvents {
        let kept = self.kept.lock();
        let Ring { events, .. } = kept.ring(place.scope);
        let first = kept.ring(place.scope).first();
        let missed = place.next < first;
        let begin = place.next.max(first).saturating_sub(first) as usize;
        let mut end = events.len().min(begin + count);
        while end > begin && end < events.len() && events[end].position == events[end - 1].position {
            end += 1;
        }
        let read: Vec<_> = events.range(begin.min(end)..end).cloned().collect();
        place.next = first + end as u64;
        let reached = if end == events.len() { Some(kept.played) } else { read.last().map(|event| event.position) };
        // A lagging node plays commands that the reader has already seen on another node.
        let events = read.into_iter().filter(|event| event.position > place.after || event.is_leader_at(place.after));
        let read = ReadEvents { events: events.collect(), missed };
        place.after = place.after.max(reached.unwrap_or_default());
        read
    }

    /// Number of starts of each node after this time, as far as this node has seen them.
    pub fn starts_since(&self, since: Stamp) -> BTreeMap<NodeId, usize> {
        let mut starts = BTreeMap::new();
        for event in self.kept.lock().of_nodes.events.iter().rev().take_while(|event| event.at >= since) {
            if let Happening::Up(node) = event.what {
                *starts.entry(node).or_default() += 1;
            }
        }
        starts
    }

    /// A receiver whose value changes with every event.
    pub fn news(&self) -> watch::Receiver<u64> {
        self.news.subscribe()
    }
}

impl KeptEvents {
    fn ring(&self, scope: Scope) -> &Ring {
        match scope {
            Scope::All => &self.all,
            Scope::Nodes => &self.of_nodes,
        }
    }
}

impl Ring {
    /// Sequence number of the oldest buffered event.
    fn first(&self) -> u64 {
        self.next - self.events.len() as u64
    }

    fn push(&mut self, event: Arc<ClusterEvent>) {
        self.bytes += event.what.bytes();
        self.next += 1;
        self.events.push_back(event);
    }

    fn trim(&mut self) {
        while self.events.len() > KEPT || self.bytes > KEPT_BYTES {
            let Some(oldest) = self.events.pop_front() else { break };
            self.bytes -= oldest.what.bytes();
            self.since = Some(oldest.position);
        }
    }

    /// Drops all events and skips one sequence number, so that every reader is notified that it missed events.
    fn forget(&mut self) {
        *self = Self { next: self.next + 1, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use moim_raft::command::{Effect, Holder, Namespace, Reply, Sid, Unseated, User};

    use super::*;

    fn played(position: u64, nodes: &[NodeId]) -> Applied {
        let effects = nodes.iter().map(|node| Effect::Up { node: *node, incarnation: 1 }).collect();
        Applied { position: Position(position), at: position, reply: Reply::Done, effects }
    }

    fn seen(read: &ReadEvents) -> Vec<u64> {
        read.events.iter().map(|event| event.position.0).collect()
    }

    #[test]
    fn a_reader_goes_on_behind_a_command_and_gets_all_events_of_the_next() {
        let events = Events::default();
        for (position, nodes) in [(7, &[1][..]), (8, &[2, 3]), (9, &[]), (10, &[4])] {
            events.note(&played(position, nodes));
        }
        let (mut place, missed) = events.after(Scope::All, Position(7));
        assert!(!missed);
        assert_eq!(seen(&events.read(&mut place, 1)), [8, 8], "a command's events stay together");
        assert_eq!(seen(&events.read(&mut place, 9)), [10]);
        assert_eq!(place, events.now(Scope::All));
        assert!(events.read(&mut place, 9).events.is_empty());
        assert!(
            !events.after(Scope::All, Position(6)).1 && events.after(Scope::All, Position(5)).1,
            "it began with command 7"
        );
    }

    #[test]
    fn a_leader_belongs_to_the_command_before_it_and_comes_again() {
        let events = Events::default();
        events.note(&played(7, &[1]));
        let mut live = events.now(Scope::All);
        events.note_leader(3, Some(1));
        assert_eq!(seen(&events.read(&mut live, 9)), [7]);
        events.note(&played(8, &[1]));
        assert_eq!(seen(&events.read(&mut live, 9)), [8]);
        assert_eq!(seen(&events.read(&mut events.after(Scope::All, Position(7)).0, 9)), [7, 8]);
    }

    #[test]
    fn a_slow_reader_learns_that_it_missed_something() {
        let events = Events::default();
        events.note(&played(1, &[1]));
        let mut place = events.oldest(Scope::All);
        for position in 2..=KEPT as u64 + 2 {
            events.note(&played(position, &[1]));
        }
        let read = events.read(&mut place, 1);
        assert!(read.missed && seen(&read) == [3], "{read:?}");
        assert!(!events.read(&mut place, 1).missed);
        events.forget();
        assert!(events.read(&mut place, 1).missed);
        assert!(events.after(Scope::All, Position(9)).1);
    }

    #[test]
    fn a_node_that_is_behind_tells_nothing_twice() {
        let events = Events::default();
        events.note(&played(1, &[1]));
        let (mut place, missed) = events.after(Scope::All, Position(3));
        assert!(!missed);
        (2..=4).for_each(|position| events.note(&played(position, &[1])));
        assert_eq!(seen(&events.read(&mut place, 9)), [4]);
    }

    #[test]
    fn clients_push_out_no_event_of_a_node() {
        let events = Events::default();
        let lost = |position| {
            let holder = Holder { sid: Sid::from_random([7; 16]), generation: 1 };
            let (ns, user) = (Namespace::new("/").unwrap(), User::new("ada").unwrap());
            let effects = vec![Effect::Unseated { holder, ns, user, why: Unseated::Lost }];
            Applied { position: Position(position), at: position, reply: Reply::Done, effects }
        };
        events.note(&played(1, &[7]));
        (2..=KEPT as u64 + 2).for_each(|position| events.note(&lost(position)));
        let [up, lost] = ["up", "lost"].map(str::to_owned);
        let read = |types: &[String]| events.read(&mut events.oldest(Scope::of(types)), 1);
        assert_eq!(seen(&read(std::slice::from_ref(&up))), [1]);
        assert_eq!((events.starts_since(1), events.starts_since(2)), (BTreeMap::from([(7, 1)]), BTreeMap::new()));
        assert_eq!([seen(&read(&[])), seen(&read(&[up, lost]))], [[3], [3]]);
        let types = NAMES.map(|name| Scope::of(&[name.to_owned()]));
        assert_eq!(types.iter().filter(|scope| **scope == Scope::Nodes).count(), 5);
    }
}
