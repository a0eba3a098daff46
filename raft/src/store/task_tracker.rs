//! Tracks the tasks that live as long as the store, so that closing it can stop and await them.

use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::error::{Error, Result};

#[derive(Default)]
pub(super) struct StoreTasks {
    pub tracker: TaskTracker,
    stop: CancellationToken,
}

impl StoreTasks {
    /// Runs a task until it finishes, or cancels it at its current `.await` when the store closes.
    pub fn spawn(&self, task: impl Future<Output: Send + 'static> + Send + 'static) {
        self.tracker.spawn(self.stop.clone().run_until_cancelled_owned(task));
    }

    /// Runs a task that shuts itself down once [`StoreTasks::stop_token`] is cancelled.
    pub fn spawn_graceful(&self, task: impl Future<Output: Send + 'static> + Send + 'static) {
        self.tracker.spawn(task);
    }

    /// Runs file operations on another thread. The store waits for them before it unlocks the data directory.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.tracker.spawn_blocking(work).await.map_err(Error::fatal)?
    }

    pub fn stop_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}
