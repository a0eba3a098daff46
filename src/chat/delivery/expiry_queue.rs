//! The rooms whose seats have not got `moim:expired` yet.
//!
//! A full room drops a message for each new one, so an event for each would double the traffic. The queue has a room only once,
//! and the player takes from it at a limited rate.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use moim_raft::{command::Position, state::RoomName};

/// Number of seats after which the player pauses its announcements.
pub(super) const EXPIRY_BATCH_SEATS: usize = 100;
/// Pause for each seat that was notified. It limits a node to 200 events a second.
const PAUSE_PER_SEAT: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(crate) struct ExpiryQueue {
    order: VecDeque<RoomName>,
    /// The newest message that each room has dropped.
    floors: HashMap<RoomName, Position>,
}

impl ExpiryQueue {
    pub fn push(&mut self, room: RoomName, floor: Position) {
        if self.floors.insert(room.clone(), floor).is_none() {
            self.order.push_back(room);
        }
    }

    pub fn pop(&mut self) -> Option<(RoomName, Position)> {
        self.floors.remove_entry(&self.order.pop_front()?)
    }

    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }
}

/// The pause after a batch that has notified this many seats.
pub(super) fn pause_after_expiries(seats: usize) -> Duration {
    PAUSE_PER_SEAT * seats.max(EXPIRY_BATCH_SEATS) as u32
}

#[cfg(test)]
mod tests {
    use moim_raft::command::{Namespace, Room};

    use super::*;

    #[test]
    fn queued_room_keeps_its_order_and_gets_the_newest_floor() {
        let room = |name| (Namespace::new("/").unwrap(), Room::new(name).unwrap());
        let mut queue = ExpiryQueue::default();
        for (name, floor) in [("b", 1), ("a", 2), ("b", 3)] {
            queue.push(room(name), Position(floor));
        }
        let all: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(all, [(room("b"), Position(3)), (room("a"), Position(2))]);
    }
}
