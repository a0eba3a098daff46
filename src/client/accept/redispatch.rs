//! Has a load balancer *redispatch* a new client, i.e. retry its handshake on another node after a 503.
//!
//! A node with a [verdict](crate::deploy::verdict) lets the clients that it refuses retry. But it then has the fewest
//! connections, so a least-connections balancer sends them back. A handshake names no user, so the node rejects one
//! handshake for each user that it has disconnected. A wrong verdict thus diverts no more clients than it refuses.

use std::sync::Arc;

use parking_lot::Mutex;

/// The number of handshakes still to reject, or `None` while this is disabled. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Redispatches(Arc<Mutex<Option<usize>>>);

impl Redispatches {
    pub fn set_enabled(&self, is_enabled: bool) {
        let mut pending = self.0.lock();
        *pending = is_enabled.then(|| pending.unwrap_or_default());
    }

    pub fn is_enabled(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Records that a client was disconnected so that it retries elsewhere.
    pub fn add(&self) {
        if let Some(pending) = &mut *self.0.lock() {
            *pending += 1;
        }
    }

    /// True if the next handshake is to be rejected.
    pub(super) fn take(&self) -> bool {
        self.0.lock().as_mut().filter(|pending| **pending > 0).map(|pending| *pending -= 1).is_some()
    }
}
