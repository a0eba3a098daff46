//! Golden samples for level 6: message changes, read marks, direct conversations and profiles.

use super::{
    check_golden_body,
    storage_samples::{sample_message_fields, sample_namespace, sample_room, sample_session_epoch, sample_user},
};
use crate::{
    command::{Command, DirectMessage, Position, ReadMark},
    state::{Conversation, EmojiTally, MessageChanges, NameSet, Profile, RoomChanges, StoredReadMark},
};

const SAMPLE_MESSAGE_ID: Position = Position(812);

pub fn sample_chat_commands() -> Vec<Command> {
    let text = || "\"hi\"".to_owned();
    let message = SAMPLE_MESSAGE_ID;
    let name = Some(Conversation::random_name([7; 16]));
    let direct = DirectMessage {
        to: sample_user(),
        name,
        text: text(),
        fields: sample_message_fields(),
        mid: Some("3f2a".to_owned()),
    };
    vec![
        Command::Edit {
            by: sample_session_epoch(),
            room: sample_room(),
            message,
            text: text(),
            fields: sample_message_fields(),
        },
        Command::Delete { by: sample_session_epoch(), room: sample_room(), message },
        Command::React {
            by: sample_session_epoch(),
            room: sample_room(),
            message,
            emoji: "👍".to_owned(),
            remove: true,
        },
        Command::DeleteReactions {
            ns: sample_namespace(),
            room: sample_room(),
            messages: vec![message],
            user: sample_user(),
        },
        Command::Read(vec![ReadMark { ns: sample_namespace(), user: sample_user(), room: sample_room(), message }]),
        Command::Direct { by: sample_session_epoch(), message: Box::new(direct) },
        Command::Block { by: sample_session_epoch(), user: sample_user(), remove: false },
        Command::Describe { by: sample_session_epoch(), info: Some(r#"{"name":"Ann"}"#.to_owned()) },
        Command::Rejoin { by: sample_session_epoch(), room: sample_room() },
    ]
}

#[test]
fn chat_state_values_match_golden_files() {
    let later = Position(900);
    let floor = Position(500);
    let time = 1_700_000_000_000;
    let mut users = NameSet::default();
    users.insert("ann");
    let emojis = vec![EmojiTally { emoji: "👍".to_owned(), count: 1, users }];
    check_golden_body("state_message_changes", vec![MessageChanges { edited: later, reacted: Position(901), emojis }]);
    check_golden_body("state_change", vec![(later, SAMPLE_MESSAGE_ID)]);
    let trimmed_edit = Position(600);
    let closed = Position(700);
    let changes = RoomChanges { deletions: 2, bytes: 128, floor, oldest: time, trimmed_edit, names: 4, closed };
    check_golden_body("state_room_changes", vec![changes]);
    check_golden_body("state_mark", vec![StoredReadMark { message: SAMPLE_MESSAGE_ID, position: later }]);
    check_golden_body(
        "state_conversation",
        vec![Conversation { users: vec![sample_user()], guests: vec![sample_user()] }],
    );
    check_golden_body("state_conversations_of", vec![vec![sample_room()]]);
    check_golden_body("state_profile", vec![Profile { info: r#"{"name":"Ann"}"#.to_owned(), seen: Some(time) }]);
}
