//! This node's Prometheus metrics.
//!
//! Metric names never change, because operators build dashboards on them. Counters and histograms are updated as things
//! happen, while gauges (sockets, Raft indexes) are read on each scrape. All metrics exist from the start, except
//! `moim_starts_total`.

mod backend;
mod gauges;

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use moim_raft::{
    Observation, StoreStatus,
    internal::{self, LimitKey},
    state::{AppliedCommand, State},
};
use prometheus::{
    Gauge, GaugeVec, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, Opts, Registry,
    TextEncoder, core::Collector,
};

use self::gauges::Gauges;
pub use self::{
    backend::{BackendMetrics, BackendOutcome, BackendRequestKind},
    gauges::{GaugeValues, PortCertificateExpiry},
};
use super::{
    latency_and_disk::RecentMaxDuration,
    process_usage::process_metrics,
    recent_messages::{MessageTraffic, RecentMessages},
};
use crate::{
    auth::hook::HookOutcome,
    config::cluster_limits::limit_keys,
    limits::{limit_hits::LimitHits, outcomes::OutcomeCounters},
};

/// Buckets for durations, from half a millisecond to half a minute.
const DURATION_BUCKETS: [f64; 15] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];
const BATCH_SIZE_BUCKETS: [f64; 11] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0];

/// Why a session was without a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReconnectGapCause {
    /// Its node was taken out of service. The gap starts at the loss recorded in the log.
    Drain,
    /// The connection was lost. The gap starts at the loss recorded in the log.
    Lost,
    /// Its node died. The gap starts when that node was last known to be alive.
    Killed,
    /// The client was back before its old connection was found dead. The gap starts at the new connection's CONNECT.
    Takeover,
}

impl ReconnectGapCause {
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
const REPLAY_REFUSAL_LABELS: [&str; 6] = ["foreign", "future", "trimmed", "too_long", "contested", "before_ready"];

const CONNECT_REFUSAL_LABELS: [&str; 4] = ["too_many_sessions", "unauthorized", "banned", "not_admitted"];

const ADMIN_REFUSAL_LABELS: [&str; 3] = ["no_token", "unknown_token", "role"];

pub struct Metrics {
    registry: Registry,
    messages_accepted: IntCounter,
    ack_duration: Histogram,
    recent_messages: parking_lot::Mutex<RecentMessages>,
    rooms: Gauge,
    users: Gauge,
    limit_falls: GaugeVec,
    delivered: IntCounter,
    elections: DeltaCounter,
    snapshots: DeltaCounter,
    pub limit_hits: LimitHits,
    pub outcomes: OutcomeCounters,
    pub backend: BackendMetrics,
    pub(crate) failing_names: IntGauge,
    pub(crate) live_voters: IntGauge,
    pub(crate) handshakes_shed: IntCounter,
    pub(crate) malformed_packets: IntCounter,
    reconnect_gap: HistogramVec,
    connections_refused: IntCounterVec,
    admin_refused: IntCounterVec,
    hook_duration: HistogramVec,
    session_resumed: IntCounter,
    replays_refused: IntCounterVec,
    replayed: IntCounter,
    slow_consumers: IntCounter,
    commit_duration: Histogram,
    sync_duration: Histogram,
    batch_size: Histogram,
    slowest_commit: RecentMaxDuration,
    slowest_sync: RecentMaxDuration,
    gauges: parking_lot::Mutex<Gauges>,
}

/// A counter that follows the increases of a monotonic value.
struct DeltaCounter {
    last: AtomicU64,
    counter: IntCounter,
}

impl DeltaCounter {
    /// Adds `count_for(increase)` if the value has increased. The first nonzero value only sets the baseline.
    fn update(&self, value: u64, count_for: impl Fn(u64) -> u64) {
        let last = self.last.swap(value, Relaxed);
        if last > 0 && value > last {
            self.counter.inc_by(count_for(value - last));
        }
    }
}

#[derive(Default)]
pub(crate) struct MetricFactory(Registry);

impl MetricFactory {
    pub fn counter(&self, name: &str, help: &str) -> IntCounter {
        self.register(IntCounter::new(name, help))
    }

    pub fn gauge(&self, name: &str, help: &str) -> IntGauge {
        self.register(IntGauge::new(name, help))
    }

    /// Touches each label value, because unused ones are missing from the output.
    fn counter_by_cause(&self, name: &str, help: &str, causes: &[&str]) -> IntCounterVec {
        let counter = self.register(IntCounterVec::new(Opts::new(name, help), &["cause"]));
        for cause in causes {
            counter.with_label_values(&[cause]);
        }
        counter
    }

    fn durations_by_label(&self, name: &str, help: &str, label: &str, values: &[&str]) -> HistogramVec {
        let options = HistogramOpts::new(name, help).buckets(DURATION_BUCKETS.to_vec());
        let histogram: HistogramVec = self.register(HistogramVec::new(options, &[label]));
        for value in values {
            histogram.with_label_values(&[*value]);
        }
        histogram
    }

