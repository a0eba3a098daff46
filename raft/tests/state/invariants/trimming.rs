//! Tests of trimming by count, size and age, and of the clock that measures age.

use moim_raft::level;

use super::*;

const ENTRY_OVERHEAD_BYTES: u64 = 64;

#[test]
fn an_idle_room_is_swept_when_its_history_expires() {
    let mut s = StateTestDriver::with_limits(|limits| limits.history_ttl_ms = 10_000);
    let me = s.open_session("m", "me");
    let tab = s.open_session("t", "me");
    // The room "left" is abandoned, "quiet" keeps a member, and only "live" has a recent entry.
    s.enter(&tab, "left");
    let before_last_words = s.join(&me, "left").position;
    s.publish(&me, "left", "last words");
    s.exit(&tab, "left");
    s.leave(&me, "left");
    s.join(&me, "quiet");
    s.stamp += 10_001;
    s.join(&me, "live");
    let (stale, cursor) = s.state.stale_rooms(None, 100);
    assert_eq!(stale, [(test_ns(), test_room("left")), (test_ns(), test_room("quiet"))]);
    assert_eq!(cursor, None);
    let (_, cursor) = s.state.stale_rooms(None, 1);
    assert_eq!(cursor, Some((test_ns(), test_room("left"))), "a scan of one room continues there");
    assert!(matches!(s.apply_for_reply(Command::Sweep(stale)), Reply::Done));
    assert_eq!(s.state.room(&test_ns(), &test_room("left")), None, "an empty room without history is deleted");
    assert_eq!(s.state.membership_spans(&test_ns(), &test_user("me"), &test_room("left")), None);
    let quiet = s.state.room(&test_ns(), &test_room("quiet")).expect("it has a member");
    assert_eq!((quiet.members, quiet.entries, quiet.bytes), (1, 0, 0));
    assert_eq!(s.state.stale_rooms(None, 100), (vec![], None));

    // The room "entered" never has a member, only this session.
    s.enter(&tab, "entered");
    let received = s.publish(&tab, "entered", "hello?").position;
    s.stamp += 10_001;
    // The state's clock advances only with a command.
    s.enter(&tab, "clock");
    s.apply(Command::Sweep(s.stale_rooms()));
    s.exit(&tab, "entered");
    assert_eq!(
        s.state.room(&test_ns(), &test_room("entered")),
        None,
        "a swept room is deleted when its last session exits"
    );
    assert_eq!(s.replay_session("t", Position(received.0 - 1)), Err(ReplayRefusalReason::Trimmed));
    assert_eq!(s.replay_session("t", received).unwrap(), [""; 0]);
    assert_eq!(s.replay_session("t", before_last_words), Err(ReplayRefusalReason::Trimmed));
    let again = s.join(&me, "left").position;
    assert_eq!(
        s.replay_session("t", before_last_words),
        Err(ReplayRefusalReason::Trimmed),
        "even once the room exists again"
    );
    s.publish(&me, "left", "new");
    assert_eq!(s.replay_session("m", again).unwrap(), ["left:new"]);
    assert_eq!(s.history_texts("left"), ["+me", "new"]);
}

#[test]
fn history_is_trimmed_by_number_bytes_and_age_and_the_newest_stays() {
    let mut s = StateTestDriver::with_limits(|limits| {
        limits.history_size = 4;
        limits.history_bytes = 4 * ENTRY_OVERHEAD_BYTES + 100;
        limits.history_ttl_ms = 10_000;
    });
    let me = s.open_session("m", "me");
    s.join(&me, "r");
    for i in 1..=5 {
        s.publish(&me, "r", &i.to_string());
    }
    assert_eq!(s.history_texts("r"), ["2", "3", "4", "5"], "trimmed by number");
    s.publish(&me, "r", &"x".repeat(90));
    s.publish(&me, "r", &"y".repeat(90));
    assert_eq!(s.history_texts("r").len(), 2, "trimmed by bytes");
    s.publish(&me, "r", &"z".repeat(1000));
    assert_eq!(s.history_texts("r"), ["z".repeat(1000)], "the sender was just notified that it is stored");
    s.publish(&me, "r", "6");
    s.stamp += 10_000;
    s.publish(&me, "r", "7");
    assert_eq!(s.history_texts("r"), ["6", "7"]);
    s.stamp += 1;
    s.publish(&me, "r", "8");
    assert_eq!(s.history_texts("r"), ["7", "8"], "trimmed by age");
    let record = s.state.room(&test_ns(), &test_room("r")).unwrap();
    assert_eq!((record.entries, record.bytes), (2, 2 * (ENTRY_OVERHEAD_BYTES + 1)));
    let last_trimmed = record.floor;
    let (newer, has_more) = s.state.history(&test_ns(), &test_room("r"), Some(last_trimmed), None, 10, EntryKind::Any);
    assert!(newer.len() == 2 && !has_more, "everything after the last trimmed entry is there");
}

