//! WebSockets that are inherited from the predecessor in an [upgrade in place](crate::node::upgrade).
//!
//! socketioxide takes a WebSocket that is open already, but it begins a new session for it. So it gets a CONNECT for
//! each namespace that the client is in, and the replies are removed on their way out. The client notices nothing.
//! Nothing that the client sends is read before all of these CONNECTs have their replies.

mod polling;

use std::{io, net::SocketAddr, time::Duration};

use http::Request;
use socketioxide::socket::Sid;
use tokio::{net::TcpStream, sync::OwnedSemaphorePermit, time::timeout};
use tower::Service;

pub(crate) use self::polling::InheritedPolling;
use super::Engine;
use crate::{
    client::{
        address_limit::Place,
        transport::{
            Ids, Opened, Transport, connection::CutConnectionOnDrop, stream::ClientStream, table::Begins,
            tls_stream::Wire,
        },
    },
    packet::frame,
    workarounds::{outbound::Substitution, synthetic_client::connect_packet},
};

/// Timeout for the replies to all CONNECTs. Each waits for the log. The connection is cut after the timeout, because
/// another node can then serve the client sooner.
const ANSWERED_WITHIN: Duration = Duration::from_secs(7);

/// A WebSocket that the predecessor has opened.
pub(crate) struct Inherited {
    pub tcp: TcpStream,
    /// Peer of the connection, and the address of the client, which may be behind a balancer.
    pub peer: SocketAddr,
    pub client: SocketAddr,
    /// Bytes that the predecessor has read and not handled.
    pub unread: Vec<u8>,
    /// Namespaces that the client is in.
    pub namespaces: Vec<String>,
    /// The request that opened the client's session.
    pub request: Request<()>,
    /// Id by which another node names the session, if that node proxies the WebSocket.
    pub relayed_as: Option<Sid>,
}

impl<S> Engine<S>
where
    S: Service<(ClientStream, Request<()>), Response = ()>,
{
    /// Serves the WebSocket until it ends. `slot` and `address_slot` count it against the limits. `on_resumed` is
    /// called when reading from the client resumes.
    ///
    /// # Errors
    /// When the connection is broken already, or the CONNECT replies time out.
    pub(crate) async fn take_over(
        mut self,
        websocket: Inherited,
        slot: OwnedSemaphorePermit,
        place: Place,
        then: impl FnOnce(),
    ) -> io::Result<()> {
        let Inherited { tcp, peer, client, unread, namespaces, mut request, relayed_as } = websocket;
        let connects: Vec<Vec<u8>> = namespaces.iter().map(|ns| connect_packet(ns)).collect();
        let packets: Vec<u8> = connects.iter().flat_map(|packet| frame::masked(packet)).collect();
        let stream = ClientStream::taken_over(Wire::plain(tcp), peer, packets.into(), unread, slot)?;
        let connection = stream.connection();
        let _cut = CutConnectionOnDrop(&connection);
        let transport: Transport =
            self.transports.open(Begins::Inherited, client, self.max_payload, self.hangup.clone());
        transport.has_place(Some(place));
        transport.editor().substitute(Substitution::DropOpen);
        connects.iter().for_each(|packet| _ = transport.editor().connects.hear(packet));
        transport.upgraded(&connection, client, relayed_as.is_some());
        if let Some(secret) = relayed_as {
            // socketioxide's internal id is not known here, and only a polling session needs it.
            transport.name(Ids { secret, own: Sid::new() });
        }
        request.extensions_mut().insert(Opened::new(transport.clone()));
        // The result is not needed, because the stream is dropped if socketioxide does not take it.
        _ = self.inner.call((stream, request)).await;
        timeout(ANSWERED_WITHIN, transport.unarmed()).await?;
        connection.go_on();
        if !transport.is_closed() {
            then();
        }
        tokio::select! {
            () = connection.closed() => {}
            () = connection.refused() => {}
        }
        Ok(())
    }
}
