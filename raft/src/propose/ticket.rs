//! Tickets: how the proposer of a command gets its outcome.

use std::sync::Arc;

use tokio::sync::{Notify, oneshot};

use crate::{error::Error, state::Applied};

/// Called with the outcome of a command.
type OnOutcome = Box<dyn FnOnce(Result<&Applied, Error>) + Send>;

/// Waits for the outcome of one command. A ticket that is dropped unresolved gets `unavailable`.
pub struct Ticket {
    answer: Option<OnOutcome>,
    resumes_task: bool,
}

impl Ticket {
    pub fn new(answer: impl FnOnce(Result<&Applied, Error>) + Send + 'static) -> Self {
        Self { answer: Some(Box::new(answer)), resumes_task: false }
    }

    /// A ticket whose outcome is sent to a task that waits for it.
    pub(crate) fn for_task(task: oneshot::Sender<Result<Applied, Error>>) -> Self {
        Self { answer: Some(Box::new(move |outcome| _ = task.send(outcome.cloned()))), resumes_task: true }
    }

    /// True if the outcome resumes a task. The task expects that everything before has been played completely.
    pub fn resumes_task(&self) -> bool {
        self.resumes_task
    }

    /// A ticket for a command whose outcome nobody waits for.
    pub fn nobody() -> Self {
        Self { answer: None, resumes_task: false }
    }

    pub fn answer(mut self, result: Result<&Applied, Error>) {
        if let Some(answer) = self.answer.take() {
            answer(result);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(answer) = self.answer.take() {
            answer(Err(Error::unavailable("the outcome is not known; try again")));
        }
    }
}

/// Counts commands whose outcome is not known yet.
#[derive(Default)]
pub struct Pending {
    /// Each open ticket holds one clone.
    count: Arc<()>,
    answered: Arc<Notify>,
}

impl Pending {
    /// A ticket for one more command.
    pub fn ticket(&self) -> Ticket {
        let (one, answered) = (self.count.clone(), self.answered.clone());
        Ticket::new(move |_| {
            drop(one);
            answered.notify_one();
        })
    }

    pub fn is_none(&self) -> bool {
        Arc::strong_count(&self.count) == 1
    }

    /// Waits until a ticket was resolved since the last call.
    pub async fn answered(&self) {
        self.answered.notified().await;
    }
}
