//! Counts each room's messages in an import file. Memory is bounded, because there may be millions of small rooms.

use std::{collections::HashMap, io};

use moim_raft::state::RoomName;

use super::external_sort::ExternalSort;

/// How many rooms are counted in memory before their counts are flushed.
const RECENT_ROOMS_MAX: usize = 10_000;
const SORT_BUFFER_BYTES: usize = 2 << 20;

type Count = (RoomName, u64);

pub struct RoomCounter {
    recent: HashMap<RoomName, u64>,
    /// Counts flushed from `recent`. A room may have several.
    partial: ExternalSort<Count>,
}

impl RoomCounter {
    pub fn new() -> Self {
        Self { recent: HashMap::new(), partial: ExternalSort::new(SORT_BUFFER_BYTES) }
    }

    pub fn add(&mut self, room: &RoomName) -> io::Result<()> {
        *self.recent.entry(room.clone()).or_default() += 1;
        if self.recent.len() >= RECENT_ROOMS_MAX { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.recent.drain().try_for_each(|(room, count)| self.partial.push(entry_bytes(&room), (room, count)))
    }

    pub fn finish(mut self) -> io::Result<RoomTotals> {
        self.flush()?;
        let mut partial = self.partial.into_sorted()?.peekable();
        let mut totals = ExternalSort::new(SORT_BUFFER_BYTES);
        let mut rooms = 0;
        let mut messages = 0;
        while let Some((room, mut total)) = partial.next().transpose()? {
            let is_same_room = |next: &io::Result<Count>| next.as_ref().is_ok_and(|(next_room, _)| *next_room == room);
            while let Some(Ok((_, count))) = partial.next_if(is_same_room) {
                total += count;
            }
            rooms += 1;
            messages += total;
            totals.push(entry_bytes(&room), (room, total))?;
        }
        let mut remaining = Box::new(totals.into_sorted()?);
        Ok(RoomTotals { rooms, messages, current: remaining.next().transpose()?, remaining })
    }
}

fn entry_bytes((ns, room): &RoomName) -> usize {
    size_of::<Count>() + ns.as_str().len() + room.as_str().len()
}

pub struct RoomTotals {
    pub rooms: u64,
    pub messages: u64,
    current: Option<Count>,
    remaining: Box<dyn Iterator<Item = io::Result<Count>>>,
}

impl RoomTotals {
    /// Returns a room's message count. Rooms must be looked up in ascending order.
    pub fn seek(&mut self, room: &RoomName) -> io::Result<Option<u64>> {
        while self.current.as_ref().is_some_and(|(current, _)| current < room) {
            self.current = self.remaining.next().transpose()?;
        }
        Ok(self.current.as_ref().filter(|(current, _)| current == room).map(|(_, total)| *total))
    }
}

#[cfg(test)]
mod tests {
    use moim_raft::command::{Namespace, Room};

    use super::*;

    #[test]
    fn counts_of_more_rooms_than_memory_holds_are_added_up() {
        let name = |n: u64| (Namespace::new("/").unwrap(), Room::new(format!("{n:05}")).unwrap());
        let mut counter = RoomCounter::new();
        (0..40_000).for_each(|n| counter.add(&name(n % 15_000)).unwrap());
        let mut totals = counter.finish().unwrap();
        assert_eq!((totals.rooms, totals.messages), (15_000, 40_000));
        let counts = [0, 0, 9_999, 10_000, 15_000].map(|n| totals.seek(&name(n)).unwrap());
        assert_eq!(counts, [Some(3), Some(3), Some(3), Some(2), None]);
    }
}
