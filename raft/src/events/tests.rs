use super::{EventScope::*, ring::RING_EVENTS_MAX, *};
use crate::command::{ClusterEvent, ClusterEventKind, Position, User};

const TOO_MANY: u64 = RING_EVENTS_MAX as u64 + 2;

fn append(buffer: &EventBuffer, position: u64, kinds: Vec<ClusterEventKind>) {
    let event = |kind| ClusterEvent { position: Position(position), at: position, kind, direct: None };
    buffer.append(Position(position), kinds.into_iter().map(event).collect());
}

/// Appends commands with `each` events.
fn commands(buffer: &EventBuffer, positions: impl IntoIterator<Item = u64>, each: usize) {
    let kind = ClusterEventKind::UserDeleted(User::new("ada").unwrap());
    positions.into_iter().for_each(|position| append(buffer, position, vec![kind.clone(); each]));
}

fn new_leader(buffer: &EventBuffer, position: u64) {
    append(buffer, position, vec![ClusterEventKind::Leader { term: 3, node: None }]);
}

fn buffer_at(position: u64) -> EventBuffer {
    EventBuffer::empty_at(Position(position))
}

fn after(position: u64) -> EventCursor {
    EventCursor::after(Position(position))
}

/// The positions that one read returns. A gap is a zero.
fn read(buffer: &EventBuffer, cursor: &mut EventCursor, count: usize) -> Vec<u64> {
    let batch = buffer.read(All, cursor, count).unwrap();
    batch.missed.then_some(0).into_iter().chain(batch.events.iter().map(|event| event.position.0)).collect()
}

fn backfill(buffer: &EventBuffer, peer: &EventBuffer) {
    while buffer.missing_up_to(All).is_some_and(|upto| buffer.prepend(All, peer.backfill_page(All, upto).unwrap())) {}
}

#[test]
fn reader_resumes_after_a_command_and_gets_all_events_of_the_next() {
    let buffer = buffer_at(6);
    let mut cursor = after(7);
    commands(&buffer, [7, 8, 10], 2);
    commands(&buffer, [11], 0);
    assert_eq!([read(&buffer, &mut cursor, 1), read(&buffer, &mut cursor, 9)], [[8, 8], [10, 10]]);
    assert_eq!([cursor.after, buffer.cursor_at_end(All).after], [Position(11); 2]);
}

#[test]
fn leader_event_comes_once_and_is_repeated_for_a_reader_that_returns() {
    let buffer = buffer_at(6);
    commands(&buffer, [7], 1);
    let mut live = buffer.cursor_at_end(All);
    new_leader(&buffer, 7);
    assert_eq!(read(&buffer, &mut live, 9), [7]);
    commands(&buffer, [8], 1);
    assert_eq!(read(&buffer, &mut live, 9), [8]);
    assert_eq!(read(&buffer, &mut after(7), 9), [7, 8]);
}

#[test]
fn slow_reader_gets_one_gap_and_node_events_are_not_evicted() {
    let buffer = buffer_at(0);
    let mut cursor = after(0);
    append(&buffer, 1, vec![ClusterEventKind::Up(7)]);
    commands(&buffer, 2..=TOO_MANY, 1);
    assert_eq!([read(&buffer, &mut cursor, 1), read(&buffer, &mut cursor, 2)], [[0, 3], [4, 5]]);
    assert_eq!(buffer.read(Nodes, &mut after(0), 9).unwrap().events.len(), 1);
    assert_eq!([buffer.node_starts_since(1), buffer.node_starts_since(2)], [[(7, 1)].into(), [].into()]);
}

#[test]
fn lagging_node_returns_no_event_twice() {
    let buffer = buffer_at(0);
    let mut cursor = after(3);
    commands(&buffer, [1], 1);
    assert!(read(&buffer, &mut cursor, 9).is_empty() && buffer.backfill_page(All, Position(2)).is_none());
    commands(&buffer, 2..=4, 1);
    assert_eq!(read(&buffer, &mut cursor, 9), [4]);
}

#[test]
fn gap_is_reported_only_after_the_backfill_of_the_last_snapshot() {
    let buffer = buffer_at(5);
    buffer.reset(Position(9));
    buffer.complete_backfill(Position(5));
    assert!(buffer.read(All, &mut after(8), 9).is_none());
    buffer.complete_backfill(Position(9));
    assert_eq!(read(&buffer, &mut after(8), 9), [0]);
}

#[test]
fn backfill_in_pages_gives_the_same_events_as_the_peer_has() {
    for seam in [3, 5000, TOO_MANY] {
        let peer = buffer_at(0);
        let buffer = buffer_at(seam);
        commands(&peer, 1..=seam, 3);
        for each in [&peer, &buffer] {
            new_leader(each, seam);
            commands(each, [seam + 1], 1);
        }
        backfill(&buffer, &peer);
        buffer.complete_backfill(Position(seam));
        assert!(read(&buffer, &mut after(0), RING_EVENTS_MAX) == read(&peer, &mut after(0), RING_EVENTS_MAX), "{seam}");
    }
}

#[test]
fn saved_events_are_loaded_once_and_only_for_the_same_state() {
    let directory = tempfile::tempdir().unwrap();
    let stopped = buffer_at(0);
    commands(&stopped, 1..=2, 1);
    let start = |hash| {
        let buffer = buffer_at(2);
        buffer.load(super::SavedEvents::read(directory.path()), directory.path(), hash).unwrap();
        read(&buffer, &mut buffer.cursor_at_start(All), 9)
    };
    stopped.save(directory.path(), 77);
    assert_eq!([start(77), start(77)], [vec![1, 2], vec![]]);
    stopped.save(directory.path(), 77);
    assert!(start(78).is_empty());
}

#[test]
fn erasure_is_a_gap_only_for_readers_of_texts() {
    let buffer = buffer_at(0);
    commands(&buffer, 1..=2, 1);
    buffer.erase(Position(2), vec![(&buffer.events_up_to(Position(1))[0], erasure::Erasure::RemoveWithGap)]);
    let read = ["edited", "left"].map(|name| read(&buffer, &mut after(0).for_types(&[name.to_owned()]), 9));
    assert_eq!(read, [vec![0, 2], vec![2]]);
}
