//! Tests of replays: the entries that a client missed, or the refusal if some are gone. `r:+me` is a join in room `r`,
//! `r:-me` a leave, and `r:1` a message. `replay_session` takes a session's name, such as "m" for the user "me". A
//! *span* runs from a join to its leave, and a room's *floor* is its last trimmed entry.

use super::*;

const NOTHING: [&str; 0] = [];

#[test]
fn a_replay_covers_join_to_leave_inclusive() {
    let mut s = StateTestDriver::new();
    let me = s.open_session("m", "me");
    let other = s.open_session("o", "other");
    s.join(&other, "r");
    let offset = s.publish(&other, "r", "before").position;
    s.join(&me, "r");
    s.publish(&other, "r", "1");
    let middle = s.publish(&other, "r", "2").position;
    s.leave(&me, "r");
    s.publish(&other, "r", "away");
    s.join(&me, "r");
    s.publish(&other, "r", "3");
    assert_eq!(s.replay_session("m", offset).unwrap(), ["r:+me", "r:1", "r:2", "r:-me", "r:+me", "r:3"]);
    assert_eq!(s.replay_session("m", middle).unwrap(), ["r:-me", "r:+me", "r:3"]);
    assert_eq!(s.replay_session("m", Position(0)), s.replay_session("m", offset), "nothing from before the session");

    let seam = s.state.position();
    s.publish(&other, "r", "above the seam");
    assert_eq!(s.replay_up_to_seam("m", middle, seam, LARGE_REPLAY_LIMIT).unwrap(), ["r:-me", "r:+me", "r:3"]);
    assert_eq!(s.replay_up_to_seam("m", seam, seam, LARGE_REPLAY_LIMIT).unwrap(), NOTHING);
    assert_eq!(
        s.replay_up_to_seam("m", Position(seam.0 + 1), seam, LARGE_REPLAY_LIMIT),
        Err(ReplayRefusalReason::Future)
    );
}

#[test]
fn an_offset_from_before_the_session_counts_as_its_first_position() {
    let mut s = StateTestDriver::new();
    let old = s.open_session("o", "me");
    let offset = s.join(&old, "r").position;
    s.publish(&old, "r", "1");
    s.open_session("m", "me");
    s.publish(&old, "r", "2");
    assert_eq!(s.replay_session("m", offset).unwrap(), ["r:2"]);
    assert_eq!(s.replay_session("o", offset).unwrap(), ["r:1", "r:2"]);
}

#[test]
fn a_third_membership_span_evicts_the_first_and_replay_from_it_is_refused() {
    let mut s = StateTestDriver::new();
    let me = s.open_session("m", "me");
    let first = s.join(&me, "r").position;
    let left = s.leave(&me, "r").position;
    for _ in 0..2 {
        s.join(&me, "r");
        s.leave(&me, "r");
    }
    assert_eq!(s.replay_session("m", first), Err(ReplayRefusalReason::Trimmed));
    assert_eq!(s.replay_session("m", Position(left.0 - 1)), Err(ReplayRefusalReason::Trimmed));
    assert_eq!(s.replay_session("m", left).unwrap(), ["r:+me", "r:-me", "r:+me", "r:-me"]);
}

#[test]
fn replay_is_refused_when_the_floor_is_above_the_offset() {
    let mut s = StateTestDriver::with_limits(|limits| limits.history_size = 3);
    let me = s.open_session("m", "me");
    let joined = s.join(&me, "r").position;
    let published: Vec<Position> = (0..4).map(|i| s.publish(&me, "r", &i.to_string()).position).collect();
    assert_eq!(s.state.room(&test_ns(), &test_room("r")).unwrap().floor, published[0]);
    assert_eq!(s.replay_session("m", joined), Err(ReplayRefusalReason::Trimmed));
    assert_eq!(s.replay_session("m", published[0]).unwrap(), ["r:1", "r:2", "r:3"]);
}

