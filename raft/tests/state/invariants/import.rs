//! Tests of imported messages: they are stored once, are neither unread nor replayed, and delete nothing.

use moim_raft::command::{ImportOutcome, ImportRefusal, ImportedMessage, RoomImport};

use super::*;

const YESTERDAY: u64 = TEST_START_TIME_MS - DAY_MS;
const NO_TOTAL: u64 = 0;

/// Imports a message "i" for each time. `total` announces the size of the whole import, so that it can fail up front.
fn import(s: &mut StateTestDriver, total: u64, times: impl IntoIterator<Item = u64>) -> ImportOutcome {
    let message =
        |at| ImportedMessage { at, digest: 7, user: test_user("old"), text: "i".into(), fields: String::new() };
    let messages = times.into_iter().map(message).collect();
    let applied = s.apply(Command::Import(vec![RoomImport { ns: test_ns(), room: test_room("r"), total, messages }]));
    assert_eq!(applied.effects, []);
    let Reply::Imported(outcome) = applied.reply else { panic!("{applied:?}") };
    outcome
}

#[test]
fn imported_messages_are_neither_unread_nor_replayed() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let alice = s.open_session("a", "alice");
    let bob = s.open_session("b", "bob");
    let [_, offset] = [&alice, &bob].map(|by| s.join(by, "r").position);
    assert_eq!(import(&mut s, NO_TOTAL, [YESTERDAY]).out_of_order, 0);
    s.publish(&bob, "r", "1");
    assert_eq!(import(&mut s, NO_TOTAL, [YESTERDAY + 1]).out_of_order, 1);
    import(&mut s, NO_TOTAL, [YESTERDAY + 2]);
    s.publish(&bob, "r", "2");
    import(&mut s, NO_TOTAL, [YESTERDAY + 3]);
    assert_eq!(s.history_texts("r"), ["+alice", "+bob", "i", "1", "i", "i", "2", "i"]);
    assert_eq!(s.replay_session("a", offset).unwrap(), ["r:1", "r:2"]);
    assert_eq!(s.state.unread_count(&test_ns(), &test_user("alice"), &test_room("r")), 2);
    room_summary::assert_cached_summary_is_exact(&s.state, &test_room("r"), &["alice", "bob"]);
}

#[test]
fn overlapping_imports_in_any_order_add_each_message_once() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let mut imported_times = std::collections::BTreeSet::new();
    // Each stride visits 400 of the same 997 times, in another order. The modulus is prime, so none is visited twice.
    let prime = 997;
    let backwards = prime - 1;
    for stride in [1, backwards, 37, 500, 211, 37, 1] {
        let times = (0..400).map(|n| YESTERDAY + n * stride % prime);
        let new = times.clone().filter(|at| imported_times.insert(*at)).count() as u64;
        let outcome = import(&mut s, 400, times);
        assert_eq!((outcome.imported, outcome.skipped), (new, 400 - new));
    }
    assert_eq!(s.history_texts("r").len(), imported_times.len());
}

#[test]
fn import_stops_at_what_the_limits_would_delete() {
    let import_two = |change: fn(&mut Limits), total, second_time| {
        let mut s = StateTestDriver::at_newest_level(|limits| {
            limits.history_size = 9;
            limits.history_bytes = 999;
            change(limits);
        });
        let outcome = import(&mut s, total, [YESTERDAY, second_time]);
        assert_eq!(s.history_texts("r").len() as u64, outcome.imported);
        (outcome.imported, outcome.refusal.unwrap())
    };
    let fits_both: fn(&mut Limits) = |_| {};
    let fits_one_by_count: fn(&mut Limits) = |limits| limits.history_size = 1;
    let fits_one_by_bytes: fn(&mut Limits) = |limits| limits.history_bytes = 100;
    let total = 2;
    assert_eq!(import_two(fits_both, total, YESTERDAY - 7 * DAY_MS), (1, ImportRefusal::TooOld));
    assert_eq!(import_two(fits_both, total, YESTERDAY + 2 * DAY_MS), (1, ImportRefusal::InFuture));
    assert_eq!(import_two(fits_one_by_count, total, YESTERDAY + 1), (0, ImportRefusal::TooManyMessages));
    assert_eq!(import_two(fits_one_by_count, NO_TOTAL, YESTERDAY + 1), (1, ImportRefusal::TooManyMessages));
    assert_eq!(import_two(fits_one_by_bytes, total, YESTERDAY + 1), (1, ImportRefusal::TooManyBytes));
}

#[test]
fn room_that_is_deleted_or_expires_leaves_no_rows() {
    let ns = test_ns();
    let room = test_room("r");
    for end in [Command::Sweep(vec![(ns.clone(), room.clone())]), Command::DeleteRoom { ns, room }] {
        let mut s = StateTestDriver::at_newest_level(|_| {});
        import(&mut s, NO_TOTAL, YESTERDAY..YESTERDAY + 990);
        s.stamp += 8 * DAY_MS;
        let outcome = import(&mut s, NO_TOTAL, [YESTERDAY]);
        assert_eq!(outcome, ImportOutcome { skipped: 1, ..ImportOutcome::default() }, "it is expired, but still known");
        while s.apply_for_reply(end.clone()) == Reply::Unfinished {}
        let ns_and_room = b"/\0r\0";
        assert!(!s.state.pairs().any(|(key, _)| key[1..].starts_with(ns_and_room)), "no table has a key of the room");
    }
}
