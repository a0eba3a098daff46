//! Probes the workers for `fences`, and to report how far each is behind its clients' events (see `unhandled_events`).
//!
//! A probe is a `server_event` for a namespace that cannot exist, because all released workers respond to that with an
//! empty ack, without running any of the application's code. Unlike a real event, it names its receiver as its sender.

use std::{collections::BTreeMap, time::Duration};

use moim_raft::command::WorkerId;

use super::Router;
use crate::workers::{
    WorkerEventAge,
    frame::encode_frame,
    link::Link,
    message::{NodeMessage, RequestId},
};

const NO_NAMESPACE: &str = "";
const NO_ARGUMENTS: &str = "[]";

impl Router {
    pub(super) fn send_probes(&mut self) {
        let links = self.tables.links.iter().filter(|(_, link)| link.unhandled.needs_probe());
        for worker in links.map(|(worker, _)| *worker).collect::<Vec<_>>() {
            if !self.tables.links.get(&worker).is_some_and(Link::accepts_probes) {
                self.with_link(worker, |link| link.unhandled.forget_unprobed());
                continue;
            }
            let id = self.send_probe(worker);
            self.with_link(worker, |link| link.unhandled.record_probe(id));
        }
    }

    pub fn probe_for_fences(&mut self) {
        let links = self.tables.links.iter().filter(|(_, link)| link.probes.needs_probe());
        for worker in links.map(|(worker, _)| *worker).collect::<Vec<_>>() {
            let id = self.send_probe(worker);
            self.with_link(worker, |link| link.probes.record_probe(id));
        }
    }

    fn send_probe(&mut self, worker: WorkerId) -> RequestId {
        let id = self.tables.next_id();
        let probe = NodeMessage::ServerEvent { ns: NO_NAMESPACE, worker, id: Some(id), calls: 0, serial: None };
        self.with_link(worker, |link| link.send_frame(&encode_frame(&probe, &NO_ARGUMENTS.to_owned().into())));
        id
    }

    pub(super) fn receive_probe_ack(&mut self, worker: WorkerId, id: RequestId, is_partial: bool, last_change: u64) {
        self.with_link(worker, |link| {
            link.unhandled.record_response(id);
            link.probes.last_change = last_change;
            link.probes.record_ack(id, is_partial);
        });
        self.release_fences();
        self.request_probes();
    }

    /// Covers both the events on each worker's link, and those still in its clients' inboxes.
    pub fn event_ages(&self) -> Vec<WorkerEventAge> {
        let entry = |link: &Link| {
            let age = link.unhandled.oldest_arrival().map_or(Duration::ZERO, |arrived_at| arrived_at.elapsed());
            (link.hello.worker, WorkerEventAge { id: link.hello.worker, name: link.hello.name.clone(), age })
        };
        let mut ages: BTreeMap<_, _> = self.tables.links.values().map(entry).collect();
        for client in self.tables.backlogged.iter().filter_map(|id| self.tables.clients.get(id)) {
            if let Some(worker) = client.worker().and_then(|worker| ages.get_mut(&worker))
                && let Some(arrived_at) = client.inbox_arrivals.front()
            {
                worker.age = worker.age.max(arrived_at.elapsed());
            }
        }
        ages.into_values().collect()
    }
}
