//! Tracks connections that are idle between requests, and evicts them when the node fills up or admits no new clients.
//!
//! Balancers and browsers keep connections open for a request that may never come. Such connections cost nothing until
//! new clients need the slots. Once more than half of the node's slots are in use, each new connection evicts the one
//! that has been idle longest.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// A connection that has been idle for less than this is not evicted, because its next request may be on the way.
pub(crate) const EVICTION_IDLE_TIME_MIN: Duration = Duration::from_secs(1);

/// All idle connections. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct IdleConnections(Arc<IdleConnectionsInner>);

#[derive(Default)]
struct IdleConnectionsInner {
    last_key: AtomicU64,
    /// True while every connection is closed as soon as it is idle.
    closes_all: AtomicBool,
    /// Keys increase in the order in which the connections became idle.
    connections: Mutex<BTreeMap<u64, IdleConnection>>,
}

struct IdleConnection {
    since: Instant,
    close_signal: Arc<Notify>,
}

impl IdleConnections {
    /// Evicts the longest-idle connection, provided it has been idle for `EVICTION_IDLE_TIME_MIN`.
    pub fn evict_oldest(&self) {
        self.evict_oldest_at(Instant::now());
    }

    /// While set, every connection is closed as soon as it is idle, including those that already are. Clients open a
    /// new connection for their next request.
    pub fn set_close_all(&self, closes_all: bool) {
        let connections = self.0.connections.lock();
        self.0.closes_all.store(closes_all, Relaxed);
        if closes_all {
            connections.values().for_each(|connection| connection.close_signal.notify_one());
        }
    }

    fn evict_oldest_at(&self, now: Instant) {
        let mut connections = self.0.connections.lock();
        if let Some(oldest) = connections.first_entry()
            && now.saturating_duration_since(oldest.get().since) >= EVICTION_IDLE_TIME_MIN
        {
            oldest.remove().close_signal.notify_one();
        }
    }
}

/// The idle state of one connection, which is idle from each response until the next request.
pub(super) struct ConnectionIdleState {
    pool: IdleConnections,
    /// This connection's key in `pool` when it was last idle. Initially 0, which no entry has.
    key: AtomicU64,
    close_signal: Arc<Notify>,
}

impl ConnectionIdleState {
    pub fn new(pool: IdleConnections) -> Self {
        Self { pool, key: AtomicU64::new(0), close_signal: Arc::default() }
    }

    pub fn mark_idle(&self) {
        let key = self.pool.0.last_key.fetch_add(1, Relaxed) + 1;
        self.key.store(key, Relaxed);
        let mut connections = self.pool.0.connections.lock();
        connections.insert(key, IdleConnection { since: Instant::now(), close_signal: self.close_signal.clone() });
        if self.closes_when_idle() {
            self.close_signal.notify_one();
        }
    }

    pub fn closes_when_idle(&self) -> bool {
        self.pool.0.closes_all.load(Relaxed)
    }

    pub fn mark_busy(&self) {
        self.leave_pool();
    }

    fn leave_pool(&self) {
        self.pool.0.connections.lock().remove(&self.key.load(Relaxed));
    }

    pub async fn evicted(&self) {
        self.close_signal.notified().await;
    }
}

impl Drop for ConnectionIdleState {
    fn drop(&mut self) {
        self.leave_pool();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Returns three connections, which became idle in this order.
    fn idle_states(pool: &IdleConnections) -> [ConnectionIdleState; 3] {
        let states = [(); 3].map(|()| ConnectionIdleState::new(pool.clone()));
        states.iter().for_each(ConnectionIdleState::mark_idle);
        states
    }

    /// Which connections were evicted since the previous call.
    fn take_evictions(states: &[ConnectionIdleState; 3]) -> [bool; 3] {
        states.each_ref().map(|state| state.evicted().now_or_never().is_some())
    }

    fn serve_request(state: &ConnectionIdleState) {
        state.mark_busy();
        state.mark_idle();
    }

    #[test]
    fn longest_idle_connection_is_evicted_first() {
        let pool = IdleConnections::default();
        let states = idle_states(&pool);
        serve_request(&states[0]);
        pool.evict_oldest();
        assert_eq!(take_evictions(&states), [false; 3], "none has been idle long enough");
        pool.evict_oldest_at(Instant::now() + EVICTION_IDLE_TIME_MIN);
        assert_eq!(take_evictions(&states), [false, true, false], "the first has had a request since");
        pool.set_close_all(true);
        assert_eq!(take_evictions(&states), [true, false, true], "the evicted connection has left the pool");
    }

    #[test]
    fn close_all_evicts_each_connection_as_soon_as_it_is_idle() {
        let pool = IdleConnections::default();
        let states = idle_states(&pool);
        states[1].mark_busy();
        states[2].mark_busy();
        pool.set_close_all(true);
        assert_eq!(take_evictions(&states), [true, false, false], "the others have a request");
        states[2].mark_idle();
        assert_eq!(take_evictions(&states), [false, false, true]);

        pool.set_close_all(false);
        serve_request(&states[0]);
        assert_eq!(take_evictions(&states), [false; 3], "idle connections stay open again");
    }

    #[test]
    fn dropped_connections_leave_the_pool() {
        let pool = IdleConnections::default();
        let states = idle_states(&pool);
        serve_request(&states[0]);
        drop(states);
        assert!(pool.0.connections.lock().is_empty());
    }
}