#[test]
fn replay_is_refused_when_a_span_that_was_due_is_trimmed_away() {
    let mut s = StateTestDriver::with_limits(|limits| limits.history_size = 3);
    let me = s.open_session("m", "me");
    let other = s.open_session("o", "other");
    s.join(&other, "r");
    s.join(&other, "quiet");
    let offset = s.join(&me, "r").position;
    s.publish(&other, "r", "due");
    let left = s.leave(&me, "r").position;
    for i in 0..5 {
        s.publish(&other, "r", &i.to_string());
    }
    assert_eq!(
        s.state.membership_spans(&test_ns(), &test_user("me"), &test_room("r")),
        None,
        "the span is dropped once its entries are trimmed"
    );
    assert_eq!(s.replay_session("m", offset), Err(ReplayRefusalReason::Trimmed));
    assert_eq!(s.replay_session("m", left).unwrap(), NOTHING, "the client has seen the leave");

    let fresh = s.open_session("n", "me");
    assert_eq!(s.replay_session("n", offset).unwrap(), NOTHING, "a later session misses nothing");

    let rows_before = s.state.pairs().count();
    let rows_per_session = 4;
    s.apply(Command::Close(me));
    s.apply(Command::Close(fresh));
    let rows_deleted = rows_before - s.state.pairs().count();
    assert!(rows_deleted > 2 * rows_per_session, "the row that notes the dropped span goes with the last session");
}

#[test]
fn a_replay_past_its_limit_is_refused() {
    let mut s = StateTestDriver::new();
    let me = s.open_session("m", "me");
    s.join(&me, "r");
    for _ in 0..3 {
        s.publish(&me, "r", "12345");
    }
    let seam = s.state.position();
    let replay_within = |entries, bytes| s.replay_up_to_seam("m", Position(0), seam, ReplayLimit { entries, bytes });
    assert_eq!(replay_within(4, 15).unwrap().len(), 4, "the join, and three messages of 5 bytes");
    assert_eq!(replay_within(3, 15), Err(ReplayRefusalReason::TooLong));
    assert_eq!(replay_within(4, 14), Err(ReplayRefusalReason::TooLong));
}

/// `enter` and `exit` act on one session, whereas `join` and `leave` act on all sessions of the user.
#[test]
fn entries_of_an_entered_room_are_replayed_even_if_the_user_joined_later() {
    let mut s = StateTestDriver::new();
    let me = s.open_session("m", "me");
    let tab = s.open_session("t", "me");
    let other = s.open_session("o", "other");
    s.join(&other, "r");
    let entered = s.enter(&me, "r").position;
    s.publish(&other, "r", "1");
    s.join(&tab, "r");
    s.publish(&other, "r", "2");
    let seam = s.state.position();
    assert_eq!(s.replay_session("m", entered).unwrap(), ["r:1", "r:+me", "r:2"]);
    assert_eq!(s.replay_session("t", entered).unwrap(), ["r:+me", "r:2"]);
    let tight_limit = ReplayLimit { entries: 3, bytes: 2 };
    let replay = s.replay_up_to_seam("m", entered, seam, tight_limit).unwrap();
    assert_eq!(replay.len(), 3, "an entry counts once, although it is due through both the enter and the join");
    s.leave(&tab, "r");
    s.publish(&other, "r", "3");
    assert_eq!(s.replay_session("m", entered).unwrap(), ["r:1", "r:+me", "r:2", "r:-me", "r:3"]);
}

#[test]
fn entries_missed_before_an_exit_are_still_replayed() {
    let mut s = StateTestDriver::new();
    let me = s.open_session("m", "me");
    let other = s.open_session("o", "other");
    s.join(&other, "r");
    let entered = s.enter(&me, "r").position;
    s.publish(&other, "r", "1");
    let exited = s.exit(&me, "r").position;
    s.publish(&other, "r", "2");
    s.enter(&me, "r");
    s.publish(&other, "r", "3");
    assert_eq!(s.replay_session("m", entered).unwrap(), ["r:1", "r:3"]);
    assert_eq!(s.replay_session("m", exited).unwrap(), ["r:3"]);

    // Only the last 16 exits are kept, so the state can no longer tell what was due before the exit above.
    let after_dropped_exit = s.state.position();
    for _ in 0..16 {
        s.enter(&me, "other");
        s.exit(&me, "other");
    }
    assert_eq!(s.replay_session("m", entered), Err(ReplayRefusalReason::Trimmed));
    assert_eq!(s.replay_session("m", after_dropped_exit).unwrap(), NOTHING);
}
