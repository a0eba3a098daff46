//! Tickets: how the proposer of a command gets its outcome.

use std::sync::Arc;

use tokio::sync::{Notify, oneshot};

use crate::{error::Error, state::AppliedCommand};

type OutcomeCallback = Box<dyn FnOnce(Result<&AppliedCommand, Error>) + Send>;

/// Receives the outcome of one command. Dropping an unresolved ticket resolves it with `unavailable`.
pub struct Ticket {
    callback: Option<OutcomeCallback>,
    resumes_task: bool,
}

impl Ticket {
    pub fn new(callback: impl FnOnce(Result<&AppliedCommand, Error>) + Send + 'static) -> Self {
        Self { callback: Some(Box::new(callback)), resumes_task: false }
    }

    pub(crate) fn with_result_channel(task: oneshot::Sender<Result<AppliedCommand, Error>>) -> Self {
        Self { callback: Some(Box::new(move |outcome| _ = task.send(outcome.cloned()))), resumes_task: true }
    }

    /// True if the outcome resumes a task, which expects all earlier commands to have been played completely.
    pub fn resumes_task(&self) -> bool {
        self.resumes_task
    }

    pub fn fire_and_forget() -> Self {
        Self { callback: None, resumes_task: false }
    }

    pub fn resolve(mut self, result: Result<&AppliedCommand, Error>) {
        if let Some(callback) = self.callback.take() {
            callback(result);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(callback) = self.callback.take() {
            callback(Err(Error::unavailable("the request was interrupted; the outcome is not known")));
        }
    }
}

/// Counts commands whose outcome is not known yet.
#[derive(Default)]
pub struct PendingTicketCounter {
    /// Each unresolved ticket holds one clone, so the reference count is one more than their number.
    count: Arc<()>,
    resolved: Arc<Notify>,
}

impl PendingTicketCounter {
    pub fn new_ticket(&self) -> Ticket {
        let count = self.count.clone();
        let resolved = self.resolved.clone();
        Ticket::new(move |_| {
            drop(count);
            resolved.notify_one();
        })
    }

    pub fn is_empty(&self) -> bool {
        Arc::strong_count(&self.count) == 1
    }

    /// Waits until a ticket was resolved since the last call.
    pub async fn wait_for_resolution(&self) {
        self.resolved.notified().await;
    }
}
