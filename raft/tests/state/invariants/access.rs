//! Tests of the features of level 8 (conversation visibility, user events, replay notices): how they treat data from
//! earlier levels, and the bounds of their rows.

use moim_raft::{
    command::ReactionFilter,
    level,
    state::{MemberNotice, replay::ReplayNotices},
};

use super::*;

impl StateTestDriver {
    fn before_access_rule() -> Self {
        let mut s = Self::new();
        s.apply(Command::SetLevel(level::ACCESS_RULE - 1));
        s
    }

    fn missed_notices(&self, by: &SessionEpoch, offset: Position) -> Result<ReplayNotices, ReplayRefusalReason> {
        let session = self.state.session(&by.sid).unwrap();
        let range = (offset, self.state.position());
        let (_, notices) = self.state.replay_with_notices(&session, range, LARGE_REPLAY_LIMIT, true)?;
        Ok(notices)
    }
}

#[test]
fn eviction_takes_the_longest_idle_conversation_without_unread_messages() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let desk = s.open_session("desk", "desk");
    let waiting = s.open_session("waiting", "waiting");
    let unread = s.send_direct(&waiting, "desk", "help").unwrap();
    let solved: Vec<Room> = (0..999).map(|n| s.send_direct(&desk, &n.to_string(), "solved").unwrap()).collect();
    s.send_direct(&desk, "0", "one more thing").unwrap();
    s.send_direct(&desk, "newcomer", "hello").unwrap();
    let listed = [&unread, &solved[0], &solved[1], &solved[2]]
        .map(|room| s.state.is_member(&test_ns(), &test_user("desk"), room));
    assert_eq!(listed, [true, true, false, true]);
}

#[test]
fn eviction_is_the_same_with_a_warm_cache_and_after_a_restart() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_size = 1);
    let desk = s.open_session("desk", "desk");
    let customers: Vec<SessionEpoch> = (0..1006).map(|n| s.open_session(&n.to_string(), &n.to_string())).collect();
    let rooms: Vec<Room> = customers[..1001].iter().map(|by| s.send_direct(by, "desk", "help").unwrap()).collect();
    let room = |nth: usize| rooms[nth].clone();
    let newest = |nth: usize| s.state.newest_message(&test_ns(), &rooms[nth]).unwrap();
    let publish =
        |by: &SessionEpoch, nth| Command::Publish { by: by.clone(), room: room(nth), text: "x".to_owned(), mid: None };
    let read_mark = ReadMark { ns: test_ns(), user: test_user("desk"), room: room(50), message: newest(50) };
    let leave_and_join =
        vec![Command::Leave { by: desk.clone(), room: room(80) }, Command::Join { by: desk.clone(), room: room(80) }];
    // The conversation that the next newcomer evicts, and the commands that make it the candidate.
    let changes = [
        (2, vec![publish(&customers[1], 1)]),
        (50, vec![Command::Read(vec![read_mark])]),
        (60, vec![Command::Delete { by: customers[60].clone(), room: room(60), message: newest(60) }]),
        (70, vec![publish(&desk, 70)]),
        (80, leave_and_join),
    ];
    for ((evicted, commands), newcomer) in changes.into_iter().zip(&customers[1001..]) {
        s.apply_all(commands);
        let mut restarted = StateTestDriver { state: reloaded(&s.state), ..s };
        for driver in [&mut s, &mut restarted] {
            _ = driver.send_direct(newcomer, "desk", "help");
        }
        assert!(!s.state.is_member(&test_ns(), &test_user("desk"), &rooms[evicted]), "{evicted}");
        assert_eq!(s.state.hash(), restarted.state.hash());
    }
}

#[test]
fn older_conversation_hides_only_a_user_who_has_not_answered() {
    let mut s = StateTestDriver::before_access_rule();
    let eve = s.open_session("eve", "eve");
    let ann = s.open_session("ann", "ann");
    let rooms = ["ann", "bob"].map(|user| (s.send_direct(&eve, user, "hello").unwrap(), test_user(user)));
    s.send_direct(&ann, "eve", "hi").unwrap();
    s.apply_all(vec![
        Command::SetLevel(level::ACCESS_RULE),
        Command::SetLimits(Limits { history_size: 1, ..Limits::default() }),
    ]);
    let visible =
        |s: &StateTestDriver| rooms.each_ref().map(|(room, user)| s.state.is_visible_in(&test_ns(), room, user));
    assert_eq!(visible(&s), [true, false]);
    for (room, _) in &rooms {
        s.publish(&eve, room.as_str(), "this trims the answer");
    }
    assert_eq!(visible(&s), [true, false]);
}

