//! Paces TLS handshakes, which happen before [admission control](crate::client::admission) sees a request. Each takes a
//! millisecond or more with an RSA key, so a connection storm would stall connected clients for seconds.
//!
//! A connection's purpose is unknown until after its handshake, so the newest goes first. That lets later health checks
//! and admitted clients' requests overtake a storm. Addresses that probe `/readyz` also get their own queue.

use std::net::IpAddr;

use super::balancer_probes::BalancerProbes;
use crate::limits::address_quota::AddressQuota;

/// Maximum number of handshakes that leave a queue per round, in which the runtime polls each ready task once.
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
