//! Tests of when a batch takes effect, and of how starting or removing a node fences off its earlier batches.

use super::*;

#[test]
fn a_batch_takes_effect_once_and_in_sequence() {
    let mut s = StateTestDriver::new();
    let alice = s.open_session("a", "alice");
    s.join(&alice, "lobby");
    let publish = |text: &str| {
        vec![Command::Publish { by: alice.clone(), room: test_room("lobby"), text: text.to_owned(), mid: None }]
    };
    let first = s.next_batch(1, publish("1"));
    let second = s.next_batch(1, publish("2"));
    let before = (s.state.position(), s.state.hash());
    assert_eq!(s.state.apply(&second), BatchOutcome::Skipped(BatchSkipReason::TooEarly));
    assert_eq!((s.state.position(), s.state.hash()), before, "a skipped batch changes nothing");
    assert!(matches!(s.state.apply(&first), BatchOutcome::Applied(_)));
    assert_eq!(s.state.apply(&first), BatchOutcome::Skipped(BatchSkipReason::Repeated));
    assert!(matches!(s.state.apply(&second), BatchOutcome::Applied(_)));
    assert_eq!(s.state.apply(&second), BatchOutcome::Skipped(BatchSkipReason::Repeated));
    assert_eq!(s.state.apply(&first), BatchOutcome::Skipped(BatchSkipReason::Repeated));
    assert_eq!(s.history_texts("lobby"), ["+alice", "1", "2"]);
}

#[test]
fn a_batch_of_an_incarnation_that_is_not_live_does_nothing() {
    let mut s = StateTestDriver::new();
    let alice = s.open_session("a", "alice");
    let late = s.next_batch(1, vec![Command::Join { by: alice, room: test_room("lobby") }]);
    let unknown = Batch { node: 9, ..late.clone() };
    assert_eq!(s.state.apply(&unknown), BatchOutcome::Skipped(BatchSkipReason::NotLive));
    s.proposer = 2;
    s.apply(Command::Down { node: 1, incarnation: 1 });
    let before = s.state.hash();
    assert_eq!(s.state.apply(&late), BatchOutcome::Skipped(BatchSkipReason::NotLive));
    s.start_node(1);
    assert_eq!(s.state.apply(&late), BatchOutcome::Skipped(BatchSkipReason::NotLive));
    assert_ne!(s.state.hash(), before, "the start has changed the state");
    assert!(s.history_texts("lobby").is_empty());
}

#[test]
fn a_node_start_takes_effect_once_and_incarnations_never_decrease() {
    let mut s = StateTestDriver::new();
    let started = |incarnation| Batch {
        node: 1,
        incarnation,
        sequence: 1,
        stamp: TEST_START_TIME_MS,
        commands: vec![Command::Started(NodeInfo::default())],
    };
    assert_eq!(
        s.state.apply(&started(1)),
        BatchOutcome::Skipped(BatchSkipReason::Repeated),
        "the driver has applied it"
    );
    assert!(matches!(s.state.apply(&started(4)), BatchOutcome::Applied(_)));
    assert_eq!(s.state.apply(&started(3)), BatchOutcome::Skipped(BatchSkipReason::NotLive));
    s.proposer = 2;
    s.apply(Command::Removed { node: 1 });
    assert_eq!(
        s.state.apply(&started(5)),
        BatchOutcome::Skipped(BatchSkipReason::NotLive),
        "a removed id does not come back"
    );
}

#[test]
fn a_node_id_removed_before_its_first_start_is_never_used() {
    let mut s = StateTestDriver::new();
    s.apply(Command::Removed { node: 77 });
    assert!(s.state.is_removed(77) && s.state.removed_nodes().contains(&77));
    assert!(s.state.nodes().iter().all(|node| node.id != 77));
    let commands = vec![Command::Started(NodeInfo::default())];
    let first = Batch { node: 77, incarnation: 1, sequence: 1, stamp: TEST_START_TIME_MS, commands };
    assert_eq!(s.state.apply(&first), BatchOutcome::Skipped(BatchSkipReason::NotLive));
    let hash = s.state.hash();
    let ended = s.state.node(77).map(|node| node.ended);
    s.proposer = 2;
    s.apply(Command::Removed { node: 77 });
    assert_ne!(s.state.hash(), hash, "the command took a position");
    assert_eq!(s.state.node(77).map(|node| node.ended), ended, "a second time changes nothing");
}

#[test]
fn every_command_takes_one_position_even_if_it_is_refused() {
    let mut s = StateTestDriver::new();
    let alice = s.open_session("a", "alice");
    let start = s.state.position().0;
    let applied = s.apply_all(vec![
        Command::Leave { by: alice.clone(), room: test_room("nowhere") },
        Command::Join { by: alice.clone(), room: test_room("lobby") },
        Command::Exit { by: epoch_at_generation(&alice, 7), room: test_room("lobby") },
    ]);
    let positions: Vec<u64> = applied.iter().map(|command| command.position.0).collect();
    assert_eq!(positions, [start + 1, start + 2, start + 3]);
    assert_eq!(applied[0].reply, Reply::Refused(Refusal::NotMember));
    assert_eq!(applied[2].reply, Reply::Refused(Refusal::Moved));
}

#[test]
fn nothing_is_limited_until_limits_are_stored() {
    assert_eq!(*State::default().limits(), Limits::UNBOUNDED);
    assert_eq!(*reloaded(&State::default()).limits(), Limits::UNBOUNDED);
    // `StateTestDriver::new` would store limits.
    let mut s = StateTestDriver {
        state: State::default(),
        stamp: TEST_START_TIME_MS,
        counters_by_node: Default::default(),
        proposer: 1,
    };
    s.start_node(1);
    let defaults = Limits::default();
    for n in 0..=defaults.sessions_per_user {
        s.open_session(&n.to_string(), "u");
    }
    s.apply(Command::SetLimits(defaults.clone()));
    let is_guest = false;
    assert_eq!(s.try_open_session("more", "u", is_guest), Err(Refusal::TooManySessions));
    assert_eq!(*reloaded(&s.state).limits(), defaults, "limits are stored even if they are the defaults");
}
