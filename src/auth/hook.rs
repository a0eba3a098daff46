//! `auth = "hook"`: the application's backend authenticates clients.
//!
//! Invariants:
//! - Only a response from the backend admits a new client. Only status 401 or 403 refuses a client permanently, and
//!   only if it comes from the application: a firewall in front of it responds with HTML or plain text.
//! - The response is cached in the client's session, as its *note*, and expires with it. A client that sends the same
//!   data within `hook.keep` is admitted without a new request. After that, or with other data, the cached response
//!   admits it only if the backend is down (`justifies_fallback`). A response is never used after its `expires`.
//! - A single failed request says nothing about other clients, because someone may have provoked it.
//! - Requests to the backend have a concurrency limit and a timeout. No client address can take all slots.
//! - A client waits for a slot while the backend responds to others. No request is sent for a client that has left.

use std::{
    future::pending,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use http::{HeaderMap, HeaderName, StatusCode, header};
use moim_raft::command::User;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

use super::{
    Identity, Rights,
    claims::{extract_user_info, parse_claim_timestamp, parse_user_name},
    rights::ClaimedRights,
};
use crate::{
    backend::{
        concurrency_limit::Concurrency,
        endpoint::{Endpoint, JsonRequest, PostResult, RequestFailure, is_unreachable_status},
        failure_streak::FailureStreak,
        response::{is_app_refusal, parse_object, refusal_message},
        suspects::SenderKey,
    },
    config::{Config, backend_urls, comparison::fingerprint},
    json::RawJsonObject,
    limits::{
        address_quota::{AddressQuota, ip_to_quota_network},
        log_throttle::LogThrottle,
    },
};

#[doc(hidden)]
pub use crate::aliases::auth_hook::*;

/// Concurrent requests from one node to the backend. Further clients wait.
const HOOK_CONCURRENCY: Concurrency = Concurrency { initial: 16, max: 64 };
/// How long a client may wait for a slot. It leaves time for the request before Socket.IO's connect timeout of 45 s.
const HOOK_SLOT_WAIT_MAX: Duration = Duration::from_secs(40);
/// Maximum size of a response. All of it may be stored with a session.
const HOOK_RESPONSE_BYTES_MAX: usize = 16 << 10;
/// How long the backend counts as down after the last failure of an outage. Meanwhile, clients with a cached response
/// do not wait for it.
const HOOK_OUTAGE_WINDOW: Duration = Duration::from_secs(5);
const HOOK_FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Client addresses that must be affected for an outage, because a single client may have caused its own failure.
const OUTAGE_ADDRESSES_MIN: usize = 2;

pub struct AuthHookClient {
    pub(crate) endpoint: Endpoint,
    forwarded_headers: Vec<HeaderName>,
    cache_ttl: Duration,
    url_fingerprint: String,
    /// True once the backend has admitted a client of this process.
    has_admitted: AtomicBool,
    default_rights: Arc<Rights>,
    /// Name of the field that other users may see.
    info_field: Option<String>,
    outage: Mutex<AuthHookOutage>,
    /// All failures, for the node's status. `outage` tracks only those that justify using a cached response.
    pub(crate) failures: FailureStreak,
    /// The last request, kept for retries until the backend gives its first valid response.
    failed_request: Mutex<Option<FailedRequest>>,
    log_throttle: LogThrottle,
}

#[derive(Clone)]
struct FailedRequest {
    body: Value,
    address: IpAddr,
}

/// Requests that have failed since the backend last responded to anyone.
#[derive(Debug, Default)]
struct AuthHookOutage {
    /// The distinct client addresses of those requests, up to [`OUTAGE_ADDRESSES_MIN`].
    addresses: Vec<IpAddr>,
    last_failure: Option<Instant>,
}

impl AuthHookOutage {
    fn record_failure(&mut self, address: IpAddr) {
        self.last_failure = Some(Instant::now());
        let address = ip_to_quota_network(address);
        if self.addresses.len() < OUTAGE_ADDRESSES_MIN && !self.addresses.contains(&address) {
            self.addresses.push(address);
        }
    }

    fn record_response(&mut self) {
        *self = Self::default();
    }
}

/// A valid response from the backend.
enum BackendDecision {
    Admitted(Identity, Box<AuthHookResponse>),
    Refused(String),
}

/// Why there is no valid response about a client.
#[derive(Debug)]
enum AuthHookFailure {
    /// No response: the connection failed or timed out, or a load balancer reports that it did.
    Unreachable(String),
    /// Any other 5xx status. The backend may be unhealthy, or may be failing only for this client.
    ServerError(String),
    /// The backend is up but did not identify the client, because its response is unusable.
    Inconclusive(String),
}

pub struct AuthHookRequest<'a> {
    pub namespace: &'a str,
    /// The client's `auth` as a JSON object, without the members that only moim needs.
    pub auth: String,
    pub address: IpAddr,
    /// Headers of the client's first request. The backend receives those listed in `hook.headers`.
    pub headers: &'a HeaderMap,
}

