//! Takes over the WebSockets that this process inherits in an [upgrade in place](crate::node::upgrade).
//!
//! socketioxide accepts an open WebSocket, but starts a new session for it. This module therefore feeds it a CONNECT
//! for each of the client's namespaces, and drops the replies on their way out, so the client notices nothing. Reading
//! from the client resumes only once every CONNECT has been answered.

mod polling;

use std::{io, net::SocketAddr, time::Duration};

use http::Request;
use moim_raft::net::ByteStream;
use socketioxide::socket::Sid;
use tokio::{sync::OwnedSemaphorePermit, time::timeout};
use tower::Service;

pub(crate) use self::polling::InheritedPollingSession;
use super::EngineIoRouter;
use crate::{
    client::{
        address_limit::AddressSlot,
        library_quirks::needs_close_frame,
        transport::{
            PollingIds, Transport, TransportGuard, connection::CutConnectionOnDrop, stream::ClientStream,
            table::InitialTransport, tls_stream::MaybeTlsSocket,
        },
    },
    packet::frame,
    workarounds::{outbound_packet_editor::PacketSubstitution, synthetic_client::connect_packet},
};

/// Timeout for all CONNECT replies, each of which waits for the log. The connection is then cut, because another node
/// can serve the client sooner.
const CONNECT_REPLY_TIMEOUT: Duration = Duration::from_secs(7);

/// A WebSocket that the predecessor opened.
pub(crate) struct InheritedWebSocket {
    pub stream: ByteStream,
    /// The connection's peer, which differs from `client` if it is a balancer.
    pub peer: SocketAddr,
    pub client: SocketAddr,
    /// Bytes that the predecessor read but did not handle.
    pub unread: Vec<u8>,
    /// Namespaces that the client is in.
    pub namespaces: Vec<String>,
    /// The request that opened the client's session.
    pub request: Request<()>,
    /// The session id that another node uses, if that node proxies the WebSocket.
    pub proxied_id: Option<Sid>,
}

impl<S> EngineIoRouter<S>
where
    S: Service<(ClientStream, Request<()>), Response = ()>,
{
    /// Serves the WebSocket until it ends. `slot` and `address_slot` count it against the limits. `on_resumed` is
    /// called when reading from the client resumes.
    ///
    /// # Errors
    /// Fails if the connection is already broken, or the CONNECT replies time out.
    pub(crate) async fn take_over_websocket(
        mut self,
        websocket: InheritedWebSocket,
        slot: Option<OwnedSemaphorePermit>,
        address_slot: AddressSlot,
        on_resumed: impl FnOnce(Transport),
    ) -> io::Result<()> {
        let InheritedWebSocket { stream, peer, client, unread, namespaces, mut request, proxied_id } = websocket;

        // The stream yields the CONNECTs first, as if the client had sent them.
        let connects: Vec<Vec<u8>> = namespaces.iter().map(|ns| connect_packet(ns)).collect();
        let packets: Vec<u8> = connects.iter().flat_map(|packet| frame::masked_text_frame(packet)).collect();
        let stream = ClientStream::from_inherited(MaybeTlsSocket::plain(stream), peer, packets.into(), unread, slot)?;
        let connection = stream.connection();
        let _cut = CutConnectionOnDrop(&connection);

        let transport: Transport =
            self.transports.open(InitialTransport::Inherited, client, self.max_payload, self.close_session.clone());
        transport.set_address_slot(Some(address_slot));
        transport.outbound_editor().add_substitution(PacketSubstitution::DropOpen);
        transport.outbound_editor().set_needs_close_frame(needs_close_frame(request.uri(), request.headers()));
        for packet in &connects {
            transport.record_inbound(packet);
        }
        transport.attach_websocket(&connection, client, proxied_id.is_some());
        if let Some(secret) = proxied_id {
            // socketioxide's internal id is not known here, and only a polling session needs it.
            transport.register_polling_ids(PollingIds { secret, internal: Sid::new() });
        }

        request.extensions_mut().insert(TransportGuard::new(transport.clone()));
        // The result is not needed, because the stream is dropped if socketioxide does not take it.
        _ = self.inner.call((stream, request)).await;
        timeout(CONNECT_REPLY_TIMEOUT, transport.wait_for_outbound_edits()).await?;
        connection.resume_reading();
        if !transport.is_closed() {
            on_resumed(transport);
        }

        tokio::select! {
            () = connection.closed() => {}
            () = connection.close_when_rejected() => {}
        }
        Ok(())
    }
}
