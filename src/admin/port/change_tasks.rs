//! Runs each change in a task of its own, so that it finishes and is audited even if its caller disconnects. hyper
//! drops a handler together with its connection.
//!
//! Only the node's shutdown interrupts a change. It then fails with status 503, and is audited as such.

use std::time::Duration;

use axum::response::{IntoResponse, Response};
use tokio::time::sleep;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::admin::common::{mutation_helpers::AuditDetail, request_response::AdminFailure};

/// Timeout for running changes when the listener shuts down. It leaves time for their responses to be written.
const CHANGE_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(900);

#[derive(Clone)]
pub struct ChangeTasks {
    /// The listener waits for these tasks.
    pub tracker: TaskTracker,
    pub shutdown: CancellationToken,
}

impl ChangeTasks {
    pub async fn run_and_audit(
        &self,
        change: impl Future<Output = Response> + Send + 'static,
        audit: impl FnOnce(&Response) + Send + 'static,
    ) -> Response {
        let shutdown = self.shutdown.clone();
        let interruption = async move {
            shutdown.cancelled().await;
            sleep(CHANGE_SHUTDOWN_TIMEOUT).await;
            let why = "this node stopped before the change was finished; send the request to another node";
            let mut response = AdminFailure::service_unavailable(why).into_response();
            response.extensions_mut().insert(AuditDetail("interrupted: the node stopped".to_owned()));
            response
        };
        let task = self.tracker.spawn(async move {
            let response = tokio::select! {
                biased;
                response = change => response,
                response = interruption => response,
            };
            audit(&response);
            response
        });
        let panicked =
            |_| AdminFailure::service_unavailable("the change has failed; see the node's log").into_response();
        task.await.unwrap_or_else(panicked)
    }
}
