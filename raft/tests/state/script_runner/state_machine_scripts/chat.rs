//! The golden script commands and queries for message changes, read marks, direct conversations and profiles.

use moim_raft::{
    command::{Command, DirectMessage, Position, ReadMark},
    state::replay::Replay,
};

use super::{SCAN_LIMIT, ScriptArguments, ScriptResult, StateScriptRunner, join_lines_or_none, output_format, test_ns};

impl ScriptArguments<'_> {
    fn next_position(&mut self) -> ScriptResult<Position> {
        self.next_number("a position").map(Position)
    }
}

impl StateScriptRunner {
    pub(super) fn parse_chat_command(&self, name: &str, args: &mut ScriptArguments) -> ScriptResult<Option<Command>> {
        Ok(Some(match name {
            "edit" => {
                let by = self.parse_epoch(args)?;
                let room = args.next_room()?;
                let message = args.next_position()?;
                Command::Edit { by, room, message, text: args.next("a text")?, fields: String::new() }
            }
            "delete_own" => {
                Command::Delete { by: self.parse_epoch(args)?, room: args.next_room()?, message: args.next_position()? }
            }
            "react" => {
                let by = self.parse_epoch(args)?;
                let room = args.next_room()?;
                let message = args.next_position()?;
                Command::React { by, room, message, emoji: args.next("an emoji")?, remove: args.has_flag("remove") }
            }
            "read" => Command::Read(vec![ReadMark {
                ns: test_ns(),
                user: args.next_user()?,
                room: args.next_room()?,
                message: args.next_position()?,
            }]),
            "direct" => {
                let by = self.parse_epoch(args)?;
                let to = args.next_user()?;
                let text = args.next("a text")?;
                let room = args.named_value("name").and_then(moim_raft::command::Room::new);
                let message =
                    DirectMessage { to, name: room, text, fields: String::new(), mid: args.named_value("mid") };
                Command::Direct { by, message: Box::new(message) }
            }
            "block" => {
                Command::Block { by: self.parse_epoch(args)?, user: args.next_user()?, remove: args.has_flag("remove") }
            }
            "describe" => Command::Describe { by: self.parse_epoch(args)?, info: Some(args.next("an info")?) },
            "rejoin" => Command::Rejoin { by: self.parse_epoch(args)?, room: args.next_room()? },
            _ => return Ok(None),
        }))
    }

    pub(super) fn run_chat_query(&self, name: &str, args: &mut ScriptArguments) -> ScriptResult<String> {
        Ok(match name {
            "since" => {
                let page =
                    self.state.room_changes_since(&test_ns(), &args.next_room()?, args.next_position()?, SCAN_LIMIT);
                let deleted = page.deleted.iter().map(|id| format!("message {} is deleted", id.0));
                join_lines_or_none(page.messages.iter().map(output_format::format_room_entry).chain(deleted).collect())
            }
            "unread" => {
                format!("{} unread", self.state.unread_count(&test_ns(), &args.next_user()?, &args.next_room()?))
            }
            "stale" => {
                let (rooms, _cursor) = self.state.stale_rooms(None, SCAN_LIMIT);
                format!("{} stale rooms", rooms.len())
            }
            "profile" => match self.state.profile(&test_ns(), &args.next_user()?) {
                Some(profile) => {
                    format!("{}, seen at {:?}", profile.info, profile.seen.map(output_format::format_time))
                }
                None => "none".to_owned(),
            },
            _ => return Err(format!("{name} is no command of these scripts").into()),
        })
    }
}

pub fn format_replayed_changes(replay: &Replay) -> impl Iterator<Item = String> {
    let changes = replay
        .changes
        .iter()
        .map(|(room, at, change)| format!("{room}: at {}: {}", at.0, output_format::format_message_change(change)));
    let marks = replay
        .marks
        .iter()
        .map(|(room, mark)| format!("{room}: at {}: read up to {}", mark.position.0, mark.message.0));
    changes.chain(marks)
}
