//! Groups the sorted messages of an import into `POST /v1/import` requests.

use std::{collections::HashMap, io, iter::Peekable};

use moim_raft::{
    command::{Stamp, content_digest},
    state::RoomName,
};
use serde_json::value::{RawValue, to_raw_value};

use super::{record::Record, room_totals::RoomTotals};
use crate::admin::import_types::{IMPORT_MESSAGES_MAX, ImportMessage, ImportRequest, ImportRoom};

/// Maximum size of a request with several messages, because live chat traffic queues behind it between nodes.
pub const REQUEST_BYTES_MAX: usize = 256 << 10;

pub struct Batcher<I: Iterator> {
    records: Peekable<I>,
    totals: RoomTotals,
    last_room_and_time: Option<(RoomName, Stamp)>,
    /// How many messages with each user and text have been seen in that room at that time. Numbering them keeps
    /// identical lines separate messages. Keyed by digest to avoid keeping the texts in memory.
    occurrences: HashMap<u64, u64>,
}

impl<I: Iterator<Item = io::Result<Record>>> Batcher<I> {
    pub fn new(sorted: I, totals: RoomTotals) -> Self {
        Self { records: sorted.peekable(), totals, last_room_and_time: None, occurrences: HashMap::new() }
    }

    pub fn next_batch(&mut self) -> io::Result<Option<ImportRequest>> {
        let mut rooms = Vec::<ImportRoom>::new();
        let mut bytes = 0;
        for _ in 0..IMPORT_MESSAGES_MAX {
            let is_first = bytes == 0;
            // A read error counts as fitting, so that it is returned.
            let fits = |next: &io::Result<Record>| {
                is_first || bytes + next.as_ref().map_or(0, Record::bytes) <= REQUEST_BYTES_MAX
            };
            let Some(record) = self.records.next_if(fits).transpose()? else { break };
            bytes += record.bytes();

            let name = record.room.clone();
            let is_same_room = self.last_room_and_time.as_ref().is_some_and(|(last_room, _)| *last_room == name);
            let message = self.number_message(record)?;
            if is_same_room && let Some(room) = rooms.last_mut() {
                room.messages.push(message);
            } else {
                let total = self.totals.seek(&name)?;
                let (ns, room) = name;
                rooms.push(ImportRoom {
                    ns: Some(ns.to_string()),
                    room: room.to_string(),
                    total,
                    messages: vec![message],
                });
            }
        }
        Ok((!rooms.is_empty()).then_some(ImportRequest { rooms, ..ImportRequest::default() }))
    }

    /// Converts a record into a message, numbering it among identical ones.
    fn number_message(
        &mut self,
        Record { room, micros, line, id, user, text, fields, .. }: Record,
    ) -> io::Result<ImportMessage> {
        let at = micros / 1000;
        let room_and_time = Some((room, at));
        if self.last_room_and_time != room_and_time {
            self.last_room_and_time = room_and_time;
            self.occurrences = HashMap::new();
        }
        let occurrences = self.occurrences.entry(content_digest(&user, &text, 0)).or_default();
        let repeat = *occurrences;
        *occurrences += 1;
        Ok(ImportMessage {
            id: id.as_ref().map(to_raw_value).transpose()?,
            user: user.name().map(str::to_owned),
            repeat,
            text: RawValue::from_string(text)?,
            at,
            fields: fields.map(RawValue::from_string).transpose()?,
            line: Some(line),
        })
    }
}
