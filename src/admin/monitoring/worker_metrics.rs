//! Metrics for a node's workers. Worker names are not used as labels, because every deploy would add new series.

use prometheus::{Gauge, IntCounterVec, IntGaugeVec, Opts};

use crate::{
    observe::metrics::MetricFactory,
    workers::{
        WorkerEventAge,
        status::{WorkerPhase, WorkerTotals, WorkersStatus},
    },
};

pub fn encode_worker_metrics(status: &WorkersStatus, event_ages: &[WorkerEventAge]) -> String {
    let factory = MetricFactory::default();
    let WorkerTotals { events, moved, unmovable, worker_lost, timed_out, backlog_full } = status.totals;

    let workers = Opts::new("moim_workers", "Connected workers, by phase.");
    let workers = factory.register(IntGaugeVec::new(workers, &["phase"]));
    for phase in WorkerPhase::ALL {
        let count = status.connected.iter().filter(|worker| worker.phase == phase).count();
        workers.with_label_values(&[phase.as_str()]).set(count as i64);
    }

    let clients = status.connected.iter().map(|worker| worker.clients).sum();
    for (name, help, value) in [
        ("moim_worker_clients", "Clients assigned to a worker.", clients),
        ("moim_worker_waiting_clients", "Clients waiting for a worker.", status.waiting_clients),
        ("moim_worker_backlog_bytes", "Size of the events waiting for a worker.", status.backlog_bytes),
    ] {
        factory.gauge(name, help).set(value as i64);
    }

    let oldest = event_ages.iter().map(|worker| worker.age).max().unwrap_or_default();
    let age =
        Gauge::new("moim_worker_event_age_seconds", "Age of the oldest event that a worker has not handled, or 0.");
    factory.register(age).set(oldest.as_secs_f64());

    for (name, help, value) in [
        ("moim_worker_events_total", "Client events sent to workers.", events),
        ("moim_worker_moves_total", "Clients released by a stopping worker to another.", moved),
    ] {
        factory.counter(name, help).inc_by(value);
    }

    let reconnects = Opts::new("moim_worker_reconnects_total", "Worker clients forced to reconnect, by cause.");
    let reconnects = factory.register(IntCounterVec::new(reconnects, &["cause"]));
    for (cause, count) in [
        ("unmovable", unmovable),
        ("worker_lost", worker_lost),
        ("timed_out", timed_out),
        ("backlog_full", backlog_full),
    ] {
        reconnects.with_label_values(&[cause]).inc_by(count);
    }

    factory.encode_text()
}
