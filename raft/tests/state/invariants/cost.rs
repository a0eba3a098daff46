//! Tests of what commands and reads cost: it is measured in net bytes, and does not grow with unrelated data.

use moim_raft::{
    level,
    state::{Cost, PageStart},
};

use super::*;

impl StateTestDriver {
    fn cost_of(&mut self, command: Command) -> Vec<(User, Cost)> {
        let batch = self.next_batch(self.proposer, vec![command]);
        let mut costs = Vec::new();
        self.state.apply_and_charge(&batch, |user, cost| costs.push((user, cost)));
        costs
    }

    fn visit_rooms(&mut self, by: &SessionEpoch, rooms: std::ops::Range<usize>) {
        for n in rooms {
            self.join(by, &format!("room{n}"));
            self.leave(by, &format!("room{n}"));
        }
    }
}

#[test]
fn a_message_costs_its_size_less_what_it_evicts() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_size = 1);
    let by = s.open_session("a", "alice");
    s.join(&by, "r");
    let rounded_kilobytes = [1, 10_000, 10_000, 1].map(|bytes| {
        let costs =
            s.cost_of(Command::Publish { by: by.clone(), room: test_room("r"), text: "x".repeat(bytes), mid: None });
        let (payer, cost) = &costs[0];
        assert_eq!(*payer, test_user("alice"));
        (cost.stored as f64 / 1000.0).round() as i64
    });
    assert_eq!(rounded_kilobytes, [0, 10, 0, -10], "each message evicts the one before it");
    assert_eq!(s.cost_of(Command::DeleteRoom { ns: test_ns(), room: test_room("r") }), [], "an operator has no budget");
    let rebuilt = reloaded(&s.state);
    assert_eq!(s.state.kv().cost().stored, rebuilt.kv().cost().stored, "every change of a row is counted");
}

#[test]
fn a_replay_does_not_read_the_rooms_that_were_left_before() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let by = s.open_session("a", "alice");
    let [few, many] = [0..1, 1..300].map(|rooms| {
        s.visit_rooms(&by, rooms);
        let (_, bytes_read) = s.state.metered(|state| s.replay_session("a", state.position()).unwrap());
        bytes_read
    });
    assert!(many < 2 * few, "{few} and {many} bytes");
}

#[test]
fn a_replay_has_a_room_that_was_left_before_the_upgrade() {
    let mut s = StateTestDriver::new();
    s.apply(Command::SetLevel(level::USER_EVENTS - 1));
    let by = s.open_session("a", "alice");
    let offset = s.join(&by, "r").position;
    s.publish(&by, "r", "hello");
    s.leave(&by, "r");
    let before = s.replay_session("a", offset).unwrap();
    s.apply(Command::SetLevel(level::KNOWN.max));
    assert_eq!(before.len(), 2, "the message and the leave");
    assert_eq!(s.replay_session("a", offset), Ok(before));
}

#[test]
fn a_user_with_many_former_rooms_is_deleted_in_batches() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let by = s.open_session("a", "alice");
    let user = test_user("alice");
    s.visit_rooms(&by, 0..600);
    assert_eq!(
        s.apply_for_reply(Command::DeleteUser { user: user.clone() }),
        Reply::Unfinished,
        "a batch has 500 rows"
    );
    assert_eq!(s.apply_for_reply(Command::DeleteUser { user: user.clone() }), Reply::Done);
    assert!((0..600).all(|n| s.state.membership_spans(&test_ns(), &user, &test_room(&format!("room{n}"))).is_none()));
}

#[test]
fn a_name_is_resolved_without_reading_other_namespaces() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    s.open_session("a", "old ");
    let resolve = |state: &State| ["old ", "new "].map(|name| state.canonical_user_in(&test_ns(), test_user(name)));
    let (names, bytes_read) = s.state.metered(resolve);
    for n in 0..20 {
        let ns = Namespace::new(format!("/{n}")).unwrap();
        s.apply(Command::Grant { ns, user: test_user("bob"), room: test_room("r") });
    }
    assert_eq!(names, ["old ", "new"].map(test_user), "a name is trimmed unless a known user has it exactly");
    assert_eq!(s.state.metered(resolve), (names, bytes_read));
}

#[test]
fn a_page_ends_with_the_message_that_exceeds_its_bytes() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let by = s.open_session("a", "alice");
    s.join(&by, "r");
    let ids = [1, 1, 1000, 1000, 1000].map(|bytes| s.publish(&by, "r", &"x".repeat(bytes)).position);
    s.apply(Command::React { by, room: test_room("r"), message: ids[4], emoji: "+".to_owned(), remove: false });
    let limit = 100;
    let size = |start, bytes_max| s.state.page_size_within((&test_ns(), &test_room("r")), start, limit, bytes_max);
    assert_eq!(size(PageStart::After(Position(0)), 1500), 4, "two short messages and two long ones");
    assert_eq!(size(PageStart::Before(ids[4]), 1500), 2, "two long ones");
    assert_eq!(size(PageStart::Before(ids[3]), 1500), limit, "all of them fit, so the limit stays");
    assert_eq!(size(PageStart::ChangedAfter(ids[4]), 500), 1, "the one with the reaction");
}

#[test]
fn a_first_join_does_not_read_a_long_history() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    for _ in 0..500 {
        let text = "1".to_owned();
        let fields = String::new();
        s.apply(Command::Post { ns: test_ns(), room: test_room("r"), user: User::SERVER, text, fields, mid: None });
    }
    let by = s.open_session("a", "alice");
    let (_, cost) = s.cost_of(Command::Join { by, room: test_room("r") }).remove(0);
    assert!(cost.read < 32 << 10, "{} bytes", cost.read);
}
