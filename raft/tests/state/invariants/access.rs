//! Tests of the features of level 8 (`ACCESS_RULE`): how they treat *older* data, from earlier levels, and the bounds
//! of their rows. A *conversation* is the room of two users' direct messages, and has a generated name after `moim:`.

use moim_raft::{
    command::ReactionFilter,
    level,
    state::{MemberNotice, replay::ReplayNotices},
};

use super::*;

/// Beyond this, a user is evicted from its longest idle conversation, preferably one without unread messages.
const CONVERSATIONS_MAX: usize = 1000;

impl StateTestDriver {
    fn before_access_rule() -> Self {
        let mut s = Self::new();
        s.apply(Command::SetLevel(level::ACCESS_RULE - 1));
        s
    }

    fn missed_notices(&self, by: &SessionEpoch, offset: Position) -> Result<ReplayNotices, ReplayRefusalReason> {
        let session = self.state.session(&by.sid).unwrap();
        let range = (offset, self.state.position());
        let with_receipts = true;
        let (_, notices) = self.state.replay_with_notices(&session, range, LARGE_REPLAY_LIMIT, with_receipts)?;
        Ok(notices)
    }
}

#[test]
fn eviction_takes_the_longest_idle_conversation_without_unread_messages() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let desk = s.open_session("desk", "desk");
    let waiting = s.open_session("waiting", "waiting");
    let unread = s.send_direct(&waiting, "desk", "help").unwrap();
    let solved: Vec<Room> =
        (0..CONVERSATIONS_MAX - 1).map(|n| s.send_direct(&desk, &n.to_string(), "solved").unwrap()).collect();
    s.send_direct(&desk, "0", "one more thing").unwrap();
    s.send_direct(&desk, "newcomer", "hello").unwrap();
    let is_listed = |room: &Room| s.state.is_member(&test_ns(), &test_user("desk"), room);
    assert!(is_listed(&unread), "it has been idle longest, but is unread");
    assert!(is_listed(&solved[0]), "it has a recent message");
    assert!(!is_listed(&solved[1]), "it is next in line");
    assert!(is_listed(&solved[2]), "only one is evicted");
}

#[test]
fn eviction_is_the_same_with_a_warm_cache_and_after_a_restart() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_size = 1);
    let desk = s.open_session("desk", "desk");
    let sessions: Vec<SessionEpoch> =
        (0..CONVERSATIONS_MAX + 6).map(|n| s.open_session(&n.to_string(), &n.to_string())).collect();
    // The last customer is one too many. That evicts conversation 0, which warms the state's cache.
    let (customers, newcomers) = sessions.split_at(CONVERSATIONS_MAX + 1);
    let rooms: Vec<Room> = customers.iter().map(|by| s.send_direct(by, "desk", "help").unwrap()).collect();
    let room = |nth: usize| rooms[nth].clone();
    let newest = |nth: usize| s.state.newest_message(&test_ns(), &rooms[nth]).unwrap();
    let publish =
        |by: &SessionEpoch, nth| Command::Publish { by: by.clone(), room: room(nth), text: "x".to_owned(), mid: None };
    let read_mark = ReadMark { ns: test_ns(), user: test_user("desk"), room: room(50), message: newest(50) };
    let leave_and_join =
        vec![Command::Leave { by: desk.clone(), room: room(80) }, Command::Join { by: desk.clone(), room: room(80) }];
    // Each row has the conversation that the next newcomer evicts, and the commands that make it the one to go.
    let evictions = [
        // Conversation 1 becomes recent, so that 2 is the idlest.
        (2, vec![publish(&customers[1], 1)]),
        // Each of these leaves nothing unread for the desk.
        (50, vec![Command::Read(vec![read_mark])]),
        (60, vec![Command::Delete { by: customers[60].clone(), room: room(60), message: newest(60) }]),
        (70, vec![publish(&desk, 70)]),
        (80, leave_and_join),
    ];
    for ((evicted, commands), newcomer) in evictions.into_iter().zip(newcomers) {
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
    let [with_ann, with_bob] = ["ann", "bob"].map(|user| s.send_direct(&eve, user, "hello").unwrap());
    s.send_direct(&ann, "eve", "hi").unwrap();
    s.apply_all(vec![
        Command::SetLevel(level::ACCESS_RULE),
        Command::SetLimits(Limits { history_size: 1, ..Limits::default() }),
    ]);
    let assert_only_ann_is_visible = |s: &StateTestDriver| {
        assert!(s.state.is_visible_in(&test_ns(), &with_ann, &test_user("ann")));
        assert!(!s.state.is_visible_in(&test_ns(), &with_bob, &test_user("bob")));
    };
    assert_only_ann_is_visible(&s);
    for room in [&with_ann, &with_bob] {
        s.publish(&eve, room.as_str(), "this trims the answer");
    }
    assert_only_ann_is_visible(&s);
}

