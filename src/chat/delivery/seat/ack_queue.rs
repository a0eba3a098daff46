//! Orders the acks of one socket's commands by the order in which the commands began.
//!
//! The player acks played commands in that order by itself. A refusal may be known earlier, while previous commands are
//! still in flight, for example because the leader has failed after they were sent. Such an ack waits here for the
//! preceding ones. An ack from the player never waits: when the player reaches a command, all earlier ones of its
//! socket have been played or refused.

use std::collections::VecDeque;

/// One slot for each command that has begun and is not acked. The caller limits their number.
pub struct AnswerQueue<T> {
    /// Number of the first slot.
    first: u64,
    places: VecDeque<Option<T>>,
}

impl<T> Default for AnswerQueue<T> {
    fn default() -> Self {
        Self { first: 0, places: VecDeque::new() }
    }
}

impl<T> AnswerQueue<T> {
    /// Appends an empty slot and returns its number.
    pub fn begin(&mut self) -> u64 {
        self.places.push_back(None);
        self.first + self.places.len() as u64 - 1
    }

    /// Stores an ack in its slot. Returns all acks that are due now, in order.
    pub fn put(&mut self, number: u64, answer: T) -> Vec<T> {
        let place = number.checked_sub(self.first).and_then(|nth| self.places.get_mut(nth as usize));
        if let Some(place) = place {
            *place = Some(answer);
        }
        let mut due = Vec::new();
        while let Some(Some(_)) = self.places.front() {
            due.extend(self.places.pop_front().flatten());
            self.first += 1;
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_early_answer_waits_for_those_before_it() {
        let mut answers = AnswerQueue::default();
        let [one, two, three] = [(); 3].map(|()| answers.begin());
        assert!(answers.put(two, "refused").is_empty());
        assert_eq!(answers.put(one, "played"), ["played", "refused"]);
        assert_eq!(answers.put(three, "played"), ["played"]);
        let four = answers.begin();
        assert_eq!(answers.put(four, "played"), ["played"]);
        assert!(answers.put(one, "twice").is_empty());
    }
}
