//! Keeps a socket's acks in the order that its commands were started.
//!
//! The *player*, which delivers the log's events, naturally acks commands in that order. A refusal may be known sooner,
//! while earlier commands are still in flight, for example if the leader failed after they were sent. Such an ack waits
//! here for its predecessors. An ack from the player never waits, because all of the socket's earlier commands have
//! been played or refused by then.

use std::collections::VecDeque;

/// One slot for each command that has started but is not yet acked. The caller limits their number.
pub struct AckQueue<T> {
    /// The sequence number of the first slot.
    first: u64,
    slots: VecDeque<Option<T>>,
}

impl<T> Default for AckQueue<T> {
    fn default() -> Self {
        Self { first: 0, slots: VecDeque::new() }
    }
}

impl<T> AckQueue<T> {
    pub fn reserve_slot(&mut self) -> u64 {
        self.slots.push_back(None);
        self.first + self.slots.len() as u64 - 1
    }

    /// Stores an ack in its slot. Returns all acks that are now due, in order.
    pub fn fill_slot(&mut self, number: u64, ack: T) -> Vec<T> {
        let slot = number.checked_sub(self.first).and_then(|index| self.slots.get_mut(index as usize));
        if let Some(slot) = slot {
            *slot = Some(ack);
        }
        let mut due = Vec::new();
        while let Some(Some(_)) = self.slots.front() {
            due.extend(self.slots.pop_front().flatten());
            self.first += 1;
        }
        if self.slots.is_empty() {
            // Free the buffer, because most sockets are idle most of the time.
            self.slots.shrink_to_fit();
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_ack_waits_for_preceding_acks() {
        let mut acks = AckQueue::default();
        let [one, two, three] = [(); 3].map(|()| acks.reserve_slot());
        assert!(acks.fill_slot(two, "refused").is_empty());
        assert_eq!(acks.fill_slot(one, "played"), ["played", "refused"]);
        assert_eq!(acks.fill_slot(three, "played"), ["played"]);
        let four = acks.reserve_slot();
        assert_eq!(acks.fill_slot(four, "played"), ["played"]);
        assert!(acks.fill_slot(one, "twice").is_empty());
        assert_eq!(acks.slots.capacity(), 0, "an empty queue holds no memory");
    }
}