#[test]
fn writer_in_an_older_conversation_stays_visible_after_its_message_is_deleted_or_expires() {
    for is_deleted in [true, false] {
        let mut s = StateTestDriver::before_access_rule();
        let [ann, bob] = ["ann", "bob"].map(|name| s.open_session(name, name));
        let room = s.send_direct(&bob, "ann", "hello").unwrap();
        let message = s.state.position();
        s.send_direct(&ann, "bob", "hi").unwrap();
        s.apply(Command::SetLevel(level::ACCESS_RULE));
        let past_history_ttl = 8 * DAY_MS;
        s.stamp += past_history_ttl;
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
    let notices = s.missed_notices(&ann, offset).unwrap().members;
    assert!(matches!(notices[..], [(.., MemberNotice::Outdated { members: 1 })]), "ann must reload the members");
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
    let chosen = "moim:customer-support";
    let generated = "moim:Y5kdAhZ8bq0xw3Tn";
    s.join(&ann, chosen);
    s.join(&ann, generated);
    s.apply(Command::SetLevel(level::ACCESS_RULE));

    let forbidden = Reply::Refused(Refusal::Forbidden);
    assert_eq!(s.join(&bob, chosen).reply, Reply::Joined { count: 2 });
    assert_eq!(s.enter(&ann, generated).reply, Reply::Done, "a member of a former conversation keeps access");
    assert_eq!(s.enter(&bob, generated).reply, forbidden);
    assert_eq!(s.join(&bob, "moim:new").reply, forbidden, "a client cannot create a room with the prefix");

    let mut grant =
        |room| s.apply_for_reply(Command::Grant { ns: test_ns(), user: test_user("bob"), room: test_room(room) });
    assert_eq!(grant("moim:new"), Reply::Joined { count: 1 }, "an operator can");
    assert_eq!(grant("moim:hZ8bq0xw3TnY5kdA"), Reply::Refused(Refusal::NotFound), "but not with a generated name");
}

#[test]
fn stored_forms_of_an_emoji_are_merged() {
    let mut s = StateTestDriver::before_access_rule();
    let [ann, bob] = ["ann", "bob"].map(|name| s.open_session(name, name));
    s.join(&ann, "r");
    s.join(&bob, "r");
    let room = test_room("r");
    let message = s.publish(&ann, "r", "hello").position;
    let change = |by: &SessionEpoch, emoji: &str, remove| Command::React {
        by: by.clone(),
        room: room.clone(),
        message,
        emoji: emoji.to_owned(),
        remove,
    };
    let react = |by: &SessionEpoch, emoji: &str| change(by, emoji, false);
    let unreact = |by: &SessionEpoch, emoji: &str| change(by, emoji, true);
    let plain = "❤";
    let colored = "❤\u{fe0f}";
    s.apply_all(vec![react(&ann, colored), react(&ann, plain), react(&bob, plain)]);
    s.apply(Command::SetLevel(level::EMOJI_FORMS));

    let hearts = |count| Reply::Reacted(vec![(colored.to_owned(), count)]);
    assert_eq!(s.apply_for_reply(react(&bob, colored)), hearts(2), "each user counts once");
    assert_eq!(s.apply_for_reply(unreact(&ann, plain)), hearts(1), "both of ann's forms are removed");
    let filter = Box::new(ReactionFilter { emoji: Some(plain.to_owned()), user: None });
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
    assert_eq!(s.apply_for_reply(post("/a", "hello")), first, "a retry from before the level rose is recognised");
    for ns in ["/b", "/c"] {
        assert!(s.apply(post(ns, "hello")).is_new_message(), "the same `mid` is new in {ns}");
    }
    assert_eq!(s.apply_for_reply(post("/b", "other")), Reply::Refused(Refusal::MidReused));
}

#[test]
fn room_proves_the_authors_of_its_last_4000_trimmed_messages() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_size = 1);
    let [ann, bob] = ["ann", "bob"].map(|name| s.open_session(name, name));
    s.join(&ann, "r");
    s.join(&bob, "r");
    let authors_per_row = 32;
    let authors_max = 4000;
    let forgotten = 2 * authors_per_row;
    let trimmed = forgotten + authors_max;
    let in_history = 1;
    let ids: Vec<Position> = (0..trimmed + in_history).map(|_| s.publish(&ann, "r", "x").position).collect();
    let mut delete_and_count_effects = |by: &SessionEpoch, nth: usize| {
        let applied = s.apply(Command::Delete { by: by.clone(), room: test_room("r"), message: ids[nth] });
        (applied.reply, applied.effects.len())
    };
    let refused = (Reply::Refused(Refusal::AuthorUnknown), 0);
    let oldest_known = forgotten;
    assert_eq!(delete_and_count_effects(&ann, oldest_known - 1), refused, "the author is no longer known");
    assert_eq!(delete_and_count_effects(&bob, oldest_known), refused, "bob is not the author");
    assert_eq!(delete_and_count_effects(&ann, oldest_known), (Reply::Done, 1), "the deletion is announced");
    assert_eq!(delete_and_count_effects(&ann, oldest_known), (Reply::Done, 0), "a retry has no effect");
    let full_rows = authors_max / authors_per_row;
    assert_eq!(s.rows_in_tables(&[table::TRIMMED_AUTHORS]), full_rows + 1, "one more row is being filled");
    s.apply(Command::DeleteRoom { ns: test_ns(), room: test_room("r") });
    assert_eq!(s.rows_in_tables(&[table::TRIMMED_AUTHORS]), 0);
}

