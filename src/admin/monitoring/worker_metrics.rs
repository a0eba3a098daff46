//! The metrics of a node's workers. Their names are no labels, because each deploy would add series.

use prometheus::{IntCounterVec, IntGaugeVec, Opts};

use crate::{
    observe::metrics::MetricFactory,
    workers::status::{WorkerPhase, WorkerTotals, WorkersStatus},
};

/// Encodes the status in the text format of Prometheus.
pub fn encode_worker_metrics(status: &WorkersStatus) -> String {
    let factory = MetricFactory::default();
    let WorkerTotals { events, moved, unmovable, worker_lost, timed_out, backlog_full } = status.totals;

    let workers = Opts::new("moim_workers", "Workers that are connected to this node.");
    let workers = factory.register(IntGaugeVec::new(workers, &["phase"]));
    for phase in WorkerPhase::ALL {
        let count = status.connected.iter().filter(|worker| worker.phase == phase).count();
        workers.with_label_values(&[phase.as_str()]).set(count as i64);
    }

    let clients = status.connected.iter().map(|worker| worker.clients).sum();
    for (name, help, value) in [
        ("moim_worker_clients", "Clients of this node that have a worker.", clients),
        ("moim_worker_waiting_clients", "Clients of this node that wait for a worker.", status.waiting_clients),
        ("moim_worker_backlog_bytes", "Size of the events that wait for a worker.", status.backlog_bytes),
    ] {
        factory.gauge(name, help).set(value as i64);
    }

    for (name, help, value) in [
        ("moim_worker_events_total", "Events that clients have sent to workers.", events),
        ("moim_worker_moves_total", "Clients that a stopping worker has released to another one.", moved),
    ] {
        factory.counter(name, help).inc_by(value);
    }

    let reconnects = Opts::new("moim_worker_reconnects_total", "Clients of workers that had to reconnect.");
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
