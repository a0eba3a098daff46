//! Resumes the successor's own clients from their records. Each counts against the connection limits.

use std::{io, net::SocketAddr, os::fd::OwnedFd};

use futures_util::FutureExt;
use http::{HeaderName, HeaderValue, Request, Uri};
use moim_raft::command::Position;
use tokio::{
    net::TcpStream,
    sync::{OwnedSemaphorePermit, mpsc},
};

use super::record::{ClientRecord, PollingRecord};
use crate::{
    chat::connect::inherited::{Carried, CarriedSeat},
    client::{
        accept::listener::Serving,
        address_limit::Place,
        engineio::inherited::{Inherited, InheritedPolling},
    },
    socketio::service::Service,
};

/// Resumes inherited clients, and counts those that are served again.
pub(super) struct Resuming<'a> {
    /// Position up to which everything has been written to the clients.
    played: Position,
    service: Service,
    serving: &'a mpsc::Sender<Serving>,
    /// One message for each client that is served again.
    tell: mpsc::UnboundedSender<()>,
    told: mpsc::UnboundedReceiver<()>,
}

impl<'a> Resuming<'a> {
    pub fn new(played: Position, service: Service, serving: &'a mpsc::Sender<Serving>) -> Self {
        let (tell, told) = mpsc::unbounded_channel();
        Self { played, service, serving, tell, told }
    }

    /// Starts resuming polling sessions. Returns when their requests can find them.
    pub async fn polling(&self, sessions: Vec<PollingRecord>) {
        // Nothing is sent on this channel. It ends when each session has dropped its sender.
        let (unnamed, mut all_named) = mpsc::channel::<()>(1);
        for PollingRecord { secret, client, unpolled, uri, headers, seats } in sessions {
            let (opened, unnamed) = (opened(&uri, &headers, seats, self.played), unnamed.clone());
            let (service, tell) = (self.service.clone(), self.tell.clone());
            let serve = move |_slot, place| async move {
                let (request, namespaces) = opened?;
                let session = InheritedPolling { secret, client, unpolled, namespaces, request };
                service.take_over_polling(session, place, || drop(unnamed)).await.map(|()| _ = tell.send(()))
            };
            serve_with_share(self.serving, client, serve).await;
        }
        drop(unnamed);
        all_named.recv().await;
    }

    /// Starts resuming WebSockets.
    pub async fn websockets(&self, clients: impl Iterator<Item = (OwnedFd, ClientRecord)>) {
        for (fd, ClientRecord { peer, client, unread, uri, headers, seats, relayed_as, .. }) in clients {
            // A session that began with long-polling is a WebSocket from its beginning now. The order of the keys stays,
            // because it tells clients apart.
            let opened = opened(&uri.replace("transport=polling", "transport=websocket"), &headers, seats, self.played);
            let (service, tell) = (self.service.clone(), self.tell.clone());
            let serve = move |slot, place| async move {
                let ((request, namespaces), tcp) = (opened?, TcpStream::from_std(fd.into())?);
                let websocket = Inherited { tcp, peer, client, unread, namespaces, request, relayed_as };
                // An error of the channel means that nobody waits for the result any more.
                service.take_over(websocket, slot, place, move || _ = tell.send(())).await
            };
            serve_with_share(self.serving, client, serve).await;
        }
    }

    /// Waits until each client is served again or closed. Returns the number of those that are served.
    pub async fn kept(self) -> usize {
        let Self { tell, mut told, .. } = self;
        drop(tell);
        let mut kept = 0;
        while told.recv().await.is_some() {
            kept += 1;
        }
        kept
    }
}

/// Runs `serve` on the client port, with a connection slot and a permit for the address of `client`.
pub(super) async fn serve_with_share<F: Future<Output = io::Result<()>> + Send + 'static>(
    serving: &mpsc::Sender<Serving>,
    client: SocketAddr,
    serve: impl FnOnce(OwnedSemaphorePermit, Place) -> F + Send + 'static,
) {
    let serve =
        Box::new(|slot, place| serve(slot, place).map(|served| _ = served.inspect_err(|e| not_kept(e))).boxed());
    // An error means that the node stops.
    _ = serving.send(Serving { client: client.ip(), serve }).await;
}

pub(super) fn not_kept(error: &dyn std::error::Error) {
    tracing::info!(%error, "the connection of a client could not be kept, and is closed. The client reconnects");
}

/// Builds the request that reopens a client's session, and lists the namespaces that the client is in.
fn opened(
    uri: &str,
    headers: &[(String, String)],
    seats: Vec<CarriedSeat>,
    played: Position,
) -> io::Result<(Request<()>, Vec<String>)> {
    let mut request = Request::new(());
    *request.uri_mut() = uri.parse::<Uri>().map_err(io::Error::other)?;
    let headers = headers.iter().filter_map(|(name, value)| {
        Some((name.parse::<HeaderName>().ok()?, HeaderValue::from_bytes(value.as_bytes()).ok()?))
    });
    headers.for_each(|(name, value)| _ = request.headers_mut().append(name, value));
    let namespaces = seats.iter().map(|seat| seat.ns.as_str().to_owned()).collect();
    request.extensions_mut().insert(Carried::new(seats, played));
    Ok((request, namespaces))
}