/// The wall clocks are wrong for a while, then correct again. A *shift* is the time of day's offset from the state's
/// clock.
#[test]
fn a_shift_of_the_time_of_day_deletes_nothing_early() {
    const HISTORY_TTL_MS: u64 = 7 * DAY_MS;
    for wrong_by_ms in [30 * DAY_MS as i64, -30 * DAY_MS as i64] {
        let mut s = StateTestDriver::new();
        s.apply(Command::SetLevel(level::CLOCK_SHIFTS));
        let alice = s.open_session("a", "alice");
        s.join(&alice, "lobby");
        let shift = |s: &mut StateTestDriver, ms| {
            s.apply(Command::Shift { seen: s.state.shifts().last().since, ms });
            s.stamp += 1;
        };
        let publish_and_get_shift = |s: &mut StateTestDriver, text: &str| {
            s.stamp += HOUR_MS;
            s.publish(&alice, "lobby", text).at as i64 - s.stamp as i64
        };
        assert_eq!(publish_and_get_shift(&mut s, "before"), 0);
        shift(&mut s, wrong_by_ms);
        assert_eq!(publish_and_get_shift(&mut s, "meanwhile"), wrong_by_ms);
        let meanwhile_stamp = s.stamp;
        shift(&mut s, 0);
        assert_eq!(publish_and_get_shift(&mut s, "after"), 0);
        let after_stamp = s.stamp;
        let sweep = |s: &mut StateTestDriver, stamp| {
            s.stamp = stamp;
            s.apply(Command::Sweep(vec![(test_ns(), test_room("lobby"))]));
            s.history_texts("lobby").into_iter().filter(|text| text != "+alice").collect::<Vec<_>>()
        };
        assert_eq!(
            sweep(&mut s, meanwhile_stamp + HISTORY_TTL_MS - 2 * HOUR_MS),
            ["before", "meanwhile", "after"],
            "{wrong_by_ms}"
        );
        // A message stamped with a future time stays longer, as do those after it, but not forever.
        let left: &[&str] = if wrong_by_ms > 0 { &["meanwhile", "after"] } else { &[] };
        assert_eq!(sweep(&mut s, after_stamp + HISTORY_TTL_MS + HOUR_MS), left, "{wrong_by_ms}");
        assert!(sweep(&mut s, after_stamp + HISTORY_TTL_MS + 31 * DAY_MS).is_empty(), "{wrong_by_ms}");
    }
}

#[test]
fn a_late_clock_shift_changes_nothing_and_bans_keep_their_duration() {
    let mut s = StateTestDriver::new();
    s.apply(Command::SetLevel(level::CLOCK_SHIFTS));
    let for_ms = Some(HOUR_MS);
    s.apply(Command::Ban { user: test_user("eve"), for_ms, reason: String::new() });
    let before_any_shift = 0;
    s.apply(Command::Shift { seen: before_any_shift, ms: DAY_MS as i64 });
    s.apply(Command::Shift { seen: before_any_shift, ms: -5 });
    assert_eq!(s.state.time(), s.stamp + DAY_MS, "the second shift did not know of the first");
    let is_guest = false;
    assert_eq!(s.try_open_session("e", "eve", is_guest), Err(Refusal::Banned));
    s.stamp += HOUR_MS;
    assert!(s.try_open_session("e", "eve", is_guest).is_ok());
}

#[test]
fn a_leaders_clock_may_jump_and_the_states_clock_never_goes_back() {
    let mut s = StateTestDriver::new();
    let alice = s.open_session("a", "alice");
    let bob = s.open_session("b", "bob");
    s.join(&alice, "lobby");
    s.apply(Command::Lost(vec![bob]));
    let mut clock = s.state.clock();
    for stamp in [
        TEST_START_TIME_MS + HOUR_MS,
        TEST_START_TIME_MS,
        TEST_START_TIME_MS + DAY_MS,
        TEST_START_TIME_MS - DAY_MS,
        0,
        TEST_START_TIME_MS + DAY_MS + 1,
    ] {
        s.stamp = stamp;
        let published = s.publish(&alice, "lobby", &stamp.to_string());
        assert!(s.state.clock() >= clock && published.at == s.state.clock());
        clock = s.state.clock();
    }
    assert_eq!(clock, TEST_START_TIME_MS + DAY_MS + 1);
    assert_eq!(
        (s.session_status("a"), s.session_status("b")),
        (SessionStatus::Attached, SessionStatus::Lost),
        "sessions do not depend on this clock"
    );
    assert_eq!(
        s.history_texts("lobby").len(),
        7,
        "a clock one day ahead deletes nothing from a room that keeps a week"
    );
}
