//! Record counts that summarize an export or import.

use std::ops::AddAssign;

use moim_raft::command::{ExportRecord, RoomItem, UserItem};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExportCounts {
    /// Rooms and conversations.
    pub rooms: u64,
    pub members: u64,
    pub messages: u64,
    pub read_marks: u64,
    pub blocks: u64,
    pub bans: u64,
}

impl ExportCounts {
    pub fn of(record: &ExportRecord) -> Self {
        let none = Self::default();
        match record {
            ExportRecord::Room { .. } => Self { rooms: 1, ..none },
            ExportRecord::InRoom { item: RoomItem::Member { .. }, .. } => Self { members: 1, ..none },
            ExportRecord::InRoom { item: RoomItem::Message(_), .. } => Self { messages: 1, ..none },
            ExportRecord::OfUser { item: UserItem::ReadMark { .. }, .. } => Self { read_marks: 1, ..none },
            ExportRecord::OfUser { item: UserItem::Block(_), .. } => Self { blocks: 1, ..none },
            ExportRecord::Ban { .. } => Self { bans: 1, ..none },
            ExportRecord::InRoom { .. } | ExportRecord::OfUser { .. } => none,
        }
    }

    pub fn with_nouns(self) -> [(u64, &'static str); 6] {
        [
            (self.rooms, "room"),
            (self.members, "membership"),
            (self.messages, "message"),
            (self.read_marks, "read mark"),
            (self.blocks, "block"),
            (self.bans, "ban"),
        ]
    }
}

impl AddAssign for ExportCounts {
    fn add_assign(&mut self, more: Self) {
        self.rooms += more.rooms;
        self.members += more.members;
        self.messages += more.messages;
        self.read_marks += more.read_marks;
        self.blocks += more.blocks;
        self.bans += more.bans;
    }
}
