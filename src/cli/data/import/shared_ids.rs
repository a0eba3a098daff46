//! Sorts an import file's messages, and removes any id that different messages in one room share.
//!
//! The cluster skips a message whose id it has already imported, so it would treat all such messages as one. They are
//! therefore sent without the id. Ids are compared in a separate external sort, to keep memory bounded.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    io,
};

use moim_raft::state::RoomName;
use serde::{Deserialize, Serialize};

use super::{
    external_sort::ExternalSort,
    record::{Location, Record},
};

/// The memory for each id sort is that of the message sort, divided by this.
const ID_BUFFER_DIVISOR: usize = 4;

/// One occurrence of an id. The derived ordering puts occurrences of the same id next to each other.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct IdUse {
    /// Covers the room as well as the id.
    id_hash: u64,
    content_hash: u64,
    micros: u64,
    location: Location,
    room: RoomName,
}

impl IdUse {
    fn bytes(&self) -> usize {
        let (ns, room) = &self.room;
        size_of::<Self>() + ns.as_str().len() + room.as_str().len()
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        let is_same_message = self.content_hash == other.content_hash && self.micros == other.micros;
        self.id_hash == other.id_hash && !is_same_message
    }
}

/// A message whose id is shared. The derived ordering is by room and time, like that of the records.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct SharedId {
    room: RoomName,
    micros: u64,
    id_hash: u64,
}

pub struct RecordSort {
    records: ExternalSort<Record>,
    uses: ExternalSort<IdUse>,
    shared: ExternalSort<SharedId>,
}

impl RecordSort {
    pub fn new(bytes_max: usize) -> Self {
        let id_bytes = bytes_max / ID_BUFFER_DIVISOR;
        Self {
            records: ExternalSort::new(bytes_max),
            uses: ExternalSort::new(id_bytes),
            shared: ExternalSort::new(id_bytes),
        }
    }

    /// Adds a record that occupies `bytes` of memory.
    pub fn push(&mut self, bytes: usize, record: Record) -> io::Result<()> {
        if let Some(id_hash) = id_hash(&record) {
            let id_use = IdUse {
                id_hash,
                content_hash: hash((&record.user, &record.text, &record.fields)),
                micros: record.micros,
                location: record.location(),
                room: record.room.clone(),
            };
            self.uses.push(id_use.bytes(), id_use)?;
        }
        self.records.push(bytes, record)
    }

    /// Returns the sorted records with shared ids removed, and a warning if there were any.
    pub fn into_sorted(self) -> io::Result<(impl Iterator<Item = io::Result<Record>>, Option<String>)> {
        let Self { records, uses, mut shared } = self;
        let mut previous_use = None::<IdUse>;
        let mut earliest_conflict = None;
        for current in uses.into_sorted()? {
            let current = current?;
            // Comparing neighbours is enough: exact copies of a message have the same `SharedId`, so it suffices that
            // one copy is next to a conflicting message.
            if let Some(previous) = &previous_use
                && previous.conflicts_with(&current)
            {
                for id_use in [previous, &current] {
                    let id = SharedId { room: id_use.room.clone(), micros: id_use.micros, id_hash: id_use.id_hash };
                    shared.push(id_use.bytes(), id)?;
                }
                let conflict = (previous.location.min(current.location), previous.location.max(current.location));
                earliest_conflict = Some(earliest_conflict.map_or(conflict, |earliest| conflict.min(earliest)));
            }
            previous_use = Some(current);
        }

        let warning = earliest_conflict.map(|(first, second)| {
            format!(
                "different messages in one room have the same id, such as {first} and {second}; such messages are \
                 all imported, and are compared by time, user and text"
            )
        });
        Ok((remove_ids(records.into_sorted()?, shared.into_sorted()?), warning))
    }
}

/// Clears the ids listed in `shared` from `records`. Both streams are sorted by room and time.
fn remove_ids(
    records: impl Iterator<Item = io::Result<Record>>,
    shared: impl Iterator<Item = io::Result<SharedId>>,
) -> impl Iterator<Item = io::Result<Record>> {
    let mut shared = shared.peekable();
    // The first record with a given room and timestamp takes all their entries from `shared`. The sorted hashes are
    // kept here for further records with the same room and timestamp.
    let mut shared_hashes = Vec::new();
    records.map(move |record| {
        let mut record = record?;
        // An error also matches, so that the loop below returns it.
        let matches_record = |next: &io::Result<SharedId>| match next {
            Ok(next) => next.room == record.room && next.micros == record.micros,
            Err(_) => true,
        };
        if shared.peek().is_some_and(matches_record) {
            shared_hashes.clear();
        }
        while let Some(shared_id) = shared.next_if(matches_record).transpose()? {
            shared_hashes.push(shared_id.id_hash);
        }
        if id_hash(&record).is_some_and(|id_hash| shared_hashes.binary_search(&id_hash).is_ok()) {
            record.id = None;
        }
        Ok(record)
    })
}

fn id_hash(record: &Record) -> Option<u64> {
    Some(hash((&record.room, record.id.as_ref()?)))
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

#[cfg(test)]
mod tests {
    use moim_raft::command::{Namespace, Room, User};

    use super::*;

    #[test]
    fn only_different_messages_of_one_room_lose_their_id() {
        // Room, id, time and text.
        let lines = [
            ("a", "copied", 5, "x"),
            ("a", "other time", 9, "x"),
            ("b", "other time", 1, "x"),
            ("a", "other text", 5, "x"),
            ("a", "other time", 5, "x"),
            ("a", "other text", 5, "y"),
            ("a", "other text", 5, "x"),
            ("a", "copied", 5, "x"),
        ];
        for bytes_max in [1, 1000, 100_000] {
            let mut sort = RecordSort::new(bytes_max);
            for (line, (room, id, micros, text)) in (1..).zip(lines) {
                let room = (Namespace::new("/").unwrap(), Room::new(room).unwrap());
                let id = Some(id.to_owned());
                let record =
                    Record { room, micros, line, index: 0, id, user: User::SERVER, text: text.into(), fields: None };
                sort.push(record.bytes(), record).unwrap();
            }

            let (records, warning) = sort.into_sorted().unwrap();
            let lines_with_id: Vec<_> =
                records.map(Result::unwrap).filter(|record| record.id.is_some()).map(|record| record.line).collect();
            assert_eq!(lines_with_id, [1, 8, 3], "the two exact copies, and the only message in room b");
            assert!(warning.unwrap().contains("line 2 and line 5"));
        }
    }
}