pub struct AuthHookAdmission {
    pub identity: Identity,
    /// The response to cache as the session's note. `None` if the session already has it.
    pub note: Option<Vec<u8>>,
}

/// Why a client is not admitted.
#[derive(Debug, PartialEq, Eq)]
pub enum AuthHookDenial {
    /// The backend refused the client permanently, for this reason.
    Final(String),
    /// A transient failure: the backend gave no valid response. The client should retry.
    Passing,
}

/// Why a login has ended without admitting its client.
pub(crate) enum LoginFailure {
    Denied(AuthHookDenial),
    /// The backend was not asked, because the client left or no slot became free. This is nobody's fault.
    NotSent,
}

/// Outcome of a request, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookOutcome {
    LetIn,
    Refused,
    Failed,
}

impl HookOutcome {
    pub const ALL: [Self; 3] = [Self::LetIn, Self::Refused, Self::Failed];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::LetIn => "let_in",
            Self::Refused => "refused",
            Self::Failed => "failed",
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct AuthHookResponse {
    user: Value,
    #[serde(default, deserialize_with = "deserialize_nullable", skip_serializing_if = "Option::is_none")]
    namespaces: Option<Value>,
    #[serde(default, deserialize_with = "deserialize_nullable", skip_serializing_if = "Option::is_none")]
    rooms: Option<Value>,
    #[serde(default, deserialize_with = "deserialize_nullable", skip_serializing_if = "Option::is_none")]
    read: Option<Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires: Option<Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    moim_readonly: Option<Value>,
    /// JSON of the field that the `user-info` setting names. It is stored under a name that no backend uses.
    #[serde(default, rename = "moim:info", skip_serializing_if = "Option::is_none")]
    info: Option<String>,
}

/// Reads a field so that `null` stays distinct from a missing field.
fn deserialize_nullable<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

#[derive(Serialize, Deserialize)]
struct CachedAuthHookResponse {
    /// Time of the response, in seconds since the Unix epoch.
    #[serde(rename = "at")]
    received_at: u64,
    /// Hash of the data that the client sent.
    #[serde(rename = "of")]
    request_hash: Vec<u8>,
    /// Fingerprint of the `hook.url` that responded. Earlier versions did not store it.
    #[serde(default, rename = "by")]
    url_fingerprint: Option<String>,
    #[serde(rename = "answer")]
    response: AuthHookResponse,
}

impl AuthHookClient {
    /// # Errors
    /// If the settings are unusable.
    pub fn open(config: &Config, rights: Arc<Rights>) -> Result<Self, String> {
        let (_, forwarded_headers) = backend_urls::parse_hook_settings(config)?;
        // Some clients give up after a few seconds. In order of arrival, a long queue would send requests only for
        // clients that are about to.
        let new_quota = AddressQuota::newest_first;
        Ok(Self {
            endpoint: Endpoint::open("hook.url", &config.hook.url, config.hook.timeout, new_quota, HOOK_CONCURRENCY)?,
            forwarded_headers,
            cache_ttl: config.hook.keep,
            url_fingerprint: fingerprint(&config.hook.url),
            has_admitted: AtomicBool::new(false),
            default_rights: rights,
            info_field: config.user_info.clone(),
            outage: Mutex::default(),
            failures: FailureStreak::default(),
            failed_request: Mutex::default(),
            log_throttle: LogThrottle::new(HOOK_FAILURE_LOG_INTERVAL),
        })
    }