    fn histogram(&self, name: &str, help: &str, buckets: &[f64]) -> Histogram {
        self.register(Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets.to_vec())))
    }

    fn delta_counter(&self, name: &str, help: &str) -> DeltaCounter {
        DeltaCounter { last: AtomicU64::new(0), counter: self.counter(name, help) }
    }

    pub fn register<M: Collector + Clone + 'static>(&self, metric: prometheus::Result<M>) -> M {
        let metric = metric.expect("names, labels and buckets are constants");
        self.0.register(Box::new(metric.clone())).expect("each name is made once");
        metric
    }

    pub fn encode_text(&self) -> String {
        // Encoding fails only for a metric without a name, and there is none.
        TextEncoder::new().encode_to_string(&self.0.gather()).unwrap_or_default()
    }
}

impl Default for Metrics {
    fn default() -> Self {
        let factory = MetricFactory::default();
        let reconnect_gap = factory.durations_by_label(
            "moim_session_gap_seconds",
            "Time from losing a connection to resuming its session, by cause.",
            "cause",
            &ReconnectGapCause::ALL.map(ReconnectGapCause::as_str),
        );
        let replays_refused = factory.counter_by_cause(
            "moim_replays_refused_total",
            "Clients that could not recover and got a new session, by cause.",
            &REPLAY_REFUSAL_LABELS,
        );
        let connections_refused = factory.counter_by_cause(
            "moim_connections_refused_total",
            "Clients denied a namespace, by cause.",
            &CONNECT_REFUSAL_LABELS,
        );
        let admin_refused = factory.counter_by_cause(
            "moim_admin_refused_total",
            "Admin requests refused, by cause.",
            &ADMIN_REFUSAL_LABELS,
        );
        let hook_duration = factory.durations_by_label(
            "moim_hook_seconds",
            "Latency of requests to hook.url, by outcome.",
            "outcome",
            &HookOutcome::ALL.map(HookOutcome::as_str),
        );

        let limit_hits = LimitHits::default();
        factory.register(Ok(limit_hits.prometheus_counter()));
        let outcomes = OutcomeCounters::default();
        for counter in outcomes.prometheus_counters() {
            factory.0.register(counter).expect("each name is made once");
        }

        Self {
            limit_hits,
            outcomes,
            backend: BackendMetrics::new(&factory),
            live_voters: factory.gauge("moim_raft_live_voters", "Voters that are up and respond to this node."),
            failing_names: factory
                .gauge("moim_name_lookups_failing", "Host names whose DNS lookups are slow or failing."),
            reconnect_gap,
            connections_refused,
            admin_refused,
            hook_duration,
            replays_refused,
            messages_accepted: factory.counter(
                "moim_messages_accepted_total",
                "Messages received and stored. A retried message counts once.",
            ),
            ack_duration: factory.histogram(
                "moim_message_ack_seconds",
                "Time to process and acknowledge a message, including your backend's check.",
                &DURATION_BUCKETS,
            ),
            recent_messages: Default::default(),
            rooms: factory.register(Gauge::new(
                "moim_rooms",
                "Rooms and direct conversations in the cluster; NaN until counted.",
            )),
            users: factory
                .register(Gauge::new("moim_users", "Users in the cluster with a session or room; NaN until counted.")),
            limit_falls: factory.register(GaugeVec::new(
                Opts::new(
                    "moim_history_limit_fall_timestamp_seconds",
                    "When a lower value of a history setting takes effect; 0 if none is pending.",
                ),
                &["setting"],
            )),
            delivered: factory
                .counter("moim_messages_delivered_total", "Messages delivered, counted per socket, excluding replays."),
            elections: factory.delta_counter("moim_raft_elections_total", "Terms begun since the node started."),
            snapshots: factory
                .delta_counter("moim_raft_snapshots_total", "Snapshots written or received since the node started."),
            handshakes_shed: factory.counter(
                "moim_handshakes_shed_total",
                "Handshakes refused temporarily, because clients arrived faster than the node could admit them.",
            ),
            malformed_packets: factory
                .counter("moim_packets_malformed_total", "Client packets that could not be parsed."),
            session_resumed: factory.counter("moim_sessions_resumed_total", "Sessions resumed on this node."),
            replayed: factory
                .counter("moim_messages_replayed_total", "Room entries replayed to clients that missed them."),
            slow_consumers: factory.counter(
                "moim_slow_consumers_disconnected_total",
                "Connections closed because the client read too slowly.",
            ),
            commit_duration: factory.histogram(
                "moim_commit_seconds",
                "Time from sending a batch until it is committed and applied locally.",
                &DURATION_BUCKETS,
            ),
            sync_duration: factory.histogram("moim_sync_seconds", "Time to sync the log to disk.", &DURATION_BUCKETS),
            batch_size: factory.histogram("moim_batch_commands", "Commands per batch.", &BATCH_SIZE_BUCKETS),
            slowest_commit: RecentMaxDuration::default(),
            slowest_sync: RecentMaxDuration::default(),
            gauges: Gauges::new(&factory).into(),
            registry: factory.0,
        }
    }
}

