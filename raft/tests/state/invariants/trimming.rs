//! Tests of trimming by count, size and age, and of the clock that measures age. A *sweep* trims idle rooms by age.

use moim_raft::level;

use super::*;

const ENTRY_OVERHEAD_BYTES: u64 = 64;
const SHORT_TTL_MS: u64 = 10_000;

/// Three rooms before a sweep: "abandoned" has no members, "quiet" has one, and only "live" has an unexpired entry.
struct AgedRooms {
    s: StateTestDriver,
    alice: SessionEpoch,
    /// The position before the only message in "abandoned". Alice's other session, "tab", had entered that room.
    before_last_words: Position,
}

fn aged_rooms() -> AgedRooms {
    let mut s = StateTestDriver::with_limits(|limits| limits.history_ttl_ms = SHORT_TTL_MS);
    let alice = s.open_session("alice", "alice");
    let tab = s.open_session("tab", "alice");
    s.enter(&tab, "abandoned");
    let before_last_words = s.join(&alice, "abandoned").position;
    s.publish(&alice, "abandoned", "last words");
    s.exit(&tab, "abandoned");
    s.leave(&alice, "abandoned");
    s.join(&alice, "quiet");
    s.stamp += SHORT_TTL_MS + 1;
    s.join(&alice, "live");
    AgedRooms { s, alice, before_last_words }
}

#[test]
fn an_idle_room_is_swept_when_its_history_expires() {
    let mut s = aged_rooms().s;
    let (stale, cursor) = s.state.stale_rooms(None, 100);
    assert_eq!(stale, [(test_ns(), test_room("abandoned")), (test_ns(), test_room("quiet"))]);
    assert_eq!(cursor, None);
    let (_, cursor) = s.state.stale_rooms(None, 1);
    assert_eq!(cursor, Some((test_ns(), test_room("abandoned"))), "a scan of one room continues there");

    assert!(matches!(s.apply_for_reply(Command::Sweep(stale)), Reply::Done));
    assert_eq!(s.state.room(&test_ns(), &test_room("abandoned")), None, "an empty room without history is deleted");
    assert_eq!(s.state.membership_spans(&test_ns(), &test_user("alice"), &test_room("abandoned")), None);
    let quiet = s.state.room(&test_ns(), &test_room("quiet")).expect("it has a member");
    assert_eq!((quiet.members, quiet.entries, quiet.bytes), (1, 0, 0));
    assert_eq!(s.state.stale_rooms(None, 100), (vec![], None));
}

#[test]
fn by_default_messages_stay_but_a_guests_visits_leave_nothing_after_a_week() {
    let mut s = StateTestDriver::at_newest_level(|limits| *limits = Limits::default());
    let alice = s.open_session("alice", "alice");
    s.join(&alice, "team");
    s.publish(&alice, "team", "kept");
    s.publish(&alice, "team", "also kept");
    let guest = s.try_open_session("guest", "guest-1", true).unwrap();
    s.join(&guest, "team");
    s.join(&guest, "visited");
    s.apply(Command::Close(guest));

    s.stamp += 7 * DAY_MS;
    s.apply(Command::Noop);
    assert_eq!(s.stale_rooms(), []);
    s.stamp += 1;
    s.apply(Command::Noop);
    s.apply(Command::Sweep(s.stale_rooms()));
    assert_eq!(s.history_texts("team"), ["kept", "also kept"]);
    assert_eq!(s.state.room(&test_ns(), &test_room("visited")), None);
    assert_eq!(s.rows_in_tables(&[table::FORMER_MEMBERS, table::LEAVE_INDEX, table::MEMBER_EVENTS]), 0);
    assert_eq!(s.stale_rooms(), []);
}

#[test]
fn a_replay_that_lacks_a_swept_message_is_refused_even_once_its_room_exists_again() {
    let AgedRooms { mut s, alice, before_last_words } = aged_rooms();
    s.apply(Command::Sweep(s.stale_rooms()));
    assert_eq!(s.replay_session("tab", before_last_words), Err(ReplayRefusalReason::Trimmed));

    let rejoined = s.join(&alice, "abandoned").position;
    assert_eq!(s.replay_session("tab", before_last_words), Err(ReplayRefusalReason::Trimmed));
    s.publish(&alice, "abandoned", "new");
    assert_eq!(s.replay_session("alice", rejoined).unwrap(), ["abandoned:new"], "a later offset lacks nothing");
    assert_eq!(s.history_texts("abandoned"), ["+alice", "new"]);
}

