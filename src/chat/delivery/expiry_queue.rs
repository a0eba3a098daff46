//! Queues the rooms that have dropped old messages, until their clients are sent `moim:expired`.
//!
//! A full room drops one message for each new one, so an event per drop would double the traffic. Instead, each room is
//! queued only once, and the player drains the queue at a limited rate. It takes one room at a time, because each may
//! need a disk read, which delays all acks.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use moim_raft::{command::Position, state::RoomName};

/// Minimum duration of a pass through the queue, and thus the minimum interval between two events for one room.
const EXPIRY_ROUND: Duration = Duration::from_millis(500);
/// The pause per notified seat, which limits a node to 200 events per second.
const PAUSE_PER_SEAT: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(crate) struct ExpiryQueue {
    order: VecDeque<RoomName>,
    /// Each room's *floor*: the newest message that it has dropped.
    floors: HashMap<RoomName, Position>,
}

impl ExpiryQueue {
    pub fn push(&mut self, room: RoomName, floor: Position) {
        let queued_floor = self.floors.entry(room).or_insert_with_key(|room| {
            self.order.push_back(room.clone());
            floor
        });
        *queued_floor = floor.max(*queued_floor);
    }

    pub fn pop(&mut self) -> Option<(RoomName, Position)> {
        self.floors.remove_entry(&self.order.pop_front()?)
    }

    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// How long to pause after notifying `seats` seats of the room that was just popped.
    pub fn pause_after(&self, seats: usize) -> Duration {
        let rooms = self.order.len() + 1;
        (PAUSE_PER_SEAT * seats as u32).max(EXPIRY_ROUND / rooms as u32)
    }
}

#[cfg(test)]
mod tests {
    use moim_raft::command::{Namespace, Room};

    use super::*;

    #[test]
    fn queued_room_keeps_its_order_and_gets_the_newest_floor() {
        let room = |name| (Namespace::new("/").unwrap(), Room::new(name).unwrap());
        let mut queue = ExpiryQueue::default();
        for (name, floor) in [("b", 1), ("a", 2), ("b", 3), ("a", 1)] {
            queue.push(room(name), Position(floor));
        }
        let popped: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(popped, [(room("b"), Position(3)), (room("a"), Position(2))]);
    }

    #[test]
    fn the_pause_limits_the_rate_of_the_node_and_of_each_room() {
        let mut queue = ExpiryQueue::default();
        let pause_ms = |queue: &ExpiryQueue, seats| queue.pause_after(seats).as_millis();
        assert_eq!(pause_ms(&queue, 1), 500, "a single room waits for a whole round");
        assert_eq!(pause_ms(&queue, 1000), 5000, "each seat costs 5 ms");
        for number in 1..50 {
            queue.push((Namespace::new("/").unwrap(), Room::new(number.to_string()).unwrap()), Position(1));
        }
        assert_eq!(pause_ms(&queue, 1), 10, "the popped room shares the round with 49 others");
        assert_eq!(pause_ms(&queue, 20), 100, "each seat costs 5 ms");
    }
}