    /// Decides whether to admit a client. `note` is the cached response from its earlier session, and `now` is the
    /// cluster time. If the backend is asked, `observe` receives the request's outcome and duration.
    ///
    /// # Errors
    /// If the client is not admitted.
    pub async fn admit(
        &self,
        request: &AuthHookRequest<'_>,
        note: Option<Vec<u8>>,
        now: Duration,
        observe: impl FnOnce(HookOutcome, Duration),
    ) -> Result<AuthHookAdmission, AuthHookDenial> {
        self.log_in(request, note, now, observe, pending()).await.map_err(|failure| match failure {
            LoginFailure::Denied(denial) => denial,
            LoginFailure::NotSent => AuthHookDenial::Passing,
        })
    }

    /// Like [`admit`](Self::admit), but stops waiting for a slot once `abandoned` completes.
    pub(crate) async fn log_in(
        &self,
        request: &AuthHookRequest<'_>,
        note: Option<Vec<u8>>,
        now: Duration,
        observe: impl FnOnce(HookOutcome, Duration),
        abandoned: impl Future<Output = ()>,
    ) -> Result<AuthHookAdmission, LoginFailure> {
        let body = self.request_body(request);
        let request_hash = hash_hook_request(request.namespace, &body);

        // A cached response admits the client right away, or else is the fallback for an outage.
        let cached = note.and_then(|note| serde_json::from_slice::<CachedAuthHookResponse>(&note).ok());
        let mut fallback = None;
        if let Some(cached) = cached
            && let Ok(identity) = self.identity_from_response(&cached.response, now)
        {
            let admission = AuthHookAdmission { identity, note: None };
            let is_same_request = cached.request_hash == request_hash;
            if is_same_request && (self.is_fresh(&cached, now) || self.is_backend_down()) {
                return Ok(admission);
            }
            fallback = Some(admission);
        }

        let begun = Instant::now();
        let mut sent_at = begun;
        let body = with_address(body, request.address);
        let response = tokio::select! {
            response = self.request(&body, request.address, abandoned, &mut sent_at) => response,
            // A known client waits for one timeout of an outage, however long the backend's queue was before.
            () = self.endpoint.wait_for_silence(), if fallback.is_some() => {
                Some(Err(RequestFailure::Timeout(self.endpoint.timeout)))
            }
        };
        let response = response.ok_or(LoginFailure::NotSent)?;
        let now = now + begun.elapsed();
        let result = self.parse_and_record(response, body, request.address, now);
        let outcome = match &result {
            Ok(BackendDecision::Admitted(..)) => HookOutcome::LetIn,
            Ok(BackendDecision::Refused(_)) => HookOutcome::Refused,
            Err(_) => HookOutcome::Failed,
        };
        observe(outcome, sent_at.elapsed());

        let fallback = fallback.filter(|admission| admission.identity.expires.is_none_or(|expires| expires > now));
        let passing = LoginFailure::Denied(AuthHookDenial::Passing);
        match result {
            Ok(BackendDecision::Admitted(identity, response)) => {
                self.has_admitted.store(true, Relaxed);
                let cached = CachedAuthHookResponse {
                    received_at: now.as_secs(),
                    request_hash,
                    url_fingerprint: Some(self.url_fingerprint.clone()),
                    response: *response,
                };
                Ok(AuthHookAdmission { identity, note: serde_json::to_vec(&cached).ok() })
            }
            Ok(BackendDecision::Refused(reason)) => Err(LoginFailure::Denied(AuthHookDenial::Final(reason))),
            Err(failure) if self.justifies_fallback(&failure, begun) => fallback.ok_or(passing),
            Err(_) => Err(passing),
        }
    }

    fn is_fresh(&self, cached: &CachedAuthHookResponse, now: Duration) -> bool {
        let is_within_ttl = now < Duration::from_secs(cached.received_at).saturating_add(self.cache_ttl);
        // After a change of `hook.url`, cached responses could hide that the new backend refuses everyone. Those from
        // the old URL therefore count only once the new backend has admitted a client.
        let is_same_url = cached.url_fingerprint.as_ref().is_none_or(|url| *url == self.url_fingerprint);
        is_within_ttl && (is_same_url || self.has_admitted.load(Relaxed))
    }

