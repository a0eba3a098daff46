//! Stops a worker, and moves its clients to other workers.
//!
//! A move to a *successor*, a ready worker that supports it, has two phases. The old worker owns the client until it
//! commits, and the inbox stays on this node.
//!
//! ```text
//! old worker                node                new worker
//!     ├───── release ──────▶ ├───── attach ───────▶ │
//!     │ ◀─── restored ───────┤ ◀─── restored ───────┤
//!     ├───── commit ───────▶ │                      │
//!     │ ◀─── committed ──────┼───── committed ────▶ │
//!     │                      ├───── the inbox ────▶ │
//! ```
//!
//! Invariant: each two-phase move ends with `committed` for both workers, or with `aborted` for the worker that did not
//! end it. A client that is released without a successor has a *gap*: it has no worker until the next one is ready.

use std::time::{Duration, Instant};

use moim_raft::command::WorkerId;

use super::{Router, clients::Assignment};
use crate::{
    limits::log_throttle::LogThrottle,
    workers::{
        link::Link,
        message::{ClientId, Feature, NodeMessage, SocketId},
        status::WorkerPhase,
        stop_log::MoveOutcome,
    },
};

static UNMOVABLE_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));

#[derive(Clone, Copy, PartialEq, Eq)]
enum AbortCause {
    ClosedClient,
    WorkerLost,
}

impl Router {
    /// Stops giving a worker clients, and tells all workers that it is no longer a successor.
    pub fn begin_stop(&mut self, worker: WorkerId) {
        let Some(link) = self.tables.links.get_mut(&worker) else { return };
        if link.phase == WorkerPhase::Ready {
            self.tables.stops.begin_stop(&link.hello, self.node.time());
        }
        link.phase = WorkerPhase::Stopping;
        self.send_status();
    }

    /// True if a worker can take a client in two phases. A paused link counts, so an upgrade in place causes no gap.
    pub(super) fn is_successor(&self, link: &Link) -> bool {
        link.phase == WorkerPhase::Ready && link.hello.has(Feature::Commit) && self.has_linked_peers(link)
    }

    /// Keeps a client's further messages in its inbox, because `worker` is stopping.
    pub(super) fn hold_client(&mut self, worker: WorkerId, id: ClientId) {
        let Some(client) = self.tables.clients.get_mut(&id) else { return };
        match &mut client.assignment {
            Assignment::Active(owner) if *owner == worker => client.assignment = Assignment::Held(worker),
            Assignment::Moving { to, is_held, .. } if *to == worker => *is_held = true,
            _ => {}
        }
    }

    /// Begins a move with a gap.
    pub(super) fn release_client(&mut self, worker: WorkerId, id: ClientId, snapshot: String) {
        let waiting = Assignment::Waiting { state: snapshot, moved: true, since: Instant::now() };
        let has_begun = self.begin_move(worker, id, waiting);
        if has_begun {
            self.totals.moved += 1;
            self.tables.waiting.insert(id);
            self.assign_waiting_clients();
        }
    }

    /// Begins a two-phase move. If the last successor has just gone, the client stays with its worker.
    pub(super) fn release_to_successor(&mut self, from: WorkerId, id: ClientId, snapshot: String) {
        let successors = self.tables.links.values().filter(|link| link.hello.worker != from && self.is_successor(link));
        let Some(successor) = successors.min_by_key(|link| (link.is_paused, link.clients)) else {
            return self.with_link(from, |link| link.send(&NodeMessage::NoSuccessor { client: id }));
        };
        let to = successor.hello.worker;
        let has_begun = self.begin_move(from, id, Assignment::Moving { from, to, is_held: false });
        if has_begun {
            let moved = true;
            self.attach_client(id, to, snapshot, moved);
        }
    }

    /// Handles the new worker's `restored`. A two-phase move still needs the old worker's commit, whereas a move with a
    /// gap is complete.
    pub(super) fn mark_restored(&mut self, worker: WorkerId, id: ClientId, claims: Option<Vec<SocketId>>) {
        match self.tables.clients.get(&id).map(|client| &client.assignment) {
            Some(&Assignment::Moving { from, to, .. }) if to == worker => {
                self.with_link(from, |link| link.send(&NodeMessage::Restored { client: id, claims }))
            }
            Some(&(Assignment::Active(owner) | Assignment::Held(owner))) if owner == worker => {
                self.end_move(id, MoveOutcome::Moved { gap: true })
            }
            _ => {}
        }
    }

    pub(super) fn commit_move(&mut self, worker: WorkerId, id: ClientId) {
        let Some(client) = self.tables.clients.get_mut(&id) else { return };
        let Assignment::Moving { from, to, is_held } = client.assignment else { return };
        if from != worker {
            return;
        }
        client.assignment = if is_held { Assignment::Held(to) } else { Assignment::Active(to) };
        for side in [from, to] {
            self.with_link(side, |link| link.send(&NodeMessage::Committed { client: id }));
        }
        self.totals.moved += 1;
        self.end_move(id, MoveOutcome::Moved { gap: false });
        self.flush_inbox(id);
    }