#[test]
fn answer_in_an_older_conversation_outlives_its_deletion_and_its_expiry() {
    for is_deleted in [true, false] {
        let mut s = StateTestDriver::before_access_rule();
        let [ann, bob] = ["ann", "bob"].map(|name| s.open_session(name, name));
        let room = s.send_direct(&bob, "ann", "hello").unwrap();
        let message = s.state.position();
        s.send_direct(&ann, "bob", "hi").unwrap();
        s.apply(Command::SetLevel(level::ACCESS_RULE));
        s.stamp += 8 * DAY_MS;
        s.apply(if is_deleted {
            Command::Delete { by: bob, room: room.clone(), message }
        } else {
            Command::Sweep(vec![(test_ns(), room.clone())])
        });
        assert_eq!(s.state.message(&test_ns(), &room, message), None);
        assert!(s.state.is_visible_in(&test_ns(), &room, &test_user("bob")));
    }
}

#[test]
fn deleted_user_becomes_hidden_in_a_replay_and_leaves_no_name_in_its_conversation() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let [ann, bob] = ["ann", "bob"].map(|name| s.open_session(name, name));
    let room = s.send_direct(&bob, "ann", "hello").unwrap();
    let offset = s.state.position();
    s.apply(Command::DeleteUser { user: test_user("bob") });
    assert!(matches!(
        s.missed_notices(&ann, offset).unwrap().members[..],
        [(.., MemberNotice::Outdated { members: 1 })]
    ));
    s.apply(Command::DeleteUser { user: test_user("ann") });
    assert_eq!(s.state.conversation(&test_ns(), &room).unwrap().users, []);
    s.apply(Command::DeleteRoom { ns: test_ns(), room });
    assert_eq!(s.rows_in_tables(&[table::USER_PAIRS, table::CONVERSATIONS, table::CONVERSATION_USERS]), 0);
}

#[test]
fn older_room_with_the_prefix_of_conversations_stays_open_unless_it_was_one() {
    let mut s = StateTestDriver::before_access_rule();
    let ann = s.open_session("ann", "ann");
    let bob = s.open_session("bob", "bob");
    let ended = "moim:Y5kdAhZ8bq0xw3Tn";
    s.join(&ann, "moim:customer-support");
    s.join(&ann, ended);
    s.apply(Command::SetLevel(level::ACCESS_RULE));
    assert_eq!(s.join(&bob, "moim:customer-support").reply, Reply::Joined { count: 2 });
    assert_eq!([&ann, &bob].map(|by| s.enter(by, ended).reply), [Reply::Done, Reply::Refused(Refusal::Forbidden)]);
    assert_eq!(s.join(&bob, "moim:new").reply, Reply::Refused(Refusal::Forbidden));
    let mut grant =
        |room| s.apply_for_reply(Command::Grant { ns: test_ns(), user: test_user("bob"), room: test_room(room) });
    assert_eq!(
        [grant("moim:new"), grant("moim:hZ8bq0xw3TnY5kdA")],
        [Reply::Joined { count: 1 }, Reply::Refused(Refusal::NotFound)]
    );
}

#[test]
fn stored_forms_of_an_emoji_are_merged() {
    let mut s = StateTestDriver::before_access_rule();
    let [ann, bob] = ["ann", "bob"].map(|name| s.open_session(name, name));
    s.join(&ann, "r");
    s.join(&bob, "r");
    let room = test_room("r");
    let message = s.publish(&ann, "r", "hello").position;
    let react = |by: &SessionEpoch, emoji: &str, remove| Command::React {
        by: by.clone(),
        room: room.clone(),
        message,
        emoji: emoji.to_owned(),
        remove,
    };
    s.apply_all(vec![react(&ann, "❤\u{fe0f}", false), react(&ann, "❤", false), react(&bob, "❤", false)]);
    s.apply(Command::SetLevel(level::EMOJI_FORMS));
    let hearts = |count| Reply::Reacted(vec![("❤\u{fe0f}".to_owned(), count)]);
    assert_eq!(s.apply_for_reply(react(&bob, "❤\u{fe0f}", false)), hearts(2));
    assert_eq!(s.apply_for_reply(react(&ann, "❤", true)), hearts(1));
    let filter = Box::new(ReactionFilter { emoji: Some("❤".to_owned()), user: None });
    assert_eq!(
        s.apply_for_reply(Command::RemoveReactions { ns: test_ns(), room, message, filter }),
        Reply::ReactionsRemoved(1)
    );
}

