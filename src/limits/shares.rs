//! Per-address quotas on pools of permits that any client can acquire, such as those for requests to the application's
//! backend. No address can starve the others.
//!
//! - [`AddressQuota::try_acquire`] refuses an address that holds as many permits as are free. So one address gets half
//!   of them, and two get a third each.
//! - A waiter in [`AddressQuota::acquire`] is served before all waiters whose address holds more permits.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// A pool of permits that addresses share fairly. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Shares(Arc<Pool>);

#[derive(Debug)]
struct Pool {
    size: usize,
    places: Mutex<Taken>,
}

#[derive(Debug, Default)]
struct Taken {
    all: usize,
    by: HashMap<IpAddr, OfAddress>,
    /// Addresses with waiters, in the order in which they get the next permits: by the number of permits that each
    /// holds, then by the arrival of its first waiter.
    next: BTreeSet<(usize, u64, IpAddr)>,
    arrivals: u64,
}

/// Number of permits that one address holds, and its queue of waiters.
#[derive(Debug, Default)]
struct OfAddress {
    held: usize,
    waiting: VecDeque<(u64, oneshot::Sender<Share>)>,
}

/// A permit of an [`AddressQuota`]. Dropping it releases the permit.
#[derive(Debug)]
pub struct Share {
    pool: Arc<Pool>,
    address: IpAddr,
}

impl Shares {
    pub fn new(size: usize) -> Self {
        Self(Arc::new(Pool { size, places: Mutex::default() }))
    }

    /// Acquires a permit for a client at `address`. Returns `None` if none is free, or the address has reached its
    /// quota.
    pub fn take(&self, address: IpAddr) -> Option<Share> {
        let address = network(address);
        let mut taken = self.0.places.lock();
        let (held, free) = (taken.held(address), self.0.size.saturating_sub(taken.all));
        (held < free).then(|| self.0.hand_out(&mut taken, address))
    }

    /// Waits for a permit for a client at `address`.
    pub async fn wait(&self, address: IpAddr) -> Share {
        let address = network(address);
        let handed = {
            let mut taken = self.0.places.lock();
            if taken.all < self.0.size {
                return self.0.hand_out(&mut taken, address);
            }
            let (give, handed) = oneshot::channel();
            taken.arrivals += 1;
            let arrival = taken.arrivals;
            taken.change(address, |of| of.waiting.push_back((arrival, give)));
            handed
        };
        handed.await.expect("a pool keeps each waiter until a permit is free")
    }

    /// True if all permits are in use.
    #[cfg(test)]
    fn are_taken(&self) -> bool {
        self.0.places.lock().all >= self.0.size
    }
}

impl Pool {
    fn hand_out(self: &Arc<Self>, taken: &mut Taken, address: IpAddr) -> Share {
        taken.all += 1;
        taken.change(address, |of| of.held += 1);
        Share { pool: self.clone(), address }
    }
}

impl Taken {
    fn held(&self, address: IpAddr) -> usize {
        self.by.get(&address).map_or(0, |of| of.held)
    }

    /// Updates the state of an address, and its position in `next_waiting`.
    fn change<T>(&mut self, address: IpAddr, change: impl FnOnce(&mut OfAddress) -> T) -> T {
        let mut of = self.by.remove(&address).unwrap_or_default();
        let place = |of: &OfAddress| of.waiting.front().map(|(arrival, _)| (of.held, *arrival, address));
        if let Some(before) = place(&of) {
            self.next.remove(&before);
        }
        let changed = change(&mut of);
        self.next.extend(place(&of));
        if of.held > 0 || !of.waiting.is_empty() {
            self.by.insert(address, of);
        }
        changed
    }

    /// Pops the earliest waiter among those whose address holds the fewest permits.
    fn next(&mut self) -> Option<(IpAddr, oneshot::Sender<Share>)> {
        while let Some((_, _, address)) = self.next.first().copied() {
            match self.change(address, |of| of.waiting.pop_front()) {
                Some((_, give)) if !give.is_closed() => return Some((address, give)),
                _ => {}
            }
        }
        None
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut taken = self.pool.places.lock();
        taken.all -= 1;
        taken.change(self.address, |of| of.held -= 1);
        let Some((address, give)) = taken.next() else { return };
        let share = self.pool.hand_out(&mut taken, address);
        // Unlock first: if the waiter has gone, its permit is dropped, which takes the lock.
        drop(taken);
        drop(give.send(share));
    }
}

/// The network that counts as one client: a single IPv4 address, or all IPv6 addresses with the same first 64 bits.
pub fn network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn no_address_takes_all_places() {
        let pool = Shares::new(100);
        let take = |address: &str| std::iter::from_fn(|| pool.take(ip(address))).collect::<Vec<_>>();
        let greedy = take("203.0.113.9");
        let second = take("2001:db8::1");
        assert!(pool.take(ip("2001:db8::2")).is_none(), "it is of the same network");
        let third = take("203.0.113.8");
        assert_eq!([greedy.len(), second.len(), third.len()], [50, 25, 13]);
        drop((greedy, second, third));
        assert!(pool.0.places.lock().by.is_empty());
    }

    #[tokio::test]
    async fn who_waits_comes_before_those_that_hold_more() {
        let pool = Shares::new(2);
        let (greedy, other) = (ip("203.0.113.9"), ip("203.0.113.8"));
        let mut held = vec![pool.wait(greedy).await, pool.wait(greedy).await];
        let mut third = Box::pin(pool.wait(greedy));
        let mut gone = Box::pin(pool.wait(other));
        let mut late = Box::pin(pool.wait(other));
        assert!((&mut third).now_or_never().is_none() && (&mut gone).now_or_never().is_none());
        assert!((&mut late).now_or_never().is_none() && pool.are_taken());
        drop(gone);
        held.pop();
        assert!((&mut third).now_or_never().is_none());
        let late = late.now_or_never().expect("its address holds none");
        held.pop();
        let third = third.now_or_never().expect("a permit is free");
        drop((late, third));
        assert!(!pool.are_taken() && pool.0.places.lock().by.is_empty());
    }

    /// This test runs without a runtime, because tokio's cooperative budget makes a task yield after a number of polls.
    #[test]
    fn many_can_wait() {
        for addresses in [1, 5000] {
            let pool = Shares::new(2);
            let at = |n: u32| IpAddr::from((n % addresses).to_be_bytes());
            let held = [0, 1].map(|n| pool.wait(at(n)).now_or_never().expect("a permit is free"));
            let mut waiting: Vec<_> = (0..5000).map(|n| Box::pin(pool.wait(at(n)))).collect();
            assert!(waiting.iter_mut().all(|each| each.now_or_never().is_none()));
            drop(held);
            for each in waiting {
                each.now_or_never().expect("the earlier waiters have released their permits");
            }
            assert!(pool.0.places.lock().by.is_empty());
        }
    }
}
