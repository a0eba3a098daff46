//! A message of another chat, as the command sorts it.

use std::fmt;

use moim_raft::{command::User, state::RoomName};
use serde::{Deserialize, Serialize};

/// A message. The order of the fields is the order of the import.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Record {
    pub room: RoomName,
    /// Time in microseconds, because exports order the messages of one millisecond by them.
    pub micros: u64,
    pub line: u64,
    /// See [`Location::index`].
    pub index: u64,
    /// Id of the message in its source, as plain text: `7` and `"7"` are the same id.
    pub id: Option<String>,
    pub user: User,
    /// JSON of the text, and of an object with the other fields.
    pub text: String,
    pub fields: Option<String>,
}

impl Record {
    pub fn location(&self) -> Location {
        Location { line: self.line, index: self.index }
    }

    /// The other fields without their braces, which is the form that the nodes measure.
    pub fn field_members(&self) -> &str {
        self.fields.as_deref().and_then(|fields| fields.strip_prefix('{')?.strip_suffix('}')).unwrap_or_default()
    }

    /// Approximate size in memory, which is more than that in the log.
    pub fn bytes(&self) -> usize {
        let (ns, room) = &self.room;
        let texts =
            [ns.as_str(), room.as_str(), self.user.as_str(), &self.text, self.fields.as_deref().unwrap_or_default()];
        size_of::<Self>() + self.id.as_ref().map_or(0, String::len) + texts.map(str::len).iter().sum::<usize>()
    }
}

/// Position of an object in its file.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Location {
    pub line: u64,
    /// Number of earlier objects in the same line. A whole array may be in one line.
    pub index: u64,
}

impl Location {
    /// The location of the next object, which begins in `line`.
    pub fn next(self, line: u64) -> Self {
        Self { line, index: if line == self.line { self.index + 1 } else { 0 } }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.index {
            0 => write!(f, "line {}", self.line),
            index => write!(f, "line {}, object {}", self.line, index + 1),
        }
    }
}
