//! Decides which presence changes are sent as they happen, and when the others are announced.
//!
//! One login sends an event to each connection in each of the user's rooms, so the cost of a wave of logins grows with
//! the square of its size. The player writes those events in line with messages, so they have a rate limit. A change
//! beyond it is *deferred*: its rooms are queued, and each is later sent one `moim:members` that stands for all of its
//! deferred changes. Clients respond by fetching the members, so that event waits for the end of the wave.
//!
//! A *cost* counts the events that are written to seats. This module does no I/O and reads no clock.

use std::{
    collections::{HashSet, VecDeque},
    time::{Duration, Instant},
};

use moim_raft::state::RoomName;

use crate::limits::rate::{RateLimit, RateMeter};

/// Takes about a tenth of a core. Announcements have the same rate, in addition.
const PRESENCE_RATE: RateLimit = RateLimit { per_second: 100_000, burst: 50_000 };
/// A single change may exceed the burst, so that a quiet cluster defers nothing, unless it costs more than this.
const CHANGE_COST_MAX: u64 = 200_000;
/// Rooms are announced once no change has been deferred for this long (debounce).
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// A room is announced after this long even if the wave continues.
const DEFERRAL_MAX: Duration = Duration::from_secs(10);
/// Rooms are announced in batches of about this cost, so that a seat receives many of its events in one write.
const ANNOUNCEMENT_BATCH_COST: u64 = 20_000;

pub(crate) struct PresenceBudget {
    sent: RateMeter,
    /// The deferred rooms, each with the time of its first deferred change, oldest first.
    queue: VecDeque<(Instant, RoomName)>,
    queued: HashSet<RoomName>,
    last_deferral: Instant,
    next_batch: Instant,
}

impl PresenceBudget {
    pub fn new(now: Instant) -> Self {
        Self {
            sent: RateMeter::default(),
            queue: VecDeque::new(),
            queued: HashSet::new(),
            last_deferral: now,
            next_batch: now,
        }
    }

    /// Takes the rooms of one change with their costs. Returns those that are sent it now, and defers the others.
    pub fn admit(&mut self, mut rooms: Vec<(RoomName, u64)>, now: Instant) -> Vec<RoomName> {
        let room_count = rooms.len();
        rooms.retain(|(room, _)| !self.queued.contains(room));
        let cost = rooms.iter().map(|(_, cost)| cost).sum();
        let mut rooms: Vec<RoomName> = rooms.into_iter().map(|(room, _)| room).collect();

        if cost <= CHANGE_COST_MAX && self.sent.delay(PRESENCE_RATE, now).is_zero() {
            self.sent.spend(cost, PRESENCE_RATE, now);
        } else {
            self.queued.extend(rooms.iter().cloned());
            self.queue.extend(rooms.drain(..).map(|room| (now, room)));
        }
        if rooms.len() < room_count {
            self.last_deferral = now;
        }
        rooms
    }

    /// When the next rooms must be announced. `None` if nothing is deferred.
    pub fn next_due(&self) -> Option<Instant> {
        let (deferred_at, _) = self.queue.front()?;
        let due = (self.last_deferral + QUIET_PERIOD).min(*deferred_at + DEFERRAL_MAX);
        Some(due.max(self.next_batch))
    }

    /// Removes the next batch of rooms that are due.
    pub fn take_due(&mut self, now: Instant, cost_of: impl Fn(&RoomName) -> u64) -> Vec<RoomName> {
        let mut rooms = Vec::new();
        let mut cost = 0;
        while cost < ANNOUNCEMENT_BATCH_COST
            && self.next_due().is_some_and(|due| due <= now)
            && let Some((_, room)) = self.queue.pop_front()
        {
            self.queued.remove(&room);
            cost += cost_of(&room);
            rooms.push(room);
        }
        self.next_batch = now + Duration::from_secs_f64(cost as f64 / PRESENCE_RATE.per_second as f64);
        rooms
    }

    pub fn take_all(&mut self) -> Vec<RoomName> {
        self.queued.clear();
        self.queue.drain(..).map(|(_, room)| room).collect()
    }
}

#[cfg(test)]
mod tests {
    use moim_raft::command::{Namespace, Room};

    use super::*;

    const SEATS_PER_ROOM: u64 = 500;

    fn rooms(count: usize) -> Vec<(RoomName, u64)> {
        let name = |n| (Namespace::new("/").unwrap(), Room::new(format!("room{n}")).unwrap());
        (0..count).map(|n| (name(n), SEATS_PER_ROOM)).collect()
    }

    /// Plays a login in 60 rooms every `interval` for a minute. Returns the cost of the events that were sent directly,
    /// and the times at which the first room was announced.
    fn play_logins(budget: &mut PresenceBudget, start: Instant, interval: Duration) -> (u64, Vec<Duration>) {
        let (first_room, _) = rooms(1).remove(0);
        let mut cost = 0;
        let mut announced_at = Vec::new();
        for millis in 0..70_000 {
            let elapsed = Duration::from_millis(millis);
            if millis < 60_000 && elapsed.as_millis().is_multiple_of(interval.as_millis()) {
                cost += budget.admit(rooms(60), start + elapsed).len() as u64 * SEATS_PER_ROOM;
            }
            let is_due = budget.next_due().is_some_and(|due| due <= start + elapsed);
            if is_due && budget.take_due(start + elapsed, |_| SEATS_PER_ROOM).contains(&first_room) {
                announced_at.push(elapsed);
            }
        }
        (cost, announced_at)
    }

    #[test]
    fn occasional_changes_are_never_deferred() {
        let start = Instant::now();
        let mut budget = PresenceBudget::new(start);
        assert_eq!(budget.admit(rooms(400), start).len(), 400, "one change may exceed the burst");
        let later = start + Duration::from_secs(2);
        assert_eq!(play_logins(&mut budget, later, Duration::from_millis(500)), (120 * 60 * SEATS_PER_ROOM, vec![]));
    }

    #[test]
    fn wave_costs_a_bounded_amount_and_is_announced_until_after_its_end() {
        let start = Instant::now();
        let mut budget = PresenceBudget::new(start);
        let (cost, announced_at) = play_logins(&mut budget, start, Duration::from_millis(10));
        assert!(cost < 10 * PRESENCE_RATE.per_second, "{cost} of 180 million events were sent");
        let seconds: Vec<u64> = announced_at.iter().map(Duration::as_secs).collect();
        assert_eq!(seconds, [10, 20, 30, 40, 50, 60]);
        assert_eq!(budget.next_due(), None);
    }

    #[test]
    fn change_that_would_stall_the_player_is_announced_in_batches() {
        let start = Instant::now();
        let mut budget = PresenceBudget::new(start);
        assert!(budget.admit(rooms(1000), start).is_empty());
        assert!(budget.take_due(start, |_| SEATS_PER_ROOM).is_empty());
        let due = start + QUIET_PERIOD;
        assert_eq!(budget.next_due(), Some(due));
        assert_eq!(budget.take_due(due, |_| SEATS_PER_ROOM).len(), 40);
        assert_eq!(budget.next_due(), Some(due + Duration::from_millis(200)));
        assert_eq!(budget.take_all().len(), 960);
    }
}
