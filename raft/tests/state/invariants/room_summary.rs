//! Tests of a room's summary: its last message and unread counts as of an earlier position.

use super::*;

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
