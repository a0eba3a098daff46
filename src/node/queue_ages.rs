//! Reports how long clients' work has been waiting in a node's queues and for its workers, as metrics and warnings.
//!
//! These ages are only reported. They affect neither readiness nor a deploy's verdict, because moving clients off a
//! busy node would add to the load of the others.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use moim_raft::internal;
use prometheus::{GaugeVec, Opts};

use super::Node;
use crate::{
    auth::AuthMode, backend::event_hooks::EventHooks, observe::metrics::MetricFactory, workers::WorkerEventAge,
};

/// From this age on, `moim status` warns.
const WARNING_AGE: Duration = Duration::from_secs(2);

pub struct QueueAge {
    /// The value of the `queue` label.
    pub queue: &'static str,
    /// The age of the oldest waiting item, or zero.
    pub age: Duration,
    /// What is waiting, and what to do about it.
    advice: &'static str,
}

/// Lists every queue. The metric, the node's vitals and the warnings all follow from this list.
pub fn queue_ages(node: &Node) -> Vec<QueueAge> {
    let player = internal::feed_age(&node.store, node.observers.played_items.load(Relaxed));
    let hook = match &node.chat.auth.mode {
        AuthMode::Hook(hook) => hook.endpoint.queue_age(),
        AuthMode::Open | AuthMode::Tokens(_) => Duration::ZERO,
    };
    let backend = node.chat.hooks.as_ref().map_or(Duration::ZERO, EventHooks::queue_age);
    let queues = [
        ("player", player, "messages and acks are delivered late. Check this node's CPU, or add nodes"),
        (
            "reads",
            node.chat.reads.queue_age(),
            "room lists, histories or logins are late. Check this node's CPU, or add nodes",
        ),
        ("hook", hook, "logins wait for hook.url. Check your backend, or add capacity to it"),
        ("backend", backend, "events wait for backend.url. Check your backend, or add capacity to it"),
    ];
    queues.into_iter().map(|(queue, age, advice)| QueueAge { queue, age, advice }).collect()
}

pub fn register_queue_ages(factory: &MetricFactory, queues: &[QueueAge]) {
    let ages = Opts::new("moim_queue_age_seconds", "Age of the oldest waiting item, or 0, by queue.");
    let ages = factory.register(GaugeVec::new(ages, &["queue"]));
    for QueueAge { queue, age, .. } in queues {
        ages.with_label_values(&[queue]).set(age.as_secs_f64());
    }
}

pub fn age_warnings(queues: &[QueueAge], workers: &[WorkerEventAge]) -> Vec<String> {
    let slow_queues = queues.iter().filter(|queue| queue.age >= WARNING_AGE);
    let slow_queues = slow_queues
        .map(|QueueAge { queue, age, advice }| format!("the {queue} queue is {} s behind: {advice}", age.as_secs()));
    // Workers choose their own names, so `Debug` is used to escape quotes and invisible characters.
    let slow_workers = workers.iter().filter(|worker| worker.age >= WARNING_AGE);
    let slow_workers = slow_workers.map(|WorkerEventAge { name, age, .. }| {
        format!(
            "the worker {name:?} is {} s behind its clients' events. Start more workers, or find the handler that \
             blocks its event loop",
            age.as_secs()
        )
    });
    slow_queues.chain(slow_workers).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_high_ages_cause_warnings() {
        let warnings = |age| {
            let queue = QueueAge { queue: "player", age, advice: "add nodes" };
            age_warnings(&[queue], &[WorkerEventAge { id: 1, name: "web\x1b".to_owned(), age }])
        };
        assert!(warnings(WARNING_AGE / 2).is_empty());
        let high = warnings(Duration::from_secs(8));
        assert_eq!(high[0], "the player queue is 8 s behind: add nodes");
        assert!(high[1].starts_with(r#"the worker "web\u{1b}" is 8 s behind"#), "{high:?}");
    }
}
