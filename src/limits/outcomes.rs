//! Counts the clients and events that a node accepts and refuses, by cause. Prometheus gets the totals, and the node's
//! status gets the last minute.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use prometheus::{IntCounter, IntCounterVec, Opts, core::Collector};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::usual_handshake::HandshakeWatch;

/// How long an outcome counts as recent.
pub const RECENT_WINDOW: Duration = Duration::from_secs(60);
/// How often the totals are sampled. An outcome may stay recent for this much longer than the window.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

macro_rules! client_causes {
    ($($(#[$doc:meta])* $variant:ident = $label:literal,)*) => {
        /// Why a client was refused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ClientCause { $($(#[$doc])* $variant,)* }

        impl ClientCause {
            const ALL: &[Self] = &[$(Self::$variant),*];

            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $label,)* }
            }
        }
    };
}

client_causes! {
    NotReady = "not_ready",
    /// The TLS handshake failed, or the client sent plain HTTP to a TLS port.
    Tls = "tls",
    /// A trusted balancer sent no PROXY header.
    ProxyHeader = "proxy_header",
    Origin = "origin",
    AddressLimit = "address_limit",
    /// This node does not serve the namespace.
    Namespace = "namespace",
    NoToken = "no_token",
    /// The token or the client's `auth` object cannot be parsed.
    Malformed = "malformed",
    /// The keys cannot be fetched.
    Keys = "keys",
    /// The token's signature matches none of the keys.
    Signature = "signature",
    /// The token has expired, or is not valid yet.
    Expired = "expired",
    Issuer = "issuer",
    Audience = "audience",
    Claim = "claim",
    /// The token does not grant access to the namespace.
    Rights = "rights",
    /// The backend at `hook.url` sent no valid response.
    Hook = "hook",
    /// The application's backend, admission check or worker refused the client.
    Application = "application",
    Banned = "banned",
    UserLimit = "user_limit",
    /// The client was admitted, but then missed a ping and was disconnected.
    PingTimeout = "ping_timeout",
}

impl ClientCause {
    /// Returns `None` for a cause that only another version knows.
    pub fn from_label(label: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|cause| cause.as_str() == label)
    }

    pub fn class(self) -> CauseClass {
        match self {
            Self::NotReady | Self::Expired | Self::Banned => CauseClass::Unrelated,
            Self::Issuer | Self::Audience | Self::Claim => CauseClass::SignedToken,
            Self::NoToken | Self::Malformed | Self::Signature => CauseClass::BadToken,
            Self::Keys | Self::Hook | Self::PingTimeout => CauseClass::NoResponse,
            Self::Application => CauseClass::Application,
            Self::Tls
            | Self::ProxyHeader
            | Self::Origin
            | Self::AddressLimit
            | Self::Namespace
            | Self::Rights
            | Self::UserLimit => CauseClass::Connection,
        }
    }
}

/// Causes for clients that were not admitted, although no check refused them.
pub(crate) mod cause {
    /// The handshake used a path that this node does not serve.
    pub const PATH: &str = "path";
    /// The client waited while no worker was ready.
    pub const NO_WORKER: &str = "no_worker";
    /// The client's CONNECT got no reply for any other reason.
    pub const NO_REPLY: &str = "no_reply";
}

/// Groups causes by what they reveal about a node's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CauseClass {
    /// Any other settings or binary would have refused the client too.
    Unrelated,
    /// The token was refused despite a valid signature, which an outsider cannot forge.
    SignedToken,
    /// There is no token with a valid signature.
    BadToken,
    /// A dependency or the client sent no valid response.
    NoResponse,
    /// The application refused the client, as it does after a logout.
    Application,
    /// The way the client connects is not allowed, whatever its token.
    Connection,
}

/// The application's backend refused the event with a custom code.
pub const APPLICATION_EVENT_CAUSE: &str = "application";
/// `backend.url` sent no valid response about the event.
pub const BACKEND_EVENT_CAUSE: &str = "backend";
/// The event arrived during an election or a drain.
pub const TRANSIENT_EVENT_CAUSE: &str = "unavailable";
/// The cluster's disks are full, so any node would have refused the event.
pub(crate) const DISK_FULL_EVENT_CAUSE: &str = "disk_full";
/// All causes for refusing an event. Except for the first two, they are the error codes that clients receive.
const EVENT_CAUSES: [&str; 18] = [
    APPLICATION_EVENT_CAUSE,
    BACKEND_EVENT_CAUSE,
    TRANSIENT_EVENT_CAUSE,
    "bad_request",
    "blocked",
    DISK_FULL_EVENT_CAUSE,
    "forbidden",
    "mid_reused",
    "not_found",
    "not_member",
    "rate_limited",
    "room_name",
    "too_large",
    "too_many_blocks",
    "too_many_reactions",
    "too_many_rooms",
    "unauthorized",
    "unknown_event",
];

