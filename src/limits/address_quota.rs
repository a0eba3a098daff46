//! Per-address quotas on permit pools that any client can draw from, such as the slots for backend requests. No address
//! can starve the others.
//!
//! - [`AddressQuota::try_acquire`] refuses an address that already holds as many permits as are free, so one address
//!   can get half of them, and two a third each.
//! - [`AddressQuota::acquire`] takes any free permit, or else waits. A waiter is served before all waiters whose
//!   address holds more permits.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// A pool of permits that addresses share fairly. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AddressQuota(Arc<PermitPool>);

#[derive(Debug)]
struct PermitPool {
    is_newest_first: bool,
    state: Mutex<PermitPoolState>,
}

#[derive(Debug, Default)]
struct PermitPoolState {
    size: usize,
    in_use: usize,
    by_address: HashMap<IpAddr, AddressPermits>,
    /// The addresses that have waiters, in serving order.
    waiting_addresses: BTreeSet<QueueKey>,
    /// Counts the waiters so far. A waiter's *rank* is derived from this count, and the lowest rank is served first.
    arrivals: u64,
}

/// Sorts by its fields, in this order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueueKey {
    permits_held: usize,
    first_waiter_rank: u64,
    address: IpAddr,
}

#[derive(Debug, Default)]
struct AddressPermits {
    held: usize,
    /// Keyed by rank.
    waiting: BTreeMap<u64, Waiter>,
}

#[derive(Debug)]
struct Waiter {
    sender: oneshot::Sender<QuotaPermit>,
    since: Instant,
}

/// Dropping this returns the permit to its [`AddressQuota`].
#[derive(Debug)]
pub struct QuotaPermit {
    pool: Arc<PermitPool>,
    address: IpAddr,
}

impl AddressQuota {
    pub fn new(size: usize) -> Self {
        Self(Arc::new(PermitPool::new(size)))
    }

    /// Creates a pool that serves the newest waiter first (LIFO) when addresses hold equally many permits.
    pub(crate) fn newest_first(size: usize) -> Self {
        Self(Arc::new(PermitPool { is_newest_first: true, ..PermitPool::new(size) }))
    }

    /// Changes the number of permits, and hands any new ones to waiters. Permits in use stay valid.
    pub(crate) fn resize(&self, size: usize) {
        self.0.state.lock().size = size;
        while self.0.serve_next_waiter(self.0.state.lock()) {}
    }

    /// Returns `None` if no permit is free, or the address has reached its quota.
    pub fn try_acquire(&self, address: IpAddr) -> Option<QuotaPermit> {
        let address = ip_to_quota_network(address);
        let mut state = self.0.state.lock();
        let held = state.permits_held_by(address);
        let free = state.size.saturating_sub(state.in_use);
        (held < free).then(|| self.0.grant(&mut state, address))
    }

    pub async fn acquire(&self, address: IpAddr) -> QuotaPermit {
        let address = ip_to_quota_network(address);
        let (receiver, rank) = {
            let mut state = self.0.state.lock();
            if state.in_use < state.size {
                return self.0.grant(&mut state, address);
            }
            let (sender, receiver) = oneshot::channel();
            state.arrivals += 1;
            let rank = if self.0.is_newest_first { u64::MAX - state.arrivals } else { state.arrivals };
            state.update_address(address, |entry| entry.waiting.insert(rank, Waiter { sender, since: Instant::now() }));
            (receiver, rank)
        };
        let _waiter = WaiterGuard { pool: &self.0, address, rank };
        receiver.await.expect("a pool keeps each waiter until a permit is free")
    }

    /// Waits for a permit and holds it while the runtime polls each ready task once. This interleaves a burst of work
    /// with other tasks, without letting a slow client or backend delay anyone.
    pub(crate) async fn hold_for_one_round(&self, address: IpAddr) {
        let _permit = self.acquire(address).await;
        tokio::task::yield_now().await;
    }

    /// How long the oldest waiter has been waiting. Zero if there is none.
    pub(crate) fn queue_age(&self) -> Duration {
        let state = self.0.state.lock();
        let waiters = state.by_address.values().flat_map(|entry| entry.waiting.values());
        waiters.map(|waiter| waiter.since).min().map_or(Duration::ZERO, |since| since.elapsed())
    }

    #[cfg(test)]
    fn is_exhausted(&self) -> bool {
        let state = self.0.state.lock();
        state.in_use >= state.size
    }
}

impl PermitPool {
    fn new(size: usize) -> Self {
        Self { is_newest_first: false, state: Mutex::new(PermitPoolState { size, ..Default::default() }) }
    }

    fn grant(self: &Arc<Self>, state: &mut PermitPoolState, address: IpAddr) -> QuotaPermit {
        state.in_use += 1;
        state.update_address(address, |entry| entry.held += 1);
        QuotaPermit { pool: self.clone(), address }
    }

    /// Gives a free permit to the next waiter. Returns false if there is no permit or no waiter.
    fn serve_next_waiter(self: &Arc<Self>, mut state: MutexGuard<PermitPoolState>) -> bool {
        if state.in_use >= state.size {
            return false;
        }
        let Some((address, sender)) = state.pop_fairest_waiter() else { return false };
        let permit = self.grant(&mut state, address);
        // Unlock first: if the waiter is gone, its permit is dropped, which takes the lock.
        drop(state);
        drop(sender.send(permit));
        true
    }
}

impl PermitPoolState {
    fn permits_held_by(&self, address: IpAddr) -> usize {
        self.by_address.get(&address).map_or(0, |entry| entry.held)
    }

