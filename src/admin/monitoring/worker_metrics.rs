//! The metrics of a node's workers. Their names are no labels, because each deploy would add series.

use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder};

use crate::workers::status::{WorkerPhase, WorkerTotals, WorkersStatus};

/// Encodes the status in the text format of Prometheus. Fails only if a name below is invalid.
pub fn encode_worker_metrics(status: &WorkersStatus) -> prometheus::Result<String> {
    let registry = Registry::new();
    let WorkerTotals { events, moved, unmovable, worker_lost, timed_out, backlog_full } = status.totals;

    let workers = IntGaugeVec::new(Opts::new("moim_workers", "Workers that are connected to this node."), &["phase"])?;
    for phase in WorkerPhase::ALL {
        let count = status.connected.iter().filter(|worker| worker.phase == phase).count();
        workers.with_label_values(&[phase.as_str()]).set(count as i64);
    }
    registry.register(Box::new(workers))?;

    let clients = status.connected.iter().map(|worker| worker.clients).sum();
    for (name, help, value) in [
        ("moim_worker_clients", "Clients of this node that have a worker.", clients),
        ("moim_worker_waiting_clients", "Clients of this node that wait for a worker.", status.waiting_clients),
        ("moim_worker_backlog_bytes", "Size of the events that wait for a worker.", status.backlog_bytes),
    ] {
        let gauge = IntGauge::new(name, help)?;
        gauge.set(value as i64);
        registry.register(Box::new(gauge))?;
    }

    for (name, help, value) in [
        ("moim_worker_events_total", "Events that clients have sent to workers.", events),
        ("moim_worker_moves_total", "Clients that a stopping worker has released to another one.", moved),
    ] {
        let counter = IntCounter::new(name, help)?;
        counter.inc_by(value);
        registry.register(Box::new(counter))?;
    }

    let reconnects = Opts::new("moim_worker_reconnects_total", "Clients of workers that had to reconnect.");
    let reconnects = IntCounterVec::new(reconnects, &["cause"])?;
    for (cause, count) in [
        ("unmovable", unmovable),
        ("worker_lost", worker_lost),
        ("timed_out", timed_out),
        ("backlog_full", backlog_full),
    ] {
        reconnects.with_label_values(&[cause]).inc_by(count);
    }
    registry.register(Box::new(reconnects))?;

    TextEncoder::new().encode_to_string(&registry.gather())
}
