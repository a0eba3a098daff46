//! Posts batches, retries them with backoff, and acknowledges them in the log.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use moim_raft::command::{CHAT_EVENT_TYPES, Command, WebhookSubscription};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::batch::{BatchLimit, WebhookBatch};
use crate::{
    backend::{
        endpoint::{Endpoint, JsonRequest, RequestFailure},
        response::describe_status,
        signature::RequestSigner,
    },
    client::pending_work_tracker::JobGuard,
    config::FullConfig,
    limits::log_throttle::LogThrottle,
    node::Node,
    observe::metrics::{BackendOutcome, BackendRequestKind},
};

/// Interval at which a node checks whether it is the sender.
const WEBHOOK_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Shortest interval between two batches that are not full. Each batch costs a commit.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for the ack of a batch. A planned stop waits for it.
const ACK_COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Bounds of the exponential backoff.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// Largest size of a response. It is read only so that the connection can be used again.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Shortest interval between two log lines about one failure.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Client for the settings `webhook.…`.
pub(super) struct WebhookSender {
    endpoint: Endpoint,
    signer: Arc<RequestSigner>,
    pub subscription: WebhookSubscription,
    /// Reason why the last request failed, while this node retries it.
    pub failure: Mutex<Option<String>>,
    log_throttle: LogThrottle,
}

impl WebhookSender {
    /// `None` if the settings name no webhook.
    pub fn open(FullConfig { webhook, .. }: &FullConfig, signer: &Arc<RequestSigner>) -> Result<Option<Self>, String> {
        if webhook.url.is_empty() {
            return Ok(None);
        }
        let types = match webhook.events.is_empty() {
            true => CHAT_EVENT_TYPES.map(str::to_owned).into(),
            false => webhook.events.iter().cloned().collect(),
        };
        Ok(Some(Self {
            endpoint: Endpoint::open("webhook.url", &webhook.url, webhook.timeout, 1)?,
            signer: signer.clone(),
            subscription: WebhookSubscription { types, bytes_max: webhook.backlog as u64 },
            failure: Mutex::default(),
            log_throttle: LogThrottle::new(FAILURE_LOG_INTERVAL),
        }))
    }

    /// Sends batches whenever this node is the sender. Never returns.
    pub async fn run(&self, node: &Node) {
        loop {
            if node.is_webhook_sender() && node.has_previous_sender_finished().await {
                self.send_batches(node).await;
                *self.failure.lock() = None;
            }
            sleep(WEBHOOK_POLL_INTERVAL).await;
        }
    }

    /// Returns when this node is no longer the sender, or an ack is not committed. That batch is sent again.
    async fn send_batches(&self, node: &Node) {
        let (mut new_events, mut limit) = (node.store.events().subscribe(), BatchLimit::default());
        while node.is_webhook_sender() {
            new_events.mark_unchanged();
            let next = Instant::now() + BATCH_INTERVAL;
            let Some(batch) = WebhookBatch::read(&node.store, limit) else {
                _ = timeout(WEBHOOK_POLL_INTERVAL, new_events.changed()).await;
                continue;
            };
            let Some(in_flight) = self.deliver(node, &batch, &mut limit).await else { continue };
            if !matches!(
                timeout(ACK_COMMIT_TIMEOUT, node.store.propose_and_wait(Command::AckWebhook(batch.last))).await,
                Ok(Ok(_))
            ) {
                return;
            }
            drop(in_flight);
            if !batch.is_full {
                sleep_until(next).await;
            }
        }
    }

    /// Retries a batch until the backend accepts it. It counts as in flight until the guard is dropped. Returns `None` if it
    /// has to be split, or another node has taken it over.
    async fn deliver(&self, node: &Node, batch: &WebhookBatch, limit: &mut BatchLimit) -> Option<JobGuard> {
        let mut delay = RETRY_DELAY_MIN;
        loop {
            // The job begins before the check, so that a pause or a new sender cannot miss it.
            let in_flight = node.webhook.in_flight.begin();
            if !node.is_webhook_sender() || node.store.read(|state| state.outbox().acked) >= batch.last {
                return None;
            }
            let (why, may_be_too_large) = match self.post(node, batch).await {
                Ok(status) if status.is_success() => {
                    if self.failure.lock().take().is_some() && self.log_throttle.is_due("recovered") {
                        tracing::info!("webhook.url receives events again");
                    }
                    limit.grow();
                    return Some(in_flight);
                }
                Ok(status) => (describe_status(status), matches!(status.as_u16(), 408 | 413 | 504)),
                Err(why) => (why.to_string(), matches!(why, RequestFailure::Timeout(_))),
            };
            if self.log_throttle.is_due(&why) {
                tracing::error!(batch = batch.id, "webhook.url: {why}. The events are kept, and sent again");
            }
            *self.failure.lock() = Some(why);
            drop(in_flight);
            sleep(delay).await;
            if may_be_too_large && limit.shrink_below(batch) {
                return None;
            }
            delay = (delay * 2).min(RETRY_DELAY_MAX);
        }
    }

    async fn post(&self, node: &Node, batch: &WebhookBatch) -> Result<StatusCode, RequestFailure> {
        let (began, headers) = (Instant::now(), self.signer.headers(&batch.id, node.chat.cluster_time(), &batch.body));
        let request = JsonRequest {
            headers,
            body: batch.body.clone(),
            response_bytes_max: RESPONSE_BYTES_MAX,
            is_idempotent: false,
        };
        let status = self.endpoint.post(request).await.map(|(status, _)| status);
        let outcome =
            if status.as_ref().is_ok_and(StatusCode::is_success) { BackendOutcome::Ok } else { BackendOutcome::Failed };
        node.chat.metrics.backend.record_request(BackendRequestKind::Webhook, outcome, began.elapsed());
        status
    }
}
