//! Lines of the scripts for changes of messages, read marks, direct conversations and profiles.

use moim_raft::{
    command::{Command, DirectMessage, Position, ReadMark},
    state::replay::Replay,
};

use super::{ScriptArguments, ScriptResult, StateScript, join_lines, render, test_ns};

impl ScriptArguments<'_> {
    fn position(&mut self) -> ScriptResult<Position> {
        self.number("a position").map(Position)
    }
}

impl StateScript {
    pub(super) fn parse_chat_command(&self, line: &str, args: &mut ScriptArguments) -> ScriptResult<Option<Command>> {
        Ok(Some(match line {
            "edit" => {
                let (by, room, message) = (self.parse_epoch(args)?, args.room()?, args.position()?);
                Command::Edit { by, room, message, text: args.next("a text")?, fields: String::new() }
            }
            "delete_own" => {
                Command::Delete { by: self.parse_epoch(args)?, room: args.room()?, message: args.position()? }
            }
            "react" => {
                let (by, room, message) = (self.parse_epoch(args)?, args.room()?, args.position()?);
                Command::React { by, room, message, emoji: args.next("an emoji")?, remove: args.flag("remove") }
            }
            "read" => Command::Read(vec![ReadMark {
                ns: test_ns(),
                user: args.user()?,
                room: args.room()?,
                message: args.position()?,
            }]),
            "direct" => {
                let (by, to, text) = (self.parse_epoch(args)?, args.user()?, args.next("a text")?);
                let name = args.lookup("name").and_then(moim_raft::command::Room::new);
                let message = DirectMessage { to, name, text, fields: String::new(), mid: args.lookup("mid") };
                Command::Direct { by, message: Box::new(message) }
            }
            "block" => Command::Block { by: self.parse_epoch(args)?, user: args.user()?, remove: args.flag("remove") },
            "describe" => Command::Describe { by: self.parse_epoch(args)?, info: Some(args.next("an info")?) },
            "rejoin" => Command::Rejoin { by: self.parse_epoch(args)?, room: args.room()? },
            _ => return Ok(None),
        }))
    }

    pub(super) fn run_chat_query(&self, line: &str, args: &mut ScriptArguments) -> ScriptResult<String> {
        Ok(match line {
            "since" => {
                let page = self.state.changes_since(&test_ns(), &args.room()?, args.position()?, 100);
                let deleted = page.deleted.iter().map(|id| format!("message {} is deleted", id.0));
                join_lines(page.messages.iter().map(render::format_entry).chain(deleted).collect())
            }
            "unread" => format!("{} unread", self.state.unread_count(&test_ns(), &args.user()?, &args.room()?)),
            "stale" => format!("{} stale rooms", self.state.stale_rooms(None, 100).0.len()),
            "profile" => {
                let profile = self.state.profile(&test_ns(), &args.user()?);
                join_lines(
                    profile
                        .iter()
                        .map(|it| format!("{}, seen at {:?}", it.info, it.seen.map(render::format_time)))
                        .collect(),
                )
            }
            _ => return Err(format!("{line} is no command of these scripts").into()),
        })
    }
}

/// Formats the changes and marks of a replay.
pub fn format_changes(replay: &Replay) -> impl Iterator<Item = String> {
    let changes = replay
        .changes
        .iter()
        .map(|(room, at, change)| format!("{room}: at {}: {}", at.0, render::format_change(change)));
    changes.chain(
        replay
            .marks
            .iter()
            .map(|(room, mark)| format!("{room}: at {}: read up to {}", mark.position.0, mark.message.0)),
    )
}
