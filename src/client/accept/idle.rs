//! Connections that are idle between two requests. They are evicted to free capacity when a node fills up, or because
//! the node admits no new clients.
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

/// Shortest idle time after which a connection is closed. The next request may be on its way before that.
const WAIT_MIN: Duration = Duration::from_secs(1);

/// All idle connections, in the order in which they became idle. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct IdleConnections(Arc<IdleInner>);

#[derive(Default)]
struct IdleInner {
    last: AtomicU64,
    /// True while every connection is closed as soon as it is idle.
    closes_all: AtomicBool,
    all: Mutex<BTreeMap<u64, (Instant, Arc<Notify>)>>,
}

impl IdleConnections {
    /// Closes the connection that has been idle longest, if that is at least `IDLE_TIME_MIN`.
    pub fn close_one(&self) {
        self.close_one_at(Instant::now());
    }

    /// Closes all idle connections, and from now on each one that becomes idle. `false` switches that off. A client
    /// that has a further request opens a new connection for it.
    pub fn close_all(&self, closes: bool) {
        let all = self.0.all.lock();
        self.0.closes_all.store(closes, Relaxed);
        if closes {
            all.values().for_each(|(_, connection)| connection.notify_one());
        }
    }

    fn close_one_at(&self, now: Instant) {
        let mut all = self.0.all.lock();
        let longest = all.first_entry().filter(|entry| now.saturating_duration_since(entry.get().0) >= WAIT_MIN);
        if let Some(entry) = longest {
            entry.remove().1.notify_one();
        }
    }
}

/// Idle state of one connection, which is idle from each response until its next request.
pub(super) struct Wait {
    idle: IdleConnections,
    turn: AtomicU64,
    closes: Arc<Notify>,
}

impl Wait {
    pub fn new(idle: IdleConnections) -> Self {
        Self { idle, turn: AtomicU64::new(0), closes: Arc::default() }
    }

    /// Marks the connection as idle after a response.
    pub fn begin(&self) {
        let turn = self.idle.0.last.fetch_add(1, Relaxed) + 1;
        self.turn.store(turn, Relaxed);
        let mut all = self.idle.0.all.lock();
        all.insert(turn, (Instant::now(), self.closes.clone()));
        if self.idle.0.closes_all.load(Relaxed) {
            self.closes.notify_one();
        }
    }

    /// True if the connection will be closed as soon as it is idle.
    pub fn closes_soon(&self) -> bool {
        self.idle.0.closes_all.load(Relaxed)
    }

    /// Marks the connection as busy, because a request has come.
    pub fn end(&self) {
        self.idle.0.all.lock().remove(&self.turn.load(Relaxed));
    }

    /// Completes when the connection is evicted and has to close.
    pub async fn is_over(&self) {
        self.closes.notified().await;
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn who_waits_longest_makes_room_first() {
        let idle = IdleConnections::default();
        let waits = [(); 3].map(|()| Wait::new(idle.clone()));
        waits.iter().for_each(Wait::begin);
        // The first connection gets a request, and is idle again afterwards.
        waits[0].end();
        waits[0].begin();
        idle.close_one();
        let over = || waits.each_ref().map(|wait| wait.is_over().now_or_never().is_some());
        assert_eq!(over(), [false; 3], "they have only just begun");
        idle.close_one_at(Instant::now() + WAIT_MIN);
        assert_eq!(over(), [false, true, false]);
        waits[2].end();
        idle.close_all(true);
        assert_eq!(over(), [true, false, false], "the others have a request");
        waits[2].begin();
        assert_eq!(over(), [false, false, true]);
        idle.close_all(false);
        waits[0].end();
        waits[0].begin();
        assert_eq!(over(), [false; 3]);
        drop(waits);
        assert!(idle.0.all.lock().is_empty());
    }
}
