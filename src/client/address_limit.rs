//! Limit on the connections of one client address (`limits.connections-per-address`).
//!
//! Connections are counted by the client's true address, so the address of a trusted balancer is exempt. While no
//! balancer is configured, private addresses are exempt too: one of them may be a balancer, which would appear as a
//! single client.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use super::address::Proxies;
use crate::limits::{
    reached::{Limit, Reached},
    shares::network,
};
use parking_lot::{Mutex, MutexGuard};

/// Number of connections of each client address. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Places(Arc<PlacesInner>);

#[derive(Debug)]
struct PlacesInner {
    max: usize,
    taken: Mutex<HashMap<IpAddr, usize>>,
    reached: Reached,
    /// True once the exemption of private addresses was logged.
    is_told: AtomicBool,
}

impl Default for Places {
    fn default() -> Self {
        Self::new(12_000, Reached::default())
    }
}

impl Places {
    /// Allows `max` connections for each address.
    pub fn new(max: usize, reached: Reached) -> Self {
        Self(Arc::new(PlacesInner { max, taken: Mutex::default(), reached, is_told: AtomicBool::new(false) }))
    }

    /// Acquires a slot for one more connection from `client`.
    ///
    /// # Errors
    /// When all slots of this address are in use.
    pub(super) fn take(&self, client: IpAddr, proxies: &Proxies) -> Result<Place, Full> {
        let client = client.to_canonical();
        if proxies.trusts(client) || self.is_idle(client, proxies) {
            return Ok(Place(None));
        }
        let address = network(client);
        let mut taken = self.0.lock();
        let count = taken.entry(address).or_default();
        if *count < self.0.max {
            *count += 1;
            return Ok(Place(Some(Arc::new(TakenPlaces { places: self.clone(), address }))));
        }
        drop(taken);
        if let Some(refused) = self.0.reached.count(Limit::ConnectionsPerAddress) {
            tracing::warn!(
                %address, max = self.0.max, refused,
                "an address has too many connections: further ones are refused; limits.connections-per-address sets how many \
                 may be. If it is a balancer, name it in trusted-proxies"
            );
        }
        Err(Full)
    }

    fn is_idle(&self, client: IpAddr, proxies: &Proxies) -> bool {
        let is_idle = !proxies.are_named() && is_private(client);
        if is_idle && !self.0.is_told.swap(true, Relaxed) {
            tracing::info!(
                %client,
                "limits.connections-per-address does not count private addresses while trusted-proxies is empty, because they \
                 may be a balancer's"
            );
        }
        is_idle
    }
}

impl PlacesInner {
    fn lock(&self) -> MutexGuard<'_, HashMap<IpAddr, usize>> {
        self.taken.lock()
    }
}

/// All slots of an address are in use.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Full;

/// Slot of one connection among those of its address, or `None` if the address is exempt. The slot is released when the
/// last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Place(#[expect(dead_code, reason = "held for its drop")] Option<Arc<TakenPlaces>>);

#[derive(Debug)]
struct TakenPlaces {
    places: Places,
    address: IpAddr,
}

impl Drop for TakenPlaces {
    fn drop(&mut self) {
        let mut taken = self.places.0.lock();
        if let Some(count) = taken.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                taken.remove(&self.address);
            }
        }
    }
}

/// True if an address belongs to this machine or a private network, including the shared range of clouds
/// (100.64.0.0/10).
fn is_private(client: IpAddr) -> bool {
    match client {
        IpAddr::V4(v4) => {
            let [a, b, ..] = v4.octets();
            v4.is_private() || v4.is_loopback() || v4.is_link_local() || (a == 100 && b & 0xc0 == 64)
        }
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unique_local() || v6.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(places: &Places, client: &str, proxies: &Proxies) -> Result<Place, Full> {
        places.take(client.parse().unwrap(), proxies)
    }

    #[test]
    fn each_true_address_has_its_places() {
        let (places, proxies) = (Places::new(2, Reached::default()), Proxies::default());
        let first = take(&places, "203.0.113.9", &proxies).unwrap();
        let _second = take(&places, "::ffff:203.0.113.9", &proxies).unwrap();
        assert!(take(&places, "203.0.113.9", &proxies).is_err());
        assert!(take(&places, "203.0.113.8", &proxies).is_ok());
        drop(first);
        assert!(take(&places, "203.0.113.9", &proxies).is_ok());
        let _of_one_network =
            ["2001:db8::1", "2001:db8::ffff:2"].map(|client| take(&places, client, &proxies).unwrap());
        assert!(take(&places, "2001:db8::3", &proxies).is_err());
        assert!(take(&places, "2001:db8:0:1::3", &proxies).is_ok());
        assert_eq!(places.0.lock().len(), 2, "addresses without connections are removed");
    }

    #[test]
    fn a_balancer_is_no_client() {
        let places = Places::new(0, Reached::default());
        for private in ["127.0.0.1", "10.0.0.1", "192.168.1.1", "100.64.0.1", "::1", "fd00::1"] {
            assert!(take(&places, private, &Proxies::default()).is_ok(), "{private} may be a balancer");
        }
        let named = Proxies::new(&["10.0.0.0/24".parse().unwrap()], "x-forwarded-for", false).unwrap();
        assert!(take(&places, "10.0.0.1", &named).is_ok());
        assert!(take(&places, "10.0.1.1", &named).is_err(), "known not to be a balancer");
    }
}
