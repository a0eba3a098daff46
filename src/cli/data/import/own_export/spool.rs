//! Groups the lines of a moim export into batches and spools them to a temporary file, because a pipe can be read only
//! once. A room is a `Room` line followed by its *items*: first its messages, then its members. If a room is split
//! between batches, the later batch repeats the `Room` line.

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

/// A room's first members stay in the same batch as its last message, even if the batch is full. Only members keep an
/// old last message from expiring (a conversation needs two), so a retention sweep between two batches would otherwise
/// delete that message, or an empty conversation.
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
    batch_lengths: Vec<usize>,
    open: OpenBatch,
    room: CurrentRoom,
    record_count: u64,
}

/// The batch being filled.
#[derive(Default)]
struct OpenBatch {
    records: Vec<NumberedRecord>,
    bytes: usize,
    resumes: bool,
}

#[derive(Default)]
struct CurrentRoom {
    room_line: Option<NumberedRecord>,
    items: usize,
    members: usize,
    newest_entry: Stamp,
}

impl CurrentRoom {
    fn add_item(&mut self, item: &RoomItem) {
        self.items += 1;
        match item {
            RoomItem::Message(message) => self.newest_entry = self.newest_entry.max(message.at),
            RoomItem::Deletion { at, .. } => self.newest_entry = self.newest_entry.max(*at),
            RoomItem::Member { .. } => self.members += 1,
            RoomItem::Reaction { .. } | RoomItem::ImportKeys(_) | RoomItem::HiddenHistory(_) | RoomItem::Mute(..) => {}
        }
    }
}

#[derive(PartialEq)]
enum BatchEnd {
    InsideRoom,
    AfterRoom,
}

impl Spool {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            file: temporary_file()?,
            batch_lengths: Vec::new(),
            open: OpenBatch::default(),
            room: CurrentRoom::default(),
            record_count: 0,
        })
    }

    pub fn record_count(&self) -> u64 {
        self.record_count
    }

    pub fn push(&mut self, record: &ExportRecord, line: NumberedRecord) -> io::Result<()> {
        let bytes = line.record.get().len();
        let records_max = IMPORT_MESSAGES_MAX - INSEPARABLE_MEMBERS;
        let is_full = self.open.records.len() >= records_max || self.open.bytes + bytes > REQUEST_BYTES_MAX;
        let is_member = matches!(record, ExportRecord::InRoom { item: RoomItem::Member { .. }, .. });
        let is_inseparable = is_member && self.room.members < INSEPARABLE_MEMBERS;
        if is_full && !is_inseparable {
            self.start_batch_for(record)?;
        }

        match record {
            ExportRecord::Room { .. } => {
                self.room = CurrentRoom { room_line: Some(line.clone()), ..CurrentRoom::default() };
            }
            ExportRecord::InRoom { item, .. } => self.room.add_item(item),
            // These follow all rooms, so no room has entries left to protect.
            ExportRecord::OfUser { .. } | ExportRecord::Ban { .. } => self.room.newest_entry = 0,
        }
        self.open.records.push(line);
        self.open.bytes += bytes;
        self.record_count += 1;
        Ok(())
    }

    /// Closes the open batch. If `next` is an item, the new batch begins with its `Room` line.
    fn start_batch_for(&mut self, next: &ExportRecord) -> io::Result<()> {
        if !matches!(next, ExportRecord::InRoom { .. }) {
            return self.close_batch(BatchEnd::AfterRoom);
        }
        if self.room.items == 0 {
            // The batch ends with the `Room` line. The cluster would delete that empty room at once, so move the line.
            self.open.records.pop();
            self.close_batch(BatchEnd::AfterRoom)?;
        } else {
            self.close_batch(BatchEnd::InsideRoom)?;
        }
        self.open.records.extend(self.room.room_line.clone());
        Ok(())
    }

    fn close_batch(&mut self, end: BatchEnd) -> io::Result<()> {
        self.open.bytes = 0;
        if self.open.records.is_empty() {
            return Ok(());
        }
        let splits_room = end == BatchEnd::InsideRoom;
        let closed = mem::replace(&mut self.open, OpenBatch { resumes: splits_room, ..OpenBatch::default() });
        let json = serde_json::to_vec(&Batch {
            records: closed.records,
            resumes: closed.resumes,
            continues: splits_room,
            newest_entry: (self.room.members == 0).then_some(self.room.newest_entry),
            records_so_far: self.record_count,
        })?;
        self.batch_lengths.push(json.len());
        self.file.write_all(&json)
    }

    /// Reads back all batches. Call this after pushing the last line.
    pub fn take_batches(&mut self) -> io::Result<impl Iterator<Item = io::Result<Batch>> + use<>> {
        self.close_batch(BatchEnd::AfterRoom)?;
        self.file.rewind()?;
        let mut file = self.file.try_clone()?;
        Ok(mem::take(&mut self.batch_lengths).into_iter().map(move |length| {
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

    /// Spools one line per letter (`r`oom, `i`tem, `m`ember) and returns the batches. `+` marks where a room is split.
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
        assert_eq!(batches("riiii"), ["rii+", "+rii"], "a split room repeats its line");
        assert_eq!(batches("riiri"), ["rii", "ri"], "a batch may end between rooms");
        assert_eq!(batches("riri"), ["ri", "ri"], "a room's line stays with its first item");
        assert_eq!(batches("riimmm"), ["riimm+", "+rm"], "the first two members stay in a full batch");
        assert!(batches("").is_empty());
    }
}
