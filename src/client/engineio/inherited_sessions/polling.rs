//! Moves polling sessions from the predecessor to the successor in an upgrade in place.
//!
//! Such a session has no connection to keep. The predecessor collects the packets that the client has not polled yet.
//! The successor opens a session under the same id, connects it to its namespaces, and delivers those packets first.

use std::{convert::Infallible, io, net::SocketAddr};

use bytes::Bytes;
use futures_util::FutureExt;
use http::{Method, Request, Response};
use http_body_util::Full;
use socketioxide::socket::Sid;
use tokio::{task::unconstrained, time::timeout};
use tower::Service;

use super::CONNECT_REPLY_TIMEOUT;
use crate::{
    client::{
        address_limit::AddressSlot,
        engineio::EngineIoRouter,
        transport::{PollingIds, Transport, TransportGuard, table::InitialTransport},
    },
    packet::polling_body,
    workarounds::{
        outbound_packet_editor::rewrite_open_packet,
        synthetic_client::{connect_packet, send_to_socketioxide, session_ended_error, synthetic_polling_request},
    },
};

pub(crate) struct InheritedPollingSession {
    /// The session id in the client's requests.
    pub secret: Sid,
    pub client: SocketAddr,
    /// Packets that the client has not polled yet, as one body.
    pub unpolled: String,
    pub namespaces: Vec<String>,
    /// The request that opened the session.
    pub request: Request<()>,
}

impl<S, B> EngineIoRouter<S>
where
    S: Service<Request<Full<Bytes>>, Response = Response<B>, Error = Infallible> + Clone,
    B: http_body::Body<Data = Bytes>,
{
    /// Takes all packets that the client of a [paused](Transport::pause_polling) session has not polled yet, as one
    /// body. Returns `None` if the session has ended.
    pub(crate) fn take_unpolled_packets(&self, transport: &Transport) -> Option<String> {
        let mut engine = self.inner.clone();
        let internal = transport.socketioxide_sid()?;
        // Poll socketioxide without waiting: the poll completes at once if any packets are queued. `unconstrained`
        // keeps tokio's budget from deferring it.
        let poll = synthetic_polling_request(Method::GET, internal, Bytes::new());
        let polled = unconstrained(send_to_socketioxide(&mut engine, poll)).now_or_never();
        // The backlog holds older packets, which did not fit into the client's last poll.
        let backlog = transport.take_backlog().unwrap_or_default();
        let queued = match polled {
            Some(result) => result.ok()?,
            None => Bytes::new(),
        };
        let body = polling_body::join_packets([&backlog[..], &queued[..]].into_iter());
        let has_ended = transport.is_closed()
            || polling_body::body_packets(&body).any(|packet| packet == polling_body::CLOSE_PACKET);
        let body = transport.edit_poll_response_body(&body).unwrap_or(body);
        if has_ended { None } else { String::from_utf8(body).ok() }
    }

    /// Restores the session. Calls `on_registered` as soon as requests can find the session. Those requests then wait
    /// until it is restored.
    ///
    /// # Errors
    /// Fails if the session has ended, or the CONNECT replies time out.
    pub(crate) async fn take_over_polling(
        mut self,
        session: InheritedPollingSession,
        address_slot: AddressSlot,
        on_registered: impl FnOnce(),
    ) -> io::Result<Transport> {
        let transport = self.transports.open(
            InitialTransport::Inherited,
            session.client,
            self.max_payload,
            self.close_session.clone(),
        );
        transport.set_address_slot(Some(address_slot));
        let restore = self.restore_polling_session(&transport, session, on_registered);
        let restored = timeout(CONNECT_REPLY_TIMEOUT, restore).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        match restored {
            Ok(()) => transport.unpause_polling(),
            Err(_) => transport.cut(),
        }
        restored.map(|()| transport)
    }

    async fn restore_polling_session(
        &mut self,
        transport: &Transport,
        session: InheritedPollingSession,
        on_registered: impl FnOnce(),
    ) -> io::Result<()> {
        let InheritedPollingSession { secret, unpolled, namespaces, mut request, .. } = session;

        // Open a session in socketioxide, and register it under the client's id.
        request.extensions_mut().insert(TransportGuard::new(transport.clone()));
        let open = send_to_socketioxide(&mut self.inner, request.map(|()| Full::default())).await?;
        // Only socketioxide's id is needed, so the rewritten OPEN packet is discarded.
        let (internal, _) =
            rewrite_open_packet(&open, self.max_payload, |sid| sid.to_string()).ok_or_else(session_ended_error)?;
        transport.register_inherited_ids(PollingIds { secret, internal });
        on_registered();

        // Connect it to the client's namespaces.
        let editor = transport.outbound_editor();
        let connects = namespaces.iter().map(|ns| connect_packet(ns)).collect::<Vec<_>>();
        for packet in &connects {
            transport.record_inbound(packet);
        }
        let connects = polling_body::join_packets(connects.iter().map(Vec::as_slice));
        send_to_socketioxide(&mut self.inner, synthetic_polling_request(Method::POST, internal, connects.into()))
            .await?;

        // The unpolled packets count towards the client's send queue. An empty body would count as one packet.
        let unpolled_bytes =
            if unpolled.is_empty() { 0 } else { polling_body::body_size_as_frames(unpolled.as_bytes()) };
        transport.add_queued_bytes(unpolled_bytes);

        // Poll until every CONNECT has its reply. The outbound editor blanks the replies, because the client is already
        // connected. The client's next polls get the predecessor's packets, and then any events that came meanwhile.
        let mut bodies = vec![unpolled.into_bytes()];
        while editor.has_pending_edits() {
            let body =
                send_to_socketioxide(&mut self.inner, synthetic_polling_request(Method::GET, internal, Bytes::new()))
                    .await?;
            if transport.is_closed() || body.is_empty() {
                return Err(session_ended_error());
            }
            bodies.push(transport.edit_poll_response_body(&body).unwrap_or_else(|| body.into()));
        }
        let packets = bodies.iter().flat_map(|body| polling_body::body_packets(body));
        transport.set_poll_backlog(polling_body::join_packets(packets).into());
        Ok(())
    }
}
