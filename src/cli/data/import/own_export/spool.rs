//! Groups the lines of a moim export into batches and spools them to a temporary file, because a pipe can be read only
//! once. A room is a `Room` line followed by its *items*, such as messages and members; a batch that continues a room
//! repeats that line.

use std::{
    fs::File,
    io::{self, Read, Seek, Write},
    mem,
};

use moim_raft::command::{ExportRecord, RoomItem, Stamp};
use serde::{Deserialize, Serialize};

use crate::{
    admin::{import_types::IMPORT_MESSAGES_MAX, record_import_types::NumberedRecord},
    cli::data::{file_argument::temporary_file, import::batches::REQUEST_BYTES_MAX},
};

/// This many members stay in the same batch as their room's last message. Otherwise a retention sweep between two
/// batches would delete an old last message, or an empty conversation.
const INSEPARABLE_MEMBERS: usize = 2;

/// The lines of one request.
#[derive(Default, Serialize, Deserialize)]
pub struct Batch {
    pub records: Vec<NumberedRecord>,
    /// True if the first room started in the previous batch.
    pub resumes: bool,
    /// True if the last room continues in the next batch.
    pub continues: bool,
    /// The time of the last room's newest entry so far. `None` if the room has members, which keep it from expiring.
    pub newest_entry: Option<Stamp>,
    /// The number of records in the file up to the end of this batch.
    pub records_so_far: u64,
}

pub struct Spool {
    file: File,
    /// Length of each batch in the file.
    lengths: Vec<usize>,
    /// The batch being filled.
    open: Vec<NumberedRecord>,
    open_bytes: usize,
    open_resumes: bool,
    pushed: u64,
    /// The line that started the current room.
    room: Option<NumberedRecord>,
    items_in_room: usize,
    members_in_room: usize,
    newest_in_room: Stamp,
}

impl Spool {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            file: temporary_file()?,
            lengths: Vec::new(),
            open: Vec::new(),
            open_bytes: 0,
            open_resumes: false,
            pushed: 0,
            room: None,
            items_in_room: 0,
            members_in_room: 0,
            newest_in_room: 0,
        })
    }

    pub fn records(&self) -> u64 {
        self.pushed
    }

    pub fn push(&mut self, record: &ExportRecord, line: NumberedRecord) -> io::Result<()> {
        let is_item = matches!(record, ExportRecord::InRoom { .. });
        let is_member = matches!(record, ExportRecord::InRoom { item: RoomItem::Member { .. }, .. });
        let bytes = line.record.get().len();

        let is_full =
            self.open.len() + INSEPARABLE_MEMBERS >= IMPORT_MESSAGES_MAX || self.open_bytes + bytes > REQUEST_BYTES_MAX;
        let is_inseparable = is_member && self.members_in_room < INSEPARABLE_MEMBERS;
        if is_full && !is_inseparable {
            if is_item && self.items_in_room == 0 {
                // A room without items would be deleted immediately, so move its line to the next batch.
                self.open.pop();
            }
            let continues = is_item && self.items_in_room > 0;
            self.close_batch(continues)?;
            if is_item {
                self.open.extend(self.room.clone());
            }
        }

        if let ExportRecord::Room { .. } = record {
            self.room = Some(line.clone());
            self.items_in_room = 0;
            self.members_in_room = 0;
        }
        self.newest_in_room = match record {
            ExportRecord::InRoom { item: RoomItem::Message(message), .. } => self.newest_in_room.max(message.at),
            ExportRecord::InRoom { item: RoomItem::Deletion { at, .. }, .. } => self.newest_in_room.max(*at),
            ExportRecord::InRoom { .. } => self.newest_in_room,
            _ => 0,
        };
        if is_item {
            self.items_in_room += 1;
        }
        if is_member {
            self.members_in_room += 1;
        }

        self.open.push(line);
        self.open_bytes += bytes;
        self.pushed += 1;
        Ok(())
    }

    fn close_batch(&mut self, continues: bool) -> io::Result<()> {
        self.open_bytes = 0;
        if self.open.is_empty() {
            return Ok(());
        }
        let json = serde_json::to_vec(&Batch {
            records: mem::take(&mut self.open),
            resumes: mem::replace(&mut self.open_resumes, continues),
            continues,
            newest_entry: (self.members_in_room == 0).then_some(self.newest_in_room),
            records_so_far: self.pushed,
        })?;
        self.lengths.push(json.len());
        self.file.write_all(&json)
    }

    /// Reads back all batches. Call this after pushing the last line.
    pub fn take_batches(&mut self) -> io::Result<impl Iterator<Item = io::Result<Batch>> + use<>> {
        let continues = false;
        self.close_batch(continues)?;
        self.file.rewind()?;
        let mut file = self.file.try_clone()?;
        Ok(mem::take(&mut self.lengths).into_iter().map(move |length| {
            let mut json = vec![0; length];
            file.read_exact(&mut json)?;
            Ok(serde_json::from_slice(&json)?)
        }))
    }
}

#[cfg(test)]
mod tests {
    use moim_raft::command::{Namespace, Position, Room, User};
    use serde_json::value::to_raw_value;

    use super::*;

    /// Spools one line per letter (room, item or member) and returns the batches. `+` marks where a room is split.
    fn batches(letters: &str) -> Vec<String> {
        let mut spool = Spool::new().unwrap();
        for letter in letters.chars() {
            let ns = Namespace::new("/").unwrap();
            let room = Room::new("a").unwrap();
            let record = match letter {
                'r' => ExportRecord::Room { ns, room, about: Box::default() },
                'i' => ExportRecord::InRoom { ns, room, item: RoomItem::ImportKeys(Vec::new()) },
                _ => ExportRecord::InRoom {
                    ns,
                    room,
                    item: RoomItem::Member { user: User::SERVER, joined: Position(1), at: None },
                },
            };
            // Three such lines fill a batch.
            let json = to_raw_value(&letter.to_string().repeat(REQUEST_BYTES_MAX / 4)).unwrap();
            spool.push(&record, NumberedRecord { line: 0, record: json, digest: None }).unwrap();
        }
        let show = |batch: Batch| {
            let letters = batch.records.iter().map(|line| &line.record.get()[1..2]);
            batch.resumes.then_some("+").into_iter().chain(letters).chain(batch.continues.then_some("+")).collect()
        };
        spool.take_batches().unwrap().map(|batch| show(batch.unwrap())).collect()
    }

    #[test]
    fn each_batch_has_its_room_and_survives_a_sweep() {
        assert_eq!(batches("riiii"), ["rii+", "+rii"]);
        assert_eq!(batches("riiri"), ["rii", "ri"]);
        assert_eq!(batches("riri"), ["ri", "ri"]);
        assert_eq!(batches("riimmm"), ["riimm+", "+rm"]);
        assert_eq!(batches(""), [""; 0]);
    }
}
