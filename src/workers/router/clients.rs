//! Assigns each client, with all of its sockets, to one worker, and queues its messages in an *inbox* while that worker
//! cannot take them. Also disconnects clients. `moves` explains the steps after `Active`.
//!
//! ```text
//! Waiting ── attach ──▶ Active ── hold ──▶ Held ── release ──▶ Waiting
//!                         ▲                  └── release to a successor ──▶ Moving
//!                         └──────────────────── commit ───────────────────────┘
//! ```
//!
//! Invariant: each message leaves the inbox once and in order, so no event reaches two workers.

use std::{
    collections::VecDeque,
    mem,
    time::{Duration, Instant},
};

use moim_raft::command::{SessionEpoch, Sid, WorkerId};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::Router;
use crate::{
    client::Transport,
    limits::log_throttle::LogThrottle,
    session::seat::EVENT_QUEUE_BYTES_MAX,
    workers::{
        frame::{Payload, encode_frame},
        message::{ClientId, EndReason, Feature, NodeMessage, SocketId},
        stop_log::MoveOutcome,
    },
};

const WAITING_WARNING_DELAY: Duration = Duration::from_secs(5);

static CLIENT_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));

#[derive(Serialize, Deserialize)]
pub struct Client {
    pub(super) assignment: Assignment,
    /// The worker that released the client, until the outcome of that move is known.
    #[serde(default)]
    pub(super) moves_from: Option<WorkerId>,
    /// Empty once the client has left. The record then stays until a worker has received its last messages.
    pub sockets: Vec<SocketId>,
    /// Encoded frames for the client's worker.
    inbox: VecDeque<Vec<u8>>,
    inbox_bytes: usize,
    /// When each frame entered the inbox. The first frames have no entry if they are from before an upgrade in place.
    #[serde(skip)]
    pub(super) inbox_arrivals: VecDeque<Instant>,
    /// True while the worker believes that the client is polling.
    is_polling: bool,
    /// Sessions lost during a move. If one is resumed meanwhile, the next worker is told before it gets the inbox.
    #[serde(default)]
    lost_sessions: Vec<Sid>,
    #[serde(skip)]
    transport: Option<Transport>,
    /// One sender for each `drain` that has no response yet.
    #[serde(skip)]
    pub drains: VecDeque<oneshot::Sender<()>>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Assignment {
    Waiting {
        /// The client's first request, or the snapshot of its last worker if it has `moved`.
        state: String,
        moved: bool,
        #[serde(skip, default = "Instant::now")]
        since: Instant,
    },
    Active(WorkerId),
    /// The worker is stopping, so the client's messages stay in the inbox.
    Held(WorkerId),
    /// Both workers have the client's sockets. `is_held` is true if `to` has also begun to stop.
    Moving {
        from: WorkerId,
        to: WorkerId,
        is_held: bool,
    },
}

impl Client {
    /// The worker that gets the inbox.
    pub fn worker(&self) -> Option<WorkerId> {
        match self.assignment {
            Assignment::Active(worker) | Assignment::Held(worker) | Assignment::Moving { to: worker, .. } => {
                Some(worker)
            }
            Assignment::Waiting { .. } => None,
        }
    }

    pub(super) fn has_worker(&self, worker: WorkerId) -> bool {
        self.worker() == Some(worker) || matches!(self.assignment, Assignment::Moving { from, .. } if from == worker)
    }
}

impl Router {
    pub fn client_of(&self, transport: &Transport) -> Option<ClientId> {
        self.clients_by_transport.get(&transport.id()).copied()
    }

    pub(super) fn transport_of(&self, client: ClientId) -> Option<&Transport> {
        self.tables.clients.get(&client)?.transport.as_ref()
    }

    pub(super) fn sockets_of(&self, client: ClientId) -> Vec<SocketId> {
        self.tables.clients.get(&client).map(|client| client.sockets.clone()).unwrap_or_default()
    }

    /// Oldest first.
    pub(super) fn clients_of(&self, worker: WorkerId) -> Vec<ClientId> {
        let clients = self.tables.clients.iter().filter(|(_, client)| client.has_worker(worker));
        let mut ids: Vec<_> = clients.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }

    pub(super) fn add_client(&mut self, transport: &Transport, request: String, is_polling: bool) -> ClientId {
        let id = self.tables.next_id();
        let client = Client {
            assignment: Assignment::Waiting { state: request, moved: false, since: Instant::now() },
            moves_from: None,
            sockets: Vec::new(),
            inbox: VecDeque::new(),
            inbox_bytes: 0,
            inbox_arrivals: VecDeque::new(),
            is_polling,
            lost_sessions: Vec::new(),
            transport: None,
            drains: VecDeque::new(),
        };
        self.tables.clients.insert(id, client);
        self.tables.waiting.insert(id);
        self.bind_transport(id, transport);
        id
    }

    pub(super) fn bind_transport(&mut self, id: ClientId, transport: &Transport) {
        let Some(client) = self.tables.clients.get_mut(&id) else { return };
        client.transport = Some(transport.clone());
        self.clients_by_transport.insert(transport.id(), id);
    }

