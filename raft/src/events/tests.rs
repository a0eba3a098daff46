//! Tests of the event buffer: cursors, eviction, backfill from a peer, the events file and erasure.

use super::{EventScope::*, ring::RING_EVENTS_MAX, *};
use crate::command::{ClusterEvent, ClusterEventKind, Position, User};

const TWO_OVER_CAPACITY: u64 = RING_EVENTS_MAX as u64 + 2;
/// Stands for a gap in a list of positions.
const GAP: u64 = 0;
const READ_ALL: usize = 9;

fn append(buffer: &EventBuffer, position: u64, kinds: Vec<ClusterEventKind>) {
    let event = |kind| ClusterEvent { position: Position(position), at: position, kind, direct: None };
    buffer.append(Position(position), kinds.into_iter().map(event).collect());
}

/// Appends one command per position, each with `events_each` events.
fn append_commands(buffer: &EventBuffer, positions: impl IntoIterator<Item = u64>, events_each: usize) {
    let kind = ClusterEventKind::UserDeleted(User::new("ada").unwrap());
    for position in positions {
        append(buffer, position, vec![kind.clone(); events_each]);
    }
}

/// A leader change is not a command, so it shares the position of the last command.
fn new_leader(buffer: &EventBuffer, position: u64) {
    append(buffer, position, vec![ClusterEventKind::Leader { term: 3, node: None }]);
}

fn buffer_at(position: u64) -> EventBuffer {
    EventBuffer::empty_at(Position(position))
}

fn after(position: u64) -> EventCursor {
    EventCursor::after(Position(position))
}

/// Reads about `count` events and returns their positions, preceded by [`GAP`] if events were missed.
fn read(buffer: &EventBuffer, cursor: &mut EventCursor, count: usize) -> Vec<u64> {
    let batch = buffer.read(All, cursor, count).unwrap();
    let mut positions = if batch.missed { vec![GAP] } else { Vec::new() };
    positions.extend(batch.events.iter().map(|event| event.position.0));
    positions
}

fn backfill(buffer: &EventBuffer, peer: &EventBuffer) {
    while let Some(upto) = buffer.missing_up_to(All) {
        let page = peer.backfill_page(All, upto).unwrap();
        if !buffer.prepend(All, page) {
            break;
        }
    }
}

#[test]
fn reader_resumes_after_a_command_and_gets_all_events_of_the_next() {
    let buffer = buffer_at(6);
    let mut cursor = after(7);
    append_commands(&buffer, [7, 8, 10], 2);
    append_commands(&buffer, [11], 0);
    assert_eq!(read(&buffer, &mut cursor, 1), [8, 8], "the events of one command are not split");
    assert_eq!(read(&buffer, &mut cursor, READ_ALL), [10, 10]);
    assert_eq!(cursor.after, Position(11), "the cursor also passes a command without events");
    assert_eq!(buffer.cursor_at_end(All).after, Position(11));
}

#[test]
fn leader_event_comes_once_and_is_repeated_for_a_reader_that_returns() {
    let buffer = buffer_at(6);
    append_commands(&buffer, [7], 1);
    let mut live = buffer.cursor_at_end(All);
    new_leader(&buffer, 7);
    assert_eq!(read(&buffer, &mut live, READ_ALL), [7], "the leader event");
    append_commands(&buffer, [8], 1);
    assert_eq!(read(&buffer, &mut live, READ_ALL), [8]);
    let mut returning = after(7);
    assert_eq!(read(&buffer, &mut returning, READ_ALL), [7, 8], "it may have missed the leader event");
}

