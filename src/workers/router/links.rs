//! Opens and closes the links to workers, and runs the periodic checks.

use std::{mem, net::SocketAddr, sync::Arc, time::Duration};

use moim_raft::command::{NodeInfo, WorkerId};

use super::Router;
use crate::workers::{
    link::{Link, LinkSignals},
    message::{Hello, ListedWorker, NodeAddress, NodeMessage},
    status::WorkerPhase,
};

/// Silence after which a worker counts as dead. It is long, because a handler can block the worker's event loop.
const WORKER_SILENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for which a new link gets no clients while a worker of other nodes is missing here. They would miss its broadcasts.
const MISSING_WORKERS_TIMEOUT: Duration = Duration::from_secs(2);

impl Router {
    /// Opens a link, or resumes a paused one. `applied` is the worker's sequence number in the state.
    pub fn open_link(&mut self, hello: Hello, applied: u64) -> Arc<LinkSignals> {
        let (worker, confirmed) = (hello.worker, hello.confirmed);
        let known = self.tables.links.get(&worker);
        let resumed = hello.resume && known.is_some_and(|link| link.is_paused);
        if !resumed {
            self.close_link(worker, "the worker has connected again");
            tracing::info!(worker = hello.name, "a worker has connected");
        }
        // The state may be ahead of the player, so it only counts if the player has seen nothing of this worker.
        let played = self.unlinked_sequences.remove(&worker).unwrap_or(if applied > 0 { applied } else { confirmed });
        let link = self.tables.links.entry(worker).or_insert_with(|| Link::new(hello));
        link.played = link.played.max(played);
        link.begin_connection(&NodeMessage::Welcome { resumed, session_ttl_ms: self.session_ttl.as_millis() as u64 });
        let signals = link.signals.clone();
        self.send_status();
        self.assign_waiting_clients();
        signals
    }

    /// Closes a link, and reconnects its clients. The worker ends their sockets too, so both sides agree.
    pub fn close_link(&mut self, worker: WorkerId, why: &str) {
        let Some(link) = self.tables.links.remove(&worker) else { return };
        link.signals.closed.cancel();
        match link.clients {
            0 => tracing::info!(worker = link.hello.name, "a worker has disconnected: {why}"),
            clients => {
                tracing::warn!(worker = link.hello.name, clients, "a worker is lost, and its clients reconnect: {why}")
            }
        }
        for client in self.clients_of(worker) {
            self.totals.worker_lost += 1;
            self.close_client(client);
        }
        self.respond_to_syncs();
        self.send_status();
        self.changed.notify_waiters();
    }

    pub fn close_links_where(&mut self, why: &str, condition: impl Fn(&Link) -> bool) {
        let links = self.tables.links.iter().filter(|(_, link)| condition(link));
        for worker in links.map(|(worker, _)| *worker).collect::<Vec<_>>() {
            self.close_link(worker, why);
        }
    }

    /// Takes the frames to write, and refills the link from the inboxes.
    pub fn take_output(&mut self, worker: WorkerId) -> Vec<u8> {
        let Some(link) = self.tables.links.get_mut(&worker) else { return Vec::new() };
        let (was_congested, output) = (link.is_congested(), link.take_output());
        if was_congested {
            self.flush_inboxes();
        }
        output
    }

    /// The ready worker with the fewest clients.
    pub(super) fn least_loaded_worker(&self) -> Option<WorkerId> {
        let links = &self.tables.links;
        let has_peers = |link: &Link| {
            link.opened_at.elapsed() >= MISSING_WORKERS_TIMEOUT
                || link.hello.peers.iter().all(|peer| links.contains_key(peer))
        };
        let ready = links.values().filter(|link| link.phase == WorkerPhase::Ready && has_peers(link));
        ready.min_by_key(|link| link.clients).map(|link| link.hello.worker)
    }

    /// Responds to `sync` requests, unless another worker is about to release a batch of clients.
    pub(super) fn respond_to_syncs(&mut self) {
        let is_releasing = self.tables.links.values().any(|link| link.is_releasing);
        // Only a ready worker gets clients. Two stopping ones would otherwise wait for each other.
        for link in self.tables.links.values_mut().filter(|link| !is_releasing || link.phase != WorkerPhase::Ready) {
            mem::take(&mut link.syncs).into_iter().for_each(|id| link.respond(id, &()));
        }
    }

    /// Runs the frequent checks.
    pub fn tick(&mut self) {
        self.tables.links.values_mut().for_each(|link| link.confirm(1));
        self.close_links_where("too many messages wait on its link", Link::is_overloaded);
        self.assign_waiting_clients();
    }

    /// Sends the heartbeat, and runs the checks that visit every client.
    pub fn heartbeat(&mut self) {
        self.close_links_where("it sends no heartbeat", |link| link.heard_at.elapsed() > WORKER_SILENCE_TIMEOUT);
        self.send_status();
        self.expire_waiting_clients();
        self.report_transport_upgrades();
        self.end_orphaned_sockets();
    }

    fn send_status(&mut self) {
        let (store, links) = (&self.chat.store, &mut self.tables.links);
        let status = store.status();
        let members = store
            .read(|state| state.nodes())
            .into_iter()
            .filter(|node| status.peers.iter().any(|(id, _)| *id == node.id));
        let nodes: Vec<_> = members
            .map(|node| NodeAddress { id: node.id.to_string(), address: dialable_address(&node.info), live: node.live })
            .collect();
        let workers: Vec<_> = links
            .values()
            .map(|Link { hello, .. }| ListedWorker {
                id: hello.worker,
                emit_only: hello.emit_only,
                recovery: hello.recovery_ms.is_some(),
                move_version: hello.move_version.clone(),
            })
            .collect();
        let message =
            NodeMessage::Status { nodes: &nodes, leader: status.leader == Some(status.node), workers: &workers };
        links.values_mut().for_each(|link| link.send(&message));
    }
}

/// The address of a node's admin port. If that listens on all interfaces, its host is the one that other nodes dial.
fn dialable_address(info: &NodeInfo) -> String {
    match (info.admin.parse::<SocketAddr>(), info.peer.rsplit_once(':')) {
        (Ok(admin), Some((host, _))) if admin.ip().is_unspecified() => format!("{host}:{}", admin.port()),
        _ => info.admin.clone(),
    }
}