    pub(super) fn assign_waiting_clients(&mut self) {
        while let Some(worker) = self.least_loaded_worker()
            && let Some(id) = self.tables.waiting.pop_first()
        {
            self.assign_client(id, worker);
        }
    }

    pub(super) fn assign_client(&mut self, id: ClientId, worker: WorkerId) {
        let Some(client) = self.tables.clients.get_mut(&id) else { return };
        let before = mem::replace(&mut client.assignment, Assignment::Active(worker));
        let Assignment::Waiting { state, moved, .. } = before else { return };
        self.attach_client(id, worker, state, moved);
        // A move normally ends with the new worker's `restored`, which a package without this feature never sends.
        if self.tables.links.get(&worker).is_some_and(|link| !link.hello.has(Feature::Commit)) {
            self.end_move(id, MoveOutcome::Moved { gap: true });
        }
        self.flush_inbox(id);
        self.changed.notify_waiters();
    }

    /// Sends `attach` to the client's worker. `state` is its first request, or a snapshot if it has `moved`.
    pub(super) fn attach_client(&mut self, id: ClientId, worker: WorkerId, state: String, moved: bool) {
        let Some(client) = self.tables.clients.get(&id) else { return };
        let rooms_of = |socket: &SocketId| Some((*socket, self.tables.sockets.get(*socket)?.rooms()));
        let rooms = client.sockets.iter().filter_map(rooms_of).collect();
        let overlap = matches!(client.assignment, Assignment::Moving { .. });
        let frame = encode_frame(&NodeMessage::Attach { client: id, moved, overlap, rooms }, &state.into());

        let resumed_sessions: Vec<_> =
            client.lost_sessions.iter().filter_map(|sid| self.node.last_resume(sid)).collect();
        self.with_link(worker, |link| {
            link.clients += 1;
            for SessionEpoch { sid, generation } in &resumed_sessions {
                link.send(&NodeMessage::Replaced { sid, generation: *generation });
            }
            link.send_frame(&frame);
        });
    }

    pub(super) fn record_lost_session(&mut self, id: ClientId, sid: Sid) {
        if let Some(client) = self.tables.clients.get_mut(&id)
            && !matches!(client.assignment, Assignment::Active(_))
        {
            client.lost_sessions.push(sid);
        }
    }

    /// Sends a message to the client's worker, or to its next one.
    pub(super) fn enqueue(&mut self, id: ClientId, message: &NodeMessage) {
        self.enqueue_frame(id, encode_frame(message, &Payload::default()));
    }

    pub(super) fn enqueue_frame(&mut self, id: ClientId, frame: Vec<u8>) {
        let Some(client) = self.tables.clients.get_mut(&id) else { return };
        client.inbox_bytes += frame.len();
        self.tables.backlog_bytes += frame.len();
        client.inbox.push_back(frame);
        client.inbox_arrivals.push_back(Instant::now());
        self.flush_inbox(id);
    }

    /// Makes a client reconnect if too many of its events are queued. The queued events are still handled.
    pub(super) fn enforce_backlog_limits(&mut self, id: ClientId) {
        let inbox_bytes = self.tables.clients.get(&id).map_or(0, |client| client.inbox_bytes);
        let is_backlog_full = self.tables.backlog_bytes > self.settings.backlog;
        if inbox_bytes > EVENT_QUEUE_BYTES_MAX || (inbox_bytes > 0 && is_backlog_full) {
            if CLIENT_LOG_THROTTLE.is_due("backlog") {
                tracing::warn!(
                    "too many events are waiting for a worker, so their clients reconnect. Start more workers, or see \
                     workers.backlog"
                );
            }
            self.totals.backlog_full += 1;
            self.cut_client(id);
        }
    }

    /// Refills the links, beginning with the smallest inboxes, so that one busy client does not starve the others.
    pub(super) fn flush_inboxes(&mut self) {
        let mut ids = Vec::from_iter(self.tables.backlogged.iter().copied());
        ids.sort_by_cached_key(|id| self.tables.clients.get(id).map(|client| client.inbox_bytes));
        for id in ids {
            self.flush_inbox(id);
        }
    }

    /// Sends the inbox to the client's active worker, until the link is congested. Removes a client that has left once
    /// its inbox is empty.
    pub(super) fn flush_inbox(&mut self, id: ClientId) {
        let tables = &mut self.tables;
        let Some(client) = tables.clients.get_mut(&id) else { return };
        if let Assignment::Active(worker) = client.assignment
            && let Some(link) = tables.links.get_mut(&worker)
        {
            while !link.is_congested()
                && let Some(frame) = client.inbox.pop_front()
            {
                client.inbox_bytes -= frame.len();
                tables.backlog_bytes -= frame.len();
                link.send_frame(&frame);
                if client.inbox_arrivals.len() > client.inbox.len()
                    && let Some(arrived_at) = client.inbox_arrivals.pop_front()
                {
                    link.unhandled.record_event(arrived_at);
                }
            }
        }

        let has_left = client.sockets.is_empty();
        if !client.inbox.is_empty() {
            tables.backlogged.insert(id);
        } else if has_left {
            self.remove_client(id);
        } else {
            tables.backlogged.remove(&id);
        }
    }

