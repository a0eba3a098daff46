//! Tests of a room's summary: its last message and unread counts as of an earlier position.

use moim_raft::internal;

use super::*;

/// Compares what a room list reads through the cache with the rows. This also fills the cache.
pub(super) fn assert_cached_summary_is_exact(state: &State, room: &Room, users: &[&str]) {
    let ns = test_ns();
    let newest = internal::cached_newest_message(state, &ns, room).map(|head| head.position);
    assert_eq!(newest, state.newest_message(&ns, room));
    for user in users.iter().copied().map(test_user) {
        assert_eq!(internal::cached_unread_count(state, &ns, &user, room), state.unread_count(&ns, &user, room));
    }
}

#[test]
fn members_share_the_scan_for_their_unread_counts() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_size = 500);
    let room = test_room("r");
    let names = ["ann", "bob", "bot"];
    let [ann, _, bot] = names.map(|name| {
        let session = s.open_session(name, name);
        s.join(&session, "r");
        session
    });
    // The bot's unread message moves beyond the cached ones, and is then trimmed.
    s.publish(&ann, "r", "1");
    for _ in 0..550 {
        s.publish(&bot, "r", "1");
        assert_cached_summary_is_exact(&s.state, &room, &names);
    }
    let bob = test_user("bob");
    let (_, scanned_bytes) = s.state.metered(|state| state.unread_count(&test_ns(), &bob, &room));
    let (unread, bytes) = s.state.metered(|state| internal::cached_unread_count(state, &test_ns(), &bob, &room));
    assert_eq!(unread, 100);
    assert!(bytes * 20 < scanned_bytes, "{bytes} of {scanned_bytes} bytes");
}

#[test]
fn summary_leaves_out_later_messages_and_reads_a_bounded_number() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_size = 5000);
    let ns = test_ns();
    let room = test_room("r");
    let names = ["bot", "reader", "idler", "stranger"];
    let sessions = names.map(|name| s.open_session(name, name));
    for member in &sessions[..3] {
        s.join(member, "r");
    }
    let ids: Vec<_> = (0..1200).map(|_| s.publish(&sessions[0], "r", "1").position).collect();
    let mark = ReadMark { ns: test_ns(), user: test_user("reader"), room: room.clone(), message: ids[1] };
    s.apply(Command::Read(vec![mark]));

    let users = names.map(test_user);
    let counts_at = |upto| s.state.unread_counts_at(&ns, &room, upto, &users.each_ref());
    let [bot, reader, idler, stranger] = counts_at(ids[4])[..] else { panic!("one count per user") };
    assert_eq!(reader, Some(3), "it has read two of five");
    assert_eq!(idler, Some(5));
    assert_eq!([bot, stranger], [Some(0); 2], "nothing is unread for the author or a non-member");

    let [bot, reader, idler, stranger] = counts_at(ids[1199])[..] else { panic!("one count per user") };
    assert_eq!([reader, idler], [Some(100); 2], "counts are capped");
    assert_eq!(bot, None, "the scan gives up after 1000 of its own messages");
    assert_eq!(stranger, Some(0));
    assert_eq!(s.state.last_message_at(&ns, &room, ids[4]).map(|last| last.position), Some(ids[4]));
}
