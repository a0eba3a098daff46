//! Posts the webhook's batches, retries them with backoff, and acknowledges them in the log.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Response, StatusCode, header};
use moim_raft::command::{CHAT_EVENT_TYPES, Command, WebhookSubscription};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    batch::{GAP_EVENT_TYPE, WebhookBatch},
    retry::{FailureKind, RetryPolicy, parse_retry_after},
};
use crate::{
    backend::{
        concurrency_limit::Concurrency,
        credentials::BackendCredentials,
        endpoint::{Endpoint, JsonRequest, RequestFailure},
        response::describe_status,
        signature::RequestSigner,
    },
    client::pending_work_tracker::JobGuard,
    config::FullConfig,
    limits::{address_quota::AddressQuota, log_throttle::LogThrottle},
    node::Node,
    observe::metrics::{BackendOutcome, BackendRequestKind},
};

const WEBHOOK_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between batches that are not full, because each batch costs a commit.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for committing a batch's ack. A planned stop waits for it.
const ACK_COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum response size. The response is only read so that the connection can be reused.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct WebhookSender {
    endpoint: Endpoint,
    signer: Arc<RequestSigner>,
    pub subscription: WebhookSubscription,
    /// Set while this node is retrying a failed request.
    pub failure: Mutex<Option<WebhookFailure>>,
    log_throttle: LogThrottle,
}

#[derive(Clone)]
pub(super) struct WebhookFailure {
    /// The cause, with the event that keeps failing if there is one.
    pub why: String,
    /// How often that event has failed, or 0 if there is none.
    pub event_failures: u32,
}

impl WebhookFailure {
    fn new(why: &str, batch: &WebhookBatch, retry: &RetryPolicy) -> Self {
        let repeated_failures = if batch.len == 1 { retry.repeated_failures_of(batch.last) } else { None };
        let Some(event_failures) = repeated_failures else {
            return Self { why: why.to_owned(), event_failures: 0 };
        };
        let event = &batch.oldest;
        let why = format!(
            "{why}. The oldest event, {}, has failed {event_failures} times alone. Mend the backend. Only if it would take \
             other events, drop this one with \"moim webhook skip {}{}\"",
            event.describe(),
            event.id,
            if event.kind == GAP_EVENT_TYPE { " --gap" } else { "" },
        );
        Self { why, event_failures }
    }
}

impl WebhookSender {
    pub fn open(
        FullConfig { webhook, .. }: &FullConfig,
        credentials: &BackendCredentials,
    ) -> Result<Option<Self>, String> {
        if webhook.url.is_empty() {
            return Ok(None);
        }
        let types = if webhook.events.is_empty() {
            CHAT_EVENT_TYPES.map(str::to_owned).into()
        } else {
            webhook.events.iter().cloned().collect()
        };
        let concurrency = Concurrency { initial: 1, max: 1 };
        let mut endpoint =
            Endpoint::open("webhook.url", &webhook.url, webhook.timeout, AddressQuota::new, concurrency)?;
        endpoint.set_header_file(credentials.webhook_headers());
        Ok(Some(Self {
            endpoint,
            signer: credentials.signer.clone(),
            subscription: WebhookSubscription { types, bytes_max: webhook.backlog as u64 },
            failure: Mutex::default(),
            log_throttle: LogThrottle::new(FAILURE_LOG_INTERVAL),
        }))
    }

    /// Sends batches whenever this node may. Never returns.
    pub async fn run(&self, node: &Node) {
        // Wait for DNS, because a different server at a stale address might otherwise acknowledge the backlog.
        self.endpoint.client.wait_for_first_lookup().await;
        loop {
            if node.may_send_webhook() && node.has_previous_sender_finished().await {
                self.send_batches(node).await;
                *self.failure.lock() = None;
            }
            sleep(WEBHOOK_POLL_INTERVAL).await;
        }
    }

    /// Returns when this node may no longer send, or when an ack fails to commit. An unacknowledged batch is resent.
    async fn send_batches(&self, node: &Node) {
        let mut new_events = node.store.events().subscribe();
        let mut retry = RetryPolicy::default();
        while node.may_send_webhook() {
            new_events.mark_unchanged();
            let next_batch_at = Instant::now() + BATCH_INTERVAL;
            let Some(batch) = WebhookBatch::read(&node.store, retry.events_max()) else {
                *self.failure.lock() = None;
                _ = timeout(WEBHOOK_POLL_INTERVAL, new_events.changed()).await;
                continue;
            };
            let Some(in_flight) = self.deliver(node, &batch, &mut retry).await else { continue };
            let acked = timeout(ACK_COMMIT_TIMEOUT, node.store.propose_and_wait(Command::AckWebhook(batch.last))).await;
            if !matches!(acked, Ok(Ok(_))) {
                return;
            }
            drop(in_flight);
            if !batch.is_full {
                sleep_until(next_batch_at).await;
            }
        }
    }

