//! Event hooks: asks the backend at `backend.url` to check client events, or forwards them to it.

use std::{net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use http::StatusCode;
use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use super::{
    credentials::BackendCredentials,
    endpoint::{Endpoint, JsonRequest, RequestFailure},
    failure_streak::FailureStreak,
    signature::RequestSigner,
};
use crate::{
    client::pending_work_tracker::JobTracker,
    config::{Backend, FullConfig},
    http_client::status_and_body,
    json,
    limits::log_throttle::LogThrottle,
};

/// Maximum concurrent requests per node. They do not share slots with the auth hook, so they never delay a login.
const EVENT_HOOK_CONCURRENCY_MAX: usize = 256;
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Client for the backend, configured by the `backend.*` settings.
pub struct EventHooks {
    settings: Backend,
    endpoint: Endpoint,
    signer: Arc<RequestSigner>,
    /// Events for the backend, from their arrival until they are processed.
    pub queued: JobTracker,
    /// The queued events that have been sent to the backend.
    pub in_flight: JobTracker,
    /// No request starts after this time, because an upgrade in place could not wait for it.
    cutoff: Mutex<Option<Instant>>,
    pub failures: FailureStreak,
    log_throttle: LogThrottle,
}

impl EventHooks {
    /// Returns `None` if no events are checked or forwarded.
    pub fn open(config: &FullConfig, credentials: &BackendCredentials) -> Result<Option<Self>, String> {
        if config.backend.check.is_empty() && config.backend.forward.is_empty() {
            return Ok(None);
        }
        let mut endpoint =
            Endpoint::open("backend.url", &config.backend.url, config.hook.timeout, EVENT_HOOK_CONCURRENCY_MAX)?;
        endpoint.set_header_file(&credentials.headers);
        Ok(Some(Self {
            settings: config.backend.clone(),
            endpoint,
            signer: credentials.signer.clone(),
            queued: JobTracker::default(),
            in_flight: JobTracker::default(),
            cutoff: Mutex::default(),
            failures: FailureStreak::default(),
            log_throttle: LogThrottle::new(FAILURE_LOG_INTERVAL),
        }))
    }

    pub fn checks(&self, event: &str) -> bool {
        self.settings.check.iter().any(|name| name == event)
    }

    pub fn forwards(&self, event: &str) -> bool {
        self.settings.forward.iter().any(|name| name == event)
    }

    pub fn timeout(&self) -> Duration {
        self.endpoint.timeout
    }

    pub fn cutoff(&self) -> Option<Instant> {
        *self.cutoff.lock()
    }

    pub fn set_cutoff(&self, cutoff: Option<Instant>) {
        *self.cutoff.lock() = cutoff;
    }

    /// Waits for a per-user and a per-node slot, then signs and posts the request. `now` reads the cluster time.
    pub async fn post(
        &self,
        id: &str,
        user_slots: &Semaphore,
        address: IpAddr,
        mut request: JsonRequest,
        now: impl FnOnce() -> Duration,
    ) -> Result<(StatusCode, Bytes), RequestFailure> {
        let _user_slot =
            timeout(self.timeout(), user_slots.acquire()).await.map_err(|_| RequestFailure::Busy("one user"))?;
        let _slot = self.endpoint.acquire_slot(address).await?;
        let _in_flight = self.in_flight.begin();
        if self.cutoff().is_some_and(|cutoff| cutoff <= Instant::now()) {
            return Err(RequestFailure::Other(
                "a request was not sent, because an upgrade in place could not wait for it".to_owned(),
            ));
        }
        request.body = json::portable_json(&request.body);
        request.headers = self.signer.headers(id, now(), &request.body);
        self.endpoint.post(request).await.map(status_and_body)
    }

    /// Records the outcome of a request, for the log and for the node's status.
    pub fn record_outcome(&self, failure: Option<&RequestFailure>) {
        let Some(failure) = failure else { return self.failures.record_response() };
        let why = format!("backend.url: {failure}. Clients get the error \"unavailable\"");
        if self.log_throttle.is_due(&why) {
            tracing::error!("{why}");
        }
        self.failures.record_failure(why, matches!(failure, RequestFailure::Connect(_)));
    }
}
