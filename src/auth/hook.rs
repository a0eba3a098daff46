//! `auth = "hook"`: the application's backend authenticates clients.
//!
//! Invariants:
//! - Only a response of the backend admits a new client. Only status 401 or 403 refuses a client permanently, and only
//!   if the response comes from an application: a firewall in front of the backend responds with a page or plain text.
//! - The response is cached in the client's session, and ends with it. A client that sends the same data within
//!   `hook.keep` is admitted without a new request. After that, the cached response admits it only if the backend is
//!   down (`BackendFailure`). No response is used after its `expires`.
//! - One failed request says nothing about other clients: somebody may have caused it.
//! - Requests to the backend have a concurrency limit and a timeout. No client address can take all slots.

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, Request, StatusCode, Uri, header};
use http_body_util::Full;
use moim_raft::command::User;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{
    Identity, Rights,
    claims::{info, name, time},
    rights::ClaimedRights,
};
use crate::{
    config::{Config, service},
    http_client::HttpClient,
    json::Object,
    limits::{
        seldom::Seldom,
        shares::{Shares, network},
    },
};

/// Largest number of concurrent requests from one node to the backend. Further clients wait.
const QUESTIONS_MAX: usize = 64;
/// Largest size of a response, in bytes. All of it may be stored with a session.
const ANSWER_BYTES_MAX: usize = 16 << 10;
/// Largest number of characters of the backend's `message` that a refused client gets.
const MESSAGE_MAX: usize = 200;
/// Time for which the backend counts as down after the last failure of an outage. Clients with a cached response need
/// not wait for it then.
const PAUSE: Duration = Duration::from_secs(5);
/// Shortest interval between two log lines about the same failure.
const REPEAT: Duration = Duration::from_secs(60);

/// Client for the application's backend, configured by the settings `hook.…`.
pub struct Backend {
    url: Uri,
    headers: Vec<HeaderName>,
    timeout: Duration,
    keep: Duration,
    rights: Arc<Rights>,
    /// Name of the field that other users may see.
    info: Option<String>,
    client: HttpClient,
    slots: Shares,
    silence: Mutex<Silence>,
    /// Throttles log lines about failed requests.
    told: Seldom,
}

/// Requests that have failed since the backend's last response to anybody.
#[derive(Debug, Default)]
struct Silence {
    /// Addresses of the affected clients. Two are enough, and one is not: a single client may have caused the failure.
    about: Vec<IpAddr>,
    last: Option<Instant>,
    answered: Option<Instant>,
}

/// Reason why there is no valid response about a client.
#[derive(Debug)]
enum Failure {
    /// There is no response: the connection failed, the request timed out, or a balancer reports that.
    Away(String),
    /// The backend has failed (status 500). It may be unhealthy, or fail only for this client.
    Broken(String),
    /// The backend is up, but has not identified the client: its response is unusable, or no slot became free.
    Unclear(String),
}

/// A request to the backend about a client.
pub struct HookQuestion<'a> {
    pub namespace: &'a str,
    /// The client's `auth` as a JSON object, without the members that only moim needs.
    pub auth: String,
    pub address: IpAddr,
    /// Headers of the client's first request. The backend gets those that `hook.headers` names.
    pub headers: &'a HeaderMap,
}

/// A client that the backend has admitted.
pub struct Admitted {
    pub identity: Identity,
    /// Note that has to be stored with the client's session. `None` if the session has it already.
    pub note: Option<Vec<u8>>,
}

/// Reason why a client is not admitted.
#[derive(Debug, PartialEq, Eq)]
pub enum Denied {
    /// The backend has refused the client permanently, with this reason.
    Final(String),
    /// A transient failure: the backend has given no valid response. The client should retry.
    Passing,
}

/// Outcome of a request, as the metric counts it.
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
struct HookAnswer {
    user: Value,
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    namespaces: Option<Value>,
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    rooms: Option<Value>,
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    read: Option<Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires: Option<Value>,
    /// JSON of the field that `user-info` names. It is stored under a name that no backend uses.
    #[serde(default, rename = "moim:info", skip_serializing_if = "Option::is_none")]
    info: Option<String>,
}

/// Reads a field that may be `null`, which is not the same as one that is missing.
fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

/// A response as it is cached in a session.
#[derive(Serialize, Deserialize)]
struct KeptAnswer {
    /// Time of the response, in seconds since the Unix epoch.
    at: u64,
    /// Hash of the data that the client had sent.
    of: Vec<u8>,
    answer: HookAnswer,
}

