//! A bounded ring of the newest events, and the cursors of its readers. When a compaction erases the event of a message
//! that no longer exists, it leaves a *gap*. A reader that had not reached the gap is told once that it missed events.
//!
//! Events are ordered by the position of their command. A leader change is not a command, so it shares the position of
//! the command before it, and sorts after that command's events by its term.

use std::{collections::VecDeque, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::command::{ClusterEvent, ClusterEventKind, Position};

/// Capacity of a ring, in events and in bytes of text.
pub(super) const RING_EVENTS_MAX: usize = 50_000;
const RING_BYTES_MAX: usize = 16 << 20;
/// Capacity of a *page*: a part of a ring, sent to another node that lacks those events.
const PAGE_EVENTS_MAX: usize = 2000;
const PAGE_BYTES_MAX: usize = 1 << 20;

/// The term in the sort key of a command's own events, which puts them before any leader change.
const NO_LEADER_CHANGE: u64 = 0;

/// All events of the commands in `(since, upto]`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct EventRing {
    pub events: VecDeque<Arc<ClusterEvent>>,
    pub since: Position,
    pub upto: Position,
    bytes: usize,
    /// Position of the newest gap.
    pub gap: Position,
    /// True once events were evicted. Other nodes have evicted them too, so none can be prepended.
    pub is_full: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct EventCursor {
    /// Everything up to this command has been read.
    pub after: Position,
    /// Term of the last leader change that was read after this command, or [`NO_LEADER_CHANGE`].
    term: u64,
    /// Gaps up to this position predate the cursor, or were already reported.
    gaps_ignored_upto: Position,
}

impl EventCursor {
    /// The cursor after a command. A leader change right after it is repeated, in case the reader missed it.
    pub fn after(position: Position) -> Self {
        Self { after: position, term: NO_LEADER_CHANGE, gaps_ignored_upto: position }
    }

    fn at_key(key: SortKey, gaps_ignored_upto: Position) -> Self {
        Self { after: key.position, term: key.term, gaps_ignored_upto }
    }

    fn key(&self) -> SortKey {
        SortKey { position: self.after, term: self.term }
    }

    /// Adapts the cursor to a reader of these event types (empty means all). Gaps only concern readers of texts.
    pub fn for_types(self, types: &[String]) -> Self {
        let reads_texts =
            types.is_empty() || types.iter().any(|name| ["message", "edited", "reacted"].contains(&name.as_str()));
        let all_gaps = Position(u64::MAX);
        if reads_texts { self } else { Self { gaps_ignored_upto: all_gaps, ..self } }
    }
}

#[derive(Debug, Default)]
pub struct EventBatch {
    pub events: Vec<Arc<ClusterEvent>>,
    /// True if some unread events are no longer kept.
    pub missed: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct SortKey {
    position: Position,
    term: u64,
}

fn sort_key(event: &ClusterEvent) -> SortKey {
    let term = if let ClusterEventKind::Leader { term, .. } = event.kind { term } else { NO_LEADER_CHANGE };
    SortKey { position: event.position, term }
}

fn command_key(position: Position) -> SortKey {
    SortKey { position, term: NO_LEADER_CHANGE }
}

impl EventRing {
    pub fn empty_at(position: Position) -> Self {
        Self { since: position, upto: position, ..Self::default() }
    }

    pub fn append(&mut self, upto: Position, events: impl Iterator<Item = Arc<ClusterEvent>>) {
        self.upto = upto;
        for event in events {
            self.bytes += event.kind.text_bytes();
            self.events.push_back(event);
        }
        self.evict();
    }

    fn evict(&mut self) {
        while self.events.len() > RING_EVENTS_MAX || self.bytes > RING_BYTES_MAX {
            let Some(oldest) = self.events.pop_front() else { break };
            self.bytes -= oldest.kind.text_bytes();
            self.since = oldest.position;
            self.is_full = true;
        }
    }

    /// Lets `keep` change each event in place, and removes the event if it returns false.
    pub fn retain(&mut self, keep: impl FnMut(&mut Arc<ClusterEvent>) -> bool) {
        self.events.retain_mut(keep);
        self.bytes = self.events.iter().map(|event| event.kind.text_bytes()).sum();
    }

    pub fn cursor_at_start(&self) -> EventCursor {
        EventCursor::at_key(command_key(self.since), self.gap)
    }

    pub fn cursor_at_end(&self) -> EventCursor {
        let last_key = self.events.back().map(|last| sort_key(last)).unwrap_or_default();
        EventCursor::at_key(last_key.max(command_key(self.upto)), self.gap)
    }

    /// Reads about `count` events, and advances the cursor. The events of one command are never split.
    pub fn read(&self, cursor: &mut EventCursor, count: usize) -> EventBatch {
        let missed_evicted = cursor.after < self.since;
        let missed_erased = cursor.after < self.gap && cursor.gaps_ignored_upto < self.gap;

        let from = cursor.key().max(command_key(self.since));
        let begin = self.events.partition_point(|event| sort_key(event) <= from);
        let last_wanted = self.events.get(begin + count - 1);
        let upto = last_wanted.map_or(self.upto, |last| last.position);
        let events: Vec<_> = self.events.range(begin..).take_while(|event| event.position <= upto).cloned().collect();

        // The cursor also passes commands that had no events. It never moves back, although it may come from a node
        // that is ahead of this one.
        let last_read = events.last().map_or(from, |last| sort_key(last));
        let next_key = last_read.max(command_key(upto));
        *cursor = EventCursor::at_key(next_key, self.gap.max(cursor.gaps_ignored_upto));
        EventBatch { events, missed: missed_evicted || missed_erased }
    }

    /// The newest events up to a position, for another node. `None` if this ring has not reached that position.
    pub fn page_up_to(&self, upto: Position) -> Option<Self> {
        if upto > self.upto {
            return None;
        }
        let mut page = Self { since: self.since.min(upto), gap: self.gap.min(upto), ..Self::empty_at(upto) };
        let end = self.events.partition_point(|event| event.position <= upto);
        // Eviction may have removed only some events of the command at `since`. The rest of them are not sent.
        let is_after_since = |event: &&Arc<ClusterEvent>| sort_key(event) > command_key(self.since);
        for event in self.events.range(..end).rev().take_while(is_after_since) {
            let is_page_full = page.events.len() >= PAGE_EVENTS_MAX || page.bytes >= PAGE_BYTES_MAX;
            let is_between_commands = page.events.front().is_some_and(|next| event.position < next.position);
            if is_page_full && is_between_commands {
                page.since = event.position;
                break;
            }
            page.bytes += event.kind.text_bytes();
            page.events.push_front(event.clone());
        }
        Some(page)
    }

    /// Adds older events. Returns false if the page has no older command, or does not end where this ring begins.
    pub fn prepend(&mut self, page: Self) -> bool {
        let extends_ring = page.upto == self.since && page.since < self.since;
        if self.is_full || !extends_ring {
            return false;
        }
        // Both rings may contain a leader change at the position where they meet.
        let first = self.events.front().map(|event| sort_key(event));
        let is_older = |event: &Arc<ClusterEvent>| first.is_none_or(|first| sort_key(event) < first);
        for event in page.events.into_iter().rev().filter(is_older) {
            self.bytes += event.kind.text_bytes();
            self.events.push_front(event);
        }
        self.since = page.since;
        self.gap = self.gap.max(page.gap);
        self.evict();
        true
    }
}