impl Metrics {
    pub fn record_session_resumed(&self, cause: ReconnectGapCause, gap: Duration, replayed: usize) {
        self.reconnect_gap.with_label_values(&[cause.as_str()]).observe(gap.as_secs_f64());
        self.session_resumed.inc();
        self.replayed.inc_by(replayed as u64);
    }

    /// `why` is one of `REPLAY_REFUSAL_LABELS`.
    pub fn count_refused_replay(&self, why: &str) {
        self.replays_refused.with_label_values(&[why]).inc();
    }

    /// `why` is one of `CONNECT_REFUSAL_LABELS`.
    pub fn count_refused_connection(&self, why: &str) {
        self.connections_refused.with_label_values(&[why]).inc();
    }

    /// `why` is one of `ADMIN_REFUSAL_LABELS`.
    pub fn count_refused_admin_request(&self, why: &str) {
        self.admin_refused.with_label_values(&[why]).inc();
    }

    /// Records an authentication request to the application's backend.
    pub fn record_hook_request(&self, outcome: HookOutcome, took: Duration) {
        self.hook_duration.with_label_values(&[outcome.as_str()]).observe(took.as_secs_f64());
    }

    /// Counts an applied command if it is a new message, without recording a latency.
    pub fn count_if_new_message(&self, applied: &AppliedCommand) {
        if applied.is_new_message() {
            self.messages_accepted.inc();
        }
    }

    /// Counts an applied command if it is a new message, and records its ack latency.
    pub fn record_if_new_message(&self, applied: &AppliedCommand, began: Instant) {
        if applied.is_new_message() {
            let now = Instant::now();
            self.messages_accepted.inc();
            self.ack_duration.observe((now - began).as_secs_f64());
            self.recent_messages.lock().record(now, now - began);
        }
    }

    pub(crate) fn message_traffic(&self) -> MessageTraffic {
        // Work on a copy, so that acks do not wait for the lock while it is sorted.
        let recent = self.recent_messages.lock().clone();
        recent.traffic(Instant::now())
    }

    pub(crate) fn record_totals(&self, state: &State) {
        for (gauge, total) in [(&self.rooms, state.room_total()), (&self.users, state.user_total())] {
            gauge.set(total.map_or(f64::NAN, |total| total as f64));
        }
    }

    /// Records when each history limit will be lowered, or 0 if no lower value is pending.
    pub(crate) fn record_pending_fall(&self, state: &State) {
        let schedule = internal::limit_schedule(state);
        for (name, key) in limit_keys().filter(|(_, key)| LimitKey::DELAYED.contains(key)) {
            let is_pending = schedule.pending_value(key).is_some();
            let deadline = if is_pending { schedule.deadline() } else { None };
            let seconds = deadline.map_or(0, |deadline| state.time_of_day_at(deadline) / 1000);
            self.limit_falls.with_label_values(&[name]).set(seconds as f64);
        }
    }

    pub fn delivered_messages_counter(&self) -> IntCounter {
        self.delivered.clone()
    }

    /// Counts new elections and snapshots. Called periodically.
    pub fn count_store_status_changes(&self, status: &StoreStatus) {
        self.elections.update(status.term, |terms| terms);
        // A higher index counts as one snapshot. The index is shifted by 1, because `update` takes 0 for "no baseline".
        self.snapshots.update(status.snapshot + 1, |_| 1);
    }

    pub fn slow_consumers_counter(&self) -> IntCounter {
        self.slow_consumers.clone()
    }

    pub fn record_store_observation(&self, observation: Observation) {
        match observation {
            Observation::Batch(commands) => self.batch_size.observe(commands as f64),
            Observation::Commit(took) => {
                self.commit_duration.observe(took.as_secs_f64());
                self.slowest_commit.observe(took);
            }
            Observation::Sync(took) => {
                self.sync_duration.observe(took.as_secs_f64());
                self.slowest_sync.observe(took);
            }
        }
    }

    /// The slowest commit and the slowest sync in the last 15 to 30 seconds.
    pub fn slowest_commit_and_sync(&self) -> (Duration, Duration) {
        (self.slowest_commit.get(), self.slowest_sync.get())
    }

    pub fn refused_replay_count(&self) -> u64 {
        REPLAY_REFUSAL_LABELS.iter().map(|cause| self.replays_refused.with_label_values(&[*cause]).get()).sum()
    }

    pub fn encode_text(&self, now: &GaugeValues) -> String {
        // Hold the lock until the end, so that a concurrent scrape cannot reset any series in between.
        let gauges = self.gauges.lock();
        gauges.set(now);
        self.count_store_status_changes(&now.status);
        let mut metrics = self.registry.gather();
        // The start count is unknown until the node has rejoined, and Prometheus would take a 0 for a counter reset.
        metrics.retain(|metric| now.starts > 0 || metric.name() != gauges::STARTS_METRIC);
        metrics.extend(process_metrics().unwrap_or_default());
        // Encoding fails only for a metric without a name, and there is none.
        TextEncoder::new().encode_to_string(&metrics).unwrap_or_default()
    }
}