    /// Removes a socket from its client, and ends the client if that was its last.
    pub(super) fn remove_from_client(&mut self, id: ClientId, socket: SocketId) {
        let Some(client) = self.tables.clients.get_mut(&id) else { return };
        client.sockets.retain(|other| *other != socket);
        if !client.sockets.is_empty() {
            return;
        }
        client.drains.clear();
        if let Some(transport) = client.transport.take() {
            self.clients_by_transport.remove(&transport.id());
        }
        match client.assignment {
            // No worker has seen this client, so none needs its last messages.
            Assignment::Waiting { moved: false, .. } => self.remove_client(id),
            _ => self.enqueue(id, &NodeMessage::Detach { client: id }),
        }
    }

    fn remove_client(&mut self, id: ClientId) {
        self.end_move(id, MoveOutcome::Reconnected("its connection ended during the move"));
        let Some(client) = self.tables.clients.remove(&id) else { return };
        self.tables.waiting.remove(&id);
        self.tables.backlogged.remove(&id);
        self.tables.backlog_bytes -= client.inbox_bytes;
        if let Some(worker) = client.worker() {
            self.with_link(worker, |link| link.clients -= 1);
        }
    }

    /// Like [`Self::cut_client`], given the client's transport.
    pub fn cut_transport(&mut self, transport: &Transport) {
        if let Some(id) = self.client_of(transport) {
            self.cut_client(id);
        }
    }

    /// Cuts a client's transport at once, and ends its sockets. Its worker still gets the inbox.
    pub(super) fn cut_client(&mut self, id: ClientId) {
        if let Some(transport) = self.transport_of(id) {
            transport.cut();
        }
        self.end_sockets_of(id, EndReason::TransportClose);
    }

    /// Like [`Self::close_transport`], but also drops the inbox.
    pub(super) fn close_client(&mut self, id: ClientId) {
        self.close_transport(id, EndReason::TransportClose);
        self.remove_client(id);
    }

    /// Ends a client's sockets, and closes its transport once its packets are written. Its worker still gets the inbox.
    pub(super) fn close_transport(&mut self, id: ClientId, reason: EndReason) {
        let Some(transport) = self.transport_of(id) else { return self.end_sockets_of(id, reason) };
        transport.app_work().mark_closing();
        let client = self.node.clients().of(transport);
        self.end_sockets_of(id, reason);
        self.node.close_client(client);
    }

    fn end_sockets_of(&mut self, id: ClientId, reason: EndReason) {
        for socket in self.sockets_of(id) {
            self.end_socket(socket, reason);
        }
    }

    /// Asks the client's worker to report when it has handled all events so far. `None` if there is no need to wait.
    pub fn request_drain(&mut self, id: ClientId) -> Option<oneshot::Receiver<()>> {
        let client = self.tables.clients.get_mut(&id).filter(|client| !client.sockets.is_empty())?;
        if client.worker().is_none() && client.inbox.is_empty() {
            return None;
        }
        let (sender, drained) = oneshot::channel();
        client.drains.push_back(sender);
        self.enqueue(id, &NodeMessage::Drain { client: id });
        Some(drained)
    }

    pub(super) fn expire_waiting_clients(&mut self) {
        let waiting_count = self.tables.waiting.len();
        for id in self.tables.waiting.clone() {
            let Some(Client { assignment: Assignment::Waiting { since, .. }, .. }) = self.tables.clients.get(&id)
            else {
                continue;
            };
            let waited = since.elapsed();
            if waited >= WAITING_WARNING_DELAY.min(self.settings.timeout) && CLIENT_LOG_THROTTLE.is_due("waiting") {
                tracing::warn!(
                    clients = waiting_count,
                    "no worker is ready, so clients wait, and reconnect after workers.timeout. Start your app, and \
                     check that it reaches this node's admin port"
                );
            }
            if waited >= self.settings.timeout {
                self.totals.timed_out += 1;
                self.end_move(id, MoveOutcome::Reconnected("no worker was ready within workers.timeout"));
                self.close_client(id);
            }
        }
    }

    pub(super) fn report_transport_upgrades(&mut self) {
        let polling = self.tables.clients.iter().filter(|(_, client)| client.is_polling);
        for id in polling.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.report_transport_upgrade(id);
        }
    }

    pub(super) fn report_transport_upgrade(&mut self, id: ClientId) {
        let Some(client) = self.tables.clients.get_mut(&id) else { return };
        if client.is_polling && client.transport.as_ref().is_some_and(Transport::is_websocket) {
            client.is_polling = false;
            self.enqueue(id, &NodeMessage::Upgrade { client: id });
        }
    }
}
