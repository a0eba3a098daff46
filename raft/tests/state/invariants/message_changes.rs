//! Tests of edits, reactions and deletions: their limits, and how a client that was away learns of them.

use std::collections::BTreeMap;

use moim_raft::{
    command::{DeletionKind, MessageChange},
    level,
};

use super::*;

const PAGE_SIZE: usize = 10;

impl StateTestDriver {
    pub(super) fn edit_message(&mut self, by: &SessionEpoch, room: &str, message: Position, text: &str) -> Reply {
        let text = text.to_owned();
        let fields = String::new();
        self.apply_for_reply(Command::Edit { by: by.clone(), room: test_room(room), message, text, fields })
    }

    pub(super) fn react(&mut self, by: &SessionEpoch, room: &str, message: Position, emoji: &str) -> Reply {
        self.apply_for_reply(Command::React {
            by: by.clone(),
            room: test_room(room),
            message,
            emoji: emoji.to_owned(),
            remove: false,
        })
    }

    pub(super) fn delete_message(&mut self, by: &SessionEpoch, room: &str, message: Position) -> Reply {
        self.apply_for_reply(Command::Delete { by: by.clone(), room: test_room(room), message })
    }

    pub(super) fn open_session_and_join(&mut self, name: &str, user: &str) -> SessionEpoch {
        let by = self.open_session(name, user);
        self.join(&by, "r");
        by
    }
}

/// A client's cache of a room, kept up to date with `room_changes_since`.
#[derive(Default)]
pub(super) struct ClientRoomCache {
    pub since: Position,
    pub messages: BTreeMap<Position, String>,
}

impl ClientRoomCache {
    /// Fetches all changes, in pages of `limit`. Returns true if the cache was too old and had to be replaced.
    pub fn catch_up(&mut self, state: &State, room: &Room, limit: usize) -> bool {
        let mut was_trimmed = false;
        let mut seen = Vec::new();
        loop {
            let page = state.room_changes_since(&test_ns(), room, self.since, limit);
            if page.trimmed {
                self.messages.clear();
                was_trimmed = true;
            }
            for message in &page.messages {
                assert!(!seen.contains(&message.position), "each message comes once");
                seen.push(message.position);
                self.messages.insert(message.position, format_text_and_reactions(state, room, message));
            }
            for id in &page.deleted {
                self.messages.remove(id);
            }
            self.since = page.next;
            if !page.more {
                return was_trimmed;
            }
        }
    }
}

pub(super) fn format_text_and_reactions(state: &State, room: &Room, message: &RoomEntry) -> String {
    format!("{} {:?}", summarize_entry(message), state.reactions(&test_ns(), room, message, None).counts)
}

#[test]
fn a_thousand_reactions_evict_no_message_and_are_replayed_as_one() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_size = 2);
    let ann = s.open_session_and_join("ann", "ann");
    let plan = s.publish(&ann, "r", "the plan").position;
    let change_tables = [table::MESSAGE_CHANGES, table::CHANGE_INDEX, table::ROOM_CHANGES, table::DELETIONS];
    for n in 0..1000 {
        let by = s.open_session(&n.to_string(), &n.to_string());
        s.enter(&by, "r");
        assert_eq!(s.react(&by, "r", plan, "+1"), Reply::Reacted(vec![("+1".to_owned(), n + 1)]));
    }
    assert_eq!(s.history_texts("r"), ["+ann", "the plan"]);
    assert_eq!(s.rows_in_tables(&change_tables), 3, "the message's reactions, their index entry and the room's record");
    let session = s.state.session(&ann.sid).unwrap();
    let replay = s.state.replay(&session, plan, s.state.position(), ReplayLimit { entries: 1, bytes: 100 }).unwrap();
    let [(_, _, MessageChange::Reacted { reactions, .. })] = &replay.changes[..] else { panic!("{replay:?}") };
    assert_eq!(reactions.counts, [("+1".to_owned(), 1000)]);
    assert_eq!(reactions.mine, Some(Vec::new()), "ann has not reacted");
}

#[test]
fn replay_keeps_the_readers_reaction_despite_another_after_the_seam() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let [ann, bob] = ["ann", "bob"].map(|name| s.open_session_and_join(name, name));
    let plan = s.publish(&ann, "r", "the plan").position;
    s.react(&ann, "r", plan, "+1");
    let seam = s.state.position();
    let later = s.publish(&bob, "r", "later").position;
    s.react(&bob, "r", plan, "+1");
    s.react(&bob, "r", later, "+1");
    s.edit_message(&ann, "r", plan, "a new plan");
    let replay = s.state.replay(&s.state.session(&ann.sid).unwrap(), plan, seam, LARGE_REPLAY_LIMIT).unwrap();
    let [(_, at, MessageChange::Reacted { reactions, .. })] = &replay.changes[..] else { panic!("{replay:?}") };
    assert_eq!(*at, seam, "the later reaction does not move the change past the seam");
    assert_eq!(reactions.mine, Some(vec!["+1".to_owned()]));
}