/// Counts of clients or events.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct Outcomes {
    pub accepted: u64,
    /// Refusals by cause. Causes without any are omitted.
    pub refused: BTreeMap<String, u64>,
}

impl Outcomes {
    pub fn refused_for(&self, cause: &str) -> u64 {
        self.refused.get(cause).copied().unwrap_or_default()
    }

    pub fn refused_count(&self) -> u64 {
        self.refused.values().sum()
    }

    fn add_refusals(&mut self, cause: &str, count: u64) {
        *self.refused.entry(cause.to_owned()).or_default() += count;
    }

    fn since(&self, earlier: &Self) -> Self {
        let growth = |(cause, count): (&String, &u64)| (cause.clone(), count - earlier.refused_for(cause));
        let refused = self.refused.iter().map(growth).filter(|(_, count)| *count > 0).collect();
        Self { accepted: self.accepted.saturating_sub(earlier.accepted), refused }
    }
}

/// A node's outcomes over some period.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct NodeOutcomes {
    /// Connection attempts.
    pub clients: Outcomes,
    /// Clients that returned with a session, which proves that a node admitted them before. Each refused session counts
    /// once.
    pub sessions: Outcomes,
    pub events: Outcomes,
}

impl NodeOutcomes {
    fn since(&self, earlier: &Self) -> Self {
        Self {
            clients: self.clients.since(&earlier.clients),
            sessions: self.sessions.since(&earlier.sessions),
            events: self.events.since(&earlier.events),
        }
    }
}

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct OutcomeCounters(Arc<OutcomeCountersInner>);

#[derive(Debug)]
struct OutcomeCountersInner {
    admitted: IntCounter,
    refused_clients: IntCounterVec,
    received_events: IntCounter,
    refused_events: IntCounterVec,
    sessions: Mutex<Outcomes>,
    handshakes: HandshakeWatch,
    last_admission: Mutex<Option<Instant>>,
    /// Earlier totals, oldest first. Never empty.
    samples: Mutex<VecDeque<(Instant, NodeOutcomes)>>,
}

impl Default for OutcomeCountersInner {
    fn default() -> Self {
        let counter = |name, help| IntCounter::new(name, help).expect("the name is a constant");
        let by_cause =
            |name, help| IntCounterVec::new(Opts::new(name, help), &["cause"]).expect("the name is a constant");
        Self {
            admitted: counter("moim_clients_admitted_total", "Clients admitted to a namespace."),
            refused_clients: by_cause(
                "moim_clients_refused_total",
                "Clients refused temporarily or permanently, or disconnected by a ping timeout, by cause.",
            ),
            received_events: counter("moim_events_received_total", "Client events received, including refused ones."),
            refused_events: by_cause("moim_events_refused_total", "Client events refused, by cause."),
            sessions: Mutex::default(),
            handshakes: HandshakeWatch::default(),
            last_admission: Mutex::default(),
            samples: Mutex::new(VecDeque::from([(Instant::now(), NodeOutcomes::default())])),
        }
    }
}

impl OutcomeCounters {
    pub fn count_admitted_client(&self, has_session: bool) {
        self.0.admitted.inc();
        if has_session {
            self.0.sessions.lock().accepted += 1;
        }
        *self.0.last_admission.lock() = Some(Instant::now());
    }

    pub fn count_refused_client(&self, cause: ClientCause) {
        self.0.refused_clients.with_label_values(&[cause.as_str()]).inc();
    }

    /// Counts clients under one of the labels in [`cause`].
    pub(crate) fn count_unserved_clients(&self, cause: &str, count: u64) {
        self.0.refused_clients.with_label_values(&[cause]).inc_by(count);
    }

    pub fn count_refused_session(&self, cause: ClientCause) {
        self.0.sessions.lock().add_refusals(cause.as_str(), 1);
    }

    pub fn count_received_event(&self) {
        self.0.received_events.inc();
    }

    pub fn count_refused_event(&self, code: &str) {
        self.0.refused_events.with_label_values(&[event_cause(code)]).inc();
    }

    pub(crate) fn handshakes(&self) -> &HandshakeWatch {
        &self.0.handshakes
    }

