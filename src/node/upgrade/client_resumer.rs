//! Resumes the clients inherited in an upgrade in place, except WebSockets that this node proxies to another node. A
//! client that exceeds the connection limits is closed.
//!
//! A client is resumed by repeating its handshake with its inherited seats attached. Clients are resumed in batches,
//! whose sessions are proposed together to save commits. Polling sessions join the first batch of WebSockets.

use std::{io, mem, time::Duration};

use http::{HeaderName, HeaderValue, Request, Uri};
use moim_raft::command::Position;
use tokio::{sync::mpsc, time::timeout};
use tokio_util::task::TaskTracker;

use super::{
    changed_settings::ChangedSettings,
    inherited_streams::InheritedStream,
    leaving_clients::ResumedClient,
    resume_queue::{ActiveRooms, PausedWebSocket, ResumeQueue},
    successor_record::{PollingUpgradeRecord, WebSocketUpgradeRecord},
};
use crate::{
    client::{
        Transport,
        accept::inherited_connections::InheritedConnections,
        engineio::inherited_sessions::{InheritedPollingSession, InheritedWebSocket},
    },
    node::Node,
    session::{
        inherited_seats::{InheritedSeats, SeatRecord},
        resume_barrier::ResumeBarrier,
    },
    socketio::service::ClientPortService,
};

/// The next batch starts after this long regardless, so that a slow log or client cannot delay all the rest.
const RESUME_BATCH_TIMEOUT: Duration = Duration::from_millis(100);

/// Resumes inherited clients, and separates those that stay from those that must reconnect.
pub(super) struct InheritedClientResumer<'a> {
    node: &'a Node,
    changes: &'a ChangedSettings,
    /// The clients have received everything up to this position.
    played: Position,
    /// Keeps the clients of the current batch from proposing their sessions until all of them are ready.
    barrier: ResumeBarrier,
    /// Has one token for each client in the current batch, until that client is served again or closed.
    batch: TaskTracker,
    service: ClientPortService,
    client_port: &'a InheritedConnections,
    resumed_tx: mpsc::UnboundedSender<Resumed>,
    resumed_rx: mpsc::UnboundedReceiver<Resumed>,
}

enum Resumed {
    Kept,
    /// The client is served for now, but has to reconnect because of the new settings.
    Leaving(ResumedClient),
}

#[derive(Default)]
pub(super) struct ResumedClients {
    pub kept: usize,
    pub leaving: Vec<ResumedClient>,
}

impl<'a> InheritedClientResumer<'a> {
    pub fn new(
        node: &'a Node,
        changes: &'a ChangedSettings,
        played: Position,
        service: ClientPortService,
        client_port: &'a InheritedConnections,
    ) -> Self {
        let (resumed_tx, resumed_rx) = mpsc::unbounded_channel();
        Self {
            node,
            changes,
            played,
            barrier: ResumeBarrier::new(),
            batch: TaskTracker::new(),
            service,
            client_port,
            resumed_tx,
            resumed_rx,
        }
    }

    /// Adds a client to the current batch. Returns the function to call once the client is served again, or `None` if
    /// one of its namespaces has lost its owner.
    fn add_to_batch(&self, seats: &[SeatRecord]) -> Option<impl FnOnce(Transport) + use<>> {
        let must_reconnect = self.changes.must_reconnect(self.node, seats);
        let resumed_tx = self.resumed_tx.clone();
        let token = self.batch.token();
        let on_resumed = move |transport| {
            let resumed =
                if must_reconnect { Resumed::Leaving(ResumedClient::Local(transport)) } else { Resumed::Kept };
            _ = resumed_tx.send(resumed);
            drop(token);
        };
        self.node.owners.can_inherit(seats).then_some(on_resumed)
    }

    /// Starts resuming polling sessions, and returns once requests can find them.
    pub async fn resume_polling(&self, sessions: Vec<PollingUpgradeRecord>) {
        // Nothing is sent on this channel. It closes when every session has dropped its sender.
        let (registration_guard, mut all_registered) = mpsc::channel::<()>(1);
        for PollingUpgradeRecord { secret, client, unpolled, uri, headers, seats, worker_sockets } in sessions {
            let seats = SeatRecord::merge(seats, worker_sockets);
            let Some(on_resumed) = self.add_to_batch(&seats) else { continue };
            let handshake = build_resume_handshake(&uri, &headers, seats, self.played, &self.barrier);
            let service = self.service.clone();
            let registration_guard = registration_guard.clone();
            let Some(slots) = self.client_port.reserve(client.ip()) else { continue };
            let serve = async move {
                let (request, namespaces) = handshake?;
                let session = InheritedPollingSession { secret, client, unpolled, namespaces, request };
                let on_registered = || drop(registration_guard);
                service.take_over_polling(session, slots.address, on_registered).await.map(on_resumed)
            };
            self.client_port.spawn(serve).await;
        }
        drop(registration_guard);
        all_registered.recv().await;
    }

