//! Tests of sessions: expiry, many ending at once, and *takeovers*: resumes of a session that still has a transport.

use super::*;

impl StateTestDriver {
    /// Resumes alice's session "a", which succeeds only if it is at `generation`. Success increments the generation.
    fn take_over_session(&mut self, epoch: &SessionEpoch, generation: Generation) -> Reply {
        self.resume_session(&epoch_at_generation(epoch, generation), "a", "alice")
    }
}

#[test]
fn expire_needs_the_generation_and_a_session_without_a_transport() {
    let mut s = StateTestDriver::new();
    let alice = s.open_session("a", "alice");
    assert!(s.apply(Command::Expire(vec![alice.clone()])).effects.is_empty(), "it is attached");
    s.apply(Command::Lost(vec![alice.clone()]));
    assert_eq!(s.session_status("a"), SessionStatus::Lost);
    assert_eq!(s.state.lost_sessions(), std::slice::from_ref(&alice));
    assert!(s.apply(Command::Expire(vec![epoch_at_generation(&alice, 2)])).effects.is_empty(), "another generation");
    let gone = s.apply(Command::Expire(vec![alice.clone()]));
    let [Effect::Unseated { holder, why: UnseatReason::Expired, .. }] = &gone.effects[..] else { panic!("{gone:?}") };
    assert_eq!(*holder, alice);
    assert_eq!(s.session_status("a"), SessionStatus::Absent);
    assert!(s.state.lost_sessions().is_empty());
}

#[test]
fn a_node_start_or_failure_detaches_its_sessions_without_rewriting_them() {
    for is_restart in [true, false] {
        let mut s = StateTestDriver::new();
        for i in 0..50 {
            s.open_session(&format!("s{i}"), &format!("u{i}"));
        }
        s.proposer = 2;
        let elsewhere = s.open_session("b", "bob");
        // Resets `changed_keys`.
        s.state.kv_mut().freeze();
        if is_restart {
            s.start_node(1);
        } else {
            s.apply(Command::Down { node: 1, incarnation: 1 });
        }
        let changed = s.state.kv().changed_keys();
        assert!(changed <= 5, "{changed} pairs were written");
        assert!((0..50).all(|i| s.session_status(&format!("s{i}")) == SessionStatus::Lost));
        assert_eq!(s.session_status("b"), SessionStatus::Attached);
        assert_eq!(s.state.lost_sessions().len(), 50);
        assert!(!s.state.lost_sessions().contains(&elsewhere));
    }
}

#[test]
fn a_sessions_offline_gap_begins_when_its_own_node_incarnation_ends() {
    let mut s = StateTestDriver::new();
    let alice = s.open_session("a", "alice");
    let bob = s.open_session("b", "bob");
    s.apply(Command::Lost(vec![bob.clone()]));
    s.start_node(1);
    assert!(matches!(s.resume_session(&bob, "b", "bob"), Reply::Seated { generation: 2, .. }));
    s.stamp += 7000;
    s.start_node(1);
    s.stamp += 2000;
    let gap = |applied: AppliedCommand| match &applied.effects[..] {
        [_, Effect::Seated(attached)] => attached.gap_ms,
        other => panic!("{other:?}"),
    };
    let resume = |read: SessionEpoch, name: &str, user: &str| Command::Resume {
        read,
        ns: test_ns(),
        user: test_user(user),
        pid: test_pid(name),
    };
    assert_eq!(gap(s.apply(resume(alice, "a", "alice"))), Some(9000), "lost with the first restart");
    assert_eq!(gap(s.apply(resume(epoch_at_generation(&bob, 2), "b", "bob"))), Some(2000), "lost with the second");
}

#[test]
fn guests_that_expire_together_leave_one_entry_each() {
    let mut s = StateTestDriver::new();
    let watcher = s.open_session("w", "watcher");
    let is_guest = true;
    let guests: Vec<SessionEpoch> =
        ["g1", "g2", "g3"].iter().map(|name| s.try_open_session(name, name, is_guest).unwrap()).collect();
    for room in ["x", "y"] {
        s.join(&watcher, room);
        for guest in &guests {
            s.join(guest, room);
        }
    }
    let offset = s.state.position();
    s.apply(Command::Lost(guests.clone()));
    let expired = s.apply(Command::Expire(guests));
    assert_eq!(expired.position, s.state.position(), "the command's position is that of its last leave");
    let left = ["x:-g1", "y:-g1", "x:-g2", "y:-g2", "x:-g3", "y:-g3"];
    assert_eq!(s.replay_session("w", offset).unwrap(), left);
    for name in ["x", "y"] {
        let record = s.state.room(&test_ns(), &test_room(name)).unwrap();
        assert_eq!(record.entries, s.history_texts(name).len() as u64);
        assert_eq!(record.members, 1);
    }
}

