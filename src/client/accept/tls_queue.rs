//! Paces TLS handshakes, which come before [admission control](crate::client::admission) sees a request. Each takes a millisecond or
//! more with an RSA key, so a crowd's would stall the connected clients for seconds.
//!
//! A connection shows its purpose only after its handshake. So the newest goes first: once a crowd has arrived, later health checks and
//! the requests of admitted clients overtake it. Addresses that probe `/readyz` also have a queue of their own.

use std::net::IpAddr;

use super::balancer_probes::BalancerProbes;
use crate::limits::address_quota::AddressQuota;

/// Largest number of handshakes that leave a queue while the runtime runs each of its waiting tasks once.
const TLS_HANDSHAKES_PER_ROUND_MAX: usize = 4;

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct TlsQueue {
    probes: BalancerProbes,
    balancers: AddressQuota,
    clients: AddressQuota,
}

impl TlsQueue {
    pub fn new(probes: BalancerProbes) -> Self {
        let queue = || AddressQuota::newest_first(TLS_HANDSHAKES_PER_ROUND_MAX);
        Self { probes, balancers: queue(), clients: queue() }
    }

    /// Waits until a connection from this address may begin its handshake.
    pub async fn wait(&self, from: IpAddr) {
        let queue = if self.probes.was_probed_by(from) { &self.balancers } else { &self.clients };
        queue.hold_for_one_round(from).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn health_check_and_newest_connection_overtake_a_storm() {
        const BALANCER: u32 = 500;
        const LAST: u32 = 1000;
        let address = |nth: u32| IpAddr::from(nth.to_be_bytes());
        let queue = TlsQueue::new(BalancerProbes::default());
        queue.probes.record_probe(address(BALANCER));
        let mut connections = JoinSet::new();
        for nth in 0..=LAST {
            let queue = queue.clone();
            connections.spawn(async move {
                queue.wait(address(nth)).await;
                nth
            });
        }
        let first = &connections.join_all().await[..100];
        assert!(first.contains(&BALANCER) && first.contains(&LAST), "{first:?}");
    }
}
