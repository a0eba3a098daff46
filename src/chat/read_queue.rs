//! The node's queue for the reads that clients cause: queries, and attaching a user who is in many rooms.
//!
//! The runtime runs ready tasks in FIFO order, and no command is applied during a read. A thousand concurrent reads
//! would delay every message, and all finish after their clients have given up. So only a few run at a time, each to
//! completion. A user has one query and one attach in the queue at most (`budget`), so users take turns.
//!
//! Each kind of read has its own slots, so that a wave of room lists delays neither a history page nor a recovery.

use std::{net::IpAddr, sync::Arc, time::Duration};

use tokio::{task::yield_now, time::timeout};

use crate::{
    client::admission::{AdaptivePermit, AdaptiveQuota},
    limits::address_quota::{AddressQuota, QuotaPermit},
};

/// Work for up to this many rooms is as cheap as other requests.
pub const FEW_ROOMS_MAX: usize = 32;
/// Half of the client module's ack timeout, so that a client is refused before it gives up and repeats the request.
const QUERY_QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer, because a client that is disconnected must authenticate again.
const ATTACH_QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// Reads share the state's lock, so more slots would not be faster. These hide a query's wait for the player.
const SHORT_QUERY_SLOTS: usize = 8;
const LONG_QUERY_SLOTS: usize = 2;

#[derive(Clone, Copy)]
pub enum QuerySize {
    /// One page from one room, or a short list of rooms.
    Short,
    /// The details of more than [`FEW_ROOMS_MAX`] rooms.
    Long,
}

pub struct ReadQueue {
    short_queries: AddressQuota,
    long_queries: AddressQuota,
    /// An attach includes a commit, so no fixed number of slots would suit both a nearby and a distant leader.
    pub attaches: Arc<AdaptiveQuota>,
}

#[derive(Debug)]
pub struct QueueTimeout;

impl Default for ReadQueue {
    fn default() -> Self {
        Self {
            short_queries: AddressQuota::new(SHORT_QUERY_SLOTS),
            long_queries: AddressQuota::new(LONG_QUERY_SLOTS),
            attaches: AdaptiveQuota::new(),
        }
    }
}

impl ReadQueue {
    /// Waits for a slot. Hold it until the query's result is encoded.
    pub async fn admit_query(&self, size: QuerySize, client: IpAddr) -> Result<QuotaPermit, QueueTimeout> {
        let slots = match size {
            QuerySize::Short => &self.short_queries,
            QuerySize::Long => &self.long_queries,
        };
        let slot = timeout(QUERY_QUEUE_TIMEOUT, slots.acquire(client)).await.map_err(|_| QueueTimeout)?;
        // A query that never suspends would free its slot before the next task runs, so none would ever wait.
        yield_now().await;
        Ok(slot)
    }

    /// Waits until a user with many rooms may be attached. Hold the slot until the replay has been read.
    pub async fn admit_attach(&self, client: IpAddr) -> Result<AdaptivePermit, QueueTimeout> {
        timeout(ATTACH_QUEUE_TIMEOUT, self.attaches.acquire(client)).await.map_err(|_| QueueTimeout)
    }

    /// How long the oldest query or attach has been waiting.
    pub fn queue_age(&self) -> Duration {
        self.short_queries.queue_age().max(self.long_queries.queue_age()).max(self.attaches.queue_age())
    }
}

#[cfg(test)]
mod tests {
    use std::{net::Ipv4Addr, pin::pin};

    use futures_util::{FutureExt, future::join_all};

    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    #[tokio::test]
    async fn query_waits_only_for_its_own_kind_and_is_refused_in_the_end() {
        let queue = ReadQueue::default();
        let mut running = join_all((0..LONG_QUERY_SLOTS).map(|_| queue.admit_query(QuerySize::Long, CLIENT))).await;
        let mut first = pin!(queue.admit_query(QuerySize::Long, CLIENT));
        let mut second = pin!(queue.admit_query(QuerySize::Long, CLIENT));
        assert!(first.as_mut().now_or_never().is_none() && second.as_mut().now_or_never().is_none());

        assert!(queue.admit_query(QuerySize::Short, CLIENT).await.is_ok());
        assert!(queue.admit_attach(CLIENT).await.is_ok());
        assert!(queue.queue_age() > Duration::ZERO);

        running.pop();
        let (first, second) = tokio::join!(first, second);
        assert!(first.is_ok() && second.is_err());
    }
}
