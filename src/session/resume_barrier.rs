//! Lets the clients inherited in an upgrade in place resume their sessions in one batch.
//!
//! Setting up a connection takes longer than proposing a command. Without the barrier, the sessions would need many
//! small commits, each costing every node a sync.

use std::time::Duration;

use tokio::time::timeout;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

/// How long to wait for the other clients. A client never arrives if the new binary does not serve its namespace.
const RESUME_BARRIER_TIMEOUT: Duration = Duration::from_millis(200);

/// Opens once every clone is waiting or has been dropped. Each clone holds a token of one tracker until then.
#[derive(Clone)]
pub struct ResumeBarrier(TaskTrackerToken);

impl ResumeBarrier {
    pub fn new() -> Self {
        let missing = TaskTracker::new();
        missing.close();
        Self(missing.token())
    }

    pub async fn wait(self) {
        let missing = self.0.task_tracker().clone();
        drop(self);
        _ = timeout(RESUME_BARRIER_TIMEOUT, missing.wait()).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_barrier_opens_when_each_client_has_arrived_or_gone() {
        let original = ResumeBarrier::new();
        let mut first = original.clone().wait().boxed();
        let last = original.clone();
        drop(original);
        assert!((&mut first).now_or_never().is_none(), "the last client has not arrived");
        assert!(last.wait().now_or_never().is_some());
        assert!(first.now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_client_that_never_arrives_does_not_block_the_others() {
        let missing = ResumeBarrier::new();
        assert!(timeout(Duration::from_secs(10), missing.clone().wait()).await.is_ok());
    }
}
