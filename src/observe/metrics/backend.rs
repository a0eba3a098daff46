//! Metrics for requests to the application's backend, and for the webhook backlog.

use std::time::Duration;

use moim_raft::state::Outbox;
use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntGauge};

use super::{DURATION_BUCKETS, MetricFactory};

/// Labels, in the order of the variants of the two enums below.
const KIND_LABELS: [&str; 3] = ["check", "forward", "webhook"];
const OUTCOME_LABELS: [&str; 3] = ["ok", "refused", "failed"];

#[derive(Clone, Copy)]
pub enum BackendRequestKind {
    Check,
    Forward,
    Webhook,
}

#[derive(Clone, Copy)]
pub enum BackendOutcome {
    Ok,
    Refused,
    Failed,
}

pub struct BackendMetrics {
    durations: [[Histogram; 3]; 3],
    backlog_events: IntGauge,
    backlog_bytes: IntGauge,
    backlog_limit: IntGauge,
    backlog_age: IntGauge,
    dropped: IntCounter,
    event_failures: IntGauge,
}

impl BackendMetrics {
    pub(super) fn new(factory: &MetricFactory) -> Self {
        let help = "Latency of requests to backend.url or webhook.url, by kind and outcome.";
        let options = HistogramOpts::new("moim_backend_seconds", help).buckets(DURATION_BUCKETS.to_vec());
        let durations: HistogramVec = factory.register(HistogramVec::new(options, &["kind", "outcome"]));
        Self {
            durations: KIND_LABELS
                .map(|kind| OUTCOME_LABELS.map(|outcome| durations.with_label_values(&[kind, outcome]))),
            backlog_events: factory.gauge("moim_webhook_backlog_events", "Undelivered webhook events."),
            backlog_bytes: factory.gauge("moim_webhook_backlog_bytes", "Size of the undelivered events."),
            backlog_limit: factory
                .gauge("moim_webhook_backlog_limit_bytes", "Backlog size above which events are dropped."),
            backlog_age: factory.gauge("moim_webhook_backlog_age_seconds", "Age of the oldest undelivered event."),
            dropped: factory.counter("moim_webhook_dropped_total", "Events dropped because the backlog was full."),
            event_failures: factory.gauge(
                "moim_webhook_event_failures",
                "Failed attempts to deliver the event that is blocking the webhook, otherwise 0.",
            ),
        }
    }

    pub fn record_request(&self, kind: BackendRequestKind, outcome: BackendOutcome, took: Duration) {
        self.durations[kind as usize][outcome as usize].observe(took.as_secs_f64());
    }

    pub fn set_event_failures(&self, failures: u32) {
        self.event_failures.set(failures.into());
    }

    /// `dropped` is the number of events dropped since the last call.
    pub fn record_backlog(&self, outbox: &Outbox, age: Duration, dropped: u64) {
        let set = |gauge: &IntGauge, value: u64| gauge.set(value.try_into().unwrap_or(i64::MAX));
        set(&self.backlog_events, outbox.events);
        set(&self.backlog_bytes, outbox.bytes);
        set(&self.backlog_limit, outbox.bytes_max());
        set(&self.backlog_age, age.as_secs());
        self.dropped.inc_by(dropped);
    }
}