    /// Updates an address's state, and its position in `waiting_addresses`.
    fn update_address<T>(&mut self, address: IpAddr, change: impl FnOnce(&mut AddressPermits) -> T) -> T {
        let mut entry = self.by_address.remove(&address).unwrap_or_default();
        let queue_key = |entry: &AddressPermits| {
            let first_waiter_rank = *entry.waiting.keys().next()?;
            Some(QueueKey { permits_held: entry.held, first_waiter_rank, address })
        };
        if let Some(before) = queue_key(&entry) {
            self.waiting_addresses.remove(&before);
        }
        let result = change(&mut entry);
        if let Some(after) = queue_key(&entry) {
            self.waiting_addresses.insert(after);
        }
        if entry.held > 0 || !entry.waiting.is_empty() {
            self.by_address.insert(address, entry);
        }
        result
    }

    fn pop_fairest_waiter(&mut self) -> Option<(IpAddr, oneshot::Sender<QuotaPermit>)> {
        let address = self.waiting_addresses.first()?.address;
        let (_, waiter) = self.update_address(address, |entry| entry.waiting.pop_first())?;
        Some((address, waiter.sender))
    }
}

/// Removes a cancelled waiter from its queue.
struct WaiterGuard<'a> {
    pool: &'a PermitPool,
    address: IpAddr,
    rank: u64,
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.pool.state.lock().update_address(self.address, |entry| entry.waiting.remove(&self.rank));
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        let mut state = self.pool.state.lock();
        state.in_use -= 1;
        state.update_address(self.address, |entry| entry.held -= 1);
        self.pool.serve_next_waiter(state);
    }
}

/// Returns the network that counts as one client: a single IPv4 address, or an IPv6 /64.
pub fn ip_to_quota_network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn parse_ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn no_address_gets_all_permits() {
        let pool = AddressQuota::new(100);
        let take = |address: &str| std::iter::from_fn(|| pool.try_acquire(parse_ip(address))).collect::<Vec<_>>();
        let greedy = take("203.0.113.9");
        let second = take("2001:db8::1");
        assert!(pool.try_acquire(parse_ip("2001:db8::2")).is_none(), "it is in the same /64");
        let third = take("203.0.113.8");
        assert_eq!([greedy.len(), second.len(), third.len()], [50, 25, 13], "each gets half of what is left");
        drop((greedy, second, third));
        assert!(pool.0.state.lock().by_address.is_empty());
    }

    #[tokio::test]
    async fn waiter_whose_address_holds_fewer_permits_is_served_first() {
        let pool = AddressQuota::new(2);
        let greedy = parse_ip("203.0.113.9");
        let other = parse_ip("203.0.113.8");
        let mut held = vec![pool.acquire(greedy).await, pool.acquire(greedy).await];
        let mut greedy_waiter = Box::pin(pool.acquire(greedy));
        let mut cancelled_waiter = Box::pin(pool.acquire(other));
        let mut late_waiter = Box::pin(pool.acquire(other));
        // A waiter joins the queue when it is first polled.
        for waiter in [&mut greedy_waiter, &mut cancelled_waiter, &mut late_waiter] {
            assert!(waiter.now_or_never().is_none());
        }
        assert!(pool.is_exhausted());
        drop(cancelled_waiter);

        held.pop();
        assert!((&mut greedy_waiter).now_or_never().is_none(), "it came first, but its address still holds one");
        let late_permit = late_waiter.now_or_never().expect("its address holds none");

        held.pop();
        let greedy_permit = greedy_waiter.now_or_never().expect("a permit is free");

        drop((late_permit, greedy_permit));
        assert!(!pool.is_exhausted() && pool.0.state.lock().by_address.is_empty());
    }

    #[test]
    fn waiter_that_gives_up_leaves_nothing_behind() {
        let pool = AddressQuota::newest_first(0);
        assert!(pool.acquire(parse_ip("203.0.113.9")).now_or_never().is_none());
        assert!(pool.0.state.lock().by_address.is_empty());
    }

    #[test]
    fn resized_pool_serves_waiters_up_to_its_new_size() {
        let pool = AddressQuota::new(0);
        let mut waiting = [(); 3].map(|()| Box::pin(pool.acquire(parse_ip("203.0.113.9"))));
        assert!(waiting.iter_mut().all(|waiter| waiter.now_or_never().is_none()));

        pool.resize(2);
        let [first, second, mut third] = waiting;
        let [first, second] = [first, second].map(|waiter| waiter.now_or_never().expect("the pool has grown"));

        pool.resize(1);
        drop(first);
        assert!((&mut third).now_or_never().is_none(), "the shrunken pool is still exhausted");
        drop(second);
        assert!(third.now_or_never().is_some());
    }

    /// This test runs without a runtime, because tokio's cooperative budget makes a task yield after a number of polls.
    #[test]
    fn thousands_of_waiters_all_get_a_permit() {
        for addresses in [1, 5000] {
            let pool = AddressQuota::new(2);
            let address_of = |n: u32| IpAddr::from((n % addresses).to_be_bytes());
            let held = [0, 1].map(|n| pool.acquire(address_of(n)).now_or_never().expect("a permit is free"));
            let mut waiting: Vec<_> = (0..5000).map(|n| Box::pin(pool.acquire(address_of(n)))).collect();
            assert!(waiting.iter_mut().all(|waiter| waiter.now_or_never().is_none()));

            drop(held);
            for waiter in waiting {
                waiter.now_or_never().expect("the earlier waiters have released their permits");
            }
            assert!(pool.0.state.lock().by_address.is_empty());
        }
    }
}
