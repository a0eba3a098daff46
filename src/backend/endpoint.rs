//! Posts JSON to one URL of the application's backend. Requests that clients cause first wait for a *slot*. The number
//! of slots follows the [`ConcurrencyLimit`], and no single client address can take them all.

use std::{
    fmt,
    net::IpAddr,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode, Uri, header};
use http_body_util::Full;
use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    concurrency_limit::{Concurrency, ConcurrencyLimit, RequestState, SenderClass},
    header_file::HeaderFile,
    suspects::{SenderKey, Suspects},
};
use crate::{
    config::backend_urls::parse_url_setting,
    http_client::{HttpClient, Idempotent},
    limits::{
        address_quota::{AddressQuota, QuotaPermit},
        log_throttle::LogThrottle,
        outcomes::RECENT_WINDOW,
    },
};

/// How often a request that is older than the timeout is checked, per timeout.
const CHECKS_PER_TIMEOUT: u32 = 10;

pub type PostResult = Result<Response<Bytes>, RequestFailure>;

pub struct Endpoint {
    url: Uri,
    pub client: Arc<HttpClient>,
    pub timeout: Duration,
    header_file: Arc<HeaderFile>,
    slots: Arc<Slots>,
    /// One task per request that holds a slot, because the request may outlive its caller.
    requests: Mutex<JoinSet<()>>,
}

struct Slots {
    /// The setting that holds the URL.
    setting: &'static str,
    quota: AddressQuota,
    /// A suspect needs a permit from this quota before it waits for a slot.
    suspect_quota: AddressQuota,
    limit: Mutex<ConcurrencyLimit>,
    suspects: Mutex<Suspects>,
    log_throttle: LogThrottle,
}

/// The permission to send one request.
pub struct Slot {
    sender: SenderKey,
    class: SenderClass,
    _permit: QuotaPermit,
    _suspect_permit: Option<QuotaPermit>,
}

pub struct JsonRequest {
    pub headers: HeaderMap,
    pub body: String,
    pub response_bytes_max: usize,
    /// True to retry if the backend closes an idle connection just as the request is written.
    pub is_idempotent: bool,
}

/// Why a request has no usable response.
#[derive(Debug, PartialEq, Eq)]
pub enum RequestFailure {
    /// The request waited too long behind others, which is not the backend's failure. Names whose limit was hit, e.g.
    /// "this node".
    Busy(&'static str),
    Timeout(Duration),
    Connect(String),
    Other(String),
}

impl fmt::Display for RequestFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy(owner) => write!(f, "a request was given up, because {owner} has too many in flight"),
            Self::Timeout(timeout) => write!(f, "no response within {} ms", timeout.as_millis()),
            Self::Connect(why) | Self::Other(why) => f.write_str(why),
        }
    }
}

impl Endpoint {
    /// # Errors
    /// If the URL is unusable. The error names its `setting`.
    pub fn open(
        setting: &'static str,
        url: &str,
        timeout: Duration,
        new_quota: fn(usize) -> AddressQuota,
        concurrency: Concurrency,
    ) -> Result<Self, String> {
        let url = parse_url_setting(url).map_err(|why| format!("{setting} {why}"))?;
        let client = HttpClient::from_env(&url).map_err(|why| format!("{setting}: {why}"))?;
        let slots = Slots {
            setting,
            quota: new_quota(concurrency.initial),
            suspect_quota: new_quota(1),
            limit: Mutex::new(ConcurrencyLimit::new(concurrency, timeout)),
            suspects: Mutex::default(),
            log_throttle: LogThrottle::new(RECENT_WINDOW),
        };
        Ok(Self {
            url,
            client: Arc::new(client),
            timeout,
            header_file: Arc::default(),
            slots: Arc::new(slots),
            requests: Mutex::default(),
        })
    }

    pub fn set_header_file(&mut self, file: &Arc<HeaderFile>) {
        self.header_file = file.clone();
    }

    /// The age of the oldest request that waits for a slot, or in the backend's own queue. Zero if none waits.
    pub fn queue_age(&self) -> Duration {
        let overdue_age = self.slots.limit.lock().overdue_age(Instant::now());
        self.slots.quota.queue_age().max(overdue_age)
    }

    /// Returns a warning for the node's status if the backend was saturated recently, and still responds.
    pub fn saturation_warning(&self) -> Option<String> {
        let limit = self.slots.limit.lock();
        let is_saturated = limit.saturated_at()?.elapsed() < RECENT_WINDOW && !limit.is_stalled(Instant::now());
        is_saturated.then(|| self.slots.describe_saturation())
    }

    /// When the backend last responded to a request in a slot, with any status of its own.
    pub fn last_response_at(&self) -> Option<Instant> {
        self.slots.limit.lock().last_response_at()
    }

    /// Completes once the backend has responded to nobody for one timeout, counted from now at the earliest.
    pub async fn wait_for_silence(&self) {
        let mut remaining = self.timeout;
        while !remaining.is_zero() {
            sleep(remaining).await;
            remaining = self.last_response_at().map_or(Duration::ZERO, |at| self.timeout.saturating_sub(at.elapsed()));
        }
    }