#[test]
fn slow_reader_gets_one_gap_and_node_events_are_not_evicted() {
    let buffer = buffer_at(0);
    let mut cursor = after(0);
    append(&buffer, 1, vec![ClusterEventKind::Up(7)]);
    append_commands(&buffer, 2..=TWO_OVER_CAPACITY, 1);
    assert_eq!(read(&buffer, &mut cursor, 1), [GAP, 3], "1 and 2 are evicted");
    assert_eq!(read(&buffer, &mut cursor, 2), [4, 5]);
    let node_events = buffer.read(Nodes, &mut after(0), READ_ALL).unwrap().events;
    assert_eq!(node_events.len(), 1, "node events have a ring of their own");
    assert_eq!(buffer.node_starts_since(1), [(7, 1)].into(), "node 7 has started once, at time 1");
    assert!(buffer.node_starts_since(2).is_empty());
}

#[test]
fn lagging_node_returns_no_event_twice() {
    let buffer = buffer_at(0);
    let mut cursor_from_faster_node = after(3);
    append_commands(&buffer, [1], 1);
    assert!(read(&buffer, &mut cursor_from_faster_node, READ_ALL).is_empty());
    assert!(buffer.backfill_page(All, Position(2)).is_none(), "this node has not applied position 2 yet");
    append_commands(&buffer, 2..=4, 1);
    assert_eq!(read(&buffer, &mut cursor_from_faster_node, READ_ALL), [4]);
}

#[test]
fn gap_is_reported_only_after_the_backfill_of_the_last_snapshot() {
    let start = Position(5);
    let snapshot = Position(9);
    let buffer = buffer_at(start.0);
    buffer.reset(snapshot);
    buffer.complete_backfill(start);
    assert!(
        buffer.read(All, &mut after(8), READ_ALL).is_none(),
        "the reader must wait, because the backfill that the snapshot began may still bring event 9"
    );
    buffer.complete_backfill(snapshot);
    assert_eq!(read(&buffer, &mut after(8), READ_ALL), [GAP]);
}

#[test]
fn backfill_in_pages_gives_the_same_events_as_the_peer_has() {
    for restart_position in [3, 5000, TWO_OVER_CAPACITY] {
        let peer = buffer_at(0);
        let buffer = buffer_at(restart_position);
        append_commands(&peer, 1..=restart_position, 3);
        for node in [&peer, &buffer] {
            new_leader(node, restart_position);
            append_commands(node, [restart_position + 1], 1);
        }
        backfill(&buffer, &peer);
        buffer.complete_backfill(Position(restart_position));
        assert!(
            read(&buffer, &mut after(0), RING_EVENTS_MAX) == read(&peer, &mut after(0), RING_EVENTS_MAX),
            "{restart_position}"
        );
    }
}

#[test]
fn saved_events_are_loaded_once_and_only_for_the_same_state() {
    let directory = tempfile::tempdir().unwrap();
    let stopped = buffer_at(0);
    append_commands(&stopped, 1..=2, 1);
    let state_hash = 77;
    let start = |hash| {
        let buffer = buffer_at(2);
        buffer.load(super::SavedEvents::read(directory.path()), directory.path(), hash).unwrap();
        read(&buffer, &mut buffer.cursor_at_start(All), READ_ALL)
    };
    stopped.save(directory.path(), state_hash);
    assert_eq!(start(state_hash), [1, 2]);
    assert!(start(state_hash).is_empty(), "the first start has removed the file");
    stopped.save(directory.path(), state_hash);
    assert!(start(state_hash + 1).is_empty(), "another state");
}

#[test]
fn erasure_is_a_gap_only_for_readers_of_texts() {
    let buffer = buffer_at(0);
    append_commands(&buffer, 1..=2, 1);
    let first_event = buffer.events_up_to(Position(1)).remove(0);
    let erased_at = Position(2);
    buffer.erase(erased_at, vec![(&first_event, erasure::Erasure::RemoveWithGap)]);
    let read_as_subscriber_of = |name: &str| read(&buffer, &mut after(0).for_types(&[name.to_owned()]), READ_ALL);
    assert_eq!(read_as_subscriber_of("edited"), [GAP, 2], "`edited` events carry text");
    assert_eq!(read_as_subscriber_of("left"), [2], "`left` events carry no text");
}
