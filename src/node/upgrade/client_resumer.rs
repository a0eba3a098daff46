//! Resumes the successor's own clients from their records. Each counts against the connection limits.

use std::{io, net::SocketAddr, os::fd::OwnedFd};

use futures_util::FutureExt;
use http::{HeaderName, HeaderValue, Request, Uri};
use moim_raft::command::Position;
use tokio::{
    net::TcpStream,
    sync::{OwnedSemaphorePermit, mpsc},
};

use super::successor_record::{PollingUpgradeRecord, WebSocketUpgradeRecord};
use crate::{
    chat::connect::{
        inherited_seats::{InheritedSeat, InheritedSeats},
        resume_barrier::ResumeBarrier,
    },
    client::{
        accept::listener::InheritedConnection,
        address_limit::AddressSlot,
        engineio::inherited_sessions::{InheritedPollingSession, InheritedWebSocket},
    },
    socketio::service::ClientPortService,
    workers::upgrade::{InheritedSocket, InheritedSockets},
};

/// Resumes inherited clients, and counts those that are served again.
pub(super) struct InheritedClientResumer<'a> {
    /// Position up to which everything has been written to the clients.
    played: Position,
    /// Keeps the barrier closed while clients are added.
    barrier: ResumeBarrier,
    service: ClientPortService,
    serving: &'a mpsc::Sender<InheritedConnection>,
    /// One message for each client that is served again.
    resumed_tx: mpsc::UnboundedSender<()>,
    resumed_rx: mpsc::UnboundedReceiver<()>,
}

impl<'a> InheritedClientResumer<'a> {
    pub fn new(played: Position, service: ClientPortService, serving: &'a mpsc::Sender<InheritedConnection>) -> Self {
        let (resumed_tx, resumed_rx) = mpsc::unbounded_channel();
        Self { played, barrier: ResumeBarrier::new(), service, serving, resumed_tx, resumed_rx }
    }

    /// Starts resuming polling sessions. Returns when their requests can find them.
    pub async fn resume_polling(&self, sessions: Vec<PollingUpgradeRecord>) {
        // Nothing is sent on this channel. It ends when each session has dropped its sender.
        let (unnamed, mut all_named) = mpsc::channel::<()>(1);
        for PollingUpgradeRecord { secret, client, unpolled, uri, headers, seats, worker_sockets } in sessions {
            let (opened, unnamed) = (
                build_resume_handshake(&uri, &headers, seats, worker_sockets, self.played, &self.barrier),
                unnamed.clone(),
            );
            let (service, resumed_tx) = (self.service.clone(), self.resumed_tx.clone());
            let serve = move |_slot, permit| async move {
                let (request, namespaces) = opened?;
                let session = InheritedPollingSession { secret, client, unpolled, namespaces, request };
                service.take_over_polling(session, permit, || drop(unnamed)).await.map(|()| _ = resumed_tx.send(()))
            };
            serve_with_connection_slot(self.serving, client, serve).await;
        }
        drop(unnamed);
        all_named.recv().await;
    }

    /// Starts resuming WebSockets.
    pub async fn resume_websockets(&self, clients: impl Iterator<Item = (OwnedFd, WebSocketUpgradeRecord)>) {
        for (
            fd,
            WebSocketUpgradeRecord { peer, client, unread, uri, headers, seats, worker_sockets, relayed_as, .. },
        ) in clients
        {
            // A session that began with long-polling is a WebSocket from its beginning now. The order of the keys stays,
            // because it tells clients apart.
            let opened = build_resume_handshake(
                &uri.replace("transport=polling", "transport=websocket"),
                &headers,
                seats,
                worker_sockets,
                self.played,
                &self.barrier,
            );
            let (service, resumed_tx) = (self.service.clone(), self.resumed_tx.clone());
            let serve = move |slot, permit| async move {
                let ((request, namespaces), tcp) = (opened?, TcpStream::from_std(fd.into())?);
                let websocket =
                    InheritedWebSocket { tcp, peer, client, unread, namespaces, request, proxied_id: relayed_as };
                // An error of the channel means that nobody waits for the result any more.
                service.take_over_websocket(websocket, slot, permit, move || _ = resumed_tx.send(())).await
            };
            serve_with_connection_slot(self.serving, client, serve).await;
        }
    }

    /// Waits until each client is served again or closed. Returns the number of those that are served.
    pub async fn wait_and_count_resumed(self) -> usize {
        let Self { barrier, resumed_tx, mut resumed_rx, .. } = self;
        drop((barrier, resumed_tx));
        let mut kept = 0;
        while resumed_rx.recv().await.is_some() {
            kept += 1;
        }
        kept
    }
}

/// Runs `serve` on the client port, with a connection slot and a permit for the address of `client`.
pub(super) async fn serve_with_connection_slot<F: Future<Output = io::Result<()>> + Send + 'static>(
    serving: &mpsc::Sender<InheritedConnection>,
    client: SocketAddr,
    serve: impl FnOnce(OwnedSemaphorePermit, AddressSlot) -> F + Send + 'static,
) {
    let serve = Box::new(|slot, permit| {
        serve(slot, permit).map(|served| _ = served.inspect_err(|e| log_dropped_connection(e))).boxed()
    });
    // An error means that the node stops.
    _ = serving.send(InheritedConnection { client: client.ip(), serve }).await;
}

pub(super) fn log_dropped_connection(error: &dyn std::error::Error) {
    tracing::info!(%error, "the connection of a client could not be kept, and is closed. The client reconnects");
}

/// Builds the request that reopens a client's session, and lists the namespaces that the client is in.
fn build_resume_handshake(
    uri: &str,
    headers: &[(String, String)],
    seats: Vec<InheritedSeat>,
    worker_sockets: Vec<InheritedSocket>,
    played: Position,
    barrier: &ResumeBarrier,
) -> io::Result<(Request<()>, Vec<String>)> {
    let mut request = Request::new(());
    *request.uri_mut() = uri.parse::<Uri>().map_err(io::Error::other)?;
    let headers = headers.iter().filter_map(|(name, value)| {
        Some((name.parse::<HeaderName>().ok()?, HeaderValue::from_bytes(value.as_bytes()).ok()?))
    });
    headers.for_each(|(name, value)| _ = request.headers_mut().append(name, value));
    let namespaces = seats
        .iter()
        .map(|seat| seat.ns.as_str().to_owned())
        .chain(worker_sockets.iter().map(|socket| socket.ns.clone()))
        .collect();
    request.extensions_mut().insert(InheritedSockets::new(worker_sockets, played));
    request.extensions_mut().insert(InheritedSeats::new(seats, played, barrier));
    Ok((request, namespaces))
}