    /// How long ago a client was last admitted. `None` if this process has admitted none.
    pub fn time_since_admission(&self) -> Option<Duration> {
        self.0.last_admission.lock().map(|at| at.elapsed())
    }

    /// The outcomes of the last [`RECENT_WINDOW`]. Call it periodically, because it also takes the samples.
    pub fn recent(&self, now: Instant) -> NodeOutcomes {
        // Read the totals under the lock, so that no sample is newer than they are.
        let mut samples = self.0.samples.lock();
        let totals = self.totals();
        if samples.back().is_none_or(|(at, _)| now.duration_since(*at) >= SAMPLE_INTERVAL) {
            samples.push_back((now, totals.clone()));
        }
        // Keep the newest sample that is at least one window old. The recent outcomes are the growth since then.
        while samples.get(1).is_some_and(|(at, _)| now.duration_since(*at) >= RECENT_WINDOW) {
            samples.pop_front();
        }
        let (_, oldest) = &samples[0];
        totals.since(oldest)
    }

    fn totals(&self) -> NodeOutcomes {
        let refused_events = counts_by_cause(&self.0.refused_events);
        NodeOutcomes {
            clients: Outcomes { accepted: self.0.admitted.get(), refused: counts_by_cause(&self.0.refused_clients) },
            sessions: self.0.sessions.lock().clone(),
            events: Outcomes {
                accepted: self.0.received_events.get().saturating_sub(refused_events.values().sum()),
                refused: refused_events,
            },
        }
    }

    pub fn prometheus_counters(&self) -> [Box<dyn Collector>; 4] {
        let OutcomeCountersInner { admitted, refused_clients, received_events, refused_events, .. } = &*self.0;
        // Create each series, so that it is reported as 0. `NO_WORKER` is left out, because most nodes have no workers.
        for cause in ClientCause::ALL.iter().map(|cause| cause.as_str()).chain([cause::PATH, cause::NO_REPLY]) {
            refused_clients.with_label_values(&[cause]);
        }
        for cause in EVENT_CAUSES {
            refused_events.with_label_values(&[cause]);
        }
        [
            Box::new(admitted.clone()),
            Box::new(refused_clients.clone()),
            Box::new(received_events.clone()),
            Box::new(refused_events.clone()),
        ]
    }
}

/// The nonzero counts of a counter whose only label is the cause.
fn counts_by_cause(counter: &IntCounterVec) -> BTreeMap<String, u64> {
    let families = counter.collect();
    let series = families.iter().flat_map(|family| family.get_metric());
    let counts =
        series.map(|series| (series.get_label()[0].value().to_owned(), series.get_counter().get_value() as u64));
    counts.filter(|(_, count)| *count > 0).collect()
}

/// Maps an error code to its label. Unknown codes count as the application's, which bounds the number of labels.
pub(crate) fn event_cause(code: &str) -> &'static str {
    EVENT_CAUSES.into_iter().find(|cause| *cause == code).unwrap_or(APPLICATION_EVENT_CAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcome_is_recent_for_one_window() {
        let counters = OutcomeCounters::default();
        let start = Instant::now();
        let recent_after = |elapsed: Duration| counters.recent(start + elapsed);

        counters.count_refused_client(ClientCause::Issuer);
        assert_eq!(recent_after(SAMPLE_INTERVAL).clients.refused_for("issuer"), 1);

        let has_session = true;
        counters.count_admitted_client(has_session);
        assert_eq!(recent_after(RECENT_WINDOW).clients.refused_count(), 1, "the refusal is still recent");

        let later = recent_after(RECENT_WINDOW + SAMPLE_INTERVAL);
        let only_admission = Outcomes { accepted: 1, refused: BTreeMap::new() };
        assert_eq!(later.clients, only_admission, "the first sample with the refusal is now one window old");
        assert_eq!(later.sessions.accepted, 1);

        assert_eq!(recent_after(RECENT_WINDOW * 2), NodeOutcomes::default(), "the admission has expired too");
    }

    #[test]
    fn custom_error_code_is_counted_under_the_application_label() {
        let counters = OutcomeCounters::default();
        (0..3).for_each(|_| counters.count_received_event());
        ["muted", "too_large"].into_iter().for_each(|code| counters.count_refused_event(code));
        let refused = [("application".to_owned(), 1), ("too_large".to_owned(), 1)].into();
        assert_eq!(counters.recent(Instant::now()).events, Outcomes { accepted: 1, refused });
    }
}
