//! Opens and closes the links to workers, chooses a worker for a client or a CORS check, and runs the periodic checks.

use std::{collections::btree_map::Entry, mem, sync::Arc, time::Duration};

use moim_raft::command::WorkerId;
use tokio::sync::oneshot;

use super::Router;
use crate::{
    client::engineio::cross_origin::CorsDecision,
    limits::log_throttle::LogThrottle,
    workers::{
        frame::encode_frame,
        link::{LINK_PAUSE_TIMEOUT, Link, LinkSignals},
        message::{Feature, Hello, ListedWorker, NodeMessage},
        program::Program,
        status::WorkerPhase,
    },
};

/// A worker that is silent this long counts as dead. This is generous, because a handler can block its event loop.
const WORKER_SILENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// A worker's *peers* are the workers that other nodes have listed to it. It gets no clients until all its peers have a
/// link here, because those clients would miss the peers' broadcasts. The wait ends after this long.
const MISSING_WORKERS_TIMEOUT: Duration = Duration::from_secs(2);

static REFUSAL_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));

pub enum LinkRefusal {
    /// An upgrade in place has begun, and would have to wait for this worker too. The worker dials the new process.
    Pausing,
    /// The worker runs a different application. Holds the message to send to it.
    OtherProgram(String),
}

impl Router {
    /// Opens a link, or resumes a paused one. `applied_sequence` is 0 if the state has no operation of this worker.
    pub fn open_link(&mut self, hello: Hello, applied_sequence: u64) -> Result<Arc<LinkSignals>, LinkRefusal> {
        if self.is_pausing {
            tracing::info!(worker = hello.name, "a worker connected during the pause of an upgrade, and has to retry");
            return Err(LinkRefusal::Pausing);
        }
        let worker = hello.worker;
        let resumed = hello.resume && self.tables.links.get(&worker).is_some_and(|link| link.is_paused);
        if !resumed {
            self.check_program(&hello, &hello.program).map_err(LinkRefusal::OtherProgram)?;
            self.close_link(worker, "the worker has reconnected");
            tracing::info!(worker = hello.name, "a worker has connected");
        }

        // Prefer the sequence number that the player has recorded, because the state may be ahead of the player.
        let fallback = if applied_sequence > 0 { applied_sequence } else { hello.confirmed };
        let played = self.unlinked_sequences.remove(&worker).unwrap_or(fallback);
        let link = match self.tables.links.entry(worker) {
            Entry::Vacant(entry) => entry.insert(Link::new(hello)),
            Entry::Occupied(paused) => {
                // A process that ran an earlier release did not pass these fields on in the upgrade.
                let link = paused.into_mut();
                link.hello.features = hello.features;
                link.hello.handover_version = hello.handover_version;
                link
            }
        };
        link.played = link.played.max(played);

        let session_ttl_ms = self.session_ttl.as_millis() as u64;
        let settings = &self.engine_settings;
        let features = &[Feature::Commit.name(), Feature::Fences.name()];
        link.begin_connection(&NodeMessage::Welcome { resumed, session_ttl_ms, settings, features });
        let signals = link.signals.clone();
        self.send_status();
        self.assign_waiting_clients();
        Ok(signals)
    }

    pub fn pause_links(&mut self) {
        self.is_pausing = true;
        self.tables.links.values_mut().for_each(Link::pause);
        if !self.tables.links.is_empty() {
            tracing::info!("upgrading in place: waiting for the workers to pause");
        }
    }

    /// Starts giving a worker clients, unless it now reports a different application.
    pub(super) fn mark_ready(&mut self, worker: WorkerId, program: Program) {
        let Some(link) = self.tables.links.get(&worker) else { return };
        let decision = self.check_program(&link.hello, &program);
        self.with_link(worker, |link| match decision {
            Ok(()) => {
                link.phase = WorkerPhase::Ready;
                link.hello.program = program;
            }
            Err(message) => link.send(&NodeMessage::Refused { message: &message }),
        });
        self.send_status();
        self.assign_waiting_clients();
    }

    /// Fails with a message for the worker if another worker runs a different application.
    fn check_program(&self, hello: &Hello, program: &Program) -> Result<(), String> {
        let mut others =
            self.tables.links.values().map(|link| &link.hello).filter(|other| other.worker != hello.worker);
        let Some(why) = others.find_map(|other| program.conflict_with(&other.program, &other.name)) else {
            return Ok(());
        };
        if REFUSAL_LOG_THROTTLE.is_due(&why) {
            tracing::warn!(worker = hello.name, "a worker was refused because {why}");
        }
        Err(why)
    }

    /// Asks a worker whether the page that made this request may read its handshake. `None` if no worker can decide.
    pub fn request_cors_decision(&mut self, request: String) -> Option<oneshot::Receiver<Option<CorsDecision>>> {
        let id = self.tables.next_id();
        let can_decide = |link: &Link| {
            link.hello.has(Feature::Cors) && !link.is_congested() && link.current_phase() == WorkerPhase::Ready
        };
        let link = self.tables.links.values_mut().filter(|link| can_decide(link)).max_by_key(|link| link.heard_at)?;
        link.send_frame(&encode_frame(&NodeMessage::CheckCors { id }, &request.into()));
        let (sender, decision) = oneshot::channel();
        self.cors_checks.insert(id, sender);
        Some(decision)
    }