#[test]
fn user_events_are_bounded_and_end_with_the_last_session() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let ann = s.open_session("ann", "ann");
    let start = s.state.position();
    // Each block or unblock is a *user event*, which is kept for the replays of ann's sessions.
    let toggle_block = |n: u32| Command::Block { by: ann.clone(), user: test_user("eve"), remove: n % 2 == 1 };
    let first = s.apply_all((0..1001).map(toggle_block).collect())[0].position;
    assert_eq!(s.missed_notices(&ann, start), Err(ReplayRefusalReason::Trimmed), "only 1000 events are kept");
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
        assert_eq!(s.missed_notices(&ann, offset).unwrap().members, offline, "unrelated changes do not hide bob's");
        assert_eq!(s.missed_notices(&ann, gone).unwrap().members, [], "and are not replayed to ann");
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
    // A replay reads at most 10,000 member rows. With 100 members each, that covers all these 101 rooms but the last.
    for room in 100..=200 {
        for by in &users {
            s.join(by, &room.to_string());
        }
    }
    let offset = s.state.position();
    let next = s.publish(&users[1], "100", "x").position;
    let outdated = (next, test_room("200"), MemberNotice::Outdated { members: 100 });
    assert_eq!(s.missed_notices(&users[0], offset).unwrap().members, [outdated]);
}
