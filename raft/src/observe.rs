//! Reports durations and sizes from inside the store, for metrics.
//!
//! Higher layers aggregate them. Without an observer, an observation costs one atomic load.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Observation {
    /// A batch with this many commands was sent.
    Batch(usize),
    /// A batch was committed by a quorum and applied here, this long after it was sent.
    Commit(Duration),
    /// One sync of the log took this long.
    Sync(Duration),
}

/// Receives observations on the thread where they occur, so it must not block.
pub type Observer = Box<dyn Fn(Observation) + Send + Sync>;

/// Passes observations to the observer, once there is one. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct MetricsObserverHandle(Arc<OnceLock<Observer>>);

impl MetricsObserverHandle {
    pub fn set(&self, observer: Observer) {
        if self.0.set(observer).is_err() {
            tracing::error!("a second observer was ignored (a bug)");
        }
    }

    pub fn notify(&self, observation: Observation) {
        if let Some(observer) = self.0.get() {
            observer(observation);
        }
    }
}
