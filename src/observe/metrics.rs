//! Metrics of this node, for Prometheus.
//!
//! Names of metrics never change, because operators build dashboards on them. Counters and histograms are updated when
//! something happens. Gauges (sockets, Raft's indexes) are read at each scrape. All metrics exist from the start, with
//! the value 0.

mod gauges;

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use moim_raft::{Observation, Status, state::Applied};
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, Opts, Registry, TextEncoder,
    core::Collector,
};

use self::gauges::Gauges;
pub use self::gauges::{CurrentValues, PortCertificate};
use super::vitals::Slowest;
use crate::{auth::hook::HookOutcome, limits::reached::Reached};

/// Buckets for durations, from half a millisecond to half a minute.
const SECONDS: [f64; 15] = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];
/// Buckets for numbers of commands, up to the largest batch.
const COMMANDS: [f64; 11] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0];

/// Reason why a session was without a transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Its node was taken out of service. The gap starts at the loss that the log has recorded.
    Drain,
    /// The transport was lost. The gap starts at the loss that the log has recorded.
    Lost,
    /// Its node died. The gap starts when that node was last known to be alive.
    Killed,
    /// The client was back before its old connection was found dead. The gap starts at the new connection's CONNECT.
    Takeover,
}

impl Cause {
    const ALL: [Self; 4] = [Self::Drain, Self::Lost, Self::Killed, Self::Takeover];

    fn as_str(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Lost => "lost",
            Self::Killed => "killed",
            Self::Takeover => "takeover",
        }
    }
}

/// Reasons why a client could not resume its session (`chat/connect.rs`, `moim_raft::state::replay`).
const REFUSALS: [&str; 5] = ["foreign", "future", "trimmed", "too_long", "contested"];

/// Reasons why a client was not admitted.
const NOT_LET_IN: [&str; 4] = ["too_many_sessions", "unauthorized", "banned", "not_admitted"];

/// Reasons why a request to the admin port was refused.
const OPERATORS: [&str; 3] = ["no_token", "unknown_token", "role"];

pub struct Metrics {
    registry: Registry,
    accepted: IntCounter,
    delivered: IntCounter,
    elections: GrowingCounter,
    snapshots: GrowingCounter,
    pub reached: Reached,
    gap: HistogramVec,
    not_let_in: IntCounterVec,
    operators: IntCounterVec,
    hook: HistogramVec,
    resumed: IntCounter,
    refused: IntCounterVec,
    replayed: IntCounter,
    slow: IntCounter,
    commit: Histogram,
    sync: Histogram,
    batch: Histogram,
    slowest_commit: Slowest,
    slowest_sync: Slowest,
    states: Gauges,
}

/// A counter that follows the increases of a monotonic value.
struct GrowingCounter {
    last: AtomicU64,
    counter: IntCounter,
}

impl GrowingCounter {
    /// Adds `by(increase)` if the value has risen. The first value only sets the baseline.
    fn see(&self, now: u64, by: impl Fn(u64) -> u64) {
        let last = self.last.swap(now, Relaxed);
        if last > 0 && now > last {
            self.counter.inc_by(by(now - last));
        }
    }
}

/// Creates metrics and registers each of them.
struct Make(Registry);

impl Make {
    fn counter(&self, name: &str, help: &str) -> IntCounter {
        self.add(IntCounter::new(name, help))
    }

    fn gauge(&self, name: &str, help: &str) -> IntGauge {
        self.add(IntGauge::new(name, help))
    }

    fn histogram(&self, name: &str, help: &str, buckets: &[f64]) -> Histogram {
        self.add(Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets.to_vec())))
    }

    fn seen(&self, name: &str, help: &str) -> GrowingCounter {
        GrowingCounter { last: AtomicU64::new(0), counter: self.counter(name, help) }
    }

    fn add<M: Collector + Clone + 'static>(&self, metric: prometheus::Result<M>) -> M {
        let metric = metric.expect("names, labels and buckets are constants");
        self.0.register(Box::new(metric.clone())).expect("each name is made once");
        metric
    }
}