    /// Closes a link, and makes its clients reconnect. The worker ends their sockets too, so both sides agree.
    pub fn close_link(&mut self, worker: WorkerId, why: &str) {
        let Some(link) = self.tables.links.remove(&worker) else { return };
        link.signals.closed.cancel();
        // New workers need not wait for one that has stopped.
        if link.phase == WorkerPhase::Stopping {
            self.tables.links.values_mut().for_each(|other| other.hello.peers.retain(|peer| *peer != worker));
        }
        let clients = self.clients_of(worker);
        match clients.len() {
            0 => tracing::info!(worker = link.hello.name, "a worker has disconnected: {why}"),
            clients => {
                tracing::warn!(worker = link.hello.name, clients, "a worker was lost, and its clients reconnect: {why}")
            }
        }
        self.close_clients_of_lost_worker(&link, clients, why);
        self.cancel_server_acks(&link);
        self.respond_to_syncs();
        self.release_fences();
        self.send_status();
        self.changed.notify_waiters();
    }

    pub fn close_links_where(&mut self, why: &str, condition: impl Fn(&Link) -> bool) {
        let links = self.tables.links.iter().filter(|(_, link)| condition(link));
        for worker in links.map(|(worker, _)| *worker).collect::<Vec<_>>() {
            self.close_link(worker, why);
        }
    }

    /// Takes the frames to write. If that relieves a congested link, the clients' inboxes refill it.
    pub fn take_output(&mut self, worker: WorkerId) -> Vec<u8> {
        let Some(link) = self.tables.links.get_mut(&worker) else { return Vec::new() };
        let was_congested = link.is_congested();
        let output = link.take_output();
        if was_congested {
            self.flush_inboxes();
        }
        output
    }

    /// Clients that are still in their handshake count too.
    pub(super) fn least_loaded_worker(&self) -> Option<WorkerId> {
        let ready = self.tables.links.values().filter(|link| link.current_phase() == WorkerPhase::Ready);
        ready
            .filter(|link| self.has_linked_peers(link))
            .min_by_key(|link| link.clients + link.handshakes.len())
            .map(|link| link.hello.worker)
    }

    /// Also true once the wait for the worker's peers has timed out.
    pub(super) fn has_linked_peers(&self, link: &Link) -> bool {
        link.opened_at.elapsed() >= MISSING_WORKERS_TIMEOUT
            || link.hello.peers.iter().all(|peer| self.tables.links.contains_key(peer))
    }

    /// Responds to `sync` requests. Those of ready workers wait while any worker is releasing a batch of clients.
    pub(super) fn respond_to_syncs(&mut self) {
        let is_any_releasing = self.tables.links.values().any(|link| link.is_releasing);
        for link in self.tables.links.values_mut() {
            // Only ready workers get clients, so only they wait. Two stopping ones would otherwise wait for each other.
            if is_any_releasing && link.phase == WorkerPhase::Ready {
                continue;
            }
            for id in mem::take(&mut link.syncs) {
                link.respond(id, &());
            }
        }
    }

    pub fn tick(&mut self) {
        let unconfirmed_min = 1;
        self.tables.links.values_mut().for_each(|link| link.confirm(unconfirmed_min));
        self.close_links_where("too many messages are queued on its link", Link::is_overloaded);
        self.assign_waiting_clients();
        self.send_probes();
        self.release_fences();
        if !self.has_announced_stop && self.node.is_stopping() {
            self.has_announced_stop = true;
            self.send_status();
        }
    }

    /// Sends the status as a heartbeat, closes silent links, and runs the checks that visit every client.
    pub fn heartbeat(&mut self) {
        self.close_links_where("it stopped sending heartbeats", |link| {
            link.heard_at.elapsed() > WORKER_SILENCE_TIMEOUT
        });
        self.close_links_where("it has not returned after an upgrade in place", |link| {
            link.awaited_since.is_some_and(|since| since.elapsed() > LINK_PAUSE_TIMEOUT)
        });
        self.send_status();
        self.cors_checks.retain(|_, waiting| !waiting.is_closed());
        self.expire_handshakes();
        self.expire_waiting_clients();
        self.report_transport_upgrades();
        self.end_orphaned_sockets();
        self.cut_slow_clients();
    }

    pub(super) fn send_status(&mut self) {
        let nodes = self.node.members();
        let workers: Vec<_> = self
            .tables
            .links
            .values()
            .map(|link @ Link { hello, .. }| ListedWorker {
                id: hello.worker,
                emit_only: hello.emit_only,
                recovery: hello.recovery_ms.is_some(),
                move_version: hello.move_version.clone(),
                handover_version: hello.handover_version.clone(),
                successor: self.is_successor(link),
                deduplicates: hello.has(Feature::Deduplicate),
            })
            .collect();
        let leader = self.node.is_leader();
        let stopping = self.has_announced_stop;
        let message = NodeMessage::Status { nodes: &nodes, leader, stopping, workers: &workers };
        self.tables.links.values_mut().for_each(|link| link.send(&message));
    }
}
