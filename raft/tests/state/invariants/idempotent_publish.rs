//! Tests of deduplication: a retry with the same `mid` (the sender's message id) is recognised until that expires.

use super::*;

const DEFAULT_MID_WINDOW_MS: u64 = 600_000;

/// The state's clock advances only with a batch.
fn advance_clock(s: &mut StateTestDriver, ms: u64) {
    s.stamp += ms;
    s.apply_all(Vec::new());
}

#[test]
fn a_publish_with_the_same_mid_is_idempotent() {
    let mut s = StateTestDriver::new();
    let one = s.open_session("a", "alice");
    let two = s.open_session("b", "alice");
    let bob = s.open_session("c", "bob");
    for epoch in [&one, &bob] {
        s.join(epoch, "lobby");
        s.join(epoch, "other");
    }
    let first = s.publish_with_mid(&one, "lobby", "hello", Some("m"));
    s.stamp += 5000;
    let again = s.publish_with_mid(&two, "lobby", "hello", Some("m"));
    assert_eq!(first.reply, Reply::Published { position: first.position, at: TEST_START_TIME_MS });
    assert_eq!(again.reply, first.reply);
    assert!(again.effects.is_empty());
    for (room, text) in [("lobby", "hullo"), ("other", "hello")] {
        let reply = s.publish_with_mid(&one, room, text, Some("m")).reply;
        assert_eq!(reply, Reply::Refused(Refusal::MidReused));
    }
    assert!(
        matches!(s.publish_with_mid(&bob, "lobby", "mine", Some("m")).reply, Reply::Published { .. }),
        "each user has separate `mid`s"
    );
    assert_eq!(s.history_texts("lobby"), ["+alice", "+bob", "hello", "mine"]);
    s.leave(&one, "lobby");
    assert_eq!(s.publish_with_mid(&two, "lobby", "hello", Some("m")).reply, first.reply, "the first one was accepted");
}

#[test]
fn the_mids_of_inactive_users_are_forgotten_after_their_window() {
    let mut s = StateTestDriver::at_level_2();
    let alice = s.open_session("a", "alice");
    let bob = s.open_session("b", "bob");
    for by in [&alice, &bob] {
        s.join(by, "lobby");
        s.publish_with_mid(by, "lobby", "1", Some("1"));
    }
    s.stamp += DEFAULT_MID_WINDOW_MS / 2;
    let second = s.publish_with_mid(&bob, "lobby", "2", Some("2"));
    let users_and_cursor = |s: &StateTestDriver, after: Option<&str>, limit| {
        s.state.users_with_old_mids(after.map(test_user).as_ref(), limit)
    };
    assert_eq!(users_and_cursor(&s, None, 100), (vec![], None));

    advance_clock(&mut s, DEFAULT_MID_WINDOW_MS / 2 + 1);
    let both = vec![test_user("alice"), test_user("bob")];
    assert_eq!(users_and_cursor(&s, None, 100), (both.clone(), None));
    assert_eq!(users_and_cursor(&s, None, 1), (vec![test_user("alice")], Some(test_user("alice"))));
    assert_eq!(users_and_cursor(&s, Some("alice"), 1), (vec![test_user("bob")], Some(test_user("bob"))));
    assert_eq!(users_and_cursor(&s, Some("bob"), 1), (vec![], None));
    assert_eq!(s.apply_for_reply(Command::ForgetMids(both.clone())), Reply::Done);
    assert_eq!(mid_row_counts(&s), [1, 1, 1], "only bob's second one is left");
    assert_eq!(s.publish_with_mid(&bob, "lobby", "2", Some("2")).reply, second.reply, "and it is still recognised");
    s.publish_with_mid(&alice, "lobby", "3", Some("3"));
    s.apply(Command::ForgetMids(both.clone()));
    assert_eq!(mid_row_counts(&s), [2, 2, 2], "a late command keeps the `mid`s that were stored meanwhile");

    s.stamp += DEFAULT_MID_WINDOW_MS + 1;
    s.apply(Command::ForgetMids([both, vec![test_user("nobody")]].concat()));
    assert_eq!(mid_row_counts(&s), [0, 0, 0]);
}

#[test]
fn one_command_forgets_a_bounded_number_of_mids_and_the_next_continues() {
    let mut s = StateTestDriver::at_level_2();
    let alice = s.open_session("a", "alice");
    let bob = s.open_session("b", "bob");
    for by in [&alice, &bob] {
        s.join(by, "lobby");
        for n in 0..700 {
            s.publish_with_mid(by, "lobby", "x", Some(&n.to_string()));
        }
    }
    advance_clock(&mut s, DEFAULT_MID_WINDOW_MS + 1);
    let forget = Command::ForgetMids(vec![test_user("alice"), test_user("bob")]);
    s.apply(forget.clone());
    assert_eq!(mid_row_counts(&s), [400, 400, 1], "one command forgets 1000 of the 1400");
    s.apply(forget);
    assert_eq!(mid_row_counts(&s), [0, 0, 0]);
}

/// Rows in the three `mid` tables. The first two have one per `mid`, and the third one per user.
fn mid_row_counts(s: &StateTestDriver) -> [usize; 3] {
    [table::MIDS, table::MID_ORDER, table::MID_SUMMARIES].map(|table| s.rows_in_tables(&[table]))
}