    /// Reserves the slots of all WebSockets, so that new clients cannot displace those that are resumed last.
    pub fn queue_websockets(
        &self,
        clients: impl Iterator<Item = (InheritedStream, WebSocketUpgradeRecord)>,
    ) -> ResumeQueue {
        let paused = clients.filter_map(|(socket, record)| {
            let is_proxied_to_this_node = record.relayed_as.is_some();
            let slots = if is_proxied_to_this_node {
                self.client_port.reserve_for_tunnel(record.client.ip())?
            } else {
                self.client_port.reserve(record.client.ip())?
            };
            Some(PausedWebSocket { socket, record, slots })
        });
        ResumeQueue::new(paused.collect())
    }

    pub async fn resume_websockets(&mut self, mut queue: ResumeQueue) {
        let mut rooms = ActiveRooms::after(self.played);
        while !queue.is_empty() {
            let receivers = rooms.take_new_receivers(&self.node.store);
            let may_have_output = |client: &WebSocketUpgradeRecord| {
                self.is_served_by_app(client) || client.seats.iter().any(|seat| receivers.contains(&seat.holder.sid))
            };
            for client in queue.next_batch(may_have_output) {
                self.resume_websocket(client).await;
            }
            self.finish_batch().await;
        }
    }

    /// True for a client of workers or Rust handlers. It never counts as idle, because its events can bypass the log.
    fn is_served_by_app(&self, client: &WebSocketUpgradeRecord) -> bool {
        let has_rust_handlers = |ns: &str| self.node.chat.team.for_namespace(ns).is_some();
        !client.worker_sockets.is_empty() || client.seats.iter().any(|seat| has_rust_handlers(seat.ns.as_str()))
    }

    async fn resume_websocket(&self, PausedWebSocket { socket, record, slots }: PausedWebSocket) {
        let WebSocketUpgradeRecord { peer, client, unread, uri, headers, seats, worker_sockets, relayed_as, .. } =
            record;
        let seats = SeatRecord::merge(seats, worker_sockets);
        let Some(on_resumed) = self.add_to_batch(&seats) else { return };
        // The URI stays as the client sent it. socketioxide accepts a WebSocket even if its URI says long-polling.
        let handshake = build_resume_handshake(&uri, &headers, seats, self.played, &self.barrier);
        let service = self.service.clone();
        let serve = async move {
            let (request, namespaces) = handshake?;
            let stream = socket.into_byte_stream()?;
            let websocket =
                InheritedWebSocket { stream, peer, client, unread, namespaces, request, proxied_id: relayed_as };
            service.take_over_websocket(websocket, slots.capacity, slots.address, on_resumed).await
        };
        self.client_port.spawn(serve).await;
    }

    /// Lets the clients of the current batch propose their sessions, and waits until they are served.
    async fn finish_batch(&mut self) {
        let barrier = mem::replace(&mut self.barrier, ResumeBarrier::new());
        barrier.wait().await;
        let batch = mem::take(&mut self.batch);
        batch.close();
        _ = timeout(RESUME_BATCH_TIMEOUT, batch.wait()).await;
    }

    /// Waits until each client is served again or closed.
    pub async fn wait_until_resumed(self) -> ResumedClients {
        let Self { barrier, resumed_tx, mut resumed_rx, .. } = self;
        // Dropping the barrier releases a batch that was never finished, as happens if there are no WebSockets.
        // Dropping the sender lets the channel close once every client has reported or ended.
        drop((barrier, resumed_tx));
        let mut resumed = ResumedClients::default();
        while let Some(report) = resumed_rx.recv().await {
            match report {
                Resumed::Kept => resumed.kept += 1,
                Resumed::Leaving(client) => resumed.leaving.push(client),
            }
        }
        resumed
    }
}

/// Builds the request that reopens a client's session, and lists the namespaces that the client is in.
fn build_resume_handshake(
    uri: &str,
    headers: &[(String, String)],
    seats: Vec<SeatRecord>,
    played: Position,
    barrier: &ResumeBarrier,
) -> io::Result<(Request<()>, Vec<String>)> {
    let mut request = Request::new(());
    *request.uri_mut() = uri.parse::<Uri>().map_err(io::Error::other)?;
    let headers = headers.iter().filter_map(|(name, value)| {
        Some((name.parse::<HeaderName>().ok()?, HeaderValue::from_bytes(value.as_bytes()).ok()?))
    });
    for (name, value) in headers {
        request.headers_mut().append(name, value);
    }
    let namespaces = seats.iter().map(|seat| seat.ns().to_owned()).collect();
    request.extensions_mut().insert(InheritedSeats::new(seats, played, barrier));
    Ok((request, namespaces))
}
