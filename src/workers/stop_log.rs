//! Records the most recent worker stops, and how many of this node's clients moved or reconnected in each.

use std::collections::{BTreeMap, VecDeque};

use moim_raft::command::{Stamp, WorkerId};
use serde::{Deserialize, Serialize};

use super::{message::Hello, status::WorkerStop};

const STOPS_MAX: usize = 32;
/// Maximum number of distinct reasons per stop. Any more are counted as [`OTHER_REASONS`].
const REASONS_MAX: usize = 8;
const REASON_CHARS_MAX: usize = 400;
const OTHER_REASONS: &str = "of other reasons, listed in the workers' logs";

#[derive(Clone, Copy)]
pub enum MoveOutcome<'a> {
    /// With `gap`, the client was without a worker for a while.
    Moved { gap: bool },
    /// Holds the reason, worded to follow "because".
    Reconnected(&'a str),
}

/// Oldest first.
#[derive(Default, Serialize, Deserialize)]
pub struct StopLog(VecDeque<Entry>);

#[derive(Serialize, Deserialize)]
struct Entry {
    began_at: Stamp,
    stop: WorkerStop,
}

impl StopLog {
    /// Adds a stop, replacing any earlier one of the same worker, which has since taken clients again.
    pub fn begin_stop(&mut self, worker: &Hello, now: Stamp) {
        self.0.retain(|entry| entry.stop.id != worker.worker);
        if self.0.len() >= STOPS_MAX {
            self.0.pop_front();
        }
        let stop = WorkerStop { id: worker.worker, name: worker.name.clone(), ..WorkerStop::default() };
        self.0.push_back(Entry { began_at: now, stop });
    }

    pub fn begin_move(&mut self, worker: WorkerId) {
        if let Some(stop) = self.stop_of(worker) {
            stop.moving += 1;
        }
    }

    pub fn end_move(&mut self, worker: WorkerId, outcome: MoveOutcome) {
        let Some(stop) = self.stop_of(worker) else { return };
        stop.moving = stop.moving.saturating_sub(1);
        match outcome {
            MoveOutcome::Moved { gap } => {
                stop.moved += 1;
                if gap {
                    stop.moved_with_gap += 1;
                }
            }
            MoveOutcome::Reconnected(why) => count_reason(&mut stop.reconnected, why),
        }
    }

    /// Counts a client that reconnects without having begun a move.
    pub fn count_reconnect(&mut self, worker: WorkerId, why: &str) {
        if let Some(stop) = self.stop_of(worker) {
            count_reason(&mut stop.reconnected, why);
        }
    }

    pub fn report(&self, now: Stamp) -> Vec<WorkerStop> {
        self.0
            .iter()
            .map(|entry| WorkerStop { age_ms: now.saturating_sub(entry.began_at), ..entry.stop.clone() })
            .collect()
    }

    fn stop_of(&mut self, worker: WorkerId) -> Option<&mut WorkerStop> {
        self.0.iter_mut().map(|entry| &mut entry.stop).find(|stop| stop.id == worker)
    }
}

/// A reason may come from a worker, so control characters are removed and its length is limited.
fn count_reason(counts: &mut BTreeMap<String, u64>, why: &str) {
    let why: String = why.chars().filter(|c| !c.is_control()).take(REASON_CHARS_MAX).collect();
    let has_capacity = counts.len() < REASONS_MAX || counts.contains_key(&why);
    let reason = if has_capacity { why } else { OTHER_REASONS.to_owned() };
    *counts.entry(reason).or_default() += 1;
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Stamp = 1000;

    fn log_with_stops(workers: impl IntoIterator<Item = WorkerId>) -> StopLog {
        let mut log = StopLog::default();
        workers.into_iter().for_each(|worker| log.begin_stop(&Hello { worker, ..Hello::default() }, START));
        log
    }

    #[test]
    fn client_counts_as_moving_until_its_outcome_is_known() {
        let mut log = log_with_stops([1]);
        (0..4).for_each(|_| log.begin_move(1));
        log.end_move(1, MoveOutcome::Moved { gap: false });
        log.end_move(1, MoveOutcome::Moved { gap: true });
        log.end_move(1, MoveOutcome::Reconnected("it\x1b was refused"));
        log.count_reconnect(1, "it was refused");
        let reconnected = BTreeMap::from([("it was refused".to_owned(), 2)]);
        let counts = WorkerStop { moving: 1, moved: 2, moved_with_gap: 1, reconnected, ..WorkerStop::default() };
        assert_eq!(log.report(START + 3000), [WorkerStop { id: 1, age_ms: 3000, ..counts }]);
    }

    #[test]
    fn only_the_latest_stop_of_the_most_recent_workers_is_kept() {
        let stops_twice = 20;
        let log = log_with_stops((0..40).chain([stops_twice]));
        let first_kept = 40 - STOPS_MAX as WorkerId;
        let expected = (first_kept..40).filter(|worker| *worker != stops_twice).chain([stops_twice]);
        assert_eq!(Vec::from_iter(log.report(START).iter().map(|stop| stop.id)), Vec::from_iter(expected));
    }

    #[test]
    fn reasons_are_bounded_and_no_client_is_left_out() {
        let last_worker = 20;
        let mut log = log_with_stops((0..40).chain([last_worker]));
        (0..100).for_each(|nth| log.count_reconnect(last_worker, &format!("{nth}{}", "é".repeat(1000))));
        let stops = log.report(START);
        let reasons = &stops[STOPS_MAX - 1].reconnected;
        assert_eq!(reasons.len(), REASONS_MAX + 1, "one more for OTHER_REASONS");
        assert_eq!(reasons.values().sum::<u64>(), 100);
        assert!(reasons.keys().all(|why| why.chars().count() <= REASON_CHARS_MAX));
    }
}
