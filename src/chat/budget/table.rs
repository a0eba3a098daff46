//! Looks up each user's budget, and prunes budgets that are fully replenished and unused.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, Weak, atomic::AtomicU64},
    time::Instant,
};

use moim_raft::command::User;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{BudgetRates, UserBudget};
use crate::{
    client::address_limit::is_private_address,
    limits::{
        address_quota::ip_to_quota_network, limit_hits::LimitHits, prune_schedule::PruneSchedule, rate::RateLimit,
    },
};

const STORED_PERIOD_SECONDS: u64 = 3600;
/// How long the log budget takes to refill. Edits, and messages to a full room, add no state but do fill the log.
const LOGGED_PERIOD_SECONDS: u64 = 32;
/// Smallest burst of writes to the log. A low `limits.history-per-user` must not slow down ordinary requests.
const LOGGED_BURST_MIN: u64 = 32 << 20;
/// A user may read this many times faster than a connection may send, because a message to a full room reads the
/// message that it evicts.
const READ_RATE_FACTOR: u64 = 4;
/// Minimum read rate, in bytes per second. A low `limits.bytes` must not slow down ordinary reads.
const READ_RATE_MIN: u64 = 32 << 20;
/// Size of a burst of reads, in seconds at the allowed rate.
const READ_BURST_SECONDS: u64 = 2;
const PRUNE_THRESHOLD: usize = 1024;

/// Cheap to clone.
#[derive(Clone)]
pub struct UserBudgets {
    rates: BudgetRates,
    limit_hits: LimitHits,
    is_log_rate_suspended: watch::Sender<bool>,
    writers: Arc<AtomicU64>,
    table: Arc<Mutex<BudgetTable>>,
}

#[derive(PartialEq, Eq, Hash)]
enum BudgetOwner {
    User(User),
    GuestsOf(IpAddr),
}

#[derive(Default)]
struct BudgetTable {
    budgets: HashMap<BudgetOwner, Arc<UserBudget>>,
    /// Guests that share the budget of their address for as long as their lease lives.
    guests: HashMap<User, Weak<GuestLease>>,
    pruning: PruneSchedule<PRUNE_THRESHOLD>,
}

/// Binds a guest to the budget of its address, until it is dropped.
pub(crate) struct GuestLease(Arc<UserBudget>);

impl UserBudgets {
    /// Takes the values of `limits.history-per-user` and `limits.bytes`.
    pub(crate) fn with_limits(stored_per_hour: usize, sent_per_second: usize, limit_hits: LimitHits) -> Self {
        let stored = stored_per_hour as u64;
        let logged = stored.max(LOGGED_BURST_MIN);
        let read = (sent_per_second as u64).saturating_mul(READ_RATE_FACTOR).max(READ_RATE_MIN);
        let rates = BudgetRates {
            stored: RateLimit { per_second: (stored / STORED_PERIOD_SECONDS).max(1), burst: stored },
            logged: RateLimit { per_second: logged / LOGGED_PERIOD_SECONDS, burst: logged },
            read: RateLimit { per_second: read, burst: read.saturating_mul(READ_BURST_SECONDS) },
        };
        Self {
            rates,
            limit_hits,
            is_log_rate_suspended: watch::Sender::default(),
            writers: Arc::default(),
            table: Arc::default(),
        }
    }

    /// An upgrade in place suspends the log rate, because it keeps only clients without pending events.
    pub(crate) fn set_log_rate_suspended(&self, is_suspended: bool) {
        self.is_log_rate_suspended.send_replace(is_suspended);
    }

    pub(crate) fn of(&self, user: &User) -> Arc<UserBudget> {
        let mut table = self.table.lock();
        match table.guests.get(user).and_then(Weak::upgrade) {
            Some(lease) => lease.0.clone(),
            None => self.of_owner(&mut table, BudgetOwner::User(user.clone())),
        }
    }

    /// Charges a guest to the budget of its address, because a guest's name changes with each session. Private
    /// addresses are exempt, since they may belong to a balancer.
    pub(crate) fn bind_guest(&self, guest: &User, address: IpAddr) -> Option<Arc<GuestLease>> {
        let address = address.to_canonical();
        if is_private_address(address) {
            return None;
        }
        let mut table = self.table.lock();
        let owner = BudgetOwner::GuestsOf(ip_to_quota_network(address));
        let lease = Arc::new(GuestLease(self.of_owner(&mut table, owner)));
        table.guests.insert(guest.clone(), Arc::downgrade(&lease));
        Some(lease)
    }

    fn of_owner(&self, table: &mut BudgetTable, owner: BudgetOwner) -> Arc<UserBudget> {
        if table.pruning.is_due(table.len()) {
            table.prune(Instant::now());
        }
        let new = || {
            Arc::new(UserBudget::new(
                self.rates,
                self.limit_hits.clone(),
                self.is_log_rate_suspended.subscribe(),
                self.writers.clone(),
            ))
        };
        table.budgets.entry(owner).or_insert_with(new).clone()
    }
}

impl BudgetTable {
    fn len(&self) -> usize {
        self.budgets.len() + self.guests.len()
    }

    fn prune(&mut self, now: Instant) {
        self.guests.retain(|_, lease| lease.strong_count() > 0);
        self.budgets.retain(|_, budget| Arc::strong_count(budget) > 1 || !budget.is_replenished(now));
        self.pruning.record_pruning(self.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: impl ToString) -> User {
        User::new(name.to_string()).unwrap()
    }

    #[test]
    fn only_full_and_unused_budgets_are_pruned() {
        let budgets = UserBudgets::with_limits(36_000, 0, LimitHits::default());
        let now = Instant::now();
        let held_budget = budgets.of(&user("ada"));
        assert!(budgets.of(&user("eve")).try_charge_stored(36_000, now), "eve spends her whole budget");

        for n in 0..5000 {
            budgets.of(&user(n));
            budgets.bind_guest(&user(n), [203, 0, 113, 9].into());
        }

        assert!(budgets.table.lock().len() <= 2 * PRUNE_THRESHOLD, "the 10,000 unused entries were pruned");
        assert!(Arc::ptr_eq(&held_budget, &budgets.of(&user("ada"))), "a budget that is in use is kept");
        assert!(!budgets.of(&user("eve")).try_charge_stored(1000, now), "a spent budget is kept");
    }

    #[test]
    fn guests_of_one_public_address_have_one_budget() {
        let budgets = UserBudgets::with_limits(36_000, 0, LimitHits::default());
        let share_budget = |one: &str, other: &str| {
            let _leases =
                [(1, one), (2, other)].map(|(n, address)| budgets.bind_guest(&user(n), address.parse().unwrap()));
            Arc::ptr_eq(&budgets.of(&user(1)), &budgets.of(&user(2)))
        };
        assert!(share_budget("203.0.113.9", "::ffff:203.0.113.9"), "one address in both notations");
        assert!(share_budget("2001:db8::1", "2001:db8::2"), "one IPv6 network");
        assert!(!share_budget("203.0.113.9", "203.0.113.8"), "different addresses");
        assert!(!share_budget("10.0.0.1", "10.0.0.1"), "a private address");
    }
}
