//! Throttles `typing` in crowded rooms, for each user and for the room as a whole.
//!
//! Each node throttles what its own seats receive, so a user gains nothing by using several nodes. Excess events are
//! dropped rather than delayed, because they carry no state and a late one could arrive after the user's message.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use moim_raft::command::{Namespace, Room, User};

use crate::limits::{
    prune_schedule::PruneSchedule,
    rate::{RateLimit, RateMeter},
};

/// The limit per user and room. The burst absorbs the jitter of a client that sends once a second.
const USER_TYPING_RATE: RateLimit = RateLimit { per_second: 1, burst: 2 };
/// The limit per room. Without it, traffic would be quadratic in the number of members.
const ROOM_TYPING_RATE: RateLimit = RateLimit { per_second: 5, burst: 10 };
const TYPING_PRUNE_THRESHOLD: usize = 256;

#[derive(Default)]
pub struct TypingThrottle {
    /// A key without a user stands for the whole room.
    meters: HashMap<(Namespace, Room, Option<User>), RateMeter>,
    pruning: PruneSchedule<TYPING_PRUNE_THRESHOLD>,
}

impl TypingThrottle {
    /// Counts an event, and returns true if it is within both limits. The user's limit is checked first, so that one
    /// user cannot exhaust the room's.
    pub fn admit(&mut self, ns: &Namespace, room: &Room, user: &User, now: Instant) -> bool {
        if self.pruning.is_due(self.meters.len()) {
            self.meters.retain(|_, meter| !meter.is_replenished(now));
            self.pruning.record_pruning(self.meters.len());
        }
        let mut spend = |user, rate| {
            let meter = self.meters.entry((ns.clone(), room.clone(), user)).or_default();
            meter.spend_and_get_delay(1, rate, Duration::ZERO, now).is_some()
        };
        spend(Some(user.clone()), USER_TYPING_RATE) && spend(None, ROOM_TYPING_RATE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(throttle: &mut TypingThrottle, room: &str, user: &str, now: Instant) -> bool {
        throttle.admit(&Namespace::new("/").unwrap(), &Room::new(room).unwrap(), &User::new(user).unwrap(), now)
    }

    #[test]
    fn flood_by_one_user_does_not_throttle_other_users_or_rooms() {
        let mut throttle = TypingThrottle::default();
        let now = Instant::now();
        let mut admitted = 0;
        for _ in 0..100 {
            if admit(&mut throttle, "hall", "ada", now) {
                admitted += 1;
            }
        }
        assert_eq!(admitted, 2);
        assert!(admit(&mut throttle, "hall", "bob", now));
        assert!(admit(&mut throttle, "lobby", "ada", now));
    }

    #[test]
    fn only_replenished_meters_are_pruned() {
        let mut throttle = TypingThrottle::default();
        let start = Instant::now();
        for minute in 0..10 {
            let now = start + Duration::from_secs(60 * minute);
            let admitted = (0..500).filter(|user| admit(&mut throttle, "hall", &format!("{minute}-{user}"), now));
            assert_eq!(admitted.count(), 10, "the room's burst");
        }
        assert!(throttle.meters.len() < 1500, "most of the 5000 users' meters are pruned");
    }
}
