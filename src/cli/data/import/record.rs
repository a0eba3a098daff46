//! A message from another chat system, in the form that `moim import` sorts and sends.

use std::fmt;

use moim_raft::{command::User, state::RoomName};
use serde::{Deserialize, Serialize};

/// The derived ordering is the import order, so the order of the fields matters.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Record {
    pub room: RoomName,
    /// The timestamp in microseconds, which exports use to order messages within one millisecond.
    pub micros: u64,
    pub line: u64,
    /// See [`Location::index`].
    pub index: u64,
    /// The message's id in the source system, as plain text, so `7` and `"7"` are the same id.
    pub id: Option<String>,
    pub user: User,
    /// The text, as JSON.
    pub text: String,
    /// All other fields, as a JSON object.
    pub fields: Option<String>,
}

impl Record {
    pub fn location(&self) -> Location {
        Location { line: self.line, index: self.index }
    }

    /// Returns `fields` without its braces, which is the form that nodes measure.
    pub fn field_members(&self) -> &str {
        self.fields.as_deref().and_then(|fields| fields.strip_prefix('{')?.strip_suffix('}')).unwrap_or_default()
    }

    /// Approximate size in memory, which exceeds the size in the log.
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
    /// How many objects precede it on the same line, since a whole array may be on one line.
    pub index: u64,
}

impl Location {
    /// Returns the location of the next object, which starts on `line`.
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