    /// True if this failure of a request sent at `begun` lies with the backend, rather than with the one client.
    fn justifies_fallback(&self, failure: &AuthHookFailure, begun: Instant) -> bool {
        match failure {
            AuthHookFailure::Unreachable(_) => !self.has_responded_since(begun) || self.is_backend_down(),
            AuthHookFailure::ServerError(_) => self.is_backend_down(),
            AuthHookFailure::Inconclusive(_) => false,
        }
    }

    /// Waits for a slot and posts `body`, noting the time in `sent_at`. Returns `None` if the client has `abandoned`
    /// its login, or the backend is too busy, which does not mean that it is down.
    async fn request(
        &self,
        body: &Value,
        address: IpAddr,
        abandoned: impl Future<Output = ()>,
        sent_at: &mut Instant,
    ) -> Option<PostResult> {
        let body = body.to_string();
        // The user is not known yet, but a client sends the same data in each attempt.
        let sender = SenderKey::of(&body);
        let slot = tokio::select! {
            biased;
            () = abandoned => return None,
            slot = self.endpoint.acquire_slot(address, sender, HOOK_SLOT_WAIT_MAX) => slot,
        };
        let slot = match slot {
            Ok(slot) => slot,
            Err(RequestFailure::Busy(_)) => return None,
            Err(failure) => return Some(Err(failure)),
        };
        let request = JsonRequest {
            headers: HeaderMap::new(),
            body,
            response_bytes_max: HOOK_RESPONSE_BYTES_MAX,
            is_idempotent: false,
        };
        *sent_at = Instant::now();
        Some(self.endpoint.post_in_slot(slot, request).await)
    }

    fn parse_and_record(
        &self,
        response: PostResult,
        body: Value,
        address: IpAddr,
        now: Duration,
    ) -> Result<BackendDecision, AuthHookFailure> {
        let is_connect_failure = matches!(response, Err(RequestFailure::Connect(_)));
        let result = match response {
            Ok(response) => self.parse_response(response.status(), response.body(), now),
            Err(why) => Err(AuthHookFailure::Unreachable(why.to_string())),
        };
        self.record_result(&result, address, is_connect_failure);
        let has_never_worked = !self.failures.has_responded();
        *self.failed_request.lock() = has_never_worked.then_some(FailedRequest { body, address });
        result
    }

    /// Retries the last request if the backend has never worked. The result is recorded, but admits nobody.
    pub(crate) async fn retry_failed_request(&self, now: Duration) {
        let failed = self.failed_request.lock().clone();
        if let Some(FailedRequest { body, address }) = failed
            && let Some(response) = self.request(&body, address, pending(), &mut Instant::now()).await
        {
            _ = self.parse_and_record(response, body, address, now);
        }
    }

