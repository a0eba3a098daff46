//! Preserves the order of *ties*, messages with equal timestamps, when an import file lists the newest message first.
//!
//! The importer sorts ties by line number, which is backwards for such a file. A file's direction is known only at its
//! end, when most messages have already been sorted on disk, so they are sorted a second time.

use std::{
    cmp::{Ordering, Reverse},
    collections::HashMap,
    io,
};

use moim_raft::state::RoomName;

use super::{external_sort::ExternalSort, record::Record};

/// How many rooms have their direction tracked. At this limit all are forgotten, and the whole file decides for them.
const TRACKED_ROOMS_MAX: usize = 10_000;
/// Messages count as newest first if their timestamps fall more than this many times as often as they rise.
/// Concatenated exports have a few rises, while an unordered file has as many rises as falls.
const FALLS_PER_RISE_MIN: u64 = 3;

/// Counts how often a timestamp rose, fell or stayed equal, compared with the previous message in its room.
#[derive(Clone, Copy, Default)]
struct Steps {
    rises: u64,
    falls: u64,
    ties: u64,
}

impl Steps {
    fn add(&mut self, step: Ordering) {
        match step {
            Ordering::Greater => self.rises += 1,
            Ordering::Less => self.falls += 1,
            Ordering::Equal => self.ties += 1,
        }
    }

    fn is_newest_first(self) -> bool {
        self.falls > self.rises * FALLS_PER_RISE_MIN
    }

    fn is_partly_newest_first(self) -> bool {
        self.falls > self.rises && !self.is_newest_first()
    }
}

#[derive(Default)]
pub struct FileOrder {
    rooms: HashMap<RoomName, RoomOrder>,
    whole_file: Steps,
    has_forgotten_rooms: bool,
}

struct RoomOrder {
    last_micros: u64,
    steps: Steps,
}

impl FileOrder {
    pub fn add(&mut self, record: &Record) {
        if let Some(RoomOrder { last_micros, steps }) = self.rooms.get_mut(&record.room) {
            let step = record.micros.cmp(last_micros);
            *last_micros = record.micros;
            steps.add(step);
            self.whole_file.add(step);
            return;
        }
        if self.rooms.len() == TRACKED_ROOMS_MAX {
            self.rooms.clear();
            self.has_forgotten_rooms = true;
        }
        self.rooms.insert(record.room.clone(), RoomOrder { last_micros: record.micros, steps: Steps::default() });
    }

    /// Returns the steps that decide a room's direction. If all its timestamps are equal, the whole file decides.
    fn deciding_steps(&self, room: &RoomName) -> Steps {
        let room_steps = self.rooms.get(room).map(|order| order.steps);
        room_steps.filter(|steps| steps.rises + steps.falls > 0).unwrap_or(self.whole_file)
    }

    /// Yields the deciding steps for each room that has ties. The whole file's steps stand in for forgotten rooms.
    fn steps_of_rooms_with_ties(&self) -> impl Iterator<Item = Steps> {
        let rooms_with_ties = self.rooms.iter().filter(|(_, order)| order.steps.ties > 0);
        let tracked = rooms_with_ties.map(|(room, _)| self.deciding_steps(room));
        let forgotten = (self.has_forgotten_rooms && self.whole_file.ties > 0).then_some(self.whole_file);
        tracked.chain(forgotten)
    }

    pub fn notices(&self) -> impl Iterator<Item = &'static str> {
        let reversed = self.steps_of_rooms_with_ties().any(Steps::is_newest_first).then_some(
            "in rooms that the file lists newest first, messages with equal times are imported from the bottom up",
        );
        let unclear = self.steps_of_rooms_with_ties().any(Steps::is_partly_newest_first).then_some(
            "warning: a room is only partly newest first, so its messages with equal times keep the file's order",
        );
        reversed.into_iter().chain(unclear)
    }

    /// Reverses the ties in each newest-first room. `records` must be sorted, with ties in line order.
    pub fn order_ties(
        &self,
        records: impl Iterator<Item = io::Result<Record>> + 'static,
        bytes_max: usize,
    ) -> io::Result<Box<dyn Iterator<Item = io::Result<Record>>>> {
        if !self.steps_of_rooms_with_ties().any(Steps::is_newest_first) {
            return Ok(Box::new(records));
        }
        let mut sort = ExternalSort::new(bytes_max);
        for record in records {
            let record = record?;
            // Without a tie breaker, the record's own ordering keeps ties in line order.
            let tie_breaker = self.deciding_steps(&record.room).is_newest_first().then(|| Reverse(record.location()));
            sort.push(record.bytes(), (record.room.clone(), record.micros, tie_breaker, record))?;
        }
        Ok(Box::new(sort.into_sorted()?.map(|item| item.map(|(.., record)| record))))
    }
}

#[cfg(test)]
mod tests {
    use moim_raft::command::{Namespace, Room, User};

    use super::*;

    /// Returns a file's line numbers in import order. Each line is a room and a timestamp.
    fn imported_lines(file: &[(&str, u64)], bytes_max: usize) -> Vec<u64> {
        let mut order = FileOrder::default();
        let mut records = Vec::new();
        for (line, &(room, micros)) in (1..).zip(file) {
            let room = (Namespace::new("/").unwrap(), Room::new(room).unwrap());
            let record =
                Record { room, micros, line, index: 0, id: None, user: User::SERVER, text: "1".into(), fields: None };
            order.add(&record);
            records.push(record);
        }
        records.sort();
        order.order_ties(records.into_iter().map(Ok), bytes_max).unwrap().map(|record| record.unwrap().line).collect()
    }

    #[track_caller]
    fn assert_import_order(file: &[(&str, u64)], expected_lines: &[u64]) {
        assert_eq!(imported_lines(file, 1), expected_lines, "sorted on disk");
        assert_eq!(imported_lines(file, 100_000), expected_lines, "sorted in memory");
    }

    #[test]
    fn ties_are_reversed_only_if_the_times_within_rooms_fall() {
        assert_import_order(&[("a", 2), ("a", 2), ("a", 1), ("a", 1)], &[4, 3, 2, 1]);
        assert_import_order(&[("a", 1), ("a", 1), ("a", 2), ("a", 2)], &[1, 2, 3, 4]);
        assert_import_order(&[("a", 9), ("a", 9), ("b", 1), ("b", 1)], &[1, 2, 3, 4]);
    }

    #[test]
    fn room_whose_times_are_all_equal_follows_the_whole_file() {
        assert_import_order(&[("a", 2), ("b", 2), ("a", 2), ("b", 2), ("a", 1)], &[5, 3, 1, 4, 2]);
        assert_import_order(&[("a", 2), ("a", 1), ("a", 1), ("b", 9), ("b", 9)], &[3, 2, 1, 5, 4]);
    }

    #[test]
    fn each_room_has_its_own_direction() {
        assert_import_order(&[("a", 1), ("a", 1), ("a", 2), ("b", 2), ("b", 1), ("b", 1)], &[1, 2, 3, 6, 5, 4]);
    }

    #[test]
    fn ties_of_a_partly_falling_room_keep_the_file_order() {
        assert_import_order(&[("a", 3), ("a", 3), ("a", 1), ("a", 4), ("a", 2)], &[3, 5, 1, 2, 4]);
    }
}
