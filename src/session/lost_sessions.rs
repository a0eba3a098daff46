//! Reports to the log that a session has lost its transport, or has been closed.
//!
//! A loss is retried until it is committed, because a dropped one would leave the session attached to a live node
//! forever, without a socket. It has no effect if the session has since been resumed or ended.
//!
//! Losses reported during a proposal are batched into one command, so even a mass disconnect needs only a few writes.

use std::{collections::HashSet, sync::Arc, time::Duration};

use moim_raft::{
    Store, Ticket,
    command::{Command, SessionEpoch},
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::Sessions;

const LOSSES_PER_COMMAND_MAX: usize = 1000;
const PROPOSAL_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Uncommitted losses, at most one per session on this node. Cheap to clone.
#[derive(Clone, Default)]
pub struct PendingSessionLosses {
    pending: Arc<Mutex<HashSet<SessionEpoch>>>,
    wakeup: Arc<Notify>,
    pending_count: watch::Sender<usize>,
}

impl PendingSessionLosses {
    /// Reports a loss. Idempotent.
    pub fn report(&self, epoch: SessionEpoch) {
        let mut pending = self.pending.lock();
        pending.insert(epoch);
        self.pending_count.send_replace(pending.len());
        drop(pending);
        self.wakeup.notify_one();
    }

    pub async fn wait_until_committed(&self) {
        // This cannot fail, because `self` holds the sender.
        _ = self.pending_count.subscribe().wait_for(|count| *count == 0).await;
    }

    pub async fn run(&self, store: &Store, token: &CancellationToken) {
        let work = async {
            loop {
                let batch = self.next_batch();
                if batch.is_empty() {
                    self.wakeup.notified().await;
                    continue;
                }
                match store.propose_and_wait(Command::Lost(batch.clone())).await {
                    Ok(_) => self.remove_committed(&batch),
                    Err(_) => tokio::time::sleep(PROPOSAL_RETRY_DELAY).await,
                }
            }
        };
        token.run_until_cancelled(work).await;
    }

    fn next_batch(&self) -> Vec<SessionEpoch> {
        self.pending.lock().iter().take(LOSSES_PER_COMMAND_MAX).cloned().collect()
    }

    fn remove_committed(&self, batch: &[SessionEpoch]) {
        let mut pending = self.pending.lock();
        for epoch in batch {
            pending.remove(epoch);
        }
        self.pending_count.send_replace(pending.len());
    }
}

impl Sessions {
    /// Ends a session. If the proposal fails, the session is reported as lost, and expires like any other.
    pub fn end_session(&self, epoch: SessionEpoch) {
        let losses = self.losses.clone();
        let close = Command::Close(epoch.clone());
        let ticket = Ticket::new(move |outcome| {
            if outcome.is_err() {
                losses.report(epoch);
            }
        });
        self.store.propose(close, ticket);
    }
}