const EMOJIS_PER_MESSAGE_MAX: usize = 20;

/// A message may hold 64 KiB of the names of those who reacted. Below level 23, a room holds the names of only 16 such
/// messages, and the oldest then keeps only its counts.
#[test]
fn reactions_are_bounded_for_a_message_and_old_messages_keep_their_users() {
    fill_room_with_reactions(level::KEPT_REACTORS);
    fill_room_with_reactions(level::KEPT_REACTORS - 1);
}

fn fill_room_with_reactions(level: level::Level) {
    let too_many = Reply::Refused(Refusal::TooManyReactions);
    let mut s = StateTestDriver::new();
    s.apply(Command::SetLevel(level));
    let long_name = |n: usize| format!("{n:0>127}");
    let stored_name_bytes = 128;
    let names_per_message: usize = 64 * 1024 / stored_name_bytes;
    let user_count = names_per_message.div_ceil(EMOJIS_PER_MESSAGE_MAX);
    let users: Vec<SessionEpoch> =
        (0..user_count).map(|n| s.open_session_and_join(&n.to_string(), &long_name(n))).collect();
    let full_messages_per_room = 16;
    let messages: Vec<Position> =
        (0..full_messages_per_room + 1).map(|_| s.publish(&users[0], "r", "m").position).collect();
    let last_user = users.last().unwrap();
    let last_emoji = (EMOJIS_PER_MESSAGE_MAX - 1).to_string();
    for message in &messages {
        let all_reactions = users.iter().flat_map(|by| (0..EMOJIS_PER_MESSAGE_MAX).map(move |emoji| (by, emoji)));
        for (by, emoji) in all_reactions.take(names_per_message) {
            assert_ne!(s.react(by, "r", *message, &emoji.to_string()), too_many);
        }
        assert_eq!(s.react(last_user, "r", *message, &last_emoji), too_many, "one name more does not fit");
    }

    let reactions = |s: &StateTestDriver, nth: usize| {
        let message = s.state.message(&test_ns(), &test_room("r"), messages[nth]).unwrap();
        s.state.reactions(&test_ns(), &test_room("r"), &message, Some(&test_user(&long_name(0))))
    };
    assert_eq!(reactions(&s, 0).counts, reactions(&s, 1).counts, "the oldest message keeps its counts");
    let keeps_names = level >= level::KEPT_REACTORS;
    assert_eq!(reactions(&s, 0).mine.is_some(), keeps_names);
    assert!(reactions(&s, 1).mine.is_some());
    let is_refused = s.react(&users[0], "r", messages[0], "0") == too_many;
    assert_eq!(is_refused, !keeps_names, "a message without names accepts no reaction");

    let newest = s.publish(&users[0], "r", "m").position;
    for emoji in 0..EMOJIS_PER_MESSAGE_MAX {
        assert_ne!(s.react(&users[0], "r", newest, &emoji.to_string()), too_many, "a full room accepts new reactions");
    }
    assert_eq!(s.react(&users[0], "r", newest, "one more"), too_many, "the number of emojis is limited too");
}

#[test]
fn an_edit_trims_nothing_and_the_room_may_grow_to_twice_its_size() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_bytes = 1000);
    let ann = s.open_session_and_join("ann", "ann");
    let [first, second] = ["a", "b"].map(|text| s.publish(&ann, "r", text).position);
    assert!(matches!(s.edit_message(&ann, "r", second, &"x".repeat(1800)), Reply::Edited { .. }));
    let past_twice_the_size = s.edit_message(&ann, "r", first, &"x".repeat(100));
    assert_eq!(past_twice_the_size, Reply::Refused(Refusal::TooLarge));
    assert!(matches!(s.edit_message(&ann, "r", first, "c"), Reply::Edited { .. }), "an edit that adds no bytes");
    assert_eq!(s.history_texts("r").len(), 3, "the join and both messages");
    s.publish(&ann, "r", "next");
    assert_eq!(s.history_texts("r"), ["+ann", "next"], "the next message trims the room");
}

#[test]
fn changes_that_cannot_be_replayed_name_their_room() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_size = 3);
    let ann = s.open_session_and_join("ann", "ann");
    let [first, second, offset] = ["a", "b", "c"].map(|text| s.publish(&ann, "r", text).position);
    s.edit_message(&ann, "r", first, "edited");
    s.edit_message(&ann, "r", second, "edited");
    let change_count_and_missed_rooms = |s: &StateTestDriver, entries_max| {
        let session = s.state.session(&ann.sid).unwrap();
        let limit = ReplayLimit { entries: entries_max, ..LARGE_REPLAY_LIMIT };
        s.state.replay(&session, offset, s.state.position(), limit).map(|replay| (replay.changes.len(), replay.missed))
    };
    assert_eq!(change_count_and_missed_rooms(&s, 2), Ok((2, vec![])));
    assert_eq!(change_count_and_missed_rooms(&s, 1), Ok((0, vec![test_room("r")])), "the edits exceed the limit");
    s.publish(&ann, "r", "d");
    assert_eq!(change_count_and_missed_rooms(&s, 9), Ok((0, vec![test_room("r")])), "an edited message was trimmed");
}