impl Backend {
    /// # Errors
    /// If the settings cannot be used.
    pub fn open(config: &Config, rights: Arc<Rights>) -> Result<Self, String> {
        let (url, headers) = service::hook(config)?;
        Ok(Self {
            client: HttpClient::from_env(&url).map_err(|why| format!("hook.url: {why}"))?,
            url,
            headers,
            timeout: config.hook.timeout,
            keep: config.hook.keep,
            rights,
            info: config.user_info.clone(),
            slots: Shares::new(QUESTIONS_MAX),
            silence: Mutex::default(),
            told: Seldom::new(REPEAT),
        })
    }

    /// Decides whether a client is admitted. `note` is the note of its earlier session. If a request is sent to the
    /// backend, `observe` gets its outcome and duration. `now` is the cluster's time.
    ///
    /// # Errors
    /// If the client is not admitted.
    pub async fn admit(
        &self,
        question: &HookQuestion<'_>,
        note: Option<Vec<u8>>,
        now: Duration,
        observe: impl FnOnce(HookOutcome, Duration),
    ) -> Result<Admitted, Denied> {
        let body = self.body(question);
        let of = fingerprint(question.namespace, &body);
        let kept = note.and_then(|note| serde_json::from_slice::<KeptAnswer>(&note).ok());
        let known = kept.as_ref().and_then(|kept| self.identity(&kept.answer, now).ok());
        let known = known.map(|identity| Admitted { identity, note: None });
        let known = match (known, kept) {
            (Some(known), Some(kept)) => {
                let is_fresh = now < Duration::from_secs(kept.at).saturating_add(self.keep);
                if kept.of == of && (is_fresh || self.is_away()) {
                    return Ok(known);
                }
                Some(known)
            }
            _ => None,
        };
        let begun = Instant::now();
        let answered = self.ask(body, question.address, now).await;
        observe(
            match &answered {
                Ok(Ok(_)) => HookOutcome::LetIn,
                Ok(Err(_)) => HookOutcome::Refused,
                Err(_) => HookOutcome::Failed,
            },
            begun.elapsed(),
        );
        match answered {
            Ok(Ok((identity, answer))) => {
                let kept = KeptAnswer { at: now.as_secs(), of, answer };
                Ok(Admitted { identity, note: serde_json::to_vec(&kept).ok() })
            }
            Ok(Err(reason)) => Err(Denied::Final(reason)),
            Err(Failure::Away(_)) if !self.has_answered_since(begun) => known.ok_or(Denied::Passing),
            Err(Failure::Broken(_)) if self.is_away() => known.ok_or(Denied::Passing),
            Err(_) => Err(Denied::Passing),
        }
    }

    /// Sends a request to the backend, and returns the identity with the response, or the reason for a refusal.
    async fn ask(
        &self,
        body: Value,
        address: IpAddr,
        now: Duration,
    ) -> Result<Result<(Identity, HookAnswer), String>, Failure> {
        let slot = timeout(self.timeout, self.slots.wait(address)).await;
        // The backend is not down: it is busy with other clients.
        let _slot = slot.map_err(|_| Failure::Unclear("it has too many requests in flight".to_owned()))?;
        let answered = match timeout(self.timeout, self.exchange(body, address)).await {
            Ok(Ok((status, body))) => self.read(status, &body, now),
            Ok(Err(why)) => Err(Failure::Away(why)),
            Err(_) => Err(Failure::Away(format!("no response within {} ms", self.timeout.as_millis()))),
        };
        self.note(&answered, address);
        answered
    }

    async fn exchange(&self, mut body: Value, address: IpAddr) -> Result<(StatusCode, Bytes), String> {
        body["address"] = address.to_canonical().to_string().into();
        let request = Request::builder()
            .method(Method::POST)
            .uri(&self.url)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .body(Full::new(Bytes::from(body.to_string())))
            .map_err(|error| error.to_string())?;
        self.client.fetch(request, ANSWER_BYTES_MAX).await
    }

