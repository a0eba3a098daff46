//! The node's long-running *operations*: admin requests whose duration grows with the store, such as a deletion or a
//! backup. Each describes its progress, so that a caller can tell slow work from a hang without a fixed timeout.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::client::pending_work_tracker::JobTracker;

#[derive(Default)]
pub struct Operations {
    running: Mutex<Vec<Weak<Operation>>>,
    /// A stop would leave these half done, so a shutdown waits for them.
    pub deletions: JobTracker,
}

/// Identical requests share one operation, which runs until the last of them has dropped it.
pub struct Operation {
    /// The method, path and query, as in `DELETE /v1/users/eve`.
    pub request: String,
    pub began: Instant,
    /// The start of the last complete run. Requests that must not run concurrently hold this lock.
    pub last_run: tokio::sync::Mutex<Option<Instant>>,
    progress: Mutex<String>,
}

impl Operations {
    pub fn begin(&self, request: String) -> Arc<Operation> {
        let mut running = self.running.lock();
        running.retain(|operation| operation.strong_count() > 0);
        let identical = running.iter().filter_map(Weak::upgrade).find(|operation| operation.request == request);
        identical.unwrap_or_else(|| {
            let progress = Mutex::new("starting".to_owned());
            let operation = Arc::new(Operation { request, began: Instant::now(), last_run: None.into(), progress });
            running.push(Arc::downgrade(&operation));
            operation
        })
    }

    /// Oldest first.
    pub fn running(&self) -> Vec<Arc<Operation>> {
        self.running.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

impl Operation {
    pub fn progress(&self) -> String {
        self.progress.lock().clone()
    }

    pub fn set_progress(&self, progress: impl Into<String>) {
        *self.progress.lock() = progress.into();
    }
}