    /// Retries a batch until the backend accepts it, and returns a guard that keeps it counted as in flight. Returns
    /// `None` if the batch has to be split or reread, or another node has taken over.
    async fn deliver(&self, node: &Node, batch: &WebhookBatch, retry: &mut RetryPolicy) -> Option<JobGuard> {
        loop {
            // Count the batch as in flight before checking. A pause or a new sender that comes later then waits for the
            // batch, and if either came earlier, the check fails.
            let in_flight = node.webhook.in_flight.begin();
            if !node.may_send_webhook() {
                return None;
            }
            let result = self.post(node, batch).await;
            let retry_after = result.as_ref().ok().and_then(retry_after_header);
            let (cause, kind) = match &result {
                Ok(response) if response.status().is_success() => {
                    self.report_success();
                    retry.record_delivery();
                    return Some(in_flight);
                }
                Ok(response) => {
                    let status = response.status();
                    (describe_status(status), failure_kind(status, retry_after))
                }
                Err(error @ RequestFailure::Timeout(_)) => (error.to_string(), FailureKind::TooLarge),
                Err(error @ RequestFailure::Connect(_)) => (error.to_string(), FailureKind::Unrelated),
                Err(error) => (error.to_string(), FailureKind::Other),
            };

            let backoff = retry.record_failure(kind, batch.len, batch.last);
            self.report_failure(&cause, WebhookFailure::new(&cause, batch, retry), batch);
            drop(in_flight);
            let requested_delay = retry_after.map(|value| parse_retry_after(value, node.store.time()));
            wait_for_retry(node, batch, backoff.max(requested_delay.unwrap_or_default())).await;
            let must_split = batch.len > retry.events_max();
            if must_split || batch.is_outdated(&node.store) {
                return None;
            }
        }
    }

    fn report_success(&self) {
        let was_failing = self.failure.lock().take().is_some();
        if was_failing && self.log_throttle.is_due("recovered") {
            tracing::info!("webhook.url is receiving events again");
        }
    }

    fn report_failure(&self, cause: &str, failure: WebhookFailure, batch: &WebhookBatch) {
        let throttle_key = if failure.event_failures > 0 { "one event" } else { cause };
        if self.log_throttle.is_due(throttle_key) {
            tracing::error!(batch = batch.id, "webhook.url: {}. Delivery will be retried", failure.why);
        }
        *self.failure.lock() = Some(failure);
    }

    async fn post(&self, node: &Node, batch: &WebhookBatch) -> Result<Response<Bytes>, RequestFailure> {
        let began = Instant::now();
        let headers = self.signer.headers(&batch.id, node.chat.cluster_time(), &batch.body);
        let request = JsonRequest {
            headers,
            body: batch.body.clone(),
            response_bytes_max: RESPONSE_BYTES_MAX,
            is_idempotent: false,
        };
        let response = self.endpoint.post(request).await;
        let is_success = response.as_ref().is_ok_and(|response| response.status().is_success());
        let outcome = if is_success { BackendOutcome::Ok } else { BackendOutcome::Failed };
        node.sessions.metrics.backend.record_request(BackendRequestKind::Webhook, outcome, began.elapsed());
        response
    }
}

fn retry_after_header(response: &Response<Bytes>) -> Option<&str> {
    response.headers().get(header::RETRY_AFTER)?.to_str().ok()
}

fn failure_kind(status: StatusCode, retry_after: Option<&str>) -> FailureKind {
    match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::PAYLOAD_TOO_LARGE | StatusCode::GATEWAY_TIMEOUT => {
            FailureKind::TooLarge
        }
        StatusCode::TOO_MANY_REQUESTS => FailureKind::Unrelated,
        StatusCode::SERVICE_UNAVAILABLE if retry_after.is_some() => FailureKind::Unrelated,
        _ => FailureKind::Other,
    }
}

/// Waits out a batch's backoff. Returns early if an operator skips an event, or another node becomes the sender.
async fn wait_for_retry(node: &Node, batch: &WebhookBatch, backoff: Duration) {
    let deadline = Instant::now() + backoff;
    while Instant::now() < deadline && node.may_send_webhook() && !batch.was_skipped_or_acked(&node.store) {
        sleep_until(deadline.min(Instant::now() + WEBHOOK_POLL_INTERVAL)).await;
    }
}