    fn parse_response(&self, code: StatusCode, body: &[u8], now: Duration) -> Result<BackendDecision, AuthHookFailure> {
        let status = code.as_u16();
        match code {
            // Some frameworks respond to every POST with 201.
            StatusCode::OK | StatusCode::CREATED => {
                let inconclusive = |why: String| AuthHookFailure::Inconclusive(format!("status {status} {why}"));
                let mut response: AuthHookResponse = serde_json::from_slice(body)
                    .map_err(|_| inconclusive("without { \"user\": … } admits nobody".to_owned()))?;
                let fields = std::str::from_utf8(body).ok().and_then(RawJsonObject::read);
                response.info = fields.and_then(|fields| extract_user_info(&fields, self.info_field.as_deref()));
                let identity = self
                    .identity_from_response(&response, now)
                    .map_err(|why| inconclusive(format!("admits nobody: {why}")))?;
                Ok(BackendDecision::Admitted(identity, Box::new(response)))
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if is_app_refusal(code, body) => {
                Ok(BackendDecision::Refused(refusal_message(&parse_object(body))))
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(AuthHookFailure::Inconclusive(format!(
                "status {status} with an HTML or text body, probably from a firewall or a CSRF check. To refuse a \
                 client permanently, respond with JSON such as {{ \"message\": \"log in first\" }}"
            ))),
            code if is_unreachable_status(code) => Err(AuthHookFailure::Unreachable(format!("status {status}"))),
            code if code.is_server_error() => Err(AuthHookFailure::ServerError(format!("status {status}"))),
            _ => Err(AuthHookFailure::Inconclusive(format!("status {status}"))),
        }
    }

    /// Builds the request body without the client's address. The address may change on a reconnect, so it must not be
    /// part of the hash that identifies the request.
    fn request_body(&self, request: &AuthHookRequest<'_>) -> Value {
        let headers = self.forwarded_headers.iter().filter_map(|name| {
            let values = request.headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
            let separator = if name == header::COOKIE { "; " } else { ", " };
            let joined = values.collect::<Vec<_>>().join(separator);
            (!joined.is_empty()).then(|| (name.to_string(), Value::from(joined)))
        });
        let headers: serde_json::Map<String, Value> = headers.collect();
        let auth: Value = serde_json::from_str(&request.auth).unwrap_or_default();
        json!({ "namespace": request.namespace, "auth": auth, "headers": headers })
    }

    fn identity_from_response(&self, response: &AuthHookResponse, now: Duration) -> Result<Identity, &'static str> {
        let expires = match &response.expires {
            None | Some(Value::Null) => None,
            Some(expires) => Some(parse_claim_timestamp(expires).ok_or("its \"expires\" is not a number of seconds")?),
        };
        if expires.is_some_and(|expires| expires <= now) {
            return Err("its \"expires\" is in the past");
        }
        let user = parse_user_name(&response.user).and_then(User::new);
        let user =
            user.ok_or("its user is not 1 to 128 bytes of text without control characters, nor a whole number")?;
        let AuthHookResponse { namespaces, rooms, read, .. } = response;
        let claimed = ClaimedRights { namespaces: namespaces.as_ref(), rooms: rooms.as_ref(), read: read.as_ref() };
        let rights = self.default_rights.with_claimed_patterns(claimed)?;
        let rights = rights.with_read_only_claim(response.moim_readonly.as_ref())?;
        Ok(Identity { user, expires, rights, key: None, info: response.info.clone() })
    }

    fn is_backend_down(&self) -> bool {
        let outage = self.outage.lock();
        outage.addresses.len() >= OUTAGE_ADDRESSES_MIN
            && outage.last_failure.is_some_and(|last| last.elapsed() < HOOK_OUTAGE_WINDOW)
    }

    /// Responses that are older than the timeout do not count, because the client may have waited much longer.
    fn has_responded_since(&self, begun: Instant) -> bool {
        self.endpoint.last_response_at().is_some_and(|at| at >= begun && at.elapsed() < self.endpoint.timeout)
    }

    fn record_result<T>(&self, result: &Result<T, AuthHookFailure>, address: IpAddr, is_connect_failure: bool) {
        let mut outage = self.outage.lock();
        let why = match result {
            Ok(_) => {
                outage.record_response();
                self.failures.record_response();
                return;
            }
            // An unusable response still shows that the backend is up.
            Err(AuthHookFailure::Inconclusive(why)) => {
                outage.record_response();
                why
            }
            Err(AuthHookFailure::Unreachable(why) | AuthHookFailure::ServerError(why)) => {
                outage.record_failure(address);
                why
            }
        };
        drop(outage);
        let why = format!(
            "hook.url: {why}. New clients retry until your backend responds; those that were admitted before can \
             reconnect while it is down"
        );
        if self.log_throttle.is_due(&why) {
            tracing::error!("{why}");
        }
        self.failures.record_failure(why, is_connect_failure);
    }
}

fn with_address(mut body: Value, address: IpAddr) -> Value {
    body["address"] = address.to_canonical().to_string().into();
    body
}

fn hash_hook_request(namespace: &str, body: &Value) -> Vec<u8> {
    digest(&SHA256, format!("{namespace}\n{body}").as_bytes()).as_ref().to_vec()
}
