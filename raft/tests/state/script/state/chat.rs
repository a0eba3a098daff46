//! Lines of the scripts for changes of messages, read marks, direct conversations and profiles.

use moim_raft::{
    command::{Command, DirectMessage, Mark, Position},
    state::replay::Replay,
};

use super::{Result, StateScript, Words, list, ns, words};

impl Words<'_> {
    fn position(&mut self) -> Result<Position> {
        self.number("a position").map(Position)
    }
}

impl StateScript {
    pub(super) fn chat_command(&self, line: &str, words: &mut Words) -> Result<Option<Command>> {
        Ok(Some(match line {
            "edit" => {
                let (by, room, message) = (self.holder(words)?, words.room()?, words.position()?);
                Command::Edit { by, room, message, text: words.next("a text")?, fields: String::new() }
            }
            "delete_own" => {
                Command::Delete { by: self.holder(words)?, room: words.room()?, message: words.position()? }
            }
            "react" => {
                let (by, room, message) = (self.holder(words)?, words.room()?, words.position()?);
                Command::React { by, room, message, emoji: words.next("an emoji")?, remove: words.flag("remove") }
            }
            "read" => Command::Read(vec![Mark {
                ns: ns(),
                user: words.user()?,
                room: words.room()?,
                message: words.position()?,
            }]),
            "direct" => {
                let (by, to, text) = (self.holder(words)?, words.user()?, words.next("a text")?);
                let name = words.lookup("name").and_then(moim_raft::command::Room::new);
                let message = DirectMessage { to, name, text, fields: String::new(), mid: words.lookup("mid") };
                Command::Direct { by, message: Box::new(message) }
            }
            "block" => Command::Block { by: self.holder(words)?, user: words.user()?, remove: words.flag("remove") },
            "describe" => Command::Describe { by: self.holder(words)?, info: Some(words.next("an info")?) },
            "rejoin" => Command::Rejoin { by: self.holder(words)?, room: words.room()? },
            _ => return Ok(None),
        }))
    }

    pub(super) fn chat_view(&self, line: &str, words: &mut Words) -> Result<String> {
        Ok(match line {
            "since" => {
                let page = self.state.since(&ns(), &words.room()?, words.position()?, 100);
                let deleted = page.deleted.iter().map(|id| format!("message {} is deleted", id.0));
                list(page.messages.iter().map(words::entry).chain(deleted).collect())
            }
            "unread" => format!("{} unread", self.state.unread(&ns(), &words.user()?, &words.room()?)),
            "stale" => format!("{} stale rooms", self.state.stale_rooms(None, 100).0.len()),
            "profile" => {
                let profile = self.state.profile(&ns(), &words.user()?);
                list(profile.iter().map(|it| format!("{}, seen at {:?}", it.info, it.seen.map(words::time))).collect())
            }
            _ => return Err(format!("{line} is no command of these scripts").into()),
        })
    }
}

/// Formats the changes and marks of a replay.
pub fn changes(replay: &Replay) -> impl Iterator<Item = String> {
    let changes =
        replay.changes.iter().map(|(room, at, change)| format!("{room}: at {}: {}", at.0, words::change(change)));
    changes.chain(
        replay
            .marks
            .iter()
            .map(|(room, mark)| format!("{room}: at {}: read up to {}", mark.position.0, mark.message.0)),
    )
}
