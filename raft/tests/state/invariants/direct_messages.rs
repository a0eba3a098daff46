//! Tests of the limits on direct conversations and blocks, and of what happens when a conversation's user goes away.

use moim_raft::{command::DirectMessage, state::Conversation};

use super::*;

impl StateTestDriver {
    pub(super) fn send_direct(&mut self, by: &SessionEpoch, to: &str, text: &str) -> Result<Room, Refusal> {
        let name = Some(test_room(&format!("moim:{}", self.state.position())));
        let message =
            DirectMessage { to: test_user(to), name, text: text.to_owned(), fields: String::new(), mid: None };
        match self.apply_for_reply(Command::Direct { by: by.clone(), message: Box::new(message) }) {
            Reply::Direct { room: Some(room), .. } => Ok(room),
            Reply::Refused(why) => Err(why),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_user_can_have_any_number_of_conversations_and_lists_the_newest_thousand() {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.rooms_per_user = 1);
    let customers: Vec<SessionEpoch> = (0..1001).map(|n| s.open_session(&n.to_string(), &n.to_string())).collect();
    let rooms: Vec<Room> = customers.iter().map(|by| s.send_direct(by, "desk", "help").unwrap()).collect();
    let desk = s.open_session("desk", "desk");
    assert_eq!(s.join(&desk, "staff").reply, Reply::Joined { count: 1 }, "conversations do not count as rooms");

    let listed = |s: &StateTestDriver, nth: usize| s.state.is_member(&test_ns(), &test_user("desk"), &rooms[nth]);
    assert!(!listed(&s, 0), "the oldest is evicted");
    assert!(listed(&s, 1) && listed(&s, 1000));
    assert_eq!(s.send_direct(&customers[0], "desk", "still there?"), Ok(rooms[0].clone()));
    assert!(!listed(&s, 1), "the oldest has returned, and evicts the next");
    assert!(listed(&s, 0) && listed(&s, 1000));
    assert_eq!(s.state.rooms_of_user(&test_ns(), &test_user("desk")).len(), 1001, "the conversations and `staff`");

    assert_eq!(s.apply_for_reply(Command::DeleteUser { user: test_user("desk") }), Reply::Unfinished);
    while s.apply_for_reply(Command::DeleteUser { user: test_user("desk") }) == Reply::Unfinished {}
    let remaining = Conversation { users: vec![test_user("1000")], guests: Vec::new() };
    assert_eq!(s.state.conversation(&test_ns(), &rooms[1000]), Some(remaining));
    assert_ne!(
        s.send_direct(&customers[1000], "desk", "hello?"),
        Ok(rooms[1000].clone()),
        "a new desk inherits nothing"
    );
}

#[test]
fn a_user_can_block_a_thousand_others() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let by = s.open_session("ann", "ann");
    let block = |n: u32| Command::Block { by: by.clone(), user: test_user(&n.to_string()), remove: false };
    let unblock = |n: u32| Command::Block { by: by.clone(), user: test_user(&n.to_string()), remove: true };
    assert!((0..1000).all(|n| s.apply_for_reply(block(n)) == Reply::Done));
    assert_eq!(s.apply_for_reply(block(1000)), Reply::Refused(Refusal::TooManyBlocks));
    assert_eq!(s.apply_for_reply(block(7)), Reply::Done, "a repeated block needs no slot");
    assert_eq!(s.apply_for_reply(unblock(7)), Reply::Done);
    assert_eq!(s.apply_for_reply(block(1000)), Reply::Done);
}

#[test]
fn a_direct_message_does_not_make_a_departed_guest_a_member_again() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let ann = s.open_session("ann", "ann");
    let is_guest = true;
    let guest = s.try_open_session("guest", "guest-1", is_guest).unwrap();
    let conversation = s.send_direct(&ann, "guest-1", "hello").unwrap();
    s.apply(Command::Close(guest));
    assert_eq!(s.send_direct(&ann, "guest-1", "still there?"), Ok(conversation.clone()));
    assert_eq!(s.state.members(&test_ns(), &conversation, None, usize::MAX), [test_user("ann")]);
}
