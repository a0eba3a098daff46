//! The time of this node's last contact with a leader.

use std::sync::Arc;

use tokio::{sync::watch, time::Instant};

/// Time of the last contact with a leader, which shows whether this node is isolated. openraft's `current_leader` does
/// not: it stays set on a follower that was cut off, because with pre-votes the term never changes.
#[derive(Clone, Debug)]
pub struct LeaderContact(Arc<watch::Sender<Option<Instant>>>);

impl Default for LeaderContact {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(None)))
    }
}

impl LeaderContact {
    /// Time of the last contact with a leader; `None` if there was none since the start.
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
