//! Tests that the index of each user's namespaces agrees with the rows, and saves requests from reading all namespaces.

use std::collections::BTreeSet;

use moim_raft::level;

use super::*;

/// Compares the index with the rows whose keys begin with a namespace and a user.
pub fn assert_user_index_is_exact(state: &State) {
    let name_pairs_in = |tables: &[u8]| -> BTreeSet<(Vec<u8>, Vec<u8>)> {
        let rows = state.pairs().filter(|(key, _)| tables.contains(&key[0]));
        rows.map(|(key, _)| first_two_names(&key)).collect()
    };
    let indexed: BTreeSet<_> =
        name_pairs_in(&[table::USER_NAMESPACES]).into_iter().map(|(user, ns)| (ns, user)).collect();
    let user_tables = [
        table::USER_SESSIONS,
        table::FORMER_MEMBERS,
        table::DROPPED_SPANS,
        table::JOINED_ROOMS,
        table::GRANTED_ROOMS,
        table::READ_MARKS,
        table::USER_PAIRS,
        table::USER_CONVERSATIONS,
        table::BLOCKS,
        table::PROFILES,
        table::OPERATOR_PROFILES,
        table::PROFILE_VERSIONS,
        table::USER_MUTES,
    ];
    assert_eq!(indexed, name_pairs_in(&user_tables));
}

/// A key is a table byte, followed by names that each end in a zero byte.
fn first_two_names(key: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let mut names = key[1..].split(|byte| *byte == 0);
    (names.next().unwrap().to_vec(), names.next().unwrap().to_vec())
}

fn tenant(n: usize) -> Namespace {
    Namespace::new(format!("/{n:03}")).unwrap()
}

fn add_member(n: usize, user: &str) -> Command {
    Command::Grant { ns: tenant(n), user: test_user(user), room: test_room("r") }
}

#[test]
fn requests_about_a_user_do_not_read_other_namespaces() {
    let [few, many] = [1, 300].map(|tenants| {
        let mut s = StateTestDriver::at_newest_level(|_| {});
        let user = test_user("eve");
        s.apply_all((0..tenants).map(|n| add_member(n, "bob")).chain([add_member(0, "eve")]).collect());
        let by = s.open_session("a", "eve");
        let before = s.state.kv().cost();
        assert_eq!(s.state.namespaces_of_user(&user), [test_ns(), tenant(0)]);
        assert_eq!(s.state.canonical_user(test_user("eve ")), user, "no namespace knows the untrimmed name");
        s.apply(Command::Ban { user: user.clone(), for_ms: None, reason: String::new() });
        assert_eq!(s.state.session(&by.sid), None);
        s.apply(Command::DeleteUser { user: user.clone() });
        assert_eq!(s.state.namespaces_of_user(&user), []);
        (s.state.kv().cost() - before).read
    });
    assert!(many < few + few / 10, "{few} and {many} bytes");
}

#[test]
fn older_rows_are_backfilled_while_they_change() {
    let mut s = StateTestDriver::new();
    s.apply(Command::SetLevel(level::USER_INDEX - 1));
    s.open_session("a", "eve");
    s.apply_all((0..600).map(|n| add_member(n, &format!("user{n}"))).collect());
    assert_eq!(s.rows_in_tables(&[table::USER_NAMESPACES]), 0, "there is no index below its level");
    s.apply(Command::SetLevel(level::USER_INDEX));
    let last = test_user("user599");
    assert!(s.state.namespaces_of_user(&last).len() > 1, "the index is incomplete, so every namespace is a candidate");
    s.apply_all(["user0", "user599"].map(|name| Command::DeleteUser { user: test_user(name) }).into());
    assert_eq!(s.state.rooms_of_user(&tenant(599), &last), []);
    for n in [1, 300, 598] {
        s.apply(add_member(n, "eve"));
    }
    assert_eq!(s.state.namespaces_of_user(&test_user("eve")), [test_ns(), tenant(1), tenant(300), tenant(598)]);
    assert_user_index_is_exact(&s.state);
}
