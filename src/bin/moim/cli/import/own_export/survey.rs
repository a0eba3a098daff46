//! Checks the order of an export's lines, counts them, and finds the settings that a cluster needs for them.

use std::collections::BTreeSet;

use moim::admin::{
    export_format::{ExportCounts, ExportLine},
    record_import_types::ImportNeeds,
};
use moim_raft::{
    command::{ExportRecord, Namespace, RoomItem, Stamp},
    state::{HISTORY_ENTRY_OVERHEAD_BYTES, RoomName},
};

use crate::cli::pluralize;

#[derive(Default)]
pub struct Survey {
    pub records: u64,
    pub counts: ExportCounts,
    pub namespaces: BTreeSet<Namespace>,
    /// All needs but the namespaces.
    pub needs: ImportNeeds,
    room: Option<RoomSurvey>,
    is_past_rooms: bool,
    /// True if the rooms are not in the order of their names, so that one of them may be there twice.
    is_reordered: bool,
    lone_reactions: u64,
    /// Number of records that the last line names.
    exported_records: Option<u64>,
}

struct RoomSurvey {
    name: RoomName,
    messages: u64,
    bytes: u64,
    /// Bytes without the contents of edited messages.
    unedited_bytes: u64,
    /// Time of the last message so far.
    last: Option<Stamp>,
    /// Number of further members with which the room keeps its last message at any age.
    missing_members: u64,
}

impl Survey {
    /// Takes the next line, or says why it cannot come here.
    pub fn add(&mut self, line: &ExportLine) -> Result<(), &'static str> {
        let record = match line {
            _ if self.has_ended() => return Err("the export has ended before this line"),
            ExportLine::Record(record) => record,
            ExportLine::End { records } => {
                self.end_room();
                self.exported_records = Some(*records);
                return Ok(());
            }
        };
        self.records += 1;
        self.counts += ExportCounts::of(record);
        if let ExportRecord::Room { ns, .. } | ExportRecord::OfUser { ns, .. } = record {
            self.namespaces.insert(ns.clone());
        }
        match record {
            ExportRecord::Room { .. } if self.is_past_rooms => {
                return Err("all rooms must come before the lines of grants, read marks, blocks, profiles and bans");
            }
            ExportRecord::Room { ns, room, about } => {
                let (name, missing_members) = ((ns.clone(), room.clone()), 1 + u64::from(about.conversation.is_some()));
                self.is_reordered |= self.room.as_ref().is_some_and(|previous| previous.name >= name);
                self.end_room();
                self.room =
                    Some(RoomSurvey { name, messages: 0, bytes: 0, unedited_bytes: 0, last: None, missing_members });
            }
            ExportRecord::InRoom { ns, room, item } => {
                let current = self.room.as_mut().filter(|current| current.name.0 == *ns && current.name.1 == *room);
                current
                    .ok_or("this line does not follow the line of the type \"room\" for its room")?
                    .add(item, &mut self.needs);
                self.lone_reactions += u64::from(matches!(item, RoomItem::Reaction { .. }));
            }
            ExportRecord::OfUser { .. } | ExportRecord::Ban { .. } => {
                self.end_room();
                self.is_past_rooms = true;
            }
        }
        Ok(())
    }

    fn end_room(&mut self) {
        let (Some(room), needs) = (self.room.take(), &mut self.needs) else { return };
        needs.room_messages = needs.room_messages.max(room.messages);
        // A room keeps a single message of any size, and edits may grow it to twice the limit.
        if room.messages > 1 {
            needs.room_bytes = needs.room_bytes.max(room.unedited_bytes).max(room.bytes.div_ceil(2));
        }
        if room.missing_members > 0 {
            needs.oldest = earlier(needs.oldest, room.last);
        }
    }

    pub fn has_ended(&self) -> bool {
        self.exported_records.is_some()
    }

    /// True if somebody has removed, added or moved lines.
    pub fn is_edited(&self) -> bool {
        self.is_reordered || self.exported_records != Some(self.records)
    }

    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let changed = self.exported_records.filter(|exported| *exported != self.records).map(|exported| {
            format!("the export was written with {}, but this file has {}", pluralize(exported, "record"), self.records)
        });
        let reactions = (self.lone_reactions > 0).then(|| {
            format!(
                "the import leaves out {} to messages that the export lacks",
                pluralize(self.lone_reactions, "reaction")
            )
        });
        changed.into_iter().chain(reactions)
    }
}

impl RoomSurvey {
    fn add(&mut self, item: &RoomItem, needs: &mut ImportNeeds) {
        match item {
            RoomItem::Message(message) => {
                let content = message.content().bytes();
                self.messages += 1;
                self.bytes += HISTORY_ENTRY_OVERHEAD_BYTES + content as u64;
                self.unedited_bytes +=
                    HISTORY_ENTRY_OVERHEAD_BYTES + if message.edited.is_none() { content as u64 } else { 0 };
                needs.message_bytes = needs.message_bytes.max(content);
                needs.oldest = earlier(needs.oldest, self.last.replace(message.at));
            }
            RoomItem::Member { .. } => self.missing_members = self.missing_members.saturating_sub(1),
            RoomItem::Deletion { .. } | RoomItem::Reaction { .. } | RoomItem::ImportKeys(_) => {}
        }
    }
}

fn earlier(one: Option<Stamp>, other: Option<Stamp>) -> Option<Stamp> {
    one.into_iter().chain(other).min()
}
