//! Per-user quota on the memory that histories take (`limits.history-per-user`). Every node holds the history of every
//! room, and a room keeps its messages when its writer has left.
//!
//! Only growth counts: a message that displaces an older one is free, so a busy room costs its writers little.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use moim_raft::command::User;
use parking_lot::Mutex;

use crate::limits::rate::{RateLimit, RateMeter};

/// Period in which a user may use the whole quota.
const HISTORY_QUOTA_PERIOD_SECONDS: u64 = 3600;
/// Number of users below which idle ones are not pruned.
const QUOTA_METER_PRUNE_THRESHOLD: usize = 1024;

/// The history quota: meters the bytes that each user has added to histories recently.
pub struct HistoryQuota {
    rate: RateLimit,
    users: Mutex<HistoryQuotaMeters>,
}

#[derive(Default)]
struct HistoryQuotaMeters {
    spent: HashMap<User, RateMeter>,
    /// Number of users at which idle ones are pruned next.
    prune_at: usize,
}

impl HistoryQuota {
    /// Each user may add `bytes` an hour.
    pub fn new(bytes: usize) -> Self {
        let burst = bytes as u64;
        Self {
            rate: RateLimit { per_second: (burst / HISTORY_QUOTA_PERIOD_SECONDS).max(1), burst },
            users: Mutex::default(),
        }
    }

    /// Charges a message of `bytes`. Returns false if the user's quota is exhausted. `grows` returns whether the room's
    /// history grows by the message, and is called only for users who have used half of their quota.
    pub fn try_charge(&self, user: &User, bytes: usize, now: Instant, grows: impl FnOnce() -> bool) -> bool {
        let is_within = |part: u64| {
            let rate = RateLimit { burst: self.rate.burst / part, ..self.rate };
            self.try_spend_bytes(user, bytes as u64, rate, now)
        };
        is_within(2) || !grows() || is_within(1)
    }

    fn try_spend_bytes(&self, user: &User, bytes: u64, rate: RateLimit, now: Instant) -> bool {
        let mut users = self.users.lock();
        let HistoryQuotaMeters { spent, prune_at } = &mut *users;
        if let Some(meter) = spent.get(user) {
            return meter.spend_and_get_delay(bytes, rate, Duration::ZERO, now).is_some();
        }
        if spent.len() >= (*prune_at).max(QUOTA_METER_PRUNE_THRESHOLD) {
            spent.retain(|_, meter| !meter.is_replenished(now));
            *prune_at = 2 * spent.len();
        }
        spent.entry(user.clone()).or_default().spend_and_get_delay(bytes, rate, Duration::ZERO, now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_is_per_user_and_full_rooms_are_free() {
        let (quota, now) = (HistoryQuota::new(36_000), Instant::now());
        let [eve, ada] = ["eve", "ada"].map(|name| User::new(name).unwrap());
        let charge = |user: &User, grows: bool, after: u64| {
            quota.try_charge(user, 1000, now + Duration::from_secs(after), || grows)
        };
        assert_eq!((0..100).filter(|_| charge(&eve, true, 0)).count(), 36);
        assert!(charge(&eve, false, 0) && !charge(&eve, true, 90) && charge(&eve, true, 110));
        assert!((0..1000).all(|_| charge(&ada, false, 0)));
        assert_eq!((0..100).filter(|_| charge(&ada, true, 0)).count(), 18, "half of it stays for other rooms");
    }

    #[test]
    fn idle_users_are_pruned() {
        let (quota, now) = (HistoryQuota::new(36_000), Instant::now());
        for n in 0..10_000_u64 {
            let user = User::new(n.to_string()).unwrap();
            assert!(quota.try_charge(&user, 1000, now + Duration::from_secs(n), || true));
        }
        assert!(quota.users.lock().spent.len() <= 2 * QUOTA_METER_PRUNE_THRESHOLD);
    }
}