#[test]
fn deletions_evict_no_message_and_a_client_that_missed_too_many_is_notified() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_size = 2);
    let ann = s.open_session_and_join("ann", "ann");
    let kept = s.publish(&ann, "r", "kept").position;
    let mut cache = ClientRoomCache::default();
    cache.catch_up(&s.state, &test_room("r"), PAGE_SIZE);
    let delete_one = |s: &mut StateTestDriver| {
        let id = s.publish(&ann, "r", "gone").position;
        assert_eq!(s.delete_message(&ann, "r", id), Reply::Done);
    };
    for _ in 0..1000 {
        delete_one(&mut s);
    }
    assert_eq!(s.replay_session("ann", kept).map(|events| events.len()), Ok(1000), "a room keeps 1000 deletions");
    assert!(!s.state.room_changes_since(&test_ns(), &test_room("r"), cache.since, PAGE_SIZE).trimmed);
    delete_one(&mut s);
    assert_eq!(s.replay_session("ann", kept), Err(ReplayRefusalReason::Trimmed));
    assert!(cache.catch_up(&s.state, &test_room("r"), PAGE_SIZE), "the cache is too old");
    assert!(!cache.catch_up(&s.state, &test_room("r"), PAGE_SIZE), "the cache is current again");
    assert_eq!(cache.messages.into_keys().collect::<Vec<_>>(), [kept]);
}

#[test]
fn a_cache_learns_of_an_older_deletion_and_of_a_deleted_room() {
    let mut s = StateTestDriver::new();
    s.apply(Command::SetLevel(level::OPERATOR_DELETIONS));
    let ann = s.open_session_and_join("ann", "ann");
    let [first, second] = ["a", "b"].map(|text| s.publish(&ann, "r", text).position);
    let mut cache = ClientRoomCache::default();
    cache.catch_up(&s.state, &test_room("r"), PAGE_SIZE);
    s.apply(Command::DeleteEntries { ns: test_ns(), room: test_room("r"), entries: vec![first] });
    s.apply(Command::SetLevel(level::DELETIONS));
    assert!(!cache.catch_up(&s.state, &test_room("r"), PAGE_SIZE), "a deletion from an older level keeps the cache");
    assert_eq!(cache.messages.keys().collect::<Vec<_>>(), [&second]);

    s.apply(Command::DeleteRoom { ns: test_ns(), room: test_room("r") });
    s.join(&ann, "r");
    let new = s.publish(&ann, "r", "c").position;
    assert!(cache.catch_up(&s.state, &test_room("r"), PAGE_SIZE), "the cache of a deleted room is replaced");
    assert_eq!(cache.messages.keys().collect::<Vec<_>>(), [&new]);
    cache.since = Position(u64::MAX);
    assert!(cache.catch_up(&s.state, &test_room("r"), PAGE_SIZE), "so is a cache from the future, or another cluster");
}

#[test]
fn a_message_writes_the_same_rows_whatever_its_readers_have_marked() {
    let rows_written = |readers: usize| {
        let mut s = StateTestDriver::at_newest_level(|limits| limits.presence_limit = 0);
        let ann = s.open_session_and_join("ann", "ann");
        let message = s.publish(&ann, "r", "first").position;
        for n in 0..readers {
            s.open_session_and_join(&n.to_string(), &n.to_string());
            s.apply(Command::Read(vec![ReadMark {
                ns: test_ns(),
                user: test_user(&n.to_string()),
                room: test_room("r"),
                message,
            }]));
        }
        // Resets `changed_keys`.
        s.state.kv_mut().freeze();
        s.publish(&ann, "r", "second");
        let unread = if readers == 0 { 0 } else { 1 };
        assert_eq!(s.state.unread_count(&test_ns(), &test_user("0"), &test_room("r")), unread);
        s.state.kv().changed_keys()
    };
    assert_eq!(rows_written(10_000), rows_written(0));
}

#[test]
fn an_edit_or_an_authors_deletion_is_not_an_erasure() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let waiting = |s: &StateTestDriver| DeletionKind::ALL.map(|kind| s.state.first_uncompacted(kind));
    let ann = s.open_session_and_join("ann", "ann");
    let [first, second] = ["1", "2"].map(|text| s.publish(&ann, "r", text).position);
    assert_eq!(waiting(&s), [None, None]);

    s.edit_message(&ann, "r", first, "one");
    s.delete_message(&ann, "r", first);
    assert_eq!(waiting(&s), [None, Some(TEST_START_TIME_MS)]);

    s.stamp += 5;
    s.apply(Command::DeleteEntries { ns: test_ns(), room: test_room("r"), entries: vec![second] });
    assert_eq!(waiting(&s), [Some(TEST_START_TIME_MS + 5), Some(TEST_START_TIME_MS)]);
    s.apply(Command::Compact);
    assert_eq!(waiting(&s), [None, None]);
}