#[test]
fn mid_belongs_to_its_namespace_and_survives_the_upgrade() {
    let mut s = StateTestDriver::before_access_rule();
    let post = |ns: &str, text: &str| Command::Post {
        ns: Namespace::new(ns).unwrap(),
        room: test_room("r"),
        user: test_user("ann"),
        text: text.to_owned(),
        fields: String::new(),
        mid: Some("1".to_owned()),
    };
    let first = s.apply_for_reply(post("/a", "hello"));
    s.apply(Command::SetLevel(level::SCOPED_MIDS));
    assert_eq!(s.apply_for_reply(post("/a", "hello")), first);
    assert!(["/b", "/c"].into_iter().all(|ns| s.apply(post(ns, "hello")).is_new_message()));
    assert_eq!(s.apply_for_reply(post("/b", "other")), Reply::Refused(Refusal::MidReused));
}

#[test]
fn room_proves_the_authors_of_its_last_4000_trimmed_messages() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_size = 1);
    let [ann, bob] = ["ann", "bob"].map(|name| s.open_session(name, name));
    s.join(&ann, "r");
    s.join(&bob, "r");
    let ids: Vec<Position> = (0..4065).map(|_| s.publish(&ann, "r", "x").position).collect();
    let mut delete = |by: &SessionEpoch, nth: usize| {
        let applied = s.apply(Command::Delete { by: by.clone(), room: test_room("r"), message: ids[nth] });
        (applied.reply, applied.effects.len())
    };
    let refused = (Reply::Refused(Refusal::AuthorUnknown), 0);
    assert_eq!(delete(&ann, 63), refused, "the author is no longer known");
    assert_eq!(delete(&bob, 64), refused, "bob is not the author");
    assert_eq!(delete(&ann, 64), (Reply::Done, 1));
    assert_eq!(delete(&ann, 64), (Reply::Done, 0), "a retry has no effect");
    assert_eq!(s.rows_in_tables(&[table::TRIMMED_AUTHORS]), 126);
    s.apply(Command::DeleteRoom { ns: test_ns(), room: test_room("r") });
    assert_eq!(s.rows_in_tables(&[table::TRIMMED_AUTHORS]), 0);
}

#[test]
fn user_events_are_bounded_and_end_with_the_last_session() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let ann = s.open_session("ann", "ann");
    let start = s.state.position();
    let block = |n: u32| Command::Block { by: ann.clone(), user: test_user("eve"), remove: n % 2 == 1 };
    let first = s.apply_all((0..1001).map(block).collect())[0].position;
    assert_eq!(s.missed_notices(&ann, start), Err(ReplayRefusalReason::Trimmed));
    assert_eq!(s.missed_notices(&ann, first).unwrap().user_events.len(), 1000);
    assert_eq!(s.rows_in_tables(&[table::USER_EVENTS]), 1000);
    s.apply(Command::Close(ann));
    assert_eq!(s.rows_in_tables(&[table::USER_EVENTS, table::USER_EVENT_LOGS]), 0);
}

#[test]
fn replay_finds_a_change_of_presence_among_any_number_of_others() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let [ann, bob] = ["ann", "bob"].map(|name| s.open_session(name, name));
    s.join(&ann, "r");
    s.join(&bob, "r");
    let offset = s.state.position();
    let gone = s.apply(Command::Close(bob)).position;
    let offline =
        [(gone, test_room("r"), MemberNotice::Presence { user: test_user("bob"), online: false, seen: None })];
    for other in ["c", "d", "e", "f"] {
        assert_eq!(s.missed_notices(&ann, offset).unwrap().members, offline);
        assert_eq!(s.missed_notices(&ann, gone).unwrap().members, []);
        let by = s.open_session(other, other);
        s.join(&by, "elsewhere");
        s.apply(Command::Close(by));
    }
    s.apply_all(["r", "elsewhere"].map(|room| Command::DeleteRoom { ns: test_ns(), room: test_room(room) }).into());
    assert_eq!(s.rows_in_tables(&[table::PRESENCE_CHANGES, table::PRESENCE_INDEX]), 0);
}

#[test]
fn replay_names_the_rooms_whose_members_are_too_many_to_read() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let users: Vec<SessionEpoch> = (0..100).map(|n| s.open_session(&n.to_string(), &n.to_string())).collect();
    for room in 100..201 {
        for by in &users {
            s.join(by, &room.to_string());
        }
    }
    let offset = s.state.position();
    let next = s.publish(&users[1], "100", "x").position;
    let outdated = (next, test_room("200"), MemberNotice::Outdated { members: 100 });
    assert_eq!(s.missed_notices(&users[0], offset).unwrap().members, [outdated]);
}