    /// Makes a client reconnect at its worker's request. `unmovable` is the reason if the client could not be moved.
    /// `claims` (see `WorkerMessage::Close`) is only passed on to the move's other worker.
    pub(super) fn close_for_worker(
        &mut self,
        worker: WorkerId,
        id: ClientId,
        unmovable: Option<String>,
        claims: Option<Vec<SocketId>>,
    ) {
        if !self.tables.clients.get(&id).is_some_and(|client| client.has_worker(worker)) {
            return;
        }
        if let Some(why) = &unmovable {
            self.totals.unmovable += 1;
            if UNMOVABLE_LOG_THROTTLE.is_due(why) {
                tracing::warn!(why, "a client cannot be moved to another worker, and reconnects");
            }
        }
        let moves_sockets = self.tables.links.get(&worker).is_some_and(|link| link.hello.moves_sockets());
        let why = match unmovable.as_deref() {
            Some(why) => why,
            None if moves_sockets => "the app closed its connection",
            None => "its worker does not use the handover option",
        };
        self.notify_other_worker_of_abort(id, worker, AbortCause::ClosedClient, claims);
        if self.moving_from(id).is_some() {
            self.end_move(id, MoveOutcome::Reconnected(why));
        } else if self.is_stopping(worker) {
            self.tables.stops.count_reconnect(worker, why);
        }
        self.close_client(id);
    }

    /// Makes a closed link's clients reconnect, including those that were moving from or to it.
    pub(super) fn close_clients_of_lost_worker(&mut self, link: &Link, clients: Vec<ClientId>, cause: &str) {
        let worker = link.hello.worker;
        let was_stopping = link.phase == WorkerPhase::Stopping;
        let why = if was_stopping {
            format!("its worker was lost before it finished shutting down: {cause}")
        } else {
            format!("its worker was lost without a graceful shutdown: {cause}")
        };
        let mut is_in_stop_log = was_stopping;
        for id in clients {
            self.totals.worker_lost += 1;
            self.notify_other_worker_of_abort(id, worker, AbortCause::WorkerLost, None);
            match self.moving_from(id) {
                Some(from) if from == worker => self.end_move(id, MoveOutcome::Reconnected(&why)),
                Some(_) => self.end_move(id, MoveOutcome::Reconnected("the new worker was lost during the move")),
                None => {
                    // A worker that was lost without beginning to stop has no entry in the stop log yet.
                    if !is_in_stop_log {
                        self.tables.stops.begin_stop(&link.hello, self.node.time());
                        is_in_stop_log = true;
                    }
                    self.tables.stops.count_reconnect(worker, &why);
                }
            }
            self.close_client(id);
        }
    }

    /// Records a move's outcome in the `stop_log`. Does nothing if the client is not moving.
    pub(super) fn end_move(&mut self, id: ClientId, outcome: MoveOutcome) {
        if let Some(from) = self.tables.clients.get_mut(&id).and_then(|client| client.moves_from.take()) {
            self.tables.stops.end_move(from, outcome);
        }
    }

    fn moving_from(&self, id: ClientId) -> Option<WorkerId> {
        self.tables.clients.get(&id)?.moves_from
    }

    /// Takes a client from its worker. Returns false if that worker does not own it.
    fn begin_move(&mut self, worker: WorkerId, id: ClientId, next: Assignment) -> bool {
        let Some(client) = self.tables.clients.get_mut(&id) else { return false };
        if !matches!(client.assignment, Assignment::Active(owner) | Assignment::Held(owner) if owner == worker) {
            return false;
        }
        client.assignment = next;
        client.moves_from = Some(worker);
        self.with_link(worker, |link| link.clients -= 1);
        self.tables.stops.begin_move(worker);
        true
    }

    /// Does nothing unless the client is in a two-phase move.
    fn notify_other_worker_of_abort(
        &mut self,
        id: ClientId,
        worker: WorkerId,
        cause: AbortCause,
        claims: Option<Vec<SocketId>>,
    ) {
        let Some(client) = self.tables.clients.get(&id) else { return };
        let Assignment::Moving { from, to, .. } = client.assignment else { return };
        let other = if worker == from { to } else { from };
        let lost = cause == AbortCause::WorkerLost;
        self.with_link(other, |link| link.send(&NodeMessage::Aborted { client: id, lost, claims }));
    }

    fn is_stopping(&self, worker: WorkerId) -> bool {
        self.tables.links.get(&worker).is_some_and(|link| link.phase == WorkerPhase::Stopping)
    }
}
