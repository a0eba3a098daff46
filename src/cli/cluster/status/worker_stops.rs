//! Summarizes what happened to the clients of stopped workers, the application processes that connect to the nodes.
//! Each node reports only its own clients, so the counts are summed across nodes.
//!
//! The dashboard's `workers.js` applies the same rules.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use crate::{
    cli::{pluralize, terminal::output::sanitize_for_terminal},
    workers::status::{WorkerPhase, WorkerStop, WorkersStatus},
};

/// Client counts by outcome, summed over stops. [`WorkerStop`] describes each field.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientCounts {
    moving: u64,
    moved: u64,
    moved_with_gap: u64,
    reconnected: BTreeMap<String, u64>,
}

/// One worker's stop, summed over all nodes.
#[derive(Debug, PartialEq)]
pub struct StoppedWorker {
    pub name: String,
    pub age_ms: u64,
    pub clients: ClientCounts,
}

/// Returns the stops of the last deploy, oldest first. Since a deploy replaces each worker once, this takes the newest
/// stops: one per ready worker, and at least one.
pub fn last_deploy(reports: &[&WorkersStatus]) -> Vec<StoppedWorker> {
    let mut by_worker: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for stop in reports.iter().flat_map(|report| &report.stops) {
        by_worker.entry(stop.id).or_default().push(stop);
    }
    let mut stops: Vec<_> = by_worker.values().filter_map(|stops| sum_over_nodes(stops)).collect();
    stops.sort_by_key(|stop| Reverse(stop.age_ms));

    let workers = reports.iter().flat_map(|report| &report.connected);
    let ready: BTreeSet<_> =
        workers.filter(|worker| worker.phase == WorkerPhase::Ready).map(|worker| worker.id).collect();
    let stops_per_deploy = ready.len().max(1);
    stops.split_off(stops.len().saturating_sub(stops_per_deploy))
}

/// Takes the lowest reported age, because a node may have lost its link to the worker long before the stop.
fn sum_over_nodes(stops: &[&WorkerStop]) -> Option<StoppedWorker> {
    let newest = stops.iter().min_by_key(|stop| stop.age_ms)?;
    let mut clients = ClientCounts::default();
    stops.iter().for_each(|stop| clients.add(stop));
    Some(StoppedWorker { name: sanitize_for_terminal(&newest.name), age_ms: newest.age_ms, clients })
}

impl ClientCounts {
    pub fn add(&mut self, stop: &WorkerStop) {
        self.moving += stop.moving;
        self.moved += stop.moved;
        self.moved_with_gap += stop.moved_with_gap;
        for (why, count) in &stop.reconnected {
            *self.reconnected.entry(why.clone()).or_default() += count;
        }
    }

    /// Formats the counts, as in `5 clients moved (2 with a gap), 1 still waiting, 3 reconnected`.
    pub fn summary(&self) -> String {
        let gap = match self.moved_with_gap {
            0 => String::new(),
            count => format!(" ({count} with a gap)"),
        };
        let waiting = match self.moving {
            0 => String::new(),
            1 => ", 1 still waiting".to_owned(),
            count => format!(", {count} still waiting"),
        };
        let reconnected: u64 = self.reconnected.values().sum();
        format!("{} moved{gap}{waiting}, {reconnected} reconnected", pluralize(self.moved, "client"))
    }

    pub fn reason_lines(&self) -> String {
        let mut reasons: Vec<_> = self.reconnected.iter().collect();
        reasons.sort_by_key(|(_, count)| Reverse(**count));
        let line = |(why, count)| format!("  {count} reconnected because {}\n", sanitize_for_terminal(why));
        reasons.into_iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workers::status::WorkerStatus;

    fn stop(id: u64, age_ms: u64, reasons: &[(&str, u64)]) -> WorkerStop {
        let reconnected = reasons.iter().map(|&(why, count)| (why.to_owned(), count)).collect();
        WorkerStop { id, name: format!("w{id}"), age_ms, reconnected, ..WorkerStop::default() }
    }

    fn report(phases: &[WorkerPhase], stops: &[WorkerStop]) -> WorkersStatus {
        let worker = |(&phase, id)| WorkerStatus {
            id,
            name: "new".to_owned(),
            phase,
            clients: 0,
            move_version: None,
            handover_version: None,
            recovery: false,
        };
        let connected = phases.iter().zip(100..).map(worker).collect();
        WorkersStatus { connected, stops: stops.to_vec(), ..WorkersStatus::default() }
    }

    #[test]
    fn last_deploy_has_one_stop_for_each_ready_worker_and_at_least_one() {
        use WorkerPhase::{EmitOnly, Ready, Starting, Stopping};
        let names = |phases: &[WorkerPhase]| {
            // By their lowest ages, w3 stopped first (9000 ms ago), then w2 (2000), then w1 (1000).
            let one = report(phases, &[stop(1, 90_000, &[]), stop(3, 9000, &[]), stop(2, 2000, &[])]);
            let two = report(phases, &[stop(2, 2001, &[]), stop(1, 1000, &[])]);
            Vec::from_iter(last_deploy(&[&one, &two]).into_iter().map(|stop| stop.name))
        };
        assert_eq!(names(&[]), ["w1"]);
        assert_eq!(names(&[Ready, Starting, Stopping, EmitOnly]), ["w1"]);
        assert_eq!(names(&[Ready, Ready]), ["w2", "w1"]);
        assert_eq!(names(&[Ready; 5]), ["w3", "w2", "w1"]);
        assert_eq!(last_deploy(&[&report(&[Ready], &[])]), []);
    }

    #[test]
    fn counts_of_the_nodes_are_summed_and_the_most_frequent_reason_comes_first() {
        let one = WorkerStop { moved: 3, moving: 1, ..stop(1, 0, &[("a", 2), ("b", 1)]) };
        let two = WorkerStop { moved: 2, moved_with_gap: 2, ..stop(1, 0, &[("b", 2)]) };
        let stops = last_deploy(&[&report(&[], &[one]), &report(&[], &[two])]);
        assert_eq!(stops[0].clients.summary(), "5 clients moved (2 with a gap), 1 still waiting, 5 reconnected");
        assert_eq!(stops[0].clients.reason_lines(), "  3 reconnected because b\n  2 reconnected because a\n");
    }

    #[test]
    fn names_and_reasons_cannot_control_the_terminal() {
        let hostile = WorkerStop { name: "a\u{202e}b".to_owned(), ..stop(1, 0, &[("c\x1b[2J\nd", 1)]) };
        let stops = last_deploy(&[&report(&[], &[hostile])]);
        assert_eq!(stops[0].name, "a b");
        assert_eq!(stops[0].clients.reason_lines(), "  1 reconnected because c [2J d\n");
    }
}
