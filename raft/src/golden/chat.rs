//! Samples of the commands and values of level 6: changes of messages, read marks, direct conversations and profiles.

use super::{
    body,
    stored::{by, fields, ns, room, user},
};
use crate::{
    command::{Command, DirectMessage, Mark, Position},
    state::{Conversation, Emoji, KeptMark, MessageChanges, NameSet, Profile, RoomChanges},
};

const MESSAGE: Position = Position(812);

pub fn commands() -> Vec<Command> {
    let (text, message) = (|| "\"hi\"".to_owned(), MESSAGE);
    let name = Some(Conversation::name([7; 16]));
    let direct = DirectMessage { to: user(), name, text: text(), fields: fields(), mid: Some("3f2a".to_owned()) };
    vec![
        Command::Edit { by: by(), room: room(), message, text: text(), fields: fields() },
        Command::Delete { by: by(), room: room(), message },
        Command::React { by: by(), room: room(), message, emoji: "👍".to_owned(), remove: true },
        Command::DeleteReactions { ns: ns(), room: room(), messages: vec![message], user: user() },
        Command::Read(vec![Mark { ns: ns(), user: user(), room: room(), message }]),
        Command::Direct { by: by(), message: Box::new(direct) },
        Command::Block { by: by(), user: user(), remove: false },
        Command::Describe { by: by(), info: Some(r#"{"name":"Ann"}"#.to_owned()) },
        Command::Rejoin { by: by(), room: room() },
    ]
}

#[test]
fn golden_chat() {
    let (later, floor, time) = (Position(900), Position(500), 1_700_000_000_000);
    let mut users = NameSet::default();
    users.insert("ann");
    let emojis = vec![Emoji { emoji: "👍".to_owned(), count: 1, users }];
    body("state_message_changes", vec![MessageChanges { edited: later, reacted: Position(901), emojis }]);
    body("state_change", vec![(later, MESSAGE)]);
    let (trimmed_edit, closed) = (Position(600), Position(700));
    let changes = RoomChanges { deletions: 2, bytes: 128, floor, oldest: time, trimmed_edit, names: 4, closed };
    body("state_room_changes", vec![changes]);
    body("state_mark", vec![KeptMark { message: MESSAGE, position: later }]);
    body("state_conversation", vec![Conversation { users: vec![user()], guests: vec![user()] }]);
    body("state_conversations_of", vec![vec![room()]]);
    body("state_profile", vec![Profile { info: r#"{"name":"Ann"}"#.to_owned(), seen: Some(time) }]);
}
