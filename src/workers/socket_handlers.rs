//! Forwards a socket's packets and its disconnect from socketioxide to the router. Both handlers are synchronous, to
//! preserve the order.

use std::sync::Arc;

use socketioxide::{
    handler::{DisconnectHandler, MessageHandler, Value},
    socket::{DisconnectReason, Socket},
};

use super::{
    Workers,
    frame::Payload,
    message::{EndReason, SocketId},
};
use crate::{
    client::Transport,
    socketio::PeerAdapter,
    workarounds::{acks_as_events::ack_arguments, event_name_escapes::strip_event_name_mark},
};

#[derive(Clone)]
pub struct SocketForwarder {
    pub workers: Arc<Workers>,
    pub transport: Transport,
    pub socket: SocketId,
}

impl MessageHandler<PeerAdapter, Self> for SocketForwarder {
    fn call(&self, _: Arc<Socket<PeerAdapter>>, data: Value, id: Option<i64>) {
        let Value::Str(text, attachments) = data else { return };
        let attachments = attachments.unwrap_or_default().into();
        // A client's ack arrives disguised as an event.
        if let Some((json, id)) = ack_arguments(&text).zip(id) {
            return self.workers.router().receive_ack(self.socket, id, &Payload { json, attachments });
        }
        // Drop an event whose ack could no longer be written, so that the client can safely retry it.
        if id.is_some() && self.transport.app_work().is_closing() {
            return;
        }
        let json = strip_event_name_mark(&text).into_owned();
        self.workers.sessions.metrics.outcomes.count_received_event();
        self.workers.router().receive_event(self.socket, id, &Payload { json, attachments });
    }
}

impl DisconnectHandler<PeerAdapter, Self> for SocketForwarder {
    fn call_with_defer(
        &self,
        socket: Arc<Socket<PeerAdapter>>,
        reason: DisconnectReason,
        remove: fn(Arc<Socket<PeerAdapter>>),
    ) {
        use DisconnectReason::*;
        self.transport.report_if_malformed(reason);
        let reason = match reason {
            ClientNSDisconnect => EndReason::ClientDisconnect,
            ServerNSDisconnect => EndReason::ServerDisconnect,
            HeartbeatTimeout => EndReason::PingTimeout,
            PacketParsingError => EndReason::ParseError,
            MultipleHttpPollingError => EndReason::TransportError,
            // Socket.IO's server also reports a connection that ends without a close frame as closed.
            TransportClose | TransportError | ClosingServer => EndReason::TransportClose,
        };
        self.workers.report_end(self.socket, reason);
        remove(socket);
    }
}