#[test]
fn below_level_2_the_fourth_takeover_within_ten_seconds_is_refused() {
    let mut s = StateTestDriver::new();
    s.apply(Command::SetLevel(1));
    let alice = s.open_session("a", "alice");
    for generation in 1..=3 {
        s.proposer = 1 + generation % 2;
        s.stamp += 1000;
        assert!(matches!(s.take_over_session(&alice, generation), Reply::Seated { .. }));
    }
    let window_ms = 10_000;
    let since_first_takeover = 2000;
    s.stamp += window_ms - since_first_takeover - 1;
    assert_eq!(
        s.take_over_session(&alice, 4),
        Reply::Refused(Refusal::Contested),
        "the fourth takeover within ten seconds"
    );
    assert!(s.state.is_attached(&s.state.session(&alice.sid).unwrap()), "the session stays where it is");

    s.apply(Command::Lost(vec![epoch_at_generation(&alice, 4)]));
    assert!(
        matches!(s.take_over_session(&alice, 4), Reply::Seated { generation: 5, .. }),
        "a lost session can always be resumed"
    );
    assert_eq!(s.take_over_session(&alice, 5), Reply::Refused(Refusal::Contested), "it is attached again");

    s.stamp += 1;
    assert!(
        matches!(s.take_over_session(&alice, 5), Reply::Seated { generation: 6, .. }),
        "the first takeover does not count any more"
    );
    assert_eq!(s.take_over_session(&alice, 6), Reply::Refused(Refusal::Contested), "the second one still counts");
    s.apply(Command::Close(epoch_at_generation(&alice, 6)));
    assert_eq!(s.rows_in_tables(&[table::TAKEOVERS]), 0, "its takeovers are deleted with the session");
}

/// Each takeover disconnects the other client, which reconnects after 0.5 to 1.5 s plus the time it takes to connect.
#[test]
fn a_session_contested_by_two_clients_stays_with_its_current_client() {
    let takeovers_max = 10;
    let window_ms = 20_000;
    for interval in [500, 1000, 1900] {
        let mut s = StateTestDriver::at_level_2();
        let alice = s.open_session("a", "alice");
        for generation in 1..=takeovers_max {
            s.proposer = 1 + generation % 2;
            s.stamp += interval;
            assert!(
                matches!(s.take_over_session(&alice, generation), Reply::Seated { .. }),
                "{interval}: {generation}"
            );
        }
        let last_generation = takeovers_max + 1;
        s.stamp += interval;
        assert_eq!(s.take_over_session(&alice, last_generation), Reply::Refused(Refusal::Contested), "{interval}");
        assert!(s.state.is_attached(&s.state.session(&alice.sid).unwrap()), "the session stays where it is");
        let since_first_takeover = takeovers_max * interval;
        s.stamp += window_ms - since_first_takeover - 1;
        assert_eq!(s.take_over_session(&alice, last_generation), Reply::Refused(Refusal::Contested), "{interval}");
        s.stamp += 1;
        assert!(
            matches!(s.take_over_session(&alice, last_generation), Reply::Seated { .. }),
            "the first takeover does not count any more"
        );
    }
}

/// Each kill costs a polling client three takeovers: one on its new node, and two by requests that still go through the
/// dead node before it is declared down.
#[test]
fn a_client_keeps_its_session_while_three_nodes_are_killed_in_a_row() {
    let mut s = StateTestDriver::at_level_2();
    let alice = s.open_session("a", "alice");
    for generation in 1..=9 {
        s.proposer = 1 + generation % 3;
        let is_next_kill = generation % 3 == 1;
        s.stamp += if is_next_kill { 3000 } else { 600 };
        assert!(matches!(s.take_over_session(&alice, generation), Reply::Seated { .. }), "{generation}");
    }
}

/// Nodes of both versions apply the same log, so only the level recorded in the log may decide.
#[test]
fn a_takeover_refused_below_level_2_is_accepted_at_level_2() {
    let mut s = StateTestDriver::new();
    s.apply(Command::SetLevel(1));
    let alice = s.open_session("a", "alice");
    for generation in 1..=3 {
        s.take_over_session(&alice, generation);
    }
    let again = Command::Resume {
        read: epoch_at_generation(&alice, 4),
        ns: test_ns(),
        user: test_user("alice"),
        pid: test_pid("a"),
    };
    let applied = s.apply_all(vec![again.clone(), Command::SetLevel(2), again]);
    assert_eq!(applied[0].reply, Reply::Refused(Refusal::Contested));
    assert!(matches!(applied[2].reply, Reply::Seated { generation: 5, .. }), "{applied:?}");
}