impl Default for Metrics {
    fn default() -> Self {
        let make = Make(Registry::new());
        let gap = HistogramOpts::new(
            "moim_session_gap_seconds",
            "From a transport's loss to the same session live again on this node, by cause.",
        );
        let gap: HistogramVec = make.add(HistogramVec::new(gap.buckets(SECONDS.to_vec()), &["cause"]));
        let refused = Opts::new(
            "moim_replays_refused_total",
            "Sessions begun anew, because what the client missed could not be replayed whole, or others kept taking its own.",
        );
        let refused: IntCounterVec = make.add(IntCounterVec::new(refused, &["cause"]));
        // Each label value is used once here, because a value that was never used is missing from the output.
        Cause::ALL.iter().for_each(|cause| _ = gap.with_label_values(&[cause.as_str()]));
        REFUSALS.iter().for_each(|cause| _ = refused.with_label_values(&[*cause]));
        let not_let_in =
            Opts::new("moim_connections_refused_total", "Clients that were not admitted to a namespace, by cause.");
        let not_let_in: IntCounterVec = make.add(IntCounterVec::new(not_let_in, &["cause"]));
        NOT_LET_IN.iter().for_each(|cause| _ = not_let_in.with_label_values(&[*cause]));
        let operators = Opts::new(
            "moim_admin_refused_total",
            "Requests to the admin port that were refused for want of a token or its role, by cause.",
        );
        let operators: IntCounterVec = make.add(IntCounterVec::new(operators, &["cause"]));
        OPERATORS.iter().for_each(|cause| _ = operators.with_label_values(&[*cause]));
        let hook = HistogramOpts::new(
            "moim_hook_seconds",
            "From a request to your backend (hook.url) to its response, by outcome.",
        );
        let hook: HistogramVec = make.add(HistogramVec::new(hook.buckets(SECONDS.to_vec()), &["outcome"]));
        HookOutcome::ALL.iter().for_each(|outcome| _ = hook.with_label_values(&[outcome.as_str()]));
        let reached = Reached::default();
        make.add(Ok(reached.counter()));
        Self {
            reached,
            gap,
            not_let_in,
            operators,
            hook,
            refused,
            accepted: make.counter(
                "moim_messages_accepted_total",
                "Messages that came to this node and were stored. A repeated one counts once.",
            ),
            delivered: make.counter(
                "moim_messages_delivered_total",
                "Messages that this node has delivered, once for each socket. Replayed ones are counted apart.",
            ),
            elections: make.seen(
                "moim_raft_elections_total",
                "Terms that have begun since this node's start: each begins with an election.",
            ),
            snapshots: make
                .seen("moim_raft_snapshots_total", "Snapshots that this node has written or received since its start."),
            resumed: make.counter(
                "moim_sessions_resumed_total",
                "Sessions that were resumed over a new connection on this node.",
            ),
            replayed: make.counter(
                "moim_messages_replayed_total",
                "Entries of rooms that were sent again to clients that had missed them.",
            ),
            slow: make.counter(
                "moim_slow_consumers_disconnected_total",
                "Connections cut because the client did not take what was sent to it.",
            ),
            commit: make.histogram(
                "moim_commit_seconds",
                "From a batch of this node leaving it to its being committed by a quorum and applied here.",
                &SECONDS,
            ),
            sync: make.histogram("moim_sync_seconds", "One sync of the log to disk.", &SECONDS),
            batch: make.histogram("moim_batch_commands", "Commands in one batch of this node.", &COMMANDS),
            slowest_commit: Slowest::default(),
            slowest_sync: Slowest::default(),
            states: Gauges::new(&make),
            registry: make.0,
        }
    }
}

impl Metrics {
    /// Records that a session is live again.
    pub fn resumed(&self, cause: Cause, gap: Duration, replayed: usize) {
        self.gap.with_label_values(&[cause.as_str()]).observe(gap.as_secs_f64());
        self.resumed.inc();
        self.replayed.inc_by(replayed as u64);
    }

    /// Counts a refused replay. `why` is one of `REPLAY_REFUSALS`.
    pub fn replay_refused(&self, why: &str) {
        self.refused.with_label_values(&[why]).inc();
    }

    /// Counts a refused connection. `why` is one of `CONNECT_REFUSALS`.
    pub fn connection_refused(&self, why: &str) {
        self.not_let_in.with_label_values(&[why]).inc();
    }

    /// Counts a refused request to the admin port. `why` is one of `ADMIN_REFUSALS`.
    pub fn operator_refused(&self, why: &str) {
        self.operators.with_label_values(&[why]).inc();
    }

    /// Records a request to the application's backend about a client.
    pub fn asked_hook(&self, outcome: HookOutcome, took: Duration) {
        self.hook.with_label_values(&[outcome.as_str()]).observe(took.as_secs_f64());
    }

    /// Counts an applied command if it is a new message.
    pub fn applied(&self, applied: &Applied) {
        if applied.is_new_message() {
            self.accepted.inc();
        }
    }

    /// Counter of messages that are sent to sockets.
    pub fn delivered(&self) -> IntCounter {
        self.delivered.clone()
    }

    /// Counts new elections and snapshots. Called periodically.
    pub fn look(&self, status: &Status) {
        self.elections.see(status.term, |terms| terms);
        self.snapshots.see(status.snapshot + 1, |_| 1);
    }

    /// Counter of slow clients that were cut off.
    pub fn slow_consumers(&self) -> IntCounter {
        self.slow.clone()
    }

    pub fn observe(&self, observation: Observation) {
        match observation {
            Observation::Batch(commands) => self.batch.observe(commands as f64),
            Observation::Commit(took) => {
                self.commit.observe(took.as_secs_f64());
                self.slowest_commit.observe(took);
            }
            Observation::Sync(took) => {
                self.sync.observe(took.as_secs_f64());
                self.slowest_sync.observe(took);
            }
        }
    }

    /// The slowest commit and the slowest sync of the last seconds.
    pub fn slowest(&self) -> (Duration, Duration) {
        (self.slowest_commit.lately(), self.slowest_sync.lately())
    }

    /// Number of sessions that could not be continued, for all causes.
    pub fn replays_refused(&self) -> u64 {
        REFUSALS.iter().map(|cause| self.refused.with_label_values(&[*cause]).get()).sum()
    }

    /// All metrics in Prometheus' text format.
    pub fn text(&self, now: &CurrentValues) -> String {
        self.states.set(now);
        self.look(&now.status);
        // Encoding fails only for a metric without a name, and there is none.
        TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap_or_default()
    }
}
