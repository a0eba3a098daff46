//! Tests that the totals of rooms and users agree with the rows, even while older rows are being backfilled.

use std::collections::BTreeSet;

use moim_raft::level;

use super::*;

pub fn assert_totals_are_exact(state: &State) {
    let scan = |tables: &[u8]| {
        let names = state.pairs().filter(|(key, _)| tables.contains(&key[0])).map(|(key, _)| key[1..].to_vec());
        Some(names.collect::<BTreeSet<_>>().len() as u64)
    };
    assert_eq!(state.room_total(), scan(&[table::ROOMS]));
    assert_eq!(state.user_total(), scan(&[table::USER_SESSIONS, table::JOINED_ROOMS, table::USER_CONVERSATIONS]));
}

fn add_member(n: usize) -> Command {
    Command::Grant { ns: test_ns(), user: test_user(&format!("u{n:04}")), room: test_room(&format!("r{n:04}")) }
}

fn delete_room(n: usize) -> Command {
    Command::DeleteRoom { ns: test_ns(), room: test_room(&format!("r{n:04}")) }
}

#[test]
fn older_rows_are_counted_while_they_change() {
    let mut s = StateTestDriver::new();
    s.apply(Command::SetLevel(level::TOTALS - 1));
    s.apply_all((0..1000).map(add_member).collect());
    s.open_session("a", "u0500");
    s.apply(Command::SetLevel(level::TOTALS));
    assert_eq!((s.state.room_total(), s.state.user_total()), (None, None), "one batch counts only a part");
    // The backfill counts 256 names per batch, so these rooms are before, at and after its cursor.
    s.apply_all([0, 255, 256, 500, 999].map(delete_room).into());
    s.apply_all(vec![add_member(0), delete_room(0), delete_room(1), add_member(1), add_member(2000)]);
    s.apply(Command::Noop);
    assert_eq!(s.state.room_total(), Some(1000 - 5 + 1), "five rooms are gone, and 2000 is new");
    assert_eq!(s.state.user_total(), Some(1000 - 4 + 1), "u0500 has lost its room, but has a session");
    assert_totals_are_exact(&s.state);
    let (_, bytes) = s.state.metered(State::room_total);
    assert!(bytes < 1000, "{bytes} bytes were read");
}
