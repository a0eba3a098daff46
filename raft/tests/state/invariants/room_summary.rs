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
    assert_eq!(counts_at(ids[4]), [Some(0), Some(3), Some(5), Some(0)]);
    assert_eq!(counts_at(ids[1199]), [None, Some(100), Some(100), Some(0)], "the bot's count exceeds the scan limit");
    assert_eq!(s.state.last_message_at(&ns, &room, ids[4]).map(|last| last.position), Some(ids[4]));
}
