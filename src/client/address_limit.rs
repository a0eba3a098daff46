//! Limits the connections per client address (`limits.connections-per-address`).
//!
//! Connections are counted by the client's real address, so a trusted balancer is exempt. If no balancer is configured,
//! private addresses are exempt too, because one of them may be a balancer, which would look like a single client.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use super::address::TrustedProxies;
use crate::limits::{
    address_quota::ip_to_quota_network,
    limit_hits::{ClientLimit, LimitHits},
};
use parking_lot::{Mutex, MutexGuard};

/// Counts the connections of each client address. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AddressConnectionLimit(Arc<AddressLimitInner>);

#[derive(Debug)]
struct AddressLimitInner {
    max: usize,
    counts: Mutex<HashMap<IpAddr, usize>>,
    limit_hits: LimitHits,
    exemption_logged: AtomicBool,
}

impl Default for AddressConnectionLimit {
    fn default() -> Self {
        Self::new(12_000, LimitHits::default())
    }
}

impl AddressConnectionLimit {
    pub fn new(max: usize, limit_hits: LimitHits) -> Self {
        Self(Arc::new(AddressLimitInner {
            max,
            counts: Mutex::default(),
            limit_hits,
            exemption_logged: AtomicBool::new(false),
        }))
    }

    /// Acquires a slot for one more connection from `client`, unless all slots of its address are in use.
    pub(super) fn try_acquire(
        &self,
        client: IpAddr,
        proxies: &TrustedProxies,
    ) -> Result<AddressSlot, AddressLimitReached> {
        let client = client.to_canonical();
        if proxies.trusts(client) || self.exempt_as_possible_balancer(client, proxies) {
            return Ok(AddressSlot(None));
        }
        let address = ip_to_quota_network(client);
        let mut counts = self.0.lock();
        let count = counts.entry(address).or_default();
        if *count < self.0.max {
            *count += 1;
            return Ok(AddressSlot(Some(Arc::new(AddressSlotGuard { limit: self.clone(), address }))));
        }
        drop(counts);
        if let Some(refused) = self.0.limit_hits.record(ClientLimit::ConnectionsPerAddress) {
            tracing::warn!(
                %address, max = self.0.max, refused,
                "an address has too many connections: further ones are refused; limits.connections-per-address sets \
                 the limit. If it is a balancer, add it to trusted-proxies"
            );
        }
        Err(AddressLimitReached)
    }

    /// True if `client` is exempt because of its private address. Logs the first such exemption.
    fn exempt_as_possible_balancer(&self, client: IpAddr, proxies: &TrustedProxies) -> bool {
        let is_exempt = !proxies.is_configured() && is_private_address(client);
        if is_exempt && !self.0.exemption_logged.swap(true, Relaxed) {
            tracing::info!(
                %client,
                "limits.connections-per-address does not count private addresses while trusted-proxies is empty, because they \
                 may be a balancer's"
            );
        }
        is_exempt
    }
}

impl AddressLimitInner {
    fn lock(&self) -> MutexGuard<'_, HashMap<IpAddr, usize>> {
        self.counts.lock()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct AddressLimitReached;

/// A connection's slot in its address's limit, or `None` if the address is exempt. Dropping the last clone releases it.
#[derive(Clone, Debug)]
pub(crate) struct AddressSlot(#[expect(dead_code, reason = "held for its drop")] Option<Arc<AddressSlotGuard>>);

#[derive(Debug)]
struct AddressSlotGuard {
    limit: AddressConnectionLimit,
    address: IpAddr,
}

impl Drop for AddressSlotGuard {
    fn drop(&mut self) {
        let mut counts = self.limit.0.lock();
        if let Some(count) = counts.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.address);
            }
        }
    }
}

/// True for loopback and private addresses, including the shared range that clouds use (100.64.0.0/10).
pub(crate) fn is_private_address(client: IpAddr) -> bool {
    match client {
        IpAddr::V4(v4) => {
            let [first, second, ..] = v4.octets();
            let is_shared = first == 100 && (64..128).contains(&second);
            v4.is_private() || v4.is_loopback() || v4.is_link_local() || is_shared
        }
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unique_local() || v6.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acquire(
        limit: &AddressConnectionLimit,
        client: &str,
        proxies: &TrustedProxies,
    ) -> Result<AddressSlot, AddressLimitReached> {
        limit.try_acquire(client.parse().unwrap(), proxies)
    }

    #[test]
    fn each_client_address_has_its_own_limit() {
        let limit = AddressConnectionLimit::new(2, LimitHits::default());
        let proxies = TrustedProxies::default();
        let first = acquire(&limit, "203.0.113.9", &proxies).unwrap();
        let _second = acquire(&limit, "::ffff:203.0.113.9", &proxies).unwrap();
        assert!(acquire(&limit, "203.0.113.9", &proxies).is_err());
        assert!(acquire(&limit, "203.0.113.8", &proxies).is_ok());
        drop(first);
        assert!(acquire(&limit, "203.0.113.9", &proxies).is_ok());
        assert_eq!(limit.0.lock().len(), 1, "only the address that still has a connection keeps its entry");
    }

    #[test]
    fn addresses_of_one_ipv6_network_share_a_limit() {
        let limit = AddressConnectionLimit::new(2, LimitHits::default());
        let proxies = TrustedProxies::default();
        let _same_network =
            ["2001:db8::1", "2001:db8::ffff:2"].map(|client| acquire(&limit, client, &proxies).unwrap());
        assert!(acquire(&limit, "2001:db8::3", &proxies).is_err());
        assert!(acquire(&limit, "2001:db8:0:1::3", &proxies).is_ok());
        assert_eq!(limit.0.lock().len(), 1, "the second network's slot was dropped, so its entry is removed");
    }

    #[test]
    fn possible_balancer_is_exempt_from_the_limit() {
        let limit = AddressConnectionLimit::new(0, LimitHits::default());
        for private in ["127.0.0.1", "10.0.0.1", "192.168.1.1", "100.64.0.1", "::1", "fd00::1"] {
            assert!(acquire(&limit, private, &TrustedProxies::default()).is_ok(), "{private} may be a balancer");
        }
        let configured = TrustedProxies::new(&["10.0.0.0/24".parse().unwrap()], "x-forwarded-for", false).unwrap();
        assert!(acquire(&limit, "10.0.0.1", &configured).is_ok());
        assert!(acquire(&limit, "10.0.1.1", &configured).is_err(), "known not to be a balancer");
    }
}
