//! Tracks when this node last heard from a leader.

use std::sync::Arc;

use tokio::{sync::watch, time::Instant};

/// Shows whether this node is isolated. openraft's `current_leader` cannot: it stays set on a follower that is cut off,
/// because with pre-votes the term never changes.
#[derive(Clone, Debug)]
pub struct LeaderContact(Arc<watch::Sender<Option<Instant>>>);

impl Default for LeaderContact {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(None)))
    }
}

impl LeaderContact {
    /// `None` if there has been no contact since startup.
    pub fn last(&self) -> Option<Instant> {
        *self.0.borrow()
    }

    pub fn subscribe(&self) -> watch::Receiver<Option<Instant>> {
        self.0.subscribe()
    }

    pub(crate) fn record(&self) {
        self.0.send_replace(Some(Instant::now()));
    }
}