    /// Waits for a slot for this client: for `wait_max` while the backend responds, otherwise for one timeout.
    /// The wait does not shorten the request's own timeout, or under overload all requests would fail.
    pub async fn acquire_slot(
        &self,
        address: IpAddr,
        sender: SenderKey,
        wait_max: Duration,
    ) -> Result<Slot, RequestFailure> {
        let stalled = async {
            sleep(self.timeout).await;
            while !self.slots.limit.lock().is_stalled(Instant::now()) {
                sleep(self.timeout / CHECKS_PER_TIMEOUT).await;
            }
        };
        tokio::select! {
            biased;
            slot = self.slots.acquire(address, sender) => Ok(slot),
            () = stalled => Err(RequestFailure::Timeout(self.timeout)),
            () = sleep(wait_max) => Err(RequestFailure::Busy("this node")),
        }
    }

    /// Posts a request that a client has caused. It keeps its slot for as long as the backend may be working on it,
    /// even if it times out or this future is dropped.
    pub async fn post_in_slot(&self, slot: Slot, request: JsonRequest) -> PostResult {
        let (result_tx, result_rx) = oneshot::channel();
        let request = self.slots.clone().run_request(slot, self.fetch(request)?, self.timeout, result_tx);
        {
            let mut requests = self.requests.lock();
            while requests.try_join_next().is_some() {}
            requests.spawn(request);
        }
        result_rx.await.unwrap_or(Err(RequestFailure::Timeout(self.timeout)))
    }

    /// Posts a request without a slot, for a caller that sends one at a time. It is cancelled after the timeout.
    pub async fn post(&self, request: JsonRequest) -> PostResult {
        timeout(self.timeout, self.fetch(request)?).await.map_err(|_| RequestFailure::Timeout(self.timeout))?
    }

    fn fetch(&self, request: JsonRequest) -> Result<impl Future<Output = PostResult> + use<>, RequestFailure> {
        let JsonRequest { headers, body, response_bytes_max, is_idempotent } = request;
        let mut request = Request::post(&self.url)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .body(Full::new(Bytes::from(body)))
            .map_err(|error| RequestFailure::Other(error.to_string()))?;
        request.headers_mut().extend(headers);
        request.headers_mut().extend(self.header_file.headers());
        if is_idempotent {
            request.extensions_mut().insert(Idempotent);
        }
        let client = self.client.clone();
        Ok(async move {
            client.fetch(request, response_bytes_max).await.map_err(|error| {
                if error.is_connect { RequestFailure::Connect(error.why) } else { RequestFailure::Other(error.why) }
            })
        })
    }
}

impl Slots {
    async fn acquire(&self, address: IpAddr, sender: SenderKey) -> Slot {
        let class = self.suspects.lock().record_attempt(sender, Instant::now());
        let suspect_permit = match class {
            SenderClass::Regular => None,
            SenderClass::Suspect => Some(self.suspect_quota.acquire(address).await),
        };
        Slot { sender, class, _permit: self.quota.acquire(address).await, _suspect_permit: suspect_permit }
    }

    /// Holds the slot until the request is answered or lost. Drops `result_tx` when the request times out.
    async fn run_request(
        self: Arc<Self>,
        slot: Slot,
        response: impl Future<Output = PostResult>,
        timeout: Duration,
        result_tx: oneshot::Sender<PostResult>,
    ) {
        let id = self.update(|limit, now| limit.begin(slot.class, now));
        let sent_at = Instant::now();
        let mut result_tx = Some(result_tx);
        let mut response = pin!(response);
        let mut until_check = timeout;
        let result = loop {
            if let Ok(result) = tokio::time::timeout(until_check, &mut response).await {
                break result;
            }
            self.suspects.lock().insert(slot.sender, Instant::now());
            match self.update(|limit, now| limit.check(id, now)) {
                RequestState::Awaited => {}
                RequestState::TimedOut => result_tx = None,
                RequestState::Lost => break Err(RequestFailure::Timeout(timeout)),
            }
            until_check = timeout / CHECKS_PER_TIMEOUT;
        };
        if sent_at.elapsed() < timeout {
            self.suspects.lock().remove(slot.sender);
        }

        if result.as_ref().is_ok_and(|response| !is_unreachable_status(response.status())) {
            let is_saturated = self.update(|limit, now| {
                limit.end_with_response(id, now);
                limit.saturated_at() == Some(now)
            });
            if is_saturated && self.log_throttle.is_due("saturated") {
                tracing::warn!("{}", self.describe_saturation());
            }
        } else {
            self.update(|limit, now| limit.end_without_response(id, now));
        }
        if let Some(result_tx) = result_tx {
            // An error means that the caller no longer waits.
            _ = result_tx.send(result);
        }
    }

    /// Changes the limit, and resizes the quotas to match.
    fn update<T>(&self, change: impl FnOnce(&mut ConcurrencyLimit, Instant) -> T) -> T {
        let mut limit = self.limit.lock();
        let now = Instant::now();
        let result = change(&mut limit, now);
        let slots = limit.slots(now);
        self.quota.resize(slots.total);
        self.suspect_quota.resize(slots.suspects);
        result
    }

    fn describe_saturation(&self) -> String {
        format!(
            "{}: your backend is saturated. It responds, but within the last minute clients have asked for more than \
             it can handle, so they had to wait. If this continues, add capacity to it",
            self.setting
        )
    }
}

/// True for the statuses with which a load balancer reports that the backend did not respond.
pub fn is_unreachable_status(status: StatusCode) -> bool {
    matches!(status, StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT)
}
