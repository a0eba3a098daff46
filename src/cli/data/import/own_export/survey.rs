//! Surveys a moim export before it is imported: checks the order of its lines, counts them, and works out which limits
//! the cluster needs to hold them.
//!
//! `history.ttl` must cover every message except a room's last, which never expires while the room has a member (or
//! both members, for a direct conversation).

use moim_raft::{
    command::{ExportRecord, ExportedRoom, Position, RoomItem, Stamp, User},
    state::{HISTORY_ENTRY_OVERHEAD_BYTES, RoomName},
};

use crate::{
    admin::{
        export_format::{ExportCounts, ExportLine},
        record_import_types::ImportNeeds,
    },
    cli::pluralize,
};

/// The latest valid time, in the year 5138. A later one is in the wrong unit, and would keep its room from expiring.
const TIME_MAX: Stamp = 100_000_000_000_000;

#[derive(Default)]
pub struct Survey {
    pub records: u64,
    pub counts: ExportCounts,
    pub needs: ImportNeeds,
    room: Option<RoomSurvey>,
    has_bad_lines: bool,
    is_past_rooms: bool,
    reactions_without_message: u64,
    /// The record count stated in the export's `End` line. `None` until that line is read.
    stated_records: Option<u64>,
}

struct RoomSurvey {
    name: RoomName,
    conversation_users: Option<Vec<User>>,
    /// The latest message's id, initially that of the last trimmed one.
    last_id: Position,
    messages: u64,
    bytes: u64,
    /// Like `bytes`, but excluding the content of edited messages.
    unedited_bytes: u64,
    last_message_at: Option<Stamp>,
    members_needed_to_keep_last: u64,
}

impl Survey {
    pub fn add_bad_line(&mut self) {
        self.has_bad_lines = true;
    }

    pub fn add(&mut self, line: &ExportLine) -> Result<(), &'static str> {
        if self.has_ended() {
            return Err("this line comes after the end of the export");
        }
        let record = match line {
            ExportLine::Record(record) => record,
            ExportLine::End { records } => {
                self.end_room();
                self.stated_records = Some(*records);
                return Ok(());
            }
        };
        self.records += 1;
        self.counts += ExportCounts::of(record);
        match record {
            ExportRecord::Room { .. } if self.is_past_rooms => {
                return Err("all rooms must come before the grants, read marks, blocks, profiles and bans");
            }
            ExportRecord::Room { ns, room, about } => {
                self.end_room();
                self.room = Some(RoomSurvey::new((ns.clone(), room.clone()), about));
            }
            ExportRecord::InRoom { ns, room, item } => {
                let is_same_room = |(current_ns, current_room): &RoomName| current_ns == ns && current_room == room;
                match self.room.as_mut().filter(|current| is_same_room(&current.name)) {
                    Some(current) => current.add(item, &mut self.needs)?,
                    // The room's line may have been one of the bad lines.
                    None if self.has_bad_lines => {}
                    None => return Err("this line does not follow its room's \"room\" line"),
                }
                // Other reactions are stored inside their message's line.
                if matches!(item, RoomItem::Reaction { .. }) {
                    self.reactions_without_message += 1;
                }
            }
            ExportRecord::OfUser { .. } | ExportRecord::Ban { .. } => {
                self.end_room();
                self.is_past_rooms = true;
            }
        }
        Ok(())
    }

    fn end_room(&mut self) {
        let Some(room) = self.room.take() else { return };
        let needs = &mut self.needs;
        needs.room_messages = needs.room_messages.max(room.messages);
        // A room always keeps one message of any size. Edits may grow a room to twice `history.bytes`, so that limit
        // must cover the unedited bytes in full, but only half of the total.
        if room.messages > 1 {
            needs.room_bytes = needs.room_bytes.max(room.unedited_bytes).max(room.bytes.div_ceil(2));
        }
        let can_last_message_expire = room.members_needed_to_keep_last > 0;
        if can_last_message_expire {
            needs.oldest = earlier(needs.oldest, room.last_message_at);
        }
    }

    pub fn has_ended(&self) -> bool {
        self.stated_records.is_some()
    }

    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let changed = self.stated_records.filter(|stated| *stated != self.records).map(|stated| {
            format!("the export was written with {}, but this file has {}", pluralize(stated, "record"), self.records)
        });
        let reactions = (self.reactions_without_message > 0).then(|| {
            format!(
                "the import leaves out {} to messages that are not in the export",
                pluralize(self.reactions_without_message, "reaction")
            )
        });
        changed.into_iter().chain(reactions)
    }
}

impl RoomSurvey {
    fn new(name: RoomName, about: &ExportedRoom) -> Self {
        let conversation_users = about.conversation.as_ref().map(|conversation| conversation.users.clone());
        let members_needed_to_keep_last = if conversation_users.is_some() { 2 } else { 1 };
        Self {
            name,
            conversation_users,
            last_id: about.floor,
            messages: 0,
            bytes: 0,
            unedited_bytes: 0,
            last_message_at: None,
            members_needed_to_keep_last,
        }
    }

    fn add(&mut self, item: &RoomItem, needs: &mut ImportNeeds) -> Result<(), &'static str> {
        match item {
            RoomItem::Message(message) if message.id <= self.last_id => {
                return Err("the id must be above those of the room's earlier messages, and above its \"expired\" id");
            }
            RoomItem::Message(message) if message.at > TIME_MAX => {
                return Err("\"at\" must be milliseconds since 1970");
            }
            RoomItem::Member { user, .. }
                if self.conversation_users.as_ref().is_some_and(|users| !users.contains(user)) =>
            {
                return Err("this member is not among the users of the conversation");
            }
            RoomItem::Message(message) => {
                let content_bytes = message.content().bytes();
                let unedited_content_bytes = if message.edited.is_none() { content_bytes as u64 } else { 0 };
                self.last_id = message.id;
                self.messages += 1;
                self.bytes += HISTORY_ENTRY_OVERHEAD_BYTES + content_bytes as u64;
                self.unedited_bytes += HISTORY_ENTRY_OVERHEAD_BYTES + unedited_content_bytes;
                needs.message_bytes = needs.message_bytes.max(content_bytes);
                // The previous message is no longer the room's last, so it is not exempt from expiry.
                needs.oldest = earlier(needs.oldest, self.last_message_at);
                self.last_message_at = Some(message.at);
            }
            RoomItem::Member { .. } => {
                self.members_needed_to_keep_last = self.members_needed_to_keep_last.saturating_sub(1);
            }
            RoomItem::Deletion { .. }
            | RoomItem::Reaction { .. }
            | RoomItem::ImportKeys(_)
            | RoomItem::HiddenHistory(_)
            | RoomItem::Mute(..) => {}
        }
        Ok(())
    }
}

fn earlier(one: Option<Stamp>, other: Option<Stamp>) -> Option<Stamp> {
    one.into_iter().chain(other).min()
}