#[test]
fn a_swept_room_without_members_is_deleted_when_its_last_session_exits() {
    let mut s = StateTestDriver::with_limits(|limits| limits.history_ttl_ms = SHORT_TTL_MS);
    let tab = s.open_session("tab", "alice");
    let before_message = s.enter(&tab, "r").position;
    let message = s.publish(&tab, "r", "hello?").position;
    s.stamp += SHORT_TTL_MS + 1;
    // The state's clock advances only with a batch.
    s.apply_all(Vec::new());
    s.apply(Command::Sweep(s.stale_rooms()));
    s.exit(&tab, "r");

    assert_eq!(s.state.room(&test_ns(), &test_room("r")), None);
    assert_eq!(s.replay_session("tab", before_message), Err(ReplayRefusalReason::Trimmed));
    assert!(s.replay_session("tab", message).unwrap().is_empty(), "a client that has the message lacks nothing");
}

#[test]
fn history_is_trimmed_by_number_bytes_and_age_and_the_newest_stays() {
    let mut s = StateTestDriver::with_limits(|limits| {
        limits.history_size = 4;
        limits.history_bytes = 4 * ENTRY_OVERHEAD_BYTES + 100;
        limits.history_ttl_ms = SHORT_TTL_MS;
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
    assert_eq!(s.history_texts("r"), ["z".repeat(1000)], "too large, but its sender was just told that it is stored");
    s.publish(&me, "r", "6");
    s.stamp += SHORT_TTL_MS;
    s.publish(&me, "r", "7");
    assert_eq!(s.history_texts("r"), ["6", "7"], "a message stays until it is older than the TTL");
    s.stamp += 1;
    s.publish(&me, "r", "8");
    assert_eq!(s.history_texts("r"), ["7", "8"], "trimmed by age");
    let record = s.state.room(&test_ns(), &test_room("r")).unwrap();
    assert_eq!((record.entries, record.bytes), (2, 2 * (ENTRY_OVERHEAD_BYTES + 1)));
    let last_trimmed = record.floor;
    let (newer, has_more) = s.state.history(&test_ns(), &test_room("r"), Some(last_trimmed), None, 10, EntryKind::Any);
    assert!(newer.len() == 2 && !has_more, "everything after the last trimmed entry is there");
}

impl StateTestDriver {
    /// Sets the *shift*: the time of day's offset from the state's clock. `seen` names the last shift that is known.
    fn set_clock_shift(&mut self, ms: i64) {
        self.apply(Command::Shift { seen: self.state.shifts().last().since, ms });
        self.stamp += 1;
    }

    /// Returns the shift with which the message was stamped.
    fn publish_an_hour_later(&mut self, by: &SessionEpoch, text: &str) -> i64 {
        self.stamp += HOUR_MS;
        self.publish(by, "lobby", text).at as i64 - self.stamp as i64
    }

    fn sweep_and_list_messages(&mut self, stamp: u64) -> Vec<String> {
        self.stamp = stamp;
        self.apply(Command::Sweep(vec![(test_ns(), test_room("lobby"))]));
        self.history_texts("lobby").into_iter().filter(|text| text != "+alice").collect()
    }
}

/// The wall clocks are wrong by 30 days for a while, then correct again.
#[test]
fn a_shift_of_the_time_of_day_deletes_nothing_early() {
    const HISTORY_TTL_MS: u64 = 7 * DAY_MS;
    for wrong_by_ms in [30 * DAY_MS as i64, -30 * DAY_MS as i64] {
        let mut s = StateTestDriver::new();
        s.apply(Command::SetLevel(level::CLOCK_SHIFTS));
        let alice = s.open_session("a", "alice");
        s.join(&alice, "lobby");
        assert_eq!(s.publish_an_hour_later(&alice, "before"), 0);
        let first_expiry = s.stamp + HISTORY_TTL_MS;
        s.set_clock_shift(wrong_by_ms);
        assert_eq!(s.publish_an_hour_later(&alice, "meanwhile"), wrong_by_ms);
        s.set_clock_shift(0);
        assert_eq!(s.publish_an_hour_later(&alice, "after"), 0);
        let last_expiry = s.stamp + HISTORY_TTL_MS;

        let kept = s.sweep_and_list_messages(first_expiry - HOUR_MS);
        assert_eq!(kept, ["before", "meanwhile", "after"], "{wrong_by_ms}");
        // A message stamped with a future time stays longer, as do those after it, but not forever.
        let overdue: &[&str] = if wrong_by_ms > 0 { &["meanwhile", "after"] } else { &[] };
        assert_eq!(s.sweep_and_list_messages(last_expiry + HOUR_MS), overdue, "{wrong_by_ms}");
        assert!(s.sweep_and_list_messages(last_expiry + 31 * DAY_MS).is_empty(), "{wrong_by_ms}");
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
    assert_eq!(s.state.time(), s.stamp + DAY_MS, "the second shift is ignored, because it did not know of the first");
    let is_guest = false;
    assert_eq!(s.try_open_session("e", "eve", is_guest), Err(Refusal::Banned), "the shift does not end the ban");
    s.stamp += HOUR_MS;
    assert!(s.try_open_session("e", "eve", is_guest).is_ok(), "the ban ends after its hour");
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
