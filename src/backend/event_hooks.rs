//! Event hooks: asks the backend at `backend.url` to check client events, or forwards them to it.

use std::{net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use http::StatusCode;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep_until, timeout},
};

use super::{
    concurrency_limit::Concurrency,
    credentials::BackendCredentials,
    endpoint::{Endpoint, JsonRequest, RequestFailure},
    failure_streak::FailureStreak,
    signature::RequestSigner,
    suspects::SenderKey,
};
use crate::{
    client::pending_work_tracker::JobTracker,
    config::{Backend, FullConfig},
    http_client::status_and_body,
    json,
    limits::{address_quota::AddressQuota, log_throttle::LogThrottle},
};

/// Concurrent checks per node, and as many forwarded events.
const EVENT_HOOK_CONCURRENCY: Concurrency = Concurrency { initial: 32, max: 256 };
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Client for the backend, configured by the `backend.*` settings.
pub struct EventHooks {
    settings: Backend,
    /// Logins, checks and forwarded events each have their own slots, so that a slow kind never delays a fast one.
    check_endpoint: Endpoint,
    forward_endpoint: Endpoint,
    signer: Arc<RequestSigner>,
    /// Events for the backend, from their arrival until they are processed.
    pub queued: JobTracker,
    /// The queued events that have been sent to the backend.
    pub in_flight: JobTracker,
    /// No request starts after this time, because an upgrade in place could not wait for it.
    cutoff: watch::Sender<Option<Instant>>,
    pub failures: FailureStreak,
    log_throttle: LogThrottle,
}

/// The client that causes a request, and the kind of its event.
pub struct EventSender<'a> {
    pub is_check: bool,
    pub address: IpAddr,
    pub key: SenderKey,
    pub user_slots: &'a Semaphore,
}

impl EventHooks {
    /// Returns `None` if no events are checked or forwarded.
    pub fn open(config: &FullConfig, credentials: &BackendCredentials) -> Result<Option<Self>, String> {
        if config.backend.check.is_empty() && config.backend.forward.is_empty() {
            return Ok(None);
        }
        let open_endpoint = || {
            let (url, timeout) = (&config.backend.url, config.hook.timeout);
            let mut endpoint = Endpoint::open("backend.url", url, timeout, AddressQuota::new, EVENT_HOOK_CONCURRENCY)?;
            endpoint.set_header_file(&credentials.headers);
            Ok::<_, String>(endpoint)
        };
        Ok(Some(Self {
            settings: config.backend.clone(),
            check_endpoint: open_endpoint()?,
            forward_endpoint: open_endpoint()?,
            signer: credentials.signer.clone(),
            queued: JobTracker::default(),
            in_flight: JobTracker::default(),
            cutoff: watch::Sender::default(),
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
        self.check_endpoint.timeout
    }

    /// The age of the oldest event that waits for a slot, or in the backend's own queue.
    pub fn queue_age(&self) -> Duration {
        self.check_endpoint.queue_age().max(self.forward_endpoint.queue_age())
    }

    /// Returns a warning for the node's status if the backend fails, or else if it is saturated.
    pub fn warning(&self) -> Option<String> {
        let failure = self.failures.last_failure().map(|failure| failure.why);
        failure
            .or_else(|| self.check_endpoint.saturation_warning())
            .or_else(|| self.forward_endpoint.saturation_warning())
    }

    pub fn cutoff(&self) -> Option<Instant> {
        *self.cutoff.borrow()
    }

    pub fn set_cutoff(&self, cutoff: Option<Instant>) {
        self.cutoff.send_replace(cutoff);
    }

    async fn wait_for_cutoff(&self) {
        let mut cutoff_rx = self.cutoff.subscribe();
        loop {
            let cutoff = *cutoff_rx.borrow_and_update();
            tokio::select! {
                () = sleep_until(cutoff.unwrap_or_else(Instant::now)), if cutoff.is_some() => return,
                _ = cutoff_rx.changed() => {}
            }
        }
    }

    /// Waits for a per-user and a per-node slot, then signs and posts the request. `now` reads the cluster time.
    pub async fn post(
        &self,
        id: &str,
        sender: EventSender<'_>,
        mut request: JsonRequest,
        now: impl FnOnce() -> Duration,
    ) -> Result<(StatusCode, Bytes), RequestFailure> {
        let endpoint = if sender.is_check { &self.check_endpoint } else { &self.forward_endpoint };
        let too_late = || {
            RequestFailure::Other(
                "a request was not sent, because an upgrade in place could not wait for it".to_owned(),
            )
        };
        let _user_slot =
            timeout(self.timeout(), sender.user_slots.acquire()).await.map_err(|_| RequestFailure::Busy("one user"))?;
        let slot = tokio::select! {
            biased;
            slot = endpoint.acquire_slot(sender.address, sender.key, self.timeout()) => slot?,
            () = self.wait_for_cutoff() => return Err(too_late()),
        };
        let _in_flight = self.in_flight.begin();
        if self.cutoff().is_some_and(|cutoff| cutoff <= Instant::now()) {
            return Err(too_late());
        }
        request.body = json::portable_json(&request.body);
        request.headers = self.signer.headers(id, now(), &request.body);

        // The deadline is fixed, even in a queue. Applications rely on it to know when a verdict can no longer take
        // effect, and a client that waited longer would send its event again.
        match timeout(self.timeout(), endpoint.post_in_slot(slot, request)).await {
            Ok(response) => response.map(status_and_body),
            Err(_) if endpoint.saturation_warning().is_some() => Err(RequestFailure::Busy("the backend")),
            Err(_) => Err(RequestFailure::Timeout(self.timeout())),
        }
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