    fn read(
        &self,
        code: StatusCode,
        body: &[u8],
        now: Duration,
    ) -> Result<Result<(Identity, HookAnswer), String>, Failure> {
        let status = code.as_u16();
        match code {
            // Some frameworks respond to every POST with 201.
            StatusCode::OK | StatusCode::CREATED => {
                let unclear = |why: String| Failure::Unclear(format!("status {status} {why}"));
                let mut answer: HookAnswer = serde_json::from_slice(body)
                    .map_err(|_| unclear("without { \"user\": … } admits nobody".to_owned()))?;
                let fields = std::str::from_utf8(body).ok().and_then(Object::read);
                answer.info = fields.and_then(|fields| info(&fields, self.info.as_deref()));
                let identity = self.identity(&answer, now).map_err(|why| unclear(format!("admits nobody: {why}")))?;
                Ok(Ok((identity, answer)))
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if is_of_program(code, body) => Ok(Err(reason(body))),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(Failure::Unclear(format!(
                "status {status} with a page or a text, as from a firewall or a check against forged forms (CSRF). To \
                 refuse a client permanently, respond with JSON such as {{ \"message\": \"log in first\" }}"
            ))),
            StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => {
                Err(Failure::Away(format!("status {status}")))
            }
            code if code.is_server_error() => Err(Failure::Broken(format!("status {status}"))),
            _ => Err(Failure::Unclear(format!("status {status}"))),
        }
    }

    /// Builds the request's body, but without the client's address. The address may differ when the client reconnects,
    /// so it must not be part of the hash that identifies the request.
    fn body(&self, question: &HookQuestion<'_>) -> Value {
        let headers = self.headers.iter().filter_map(|name| {
            let values = question.headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
            let separator = if name == header::COOKIE { "; " } else { ", " };
            let joined = values.collect::<Vec<_>>().join(separator);
            (!joined.is_empty()).then(|| (name.to_string(), Value::from(joined)))
        });
        let headers: serde_json::Map<String, Value> = headers.collect();
        let auth: Value = serde_json::from_str(&question.auth).unwrap_or_default();
        json!({ "namespace": question.namespace, "auth": auth, "headers": headers })
    }

    /// Returns the identity that a response names.
    fn identity(&self, answer: &HookAnswer, now: Duration) -> Result<Identity, &'static str> {
        let expires = match &answer.expires {
            None | Some(Value::Null) => None,
            Some(expires) => Some(time(expires).ok_or("its expires is no number of seconds")?),
        };
        if expires.is_some_and(|expires| expires <= now) {
            return Err("its expires has passed");
        }
        let user = name(&answer.user).and_then(User::new);
        let user =
            user.ok_or("its user is not 1 to 128 bytes of text without control characters, nor a whole number")?;
        let HookAnswer { namespaces, rooms, read, .. } = answer;
        let claimed = ClaimedRights { namespaces: namespaces.as_ref(), rooms: rooms.as_ref(), read: read.as_ref() };
        let rights = self.rights.claimed(claimed)?;
        Ok(Identity { user, expires, rights, key: None, info: answer.info.clone() })
    }

    /// True if requests for two or more client addresses have failed recently, with no response to anybody since.
    fn is_away(&self) -> bool {
        let silence = self.silence.lock();
        silence.about.len() > 1 && silence.last.is_some_and(|last| last.elapsed() < PAUSE)
    }

    /// True if another client got a response meanwhile, so that the backend is not down.
    fn has_answered_since(&self, begun: Instant) -> bool {
        self.silence.lock().answered.is_some_and(|at| at >= begun)
    }

    fn note<T>(&self, answered: &Result<T, Failure>, address: IpAddr) {
        let mut silence = self.silence.lock();
        let why = match answered {
            Err(Failure::Away(why) | Failure::Broken(why)) => {
                silence.last = Some(Instant::now());
                let address = network(address);
                if silence.about.len() < 2 && !silence.about.contains(&address) {
                    silence.about.push(address);
                }
                why
            }
            answered => {
                *silence = Silence { answered: Some(Instant::now()), ..Silence::default() };
                let Err(Failure::Unclear(why)) = answered else { return };
                why
            }
        };
        drop(silence);
        if self.told.is_due(why) {
            tracing::error!(
                "hook.url: {why}. New clients retry until your backend responds; those that were admitted before can \
                 reconnect while it is down"
            );
        }
    }
}

/// True if a refusal comes from an application: its body is JSON, empty, or the status in words. Something else may
/// respond instead of the application's backend, such as a firewall.
fn is_of_program(code: StatusCode, body: &[u8]) -> bool {
    let body = body.trim_ascii();
    let words = code.canonical_reason().unwrap_or_default();
    body.is_empty() || body.eq_ignore_ascii_case(words.as_bytes()) || serde_json::from_slice::<Value>(body).is_ok()
}

fn fingerprint(namespace: &str, body: &Value) -> Vec<u8> {
    digest(&SHA256, format!("{namespace}\n{body}").as_bytes()).as_ref().to_vec()
}

/// Reason why the backend refuses a client: the backend's own `message`, or else a general one.
fn reason(body: &[u8]) -> String {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let message = body["message"].as_str().filter(|message| !message.is_empty());
    message.unwrap_or("refused by the server's backend").chars().take(MESSAGE_MAX).collect()
}
