//! Tests of how limits are changed, and of the trimming that follows when one is lowered.

use moim_raft::{command::Limit, level};

use super::*;

/// Fills a room with 2500 messages, and then lowers the limits.
fn full_room_with_lowered_limits(level: level::Level, limits: Limits) -> (StateTestDriver, SessionEpoch) {
    let mut s = StateTestDriver::with_limits(|limits| limits.history_size = 5000);
    s.apply(Command::SetLevel(level));
    let alice = s.open_session("a", "alice");
    s.join(&alice, "r");
    for _ in 0..2500 {
        s.publish(&alice, "r", "");
    }
    s.apply(Command::SetLimits(limits));
    (s, alice)
}

fn entries(s: &StateTestDriver) -> u64 {
    s.state.room(&test_ns(), &test_room("r")).unwrap().entries
}

#[test]
fn lower_limit_is_reached_in_bounded_steps() {
    let empty_message_bytes = 64;
    let ten_by_count = Limits { history_size: 10, ..Limits::default() };
    let ten_by_bytes = Limits { history_bytes: 10 * empty_message_bytes, ..Limits::default() };
    for limits in [ten_by_count, ten_by_bytes] {
        let (mut s, alice) = full_room_with_lowered_limits(level::BOUNDED_TRIM, limits);
        s.publish(&alice, "r", "");
        assert_eq!(entries(&s), 2401, "an append trims at most 100");
        for remaining in [1401, 401, 10] {
            s.apply(Command::Sweep(s.stale_rooms()));
            assert_eq!(entries(&s), remaining, "a sweep trims at most 1000");
        }
        assert_eq!(s.stale_rooms(), []);
    }
}

#[test]
fn earlier_level_trims_only_at_an_append() {
    let (mut s, alice) = full_room_with_lowered_limits(level::BOUNDED_TRIM - 1, test_limits());
    s.apply(Command::Sweep(vec![(test_ns(), test_room("r"))]));
    assert_eq!(entries(&s), 2500);
    s.publish(&alice, "r", "");
    assert_eq!(entries(&s), 1000, "the limit is reached at once");
}

#[test]
fn edit_causes_no_sweep() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_bytes = 200);
    let by = s.open_session("a", "alice");
    s.join(&by, "r");
    let [_, message] = ["1", "2"].map(|text| s.publish(&by, "r", text).position);
    let edit = Command::Edit { by, room: test_room("r"), message, text: "x".repeat(200), fields: String::new() };
    assert!(matches!(s.apply_for_reply(edit), Reply::Edited { .. }));
    assert_eq!(s.stale_rooms(), []);
}

#[test]
fn declarations_and_changes_of_limits_are_fenced() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_size = 5000);
    s.apply(Command::DeclareLimits([(Limit::HistorySize, 10)].into()));
    assert!(s.state.declared_limits(1).is_some());
    s.start_node(1);
    assert_eq!(s.state.declared_limits(1), None, "node 1's declaration ends with its incarnation");
    s.apply(Command::ChangeLimits { seen: Box::default(), limits: Box::default() });
    assert_eq!(s.state.limits().history_size, 5000, "the limits are not the ones that the proposer has seen");
}
