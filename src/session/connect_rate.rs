//! Rate-limits connecting clients (`limits.handshakes`).
//!
//! Each admitted client costs a log entry, and when a node dies, all of its clients connect to the other nodes at once.
//! They are delayed here for a few seconds rather than refused. Clients resuming a session have priority: they wait
//! only for each other, while new clients wait for everyone ahead of them.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use moim_raft::command::PidHash;
use tokio::time::{sleep, timeout};

use super::{Sessions, connect_error::ConnectRefusal};
use crate::limits::{
    address_quota::{AddressQuota, QuotaPermit},
    limit_hits::ClientLimit,
    rate::{RateLimit, RateMeter},
};

/// A client that would have to wait longer than this is disconnected, and retries, perhaps on another node.
const CONNECT_DELAY_MAX: Duration = Duration::from_secs(10);

/// Rate-limits CONNECTs to this node. A returning client counts against both meters, but waits only for `returning`.
#[derive(Default)]
pub struct ConnectLimiter {
    returning: RateMeter,
    all: RateMeter,
}

impl ConnectLimiter {
    /// Counts a client and returns its delay, or `None` if that exceeds `CONNECT_DELAY_MAX`.
    fn next_delay(&self, is_returning: bool, per_second: usize, now: Instant) -> Option<Duration> {
        let rate = RateLimit { per_second: per_second as u64, burst: per_second as u64 };
        let delay_behind_all = self.all.spend_and_get_delay(1, rate, CONNECT_DELAY_MAX, now);
        if is_returning {
            self.returning.spend_and_get_delay(1, rate, CONNECT_DELAY_MAX, now)
        } else {
            delay_behind_all
        }
    }
}

/// Counts both the CONNECTs that are waiting and those in progress.
const UNSERVED_CONNECTS_MAX: usize = 64;

/// Rate-limits CONNECTs to namespaces that this node does not serve, because each triggers a query to the other nodes.
pub struct UnservedNamespaceLimiter {
    limiter: ConnectLimiter,
    /// A client needs a permit before it counts against the rate limit, so that no single address can exhaust the rate.
    quota: AddressQuota,
}

impl Default for UnservedNamespaceLimiter {
    fn default() -> Self {
        Self { limiter: ConnectLimiter::default(), quota: AddressQuota::new(UNSERVED_CONNECTS_MAX) }
    }
}

impl Sessions {
    /// Waits until a client at this address may trigger a namespace query. Hold the permit until the other nodes
    /// respond.
    ///
    /// # Errors
    /// If too many clients are waiting.
    pub(crate) async fn throttle_unserved_connect(&self, address: IpAddr) -> Result<QuotaPermit, ConnectRefusal> {
        let permit =
            timeout(CONNECT_DELAY_MAX, self.unserved.quota.acquire(address)).await.map_err(|_| ConnectRefusal::Cut)?;
        self.wait_for_limiter(&self.unserved.limiter, None).await?;
        Ok(permit)
    }

    /// # Errors
    /// If too many clients are waiting.
    pub(crate) async fn throttle_connect(&self, pid: Option<PidHash>) -> Result<(), ConnectRefusal> {
        self.wait_for_limiter(&self.connect_limiter, pid).await
    }

    async fn wait_for_limiter(&self, limiter: &ConnectLimiter, pid: Option<PidHash>) -> Result<(), ConnectRefusal> {
        let is_returning = pid.is_some_and(|pid| self.store.read(|state| state.session_of_pid(&pid).is_some()));
        let per_second = self.limits.handshakes;
        let delay = limiter.next_delay(is_returning, per_second, Instant::now());
        if delay == Some(Duration::ZERO) {
            return Ok(());
        }
        if let Some(delayed_clients) = self.metrics.limit_hits.record(ClientLimit::Handshakes) {
            tracing::warn!(
                per_second,
                waited = delayed_clients,
                "many clients are connecting at once, and are delayed by the rate limit; limits.handshakes sets how \
                 many may connect per second"
            );
        }
        let Some(delay) = delay else { return Err(ConnectRefusal::Cut) };
        // Boxed, because otherwise every task would reserve memory for this future.
        Box::pin(sleep(delay)).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returning_clients_have_priority() {
        let limiter = ConnectLimiter::default();
        let now = Instant::now();
        // At 100 per second, each client beyond the first 100 adds 10 ms.
        let delay_ms = |is_returning| limiter.next_delay(is_returning, 100, now).map(|wait| wait.as_millis());
        let new = || delay_ms(false);
        let returning = || delay_ms(true);

        assert!((0..100).all(|_| new() == Some(0)), "a second's worth at once");
        assert_eq!(new(), Some(10));
        assert_eq!(returning(), Some(0), "a returning client overtakes new ones");
        assert_eq!(new(), Some(30), "a new client also waits for the returning one");

        assert!((0..99).all(|_| returning() == Some(0)), "returning clients have their own burst of 100");
        assert_eq!(returning(), Some(10));
        assert_eq!(new(), Some(1040), "this is client 204, which is 104 beyond the burst");

        for _ in 0..1000 {
            new();
        }
        assert_eq!(new(), None, "the delay would exceed CONNECT_DELAY_MAX");
        assert_eq!(returning(), Some(20));
    }
}
